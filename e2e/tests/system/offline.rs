//! Applications with `offline_for` while the cluster has no quorum. Portals, phones and gateways have their own tests.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;

use selvedge_e2e::network::{internet, is_carried, is_inside};
use selvedge_e2e::shop::{Shop, exchange, is_cut, session, talk};
use selvedge_e2e::{Deployment, free_ports, released_build, said, text, wait};
use serde_json::Value;

use crate::journal::Lake;

/// Gives applications offline access, and kills two of three brokers once a connector has learnt that.
pub fn lose_quorum(deployment: &mut Deployment, connector: &str, applications: &[&str], period: &str) {
    grant(deployment, connector, applications, period);
    [1, 2].into_iter().for_each(|number| deployment.kill_broker(number));
    wait_until_served(deployment, applications.len());
}

fn grant(deployment: &Deployment, connector: &str, applications: &[&str], period: &str) {
    for name in applications {
        deployment.ok(&["app", "set", name, "--offline-for", period]);
    }
    wait("the connector's grant", || {
        let grant = std::fs::read(deployment.path(connector).join("offline.json")).unwrap_or_default();
        let saved = serde_json::from_slice::<Value>(&grant).unwrap_or_default();
        saved["grant"]["applications_ms"].as_object().is_some_and(|it| it.len() == applications.len())
    });
}

pub fn wait_until_served(deployment: &Deployment, count: usize) {
    wait("offline access", || as_root(deployment, "status").matches("served for another").count() == count);
}

fn as_root(deployment: &Deployment, words: &str) -> String {
    deployment.says(&format!("cluster offline {words} --config {}", text(&deployment.path("b1.toml"))))
}

/// `ann`'s client, and its ports for `shop` and for `wiki`.
pub fn office() -> (Shop, PathBuf, SocketAddr, SocketAddr) {
    let mut shop = Shop::on(Deployment::for_failover(selvedge_e2e::binary()));
    shop.deployment.connector("connector", &["shop.internal", "wiki.internal"]);
    shop.deployment.apply_segments(&[("wiki", "wiki.internal", shop.app.port())]);
    shop.deployment.apply_lines("{kind: Policy, name: wiki, allow: {groups: [sales], segments: [wiki]}}");
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let ([wiki], target) = (free_ports(), format!("wiki.internal:{}", shop.app.port()));
    shop.deployment
        .spawn("wiki", &["client", "connect", &target, "--listen", &wiki.to_string(), "--state", text(&ann)]);
    (shop, ann, address, wiki)
}

fn restart_connector(deployment: &mut Deployment) {
    deployment.kill("connector");
    deployment.spawn("connector", &["connector", "run", "--config", text(&deployment.path("connector.toml"))]);
}

