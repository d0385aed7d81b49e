//! Denies that must hold, and restrictions that outlive users, through the commands that operators use.

use selvedge_e2e::shop::{Shop, is_cut, session};
use selvedge_e2e::{free_ports, said, text, use_own_loopback, wait};
use serde_json::json;

#[track_caller]
fn apply(shop: &Shop, objects: &[&str]) -> String {
    let output = shop.deployment.apply(&objects.join("\n---\n"));
    assert!(output.status.success(), "{}", said(&output));
    said(&output)
}

/// A segment with the shop's port and connectors.
fn segment(shop: &Shop, name: &str, targets: &str) -> String {
    let own = shop.deployment.json(&["get", "segment", "shop", "-o", "json"]).to_string();
    let (_, groups) = own.split_once("\"connector_groups\":").expect("connector groups");
    let groups = &groups[..=groups.find(']').expect("a list")];
    format!("{{kind: Segment, name: {name}, {targets}, tcp: ['{}'], connector_groups: {groups}}}", shop.app.port())
}

#[test]
fn a_denied_network_applies_to_what_the_connector_resolves() {
    use_own_loopback();
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let mut live = session(shop.listener(&ann));
    let deny = "{kind: Policy, name: no, deny: {groups: [sales], segments: [vault]}}";
    apply(&shop, &[&segment(&shop, "vault", "networks: [10.0.0.0/8]"), deny]);
    assert_eq!(shop.nc(&ann, "shop.internal", shop.app.port()).0, "HELLO\n");
    apply(&shop, &[&segment(&shop, "vault", "networks: [127.0.0.0/8]")]);
    assert!(is_cut(&mut live));
    let (answer, why, code) = shop.nc(&ann, "shop.internal", shop.app.port());
    assert_eq!((&*answer, code), ("", Some(1)), "{why}");
    let denial = why.split(|c: char| !c.is_ascii_hexdigit()).find(|word| word.len() == 32).expect("a denial ID");
    let record = shop.deployment.ok(&["audit", "query", "--verdict", "denied", "--json"]);
    assert!(record.contains("the name resolves to 127.0.0.1"), "{record}");
    for when in [&[][..], &["--then"]] {
        let explained = said(&shop.deployment.run(&[&["explain", "--id", denial], when].concat()));
        assert!(explained.contains("denied: policy `no` denies it"), "{explained}");
    }
}

#[test]
fn health_names_a_denied_host_whose_address_is_unknown() {
    use_own_loopback();
    let shop = Shop::prepare(1);
    let deny = "{kind: Policy, name: no, deny: {users: [ann@test.example], segments: [shop]}}";
    apply(&shop, &[&segment(&shop, "lan", "networks: [127.0.0.0/8]"), deny]);
    let health = said(&shop.deployment.run(&["health"]));
    assert!(health.contains("no addresses are known for `shop.internal`"), "{health}");
}

#[test]
fn a_deny_on_a_program_does_not_hide_the_application_from_others() {
    use_own_loopback();
    let shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    apply(&shop, &["{kind: Policy, name: no, deny: {when: {program: [telnet]}}}"]);
    wait("a connector", || {
        shop.deployment.ok(&["client", "why", &shop.target(), "--state", text(&ann)]).contains("you may use it")
    });
    shop.deployment.ok(&["client", "ping", &shop.target(), "--state", text(&ann)]);
}

#[test]
fn a_rollback_neither_permits_a_namesake_nor_drops_a_test_unasked() {
    use_own_loopback();
    let shop = Shop::prepare(1);
    let (deployment, target) = (&shop.deployment, shop.target());
    let revision = || deployment.json(&["revision", "list", "--json"])["revisions"][0]["revision"].to_string();
    let allows = |user: &str| {
        deployment
            .run(&["explain", "--user", user, "--host", "shop.internal", "--port", &shop.app.port().to_string()])
            .status
            .success()
    };
    let leaver = deployment.user(&shop.token, "cy@test.example");
    apply(&shop, &["{kind: Policy, name: cy, allow: {users: [cy@test.example, bob@test.example]}}"]);
    assert!(allows("cy@test.example"));
    let earlier = revision();
    deployment.ok(&["delete", "policy", "cy"]);
    assert_eq!(deployment.http(0, "DELETE", &format!("/scim/v2/Users/{leaver}"), &shop.token, None).0, 204);
    deployment.user(&shop.token, "cy@test.example");
    let test = format!("tests: [{{user: bob@test.example, to: '{target}', allowed: false}}]");
    apply(&shop, &[&format!("{{kind: Policy, name: tested, allow: {{groups: [sales]}}, {test}}}")]);

    let refused = deployment.run(&["revision", "rollback", &earlier]);
    assert!(!refused.status.success() && said(&refused).contains("--drop-tests"), "{}", said(&refused));
    deployment.ok(&["revision", "rollback", &earlier, "--drop-tests"]);
    assert!(allows("bob@test.example") && !allows("cy@test.example"));
}

