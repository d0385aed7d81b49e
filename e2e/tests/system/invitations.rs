//! Importing, inviting and exporting users.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use selvedge_e2e::shop::{Shop, session};
use selvedge_e2e::{Deployment, binary, said, text, wait};

use crate::mail_server::MailServer;

#[test]
fn ten_thousand_rows_are_imported_whole_and_their_links_are_saved() {
    let deployment = Deployment::start(binary(), 1);
    let [file, links] = ["staff.csv", "links.csv"].map(|name| deployment.path(name));
    let rows: Vec<String> =
        (1..10_000).map(|number| format!("u{number}@example.com;;team{}\r\n", number % 7)).collect();
    let import = |last: &[u8]| {
        fs::write(&file, ["Email;Name;Groups\r\n".as_bytes(), rows.concat().as_bytes(), last].concat())
            .expect("a file");
        said(&deployment.run(&["user", "import", text(&file), "--links", text(&links)]))
    };
    let refused = import(b"zoe.example.com;;");
    assert!(refused.contains("line 10001: `zoe.example.com`"), "{refused}");
    let done = import(b"zoe@example.com;=Zo\xeb;");
    assert!(done.contains("inviting 10000 users ...") && done.contains("Invited 10000 users"), "{done}");
    let saved = fs::read_to_string(&links).expect("the links");
    assert!(saved.matches("code=svi_").count() == 10_000 && saved.contains("\"'=Zoë\""));
    assert_eq!(fs::metadata(&links).expect("the links").permissions().mode() & 0o777, 0o600);
}

#[test]
fn invitations_are_mailed_and_resent_except_to_administrators() {
    let deployment = Deployment::start(binary(), 1);
    let server = MailServer::start();
    assert!(deployment.apply(&server.channel_yaml()).status.success());
    assert!(deployment.json(&["user", "create", "olga@example.com", "--owner", "--json"])["mail_to"].is_null());
    assert!(!deployment.ok(&["user", "create", "a@example.com, b@example.com"]).contains("svi_"));
    assert!(deployment.ok(&["user", "create", "c@example.com"]).contains("svi_"));
    for to in ["a@example.com", "b@example.com", "c@example.com"] {
        server.wait_for(to, "code=svi_");
    }
    wait("the receipts", || deployment.ok(&["user", "list", "--pending"]).matches("invited").count() == 4);
    assert!(deployment.ok(&["user", "resend", "--all"]).contains("olga@example.com https://"));
    wait("the second mail", || server.mails().iter().filter(|mail| mail.to.contains("b@example.com")).count() == 2);
    assert!(deployment.ok(&["user", "resend", "a@example.com", "--no-mail"]).contains("code=svi_"));
    deployment.ok(&["user", "groups", "a@example.com", "--add", "admins"]);
    deployment.ok(&["user", "groups", "b@example.com", "--like", "a@example.com"]);
    assert!(deployment.ok(&["user", "list", "--group", "admins"]).contains("b@example.com"));
    deployment.ok(&["group", "role", "admins", "admin"]);
    let copied = said(&deployment.run(&["user", "groups", "c@example.com", "--like", "a@example.com"]));
    assert!(copied.contains("gives an administrator's role"), "{copied}");
    assert!(deployment.json(&["user", "reset", "a@example.com", "--json"])["mail_to"].is_null());
    let imported = deployment.json(&["user", "create", "d@example.com e@example.com", "--group", "admins", "--json"]);
    assert!(imported["users"][0]["invitation"].is_string(), "{imported}");
}

#[test]
fn mail_that_a_restart_loses_can_be_resent_and_a_bad_recipient_is_no_finding() {
    let mut deployment = Deployment::start(binary(), 1);
    let server = MailServer::start();
    deployment.apply_lines(&server.channel_yaml());
    server.stop();
    deployment.ok(&["user", "create", "a@example.com, unknown@example.com"]);
    deployment.kill_broker(0);
    server.restart();
    deployment.start_broker(0);
    deployment.wait_until_it_says("user list --pending", "unsent");
    deployment.ok(&["user", "resend", "--unsent"]);
    server.wait_for("a@example.com", "code=svi_");
    for status in ["invited", "undeliverable"] {
        deployment.wait_until_it_says("user list --pending", status);
    }
    deployment.wait_until_it_says("channel list --json", "mail to unknown@example.com was rejected: 550");
    assert!(!deployment.get("health").to_string().contains("channel_"));

    deployment.ok(&["user", "create", "quota@example.com, z@example.com"]);
    deployment.wait_until_it_says("health", "has reached its sending limit");
    assert_eq!(deployment.ok(&["user", "list", "--pending"]).matches("unsent").count(), 2);
}

#[test]
fn an_export_has_the_last_activity_on_any_broker() {
    let mut shop = Shop::open(3);
    let state = shop.deployment.client("ann", "ann@test.example");
    let last_ms = |shop: &Shop, name: &str| {
        let ran = shop.deployment.run(&["user", "export", "--name", name, "--json"]);
        let export: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("JSON");
        export["users"][0]["last_activity_ms"].as_u64()
    };
    let signed_in_ms = last_ms(&shop, "ann");
    drop(session(shop.listener(&state)));
    wait("the session", || last_ms(&shop, "ann") > signed_in_ms);
    assert_eq!(last_ms(&shop, "bob"), None);
}

#[test]
#[ignore = "interop"]
fn users_are_imported_invited_and_exported_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    let server = MailServer::start();
    deployment.browser_script("invitations.js", &[]).run(|request: &str| match request.strip_prefix("read ") {
        Some(to) => server.wait_for(to, "code=svi_").body.replace(['\r', '\n'], " "),
        None => deployment.apply(&server.channel_yaml()).status.success().to_string(),
    });
}

#[test]
#[ignore = "interop"]
fn a_directorys_user_is_invited_and_signs_in_with_a_passkey_in_a_browser() {
    let (mut deployment, pin) = Deployment::init(binary(), 1, "test", Vec::new());
    let web = deployment.brokers[0].web;
    // Passkeys need a host name.
    deployment.env.push(("SELVEDGE_BROKER_LOGIN_PUBLIC_URL".to_owned(), format!("https://localhost:{}", web.port())));
    let owner = deployment.start_first();
    deployment.go_on(&pin, &owner);
    let token = deployment.directory("ad");
    let [ann, bob] = ["ann", "bob"].map(|name| deployment.user(&token, name));
    deployment.group(&token, "staff", &[&ann, &bob]);
    deployment.browser_script("directory_accounts.js", &[&token, &ann]).run(|_: &str| String::new());
    assert!(deployment.ok(&["user", "invite", "--members-of", "staff"]).contains("Nobody to invite"));
}
