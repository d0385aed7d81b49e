//! Notification channels, with a real SMTP server.

use std::sync::{Arc, Mutex};

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{Deployment, binary, said, text, wait};
use serde_json::Value;

use crate::mail_server::MailServer;
use crate::web_server::WebServer;

/// Creates a channel. `options` ends with the option that names the file with its secret.
fn create(deployment: &Deployment, options: &str, secret: &str) {
    let file = deployment.path("secret");
    std::fs::write(&file, format!("\u{feff}{secret}\r\n")).expect("a file");
    let line = format!("channel create {options} {}", text(&file));
    // A new cluster needs a moment for its first encryption key.
    deployment.wait_until_it_says(&line, "created");
}

#[track_caller]
fn assert_test(deployment: &Deployment, channel: &str, code: i32, expected: &str) {
    let output = deployment.run(&["channel", "test", channel]);
    assert!(output.status.code() == Some(code) && said(&output).contains(expected), "{}", said(&output));
}

#[test]
fn mail_is_sent_only_to_a_verified_server_and_its_password_follows_it_nowhere_else() {
    let deployment = Deployment::start(binary(), 1);
    let [plain, starttls, implicit] = [None, Some("starttls"), Some("implicit")].map(MailServer::with_tls);
    for (server, tls, trusted, password, code, expected) in [
        (&plain, "auto", &plain, "hunter2", 1, "STARTTLS is not supported"),
        (&starttls, "auto", &implicit, "hunter2", 1, "cannot connect to the mail server"),
        (&starttls, "auto", &starttls, "wrong", 1, "refused the user or password: 535"),
        (&starttls, "auto", &starttls, "hunter2", 0, "accepted"),
        (&implicit, "implicit", &implicit, "hunter2", 0, "accepted"),
    ] {
        deployment.run(&["channel", "delete", "mail"]);
        let options = format!(
            "mail --type mail --server {} --tls {tls} --tls-ca {} --from it@example.com --user selvedge --password-file",
            server.address,
            text(&trusted.certificate)
        );
        create(&deployment, &options, password);
        assert_test(&deployment, "mail", code, expected);
        assert_eq!(server.mails().len(), usize::from(code == 0));
    }
    let shown = deployment.says("get -o yaml");
    assert!(shown.contains("sealed: true") && !shown.contains("hunter2"), "{shown}");
    assert!(deployment.apply(&shown).status.success());
    assert!(!deployment.get("objects").to_string().contains("Channel"), "it is listed only with `all_kinds`");

    let moved = said(&deployment.apply(&shown.replace(&implicit.address.to_string(), &plain.address.to_string())));
    assert!(moved.contains("enter `password` again"), "{moved}");
    deployment.apply_lines(&plain.channel_yaml());
    assert!(!deployment.says("channel show mail").contains("password"), "it is deleted with its user");
}

#[test]
fn each_type_of_url_gets_its_own_format_and_a_failure_is_a_finding_without_the_url() {
    let deployment = Deployment::start(binary(), 1);
    let heard = Arc::<Mutex<Vec<(String, Value)>>>::default();
    let kept = heard.clone();
    let server = WebServer::start(move |request| {
        let body = serde_json::from_str(&request.body).unwrap_or_default();
        kept.lock().expect("not poisoned").push((request.path.clone(), body));
        (if request.path.contains("gone") { 404 } else { 200 }, "hush".to_owned())
    });
    for (name, title) in [
        ("slack", Some("/blocks/0/text/text")),
        ("teams", Some("/attachments/0/content/body/0/inlines/0/text")),
        ("webhook", Some("/title")),
        ("heartbeat", None),
    ] {
        let path = format!("/{name}?key=hush");
        create(&deployment, &format!("{name} --type {name} --url-file"), &format!("http://{}{path}", server.address));
        assert_test(&deployment, name, 0, "accepted");
        let is_test = |body: &Value| match title {
            Some(title) => body.pointer(title).is_some_and(|title| title == "Selvedge test message"),
            None => body.is_null(),
        };
        assert!(heard.lock().expect("not poisoned").iter().any(|(at, body)| *at == path && is_test(body)), "{name}");
    }
    create(&deployment, "old --type slack --url-file", &format!("http://{}/gone/hush", server.address));
    assert_test(&deployment, "old", 1, "404");
    deployment.wait_for_finding("channel_failing");
    for command in ["health", "channel list", "get -o yaml", "events", "audit tail -n 500"] {
        assert!(!deployment.says(command).contains("hush"), "{command}");
    }
    assert!(!deployment.log_of(0).contains("hush"));
    deployment.ok(&["channel", "delete", "old"]);
    assert!(!deployment.get("health").to_string().contains("channel_failing"));
}

#[test]
fn an_access_request_waits_for_a_dead_mail_server_and_reaches_each_owner_once() {
    let shop = Shop::prepare(3);
    let deployment = &shop.deployment;
    let server = MailServer::start();
    let owners = ["unknown@test.example", "zoe@test.example"].map(|name| deployment.user(&shop.token, name));
    deployment.group(&shop.token, "leads", &[&owners[0], &owners[1], &shop.ann]);
    shop.set_segment("owners: [leads]");
    deployment.apply_lines(
        "{kind: Policy, name: sales-shop, allow: {groups: [sales], segments: [shop], when: {approved_within: 8h}}}",
    );
    deployment.apply_lines(&server.channel_yaml());
    server.stop();

    let client = deployment.client("ann", "ann@test.example");
    let target = shop.target();
    let ask = ["client", "why", &target, "--state", text(&client), "--request", "Zürich\nBcc: x@test.example"];
    wait("the request", || said(&deployment.run(&ask)).starts_with("requested"));
    deployment.wait_for_finding("cannot connect to the mail server");
    server.restart();
    let mail = server.wait_for("zoe@test.example", "ann@test.example requests access");
    assert!(mail.body.contains("Reason: Zürich Bcc: x@") && mail.body.contains("/console/requests"), "{mail:?}");

    deployment.ok(&["request", "approve", "ann@test.example", "--for", "1h"]);
    server.wait_for("ann@test.example", "approved your access");
    assert_eq!(server.mails().iter().filter(|mail| mail.to.ends_with("@test.example")).count(), 2);
    assert_test(deployment, "mail", 0, "accepted");
    assert!(!deployment.says("health --json").contains("channel_"));
}

#[test]
#[ignore = "interop"]
fn a_mail_server_and_a_chat_channel_are_added_and_tested_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    let mail = MailServer::with_tls(Some("starttls"));
    let chat = WebServer::start(|_| (200, "ok".to_owned()));
    let url = format!("http://{}/services/hush", chat.address);
    let script = deployment.browser_script("channels.js", &[&mail.address.to_string(), text(&mail.certificate), &url]);
    script.run(|request: &str| {
        assert_eq!(request, "stop the mail server");
        mail.stop();
        String::new()
    });
    mail.wait_for("ops@example.com", "Selvedge test message");
}