#[test]
fn a_rollback_takes_back_what_a_namesake_got() {
    use_own_loopback();
    let shop = Shop::prepare(1);
    let deployment = &shop.deployment;
    let write = |name: &str| {
        let allotment = "segment_group: pay, networks: [10.9.0.0/24], connector_groups: [pay]";
        let objects = [
            "{kind: Region, name: pay, latitude: 1, longitude: 1}".to_owned(),
            "{kind: ConnectorGroup, name: pay, region: pay}".to_owned(),
            "{kind: SegmentGroup, name: pay}".to_owned(),
            format!("{{kind: Group, name: temps, users: [{name}]}}"),
            format!("{{kind: Policy, name: cy, allow: {{users: [{name}]}}}}"),
            format!("{{kind: Delegation, name: pay, users: [{name}], {allotment}}}"),
        ];
        apply(&shop, &Vec::from_iter(objects.iter().map(String::as_str)));
    };
    let leaver = deployment.user(&shop.token, "cy@test.example");
    write("cy@test.example");
    let earlier = deployment.json(&["revision", "list", "--json"])["revisions"][0]["revision"].to_string();
    write("bob@test.example");
    assert_eq!(deployment.http(0, "DELETE", &format!("/scim/v2/Users/{leaver}"), &shop.token, None).0, 204);
    let successor = deployment.user(&shop.token, "cy@test.example");
    write(&format!("cy@test.example#{successor}"));
    let port = shop.app.port().to_string();
    let explain = ["explain", "--user", "cy@test.example", "--host", "shop.internal", "--port", &port];
    assert!(deployment.run(&explain).status.success());

    let undone = deployment.json(&["revision", "rollback", &earlier, "--json"]);
    let changed = undone["changed"].as_array().unwrap().iter().map(|it| it["kind"].as_str().unwrap());
    assert_eq!(std::collections::BTreeSet::from_iter(changed), ["Delegation", "Group", "Policy"].into(), "{undone}");
    assert!(!deployment.run(&explain).status.success());
}

#[test]
fn revoking_a_token_shows_what_it_made_and_how_to_revoke_that() {
    use_own_loopback();
    let shop = Shop::prepare(1);
    let deployment = &shop.deployment;
    let made = deployment.json(&["token", "create", "leaver", "--role", "admin", "--json"]);
    let (id, token) = (made["id"].as_str().expect("an ID"), made["token"].as_str().expect("a token"));
    let (_, directory) = deployment.http(0, "POST", "/api/v1/directories", token, Some(json!({ "name": "partner" })));
    let scim = || deployment.http(0, "GET", "/scim/v2/Users", directory["token"].as_str().expect("a token"), None).0;
    let told = deployment.ok(&["token", "revoke", id]);
    assert!(told.contains("partner") && told.contains(&format!("selvedge key revoke --made-by {id}")), "{told}");
    assert_eq!(scim(), 200);
    deployment.ok(&["key", "revoke", "--made-by", "token/leaver"]);
    assert_eq!(scim(), 401);
}

#[test]
fn signing_out_everywhere_cuts_sessions_and_an_offline_sign_out_is_delivered_later() {
    use_own_loopback();
    let mut shop = Shop::open(1);
    let lost = shop.deployment.client("lost", "ann@test.example");
    let mut live = session(shop.listener(&lost));
    shop.deployment.ok(&["user", "sign-out", "ann@test.example"]);
    assert!(is_cut(&mut live));

    let spare = shop.deployment.client("spare", "ann@test.example");
    shop.deployment.kill_broker(0);
    assert!(!shop.deployment.run(&["client", "logout", "--state", text(&spare)]).status.success());
    shop.deployment.start_broker(0);
    let is_listed = |shop: &Shop| shop.deployment.ok(&["user", "logins", "ann@test.example"]).contains("spare");
    assert!(is_listed(&shop));
    shop.deployment
        .spawn("spare", &["client", "connect", "shop.internal:80", "--listen", "127.0.0.1:0", "--state", text(&spare)]);
    wait("the sign-out", || !is_listed(&shop));
}

