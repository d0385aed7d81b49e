//! Devices that wait for an administrator's approval.

use std::net::TcpStream;

use selvedge_e2e::shop::{exchange, session};
use selvedge_e2e::{free_ports, text, wait};

use crate::login::{open, succeeded};
use crate::mail_server::MailServer;

#[test]
#[ignore = "interop"]
fn a_running_client_gets_access_once_its_device_is_approved_in_a_browser() {
    let (mut shop, mut identity, pin) = open(1, "");
    let mail = MailServer::start();
    shop.deployment.apply_segments(&[("wiki", "wiki.internal", 80)]);
    shop.deployment.apply_lines(&mail.channel_yaml());
    shop.deployment.apply_lines(
        "{kind: Policy, name: wiki, allow: {groups: [sales], segments: [wiki]}}
         {kind: Policy, name: bob, allow: {users: [bob@test.example], segments: [shop]}}
         {kind: Policy, name: no-browsers, deny: {segments: [wiki], when: {client_type: [browser]}}}",
    );
    let (state, url) = (shop.deployment.path("laptop"), format!("https://{}", shop.deployment.brokers[0].web));
    let [listener] = free_ports();
    shop.deployment.browser_script("approvals.js", &[]).run(|request: &str| {
        if request == "enrol" {
            let login =
                ["client", "login", &url, "--pin", &pin, "--browser", "--state", text(&state), "--name", "laptop"];
            let said = succeeded(&identity.log_in("ann", shop.deployment.command(&login)));
            assert!(said.contains("waiting for an administrator's approval"), "{said}");
            let (target, listen) = (shop.target(), listener.to_string());
            shop.deployment
                .spawn("client", &["client", "connect", &target, "--listen", &listen, "--state", text(&state)]);
            wait("the client", || TcpStream::connect(listener).is_ok());
            wait("the reason for the refusal", || {
                assert!(exchange(listener).is_err());
                let log = std::fs::read_to_string(shop.deployment.path("client.log")).expect("a log");
                log.contains("waiting for an administrator's approval")
            });
            let why = shop.deployment.says("explain --user ann@test.example --device laptop shop");
            assert!(why.contains("waiting for an administrator's approval"), "{why}");
            for words in ["status", "doctor", "why shop.internal", "ping shop.internal"] {
                let said = shop.deployment.says(&format!("client {words} --state {}", text(&state)));
                assert!(said.contains("waiting for an administrator's approval"), "{words}: {said}");
            }
            assert!(shop.deployment.says("device list --unapproved").contains("laptop"));
            mail.wait_for("ops@example.com", "ann@test.example has enrolled the device laptop");
        } else {
            drop(session(listener));
            shop.deployment.wait_until_it_says("audit activity --top", "ann@test.example");
            mail.wait_for("ann@test.example", "Your device was approved");
        }
        String::new()
    });
    shop.deployment.wait_until_it_says("audit query --verdict denied --json", "device_unapproved");
}