#[test]
fn offline_access_outlasts_restarts_obeys_root_and_is_recorded() {
    let (mut shop, ann, address, wiki) = office();
    let lake = Lake::add(&shop.deployment);
    let bob = shop.deployment.client("bob", "bob@test.example");
    let mut old = session(address);
    drop(session(wiki));
    lose_quorum(&mut shop.deployment, "connector", &["shop"], "1h");
    talk(&mut old);
    exchange(address).unwrap();
    exchange(wiki).unwrap_err();
    assert_eq!(shop.nc(&bob, "shop.internal", shop.app.port()).0, "", "policy still applies");
    let deployment = &mut shop.deployment;
    deployment
        .wait_until_it_says(&format!("client status --state {}", text(&ann)), "only applications with offline access");
    deployment.wait_until_it_says("health", "admits only offline sessions");

    deployment.kill_broker(0);
    deployment.spawn_broker(0);
    talk(&mut old);
    restart_connector(deployment);
    let mut live = session(address);

    assert!(as_root(deployment, "shut-out nobody").contains("knows no user"));
    assert!(as_root(deployment, "shut-out ANN@test.example").contains("shut out  ann@test.example"));
    assert!(is_cut(&mut live));
    deployment.kill_broker(0);
    deployment.spawn_broker(0);
    wait_until_served(deployment, 1);
    exchange(address).unwrap_err();
    as_root(deployment, "allow ann@test.example");
    let mut live = session(address);
    as_root(deployment, "end");
    assert!(is_cut(&mut live));
    exchange(address).unwrap_err();
    as_root(deployment, "allow");
    let mut live = session(address);

    deployment.start_broker(1);
    drop(session(wiki));
    talk(&mut live);
    wait("a decision under a lease", || deployment.sessions().iter().all(|it| it["offline"] == false));
    lake.first("session.open", r#""offline":true"#);
    lake.first("session.move", r#""offline":true"#);
    lake.first("session.denied", "the application has no offline access");
    lake.first("admin.change", "offline.shut_out");
    assert!(deployment.says("audit review --app shop").contains("a revocation can take up to 1h"));
}

#[test]
fn offline_access_ends_at_its_deadline() {
    let (mut shop, _, address, _) = office();
    lose_quorum(&mut shop.deployment, "connector", &["shop"], "20s");
    let mut live = session(address);
    live.set_read_timeout(Some(selvedge_e2e::DEADLINE)).unwrap();
    assert!(is_cut(&mut live));
    assert!(as_root(&shop.deployment, "status").contains("has expired"));
    exchange(address).unwrap_err();
}

#[test]
fn a_receipt_and_a_recovery_name_the_connector_that_has_not_confirmed() {
    let (mut shop, ..) = office();
    let deployment = &mut shop.deployment;
    grant(deployment, "connector", &["shop"], "1h");
    deployment.ok(&["user", "disable", "bob@test.example", "--wait", "enforced"]);
    deployment.kill("connector");
    deployment.ok(&["app", "disable", "wiki", "--wait", "enforced"]);
    let open = deployment.run(&["user", "disable", "ann@test.example", "--wait", "enforced"]);
    let expected = "connector connector: not confirmed; may carry offline sessions to shop until";
    assert!(!open.status.success() && said(&open).contains(expected), "{}", said(&open));
    deployment.record("enforce.receipt", |it| it["open_connectors"][0]["name"] == "connector");

    (0..3).for_each(|number| deployment.kill_broker(number));
    let (before, third) = (deployment.path("before"), deployment.path("b3"));
    std::fs::rename(deployment.path("b1"), &before).unwrap();
    let begun = crate::restore::restore(deployment, &["recover", "--from", text(&third), text(&before)]);
    assert_eq!(begun["open_connectors"][0]["applications"][0], "shop", "{begun}");
}

#[test]
fn a_name_that_nobody_has_used_resolves_offline() {
    if !is_inside("offline::a_name_that_nobody_has_used_resolves_offline") {
        return;
    }
    internet();
    let mut shop = Shop::for_failover();
    let ann = shop.deployment.client("ann", "ann@test.example");
    lose_quorum(&mut shop.deployment, "connector", &["shop"], "1h");
    shop.deployment.spawn("up", &["client", "up", "--state", text(&ann)]);
    wait("the name", || is_carried("shop.internal"));
    let addresses = selvedge_e2e::network::addresses("shop.internal");
    assert_eq!(addresses.len(), 2, "{addresses:?}");
    for address in addresses {
        talk(&mut TcpStream::connect((address, shop.app.port())).unwrap());
    }
}

#[test]
#[ignore = "interop"]
fn released_build_32067160_has_offline_access_as_a_client_and_as_a_connector() {
    let mut shop = Shop::on(Deployment::for_failover(selvedge_e2e::binary()));
    let (old, target, [address]) = (released_build("32067160"), shop.target(), free_ports());
    let deployment = &mut shop.deployment;
    deployment.connector("connector", &["shop.internal"]);
    deployment.kill("connector");
    let config = deployment.path("connector.toml");
    deployment.keep("connector", deployment.command_of(&old, &["connector", "run", "--config", text(&config)]));
    let laptop = deployment.client("laptop", "ann@test.example");
    let connect = ["client", "connect", &target, "--listen", &address.to_string(), "--state", text(&laptop)];
    deployment.keep("client", deployment.command_of(&old, &connect));
    drop(session(address));
    lose_quorum(deployment, "connector", &["shop"], "1h");
    drop(session(address));
}