#[test]
fn a_user_who_was_renamed_while_being_disabled_is_reviewed_under_the_old_name() {
    use_own_loopback();
    let shop = Shop::prepare(1);
    let change = json!([{ "op": "replace", "value": { "active": false, "userName": "0f3a-ann" } }]);
    shop.patch(0, &format!("/scim/v2/Users/{}", shop.ann), change);
    wait("the review", || shop.deployment.says("audit review --user ann@test.example").contains("0f3a-ann"));
}

#[test]
fn a_deny_ends_sessions_to_its_server_through_a_network_and_a_wildcard() {
    use_own_loopback();
    let mut shop = Shop::prepare(1);
    shop.deployment.connector("connector", &["shop.internal", "alias.wide.internal"]);
    let wide = segment(&shop, "wide", "hosts: ['*.wide.internal'], networks: [127.0.0.0/8]");
    apply(&shop, &[&wide, "{kind: Policy, name: wide, allow: {groups: [sales], segments: [wide]}}"]);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let (ways, port) = (["127.0.0.1", "alias.wide.internal"], shop.app.port());
    let answers = |shop: &Shop, host: &str| shop.nc(&ann, host, port).0 == "HELLO\n";
    wait("the connector", || ways.iter().all(|host| answers(&shop, host)));
    wait("the address", || said(&shop.deployment.run(&["app", "disable", "shop", "--dry-run"])).contains("`wide`"));
    let mut sessions = ways.map(|host| {
        let [listen] = free_ports();
        let (target, local) = (format!("{host}:{port}"), listen.to_string());
        shop.deployment.spawn(host, &["client", "connect", &target, "--listen", &local, "--state", text(&ann)]);
        wait("the listener", || std::net::TcpStream::connect(listen).is_ok());
        session(listen)
    });

    let deny = ["policy", "create", "no", "--app", "shop", "--deny-user", "ann@test.example", "--wait", "enforced"];
    shop.deployment.ok(&deny);
    assert!(sessions.iter_mut().all(is_cut));
    assert!(!ways.iter().any(|host| answers(&shop, host)));
    assert!(shop.deployment.says("health").contains("also cover its servers"));
}

#[test]
fn a_deny_of_a_delegated_application_covers_other_names_of_its_server() {
    use_own_loopback();
    let mut shop = Shop::prepare(1);
    shop.deployment.connector("connector", &["db.pay.internal", "alias.pay.internal"]);
    let own = |name: &str, targets: &str| segment(&shop, name, &format!("{targets}, groups: [pay]"));
    let team = [
        "{kind: SegmentGroup, name: pay}",
        "{kind: Delegation, name: pay, segment_group: pay, hosts: ['*.pay.internal'], networks: [127.0.0.0/24], \
         connector_groups: [here]}",
        &own("db", "hosts: [db.pay.internal]"),
        &own("alias", "hosts: [alias.pay.internal]"),
        &own("address", "networks: [127.0.0.1]"),
        "{kind: Policy, name: team, allow: {groups: [sales], segment_groups: [pay]}}",
    ];
    apply(&shop, &team);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let answers = |shop: &Shop, host: &str| shop.nc(&ann, host, shop.app.port()).0 == "HELLO\n";
    wait("the connector", || answers(&shop, "alias.pay.internal") && answers(&shop, "127.0.0.1"));
    wait("the addresses", || said(&shop.deployment.run(&["app", "disable", "db", "--dry-run"])).contains("`alias`"));
    shop.deployment.ok(&["app", "disable", "db"]);
    assert!(!answers(&shop, "alias.pay.internal") && !answers(&shop, "127.0.0.1"));
    shop.deployment.ok(&["app", "enable", "db"]);
    let by_host = r#"forbid(principal, action, resource) when { context.observed.host like "db.*" };"#;
    apply(&shop, &[&format!("{{kind: Policy, name: no, cedar: '{by_host}'}}")]);
    assert!(!answers(&shop, "alias.pay.internal") && !answers(&shop, "127.0.0.1"));
    shop.deployment.ok(&["policy", "delete", "no"]);
    let effect = apply(&shop, &["{kind: Policy, name: no, deny: {users: [ann@test.example], segments: [db]}}"]);
    assert!(effect.contains("1 user loses alias"), "{effect}");
    assert!(!answers(&shop, "alias.pay.internal") && !answers(&shop, "127.0.0.1"));
    let record = shop.deployment.ok(&["audit", "query", "--verdict", "denied", "--json"]);
    assert!(record.contains("this is also a server of `db`"), "{record}");

    apply(&shop, &[&segment(&shop, "db", "hosts: [db.pay.internal], groups: [pay], shares_address: true")]);
    assert!(answers(&shop, "alias.pay.internal") && !answers(&shop, "db.pay.internal"));
}
