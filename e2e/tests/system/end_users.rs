//! What users see: the organisation's branding, their invitation and their account page.

use selvedge_e2e::{Deployment, binary, said, text, wait};

use crate::mail_server::MailServer;

const LOGO: &str = "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 2 2'><circle cx='1' cy='1' r='1'/></svg>";

#[test]
fn the_organisation_from_a_command_or_a_file_appears_on_every_page_as_text() {
    let deployment = Deployment::start(binary(), 1);
    let page = |path: &str| deployment.http(0, "GET", path, "", None).1.as_str().unwrap_or_default().to_owned();
    let logo = deployment.path("logo.svg");
    std::fs::write(&logo, LOGO).expect("a file");
    deployment.ok(&["organisation", "set", "--name", "<Acme> & Co", "--logo", text(&logo)]);
    deployment.ok(&["organisation", "set", "--help-contact", "it@test.example"]);
    deployment.ok(&["user", "create", "ann"]);
    wait("the sign-in form", || page("/account").contains("Sign in with a passkey"));
    for path in ["/account", "/download", "/login/callback?state=x", "/console/sign-in"] {
        let html = page(path);
        for part in ["&#60;Acme&#62; &#38; Co", "/login/logo", "it@test.example"] {
            assert!(html.contains(part), "{path}: {html}");
        }
    }
    assert_eq!(deployment.http(0, "POST", "/account/sign-out", "", None).0, 403, "not from the account page");

    assert!(said(&deployment.apply("{kind: Organisation, name: other}")).contains("only one organisation"));
    assert!(said(&deployment.apply("{kind: Organisation, name: a, logo: {file: apply.yaml}}")).contains("not a PNG"));
    deployment.ok(&["organisation", "delete"]);
    assert!(!page("/download").contains("Acme"));
    deployment.apply_lines("{kind: Organisation, name: Acme, logo: {file: logo.svg}}");
    assert_eq!(page("/login/logo"), LOGO);
    assert!(deployment.ok(&["organisation", "show"]).contains("logo: (image "));
}

#[test]
#[ignore = "interop"]
fn an_invited_user_finds_their_applications_and_manages_passkeys_in_a_browser() {
    let (mut deployment, pin) = Deployment::init(binary(), 1, "test", Vec::new());
    // Passkeys need a host name.
    let url = format!("https://localhost:{}", deployment.brokers[0].web.port());
    deployment.env.push(("SELVEDGE_BROKER_LOGIN_PUBLIC_URL".to_owned(), url));
    let token = deployment.start_first();
    deployment.go_on(&pin, &token);
    let mail = MailServer::start();
    let script = deployment.browser_script("end_users.js", &[LOGO]);
    script.run(|request: &str| match request.strip_prefix("invite ") {
        Some(user) => {
            let invited = deployment.json(&["user", "create", user, "--group", "sales", "--json"]);
            invited["invitation"].as_str().expect("a link").to_owned()
        }
        None => {
            deployment.apply_segments(&[("wiki", "wiki.internal", 80), ("payroll", "payroll.internal", 80)]);
            deployment.apply_lines("{kind: Policy, name: wiki, allow: {groups: [sales], segments: [wiki]}}");
            deployment.apply_lines(&mail.channel_yaml());
            deployment.client("laptop", "ann@test.example");
            String::new()
        }
    });
    mail.wait_for("ann@test.example", "\"Spare <key>\" was added");
    mail.wait_for("ann@test.example", "\"First passkey\" was removed");
}

#[test]
#[ignore = "interop"]
fn users_change_and_recover_passwords_and_one_becomes_an_owner_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    let mail = MailServer::start();
    deployment.apply_lines(&mail.channel_yaml());
    deployment.browser_script("accounts.js", &[]).run(|request: &str| match request.split_once(' ') {
        Some(("invite", user)) => {
            deployment.json(&["user", "create", user, "--no-mail", "--json"])["invitation"].as_str().unwrap().to_owned()
        }
        _ => {
            let body = mail.wait_for("bob@example.com", "/login/recover?code=").body;
            body.split_whitespace().find(|word| word.starts_with("https://")).unwrap().to_owned()
        }
    });
    for user in ["ann@example.com", "bob@example.com"] {
        mail.wait_for(user, "Your password was changed");
    }
    for action in ["password.change", "password.forgot", "password.recover", "user.make_owner"] {
        deployment.wait_until_it_says("audit query --kind admin.change --json", action);
    }
    deployment.ok(&["user", "owner", "ann@example.com", "--remove"]);
    assert_eq!(deployment.json(&["user", "show", "ann@example.com", "--json"])["account"], "password");
}
