//! Alerts, heartbeats and availability records, as their recipients see them.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use selvedge_e2e::{Deployment, binary, http_get, text, wait};

use crate::mail_server::MailServer;
use crate::web_server::WebServer;

const OPS: &str = "ops@example.com";
const GROUP_DOWN: &str = "no connector of group `here` is online";

/// How often the mails contain a text.
fn count(mail: &MailServer, text: &str) -> usize {
    mail.mails().iter().map(|mail| mail.body.matches(text).count()).sum()
}

fn add_mail(deployment: &Deployment) -> MailServer {
    let mail = MailServer::start();
    assert!(deployment.apply(&mail.channel_yaml()).status.success());
    mail
}

/// Adds a heartbeat channel, and returns a function that waits for the next heartbeat.
fn add_heartbeat(deployment: &Deployment) -> impl Fn() + use<> {
    let beats = Arc::new(AtomicUsize::new(0));
    let counted = beats.clone();
    let monitor = WebServer::start(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        (200, String::new())
    });
    let url = deployment.path("heartbeat.url");
    std::fs::write(&url, format!("http://{}/beat", monitor.address)).expect("a file");
    deployment.ok(&["channel", "create", "monitor", "--type", "heartbeat", "--url-file", text(&url)]);
    move || {
        let before = beats.load(Ordering::SeqCst);
        wait("a heartbeat", || beats.load(Ordering::SeqCst) > before);
    }
}

/// Publishes an application, and starts its connectors.
fn add_application(deployment: &mut Deployment, connectors: &[&str]) -> WebServer {
    let application = WebServer::start(|_| (200, String::new()));
    deployment.apply_segments(&[("wiki", "wiki.internal", application.address.port())]);
    for name in connectors {
        deployment.connector(name, &["wiki.internal"]);
        wait("the connector", || deployment.attachments().iter().any(|(connector, _)| connector == name));
    }
    application
}

fn restart_connector(deployment: &mut Deployment, name: &str) {
    let config = deployment.path(&format!("{name}.toml"));
    deployment.spawn(name, &["connector", "run", "--config", text(&config)]);
}

#[test]
fn dead_connectors_and_their_recovery_reach_mail_prometheus_and_the_audit_log() {
    let mut deployment = Deployment::start(binary(), 1);
    let _application = add_application(&mut deployment, &["c1", "c2"]);
    let mail = add_mail(&deployment);
    // Accepts connections and never answers.
    let hanging = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = deployment.path("hanging.url");
    std::fs::write(&url, format!("http://{}/", hanging.local_addr().expect("an address"))).expect("a file");
    deployment.ok(&["channel", "create", "hanging", "--type", "webhook", "--url-file", text(&url)]);

    deployment.kill("c1");
    mail.wait_for(OPS, "Problem: connector `c1` is offline");
    deployment.kill("c2");
    mail.wait_for(OPS, &format!("Problem: {GROUP_DOWN}"));
    let wait_for_record = |deployment: &Deployment, name: &str, status: &str| {
        deployment.record("availability.change", |it| it["object_name"] == name && it["status"] == status);
    };
    // `c2` can be recorded first: a check between its enrolment and its first connection also counts it as down.
    wait_for_record(&deployment, "c1", "down");
    wait_for_record(&deployment, "c2", "down");
    let metrics = http_get(deployment.brokers[0].ops, "/metrics").expect("metrics");
    assert!(metrics.contains("selvedge_unavailable{kind=\"connector\"} 2"), "{metrics}");
    assert_eq!(count(&mail, "Resolved: connector"), 0, "the outage of the group only hides that of `c1`");

    restart_connector(&mut deployment, "c1");
    deployment.ok(&["revoke", "connector", "c2"]);
    mail.wait_for(OPS, "Resolved: connector `c1` is offline");
    mail.wait_for(OPS, &format!("Resolved: {GROUP_DOWN}"));
    wait_for_record(&deployment, "c1", "up");
    wait_for_record(&deployment, "c2", "removed");
    assert_eq!([count(&mail, "`c1` is offline"), count(&mail, GROUP_DOWN)], [2, 2]);
}

#[test]
fn a_new_leader_repeats_no_alert_and_sends_the_recovery_and_the_heartbeat() {
    let mut deployment = Deployment::for_failover(binary());
    let _application = add_application(&mut deployment, &["c1"]);
    let mail = add_mail(&deployment);
    let wait_for_heartbeat = add_heartbeat(&deployment);
    deployment.kill("c1");
    mail.wait_for(OPS, &format!("Problem: {GROUP_DOWN}"));
    // A leader that dies between sending and recording may be repeated, so let it finish another round.
    wait_for_heartbeat();
    wait_for_heartbeat();

    let leader = deployment.leader();
    deployment.kill_broker(leader);
    mail.wait_for(OPS, &format!("Problem: broker `{}` is not responding", deployment.brokers[leader].name));
    restart_connector(&mut deployment, "c1");
    wait_for_heartbeat();
    mail.wait_for(OPS, &format!("Resolved: {GROUP_DOWN}"));
    assert_eq!(count(&mail, GROUP_DOWN), 2);
}

#[test]
fn a_survivor_reports_a_lost_quorum_and_after_its_own_restart_the_recovery() {
    let mut deployment = Deployment::for_failover(binary());
    let mail = add_mail(&deployment);
    deployment.kill_broker(1);
    deployment.kill_broker(2);
    let name = deployment.brokers[0].name.clone();
    let lost = format!("broker `{name}` has no quorum");
    mail.wait_for(OPS, &format!("Problem: {lost}"));
    wait("the alert to be stored", || {
        let mut files = std::fs::read_dir(deployment.path(&name).join("node")).expect("a directory").flatten();
        files.any(|file| {
            file.file_name().to_string_lossy().starts_with("alerts-") && file.metadata().is_ok_and(|it| it.len() > 0)
        })
    });

    deployment.kill_broker(0);
    (0..3).for_each(|number| deployment.spawn_broker(number));
    mail.wait_for(OPS, &format!("Resolved: {lost}"));
    assert_eq!(count(&mail, &lost), 2);
}
