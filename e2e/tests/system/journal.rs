//! Brokers that cannot write their audit records: a full disk, a full journal, or death in the middle of a change.

use std::sync::{Arc, Mutex};

use rustix::process::Signal;
use selvedge_e2e::links::{FAR, link};
use selvedge_e2e::network::{is_inside, sh};
use selvedge_e2e::shop::{Shop, exchange, session};
use selvedge_e2e::{Deployment, binary, free_ports, request, said, scim_user, text, tool, wait, wait_for};
use serde_json::{Value, json};

use crate::web_server::WebServer;

/// A receiver that keeps every record.
pub(crate) struct Lake {
    _server: WebServer,
    records: Arc<Mutex<Vec<Value>>>,
}

impl Lake {
    pub(crate) fn add(deployment: &Deployment) -> Self {
        let records = Arc::<Mutex<Vec<Value>>>::default();
        let kept = records.clone();
        let server = WebServer::start(move |request| {
            let record = |line| serde_json::from_str::<Value>(line).expect("JSON")["record"].take();
            kept.lock().expect("not poisoned").extend(request.body.lines().map(record));
            (200, String::new())
        });
        let yaml = format!("{{kind: Receiver, name: lake, address: '{}', protocol: https}}", server.address);
        assert!(deployment.apply(&yaml).status.success());
        Self { _server: server, records }
    }

    /// The records of a kind that contain a text.
    pub(crate) fn all(&self, kind: &str, text: &str) -> Vec<Value> {
        let records = self.records.lock().expect("not poisoned");
        records.iter().filter(|record| record["kind"] == kind && record.to_string().contains(text)).cloned().collect()
    }

    pub(crate) fn first(&self, kind: &str, text: &str) -> Value {
        wait_for(&format!("a record {kind} with {text}"), || self.all(kind, text).into_iter().next())
    }
}

fn findings(deployment: &Deployment) -> Vec<String> {
    let health: Value = serde_json::from_slice(&deployment.run(&["health", "--json"]).stdout).expect("JSON");
    let findings = health["findings"].as_array().expect("a list").iter();
    findings.map(|finding| finding["kind"].as_str().expect("a kind").to_owned()).collect()
}

#[test]
fn a_broker_with_a_full_disk_sends_its_users_elsewhere_and_its_changes_reach_the_receiver() {
    if !is_inside("journal::a_broker_with_a_full_disk_sends_its_users_elsewhere_and_its_changes_reach_the_receiver") {
        return;
    }
    let mut shop = Shop::prepare(3);
    let audit = shop.deployment.path("b3").join("audit");
    let audit = text(&audit);
    shop.deployment.kill_broker(2);
    sh(&format!(
        "mv {audit} /mnt/; mkdir {audit}; mount -t tmpfs -o size=4m,mode=700 none {audit}; cp -a /mnt/audit/. {audit}"
    ));
    shop.deployment.start_broker(2);
    shop.deployment.connector("connector", &["shop.internal"]);
    let (lake, ann) = (Lake::add(&shop.deployment), shop.deployment.client("ann", "ann@test.example"));
    let far = [0, 1].map(|number| link(shop.deployment.brokers[number].edge, FAR));
    let address = shop.listener_via("listener", &ann, &[("b1", far[0]), ("b2", far[1])]);
    let (deployment, owner) = (&shop.deployment, owner(&shop.deployment));
    let (live, listed) = wait_for("a session at b3", || {
        let live = session(address);
        let (_, listed) = deployment.http(2, "GET", "/api/v1/sessions", &owner, None);
        let ids = listed["sessions"].as_array().expect("a list").iter().map(|row| row["session"].as_str());
        Some((live, ids.flatten().next_back()?.to_owned()))
    });

    sh(&format!("cat /dev/zero >{audit}/filler || true"));
    // The first records still fit into the last block of their file.
    let users: Vec<String> = (0..20).map(|number| format!("user{number}@test.example")).collect();
    users.iter().for_each(|user| drop(scim_user(deployment.brokers[2].web, &shop.token, user)));
    exchange(address).expect("another broker takes the session");
    drop(live);
    users.iter().for_each(|user| drop(lake.first("admin.change", user)));
    let last = lake.first("admin.change", &users[19]);
    assert_eq!((&last["action"], &last["recovered"]["broker_name"]), (&"user.create".into(), &"b3".into()), "{last}");
    assert_eq!(findings(deployment), ["audit_unwritable"]);
    assert!(!deployment.brokers[2].is_ready());
    exchange(address).expect("another broker takes the session");

    sh(&format!("rm {audit}/filler"));
    assert_eq!(lake.first("journal.gap", "no space left")["lost"], 0);
    lake.first("session.close", &listed);
    wait("health", || findings(deployment).is_empty());
    deployment.wait_ready(2);
    assert!(deployment.ok(&["audit", "verify", audit]).contains("but the journal has gaps"));
    assert!(users.iter().all(|user| lake.all("admin.change", user).len() == 1), "a change has two records");
    sh(&format!("umount --lazy {audit}"));
}

#[test]
fn health_includes_what_only_a_broker_without_the_role_web_knows() {
    let mut deployment = Deployment::start(binary(), 2);
    deployment.add_broker(3);
    let key = deployment.json(&["key", "create", "--kind", "broker", "--target", "edge", "--json"]);
    let (config, via) = (deployment.path("b3.toml"), deployment.brokers[0].web.to_string());
    let secret = key["secret"].as_str().expect("a join token");
    deployment.ok(&["cluster", "join", "--config", text(&config), "--token", secret, "--via", &via]);
    deployment.start_broker(2);
    // Two voters survive no loss, and the learner could be a third.
    wait("health", || findings(&deployment) == ["voters_misplaced"]);

    deployment.kill_broker(2);
    let ([closed], peer) = (free_ports(), deployment.brokers[1].peer);
    deployment.env.push(("SELVEDGE_BROKER_PEER_VIA".to_owned(), format!("{peer}={closed}")));
    deployment.start_broker(2);
    deployment.wait_for_finding("`b3` reaches `b2` only through `b1`");
}

/// A token that may do anything.
fn owner(deployment: &Deployment) -> String {
    deployment.json(&["token", "create", "tests", "--role", "owner", "--json"])["token"]
        .as_str()
        .expect("a token")
        .into()
}

#[test]
fn a_broker_that_cannot_be_dialled_admits_not_to_know_its_changes_and_they_are_recorded_even_if_it_dies() {
    let test =
        "journal::a_broker_that_cannot_be_dialled_admits_not_to_know_its_changes_and_they_are_recorded_even_if_it_dies";
    let nft = tool("nft");
    if !is_inside(test) {
        return;
    }
    let mut deployment = Deployment::start_preset(binary(), 3, "wan", Vec::new());
    let (lake, token, owner) = (Lake::add(&deployment), deployment.directory("people"), owner(&deployment));
    let (leader, nft) = (deployment.leader(), text(&nft));
    let cut = (leader + 1) % 3;
    let (web, port) = (deployment.brokers[cut].web, deployment.brokers[cut].peer.port());
    let shut = |round: u8| {
        // A change that it completes shows that it follows the leader.
        scim_user(web, &token, &format!("{round}@test.example"));
        sh(&format!(
            "{nft} 'add table ip t; add chain ip t in {{ type filter hook input priority 0; }}; add rule ip t in tcp dport {port} drop'"
        ));
    };
    let user = |name: &str| Some(json!({ "userName": name }));
    shut(1);
    std::thread::scope(|scope| {
        let key = Some(json!({ "name": "partner" }));
        let created = scope.spawn(|| request(web, "POST", "/scim/v2/Users", &token, user("unseen@test.example")));
        assert_eq!(request(web, "POST", "/api/v1/directories", &owner, key).0, 504);
        assert_eq!(created.join().expect("an answer").0, 429);
    });

    sh(&format!("{nft} delete table ip t"));
    deployment.wait_ready(cut);
    // Before it dies: the others deliver a dead broker's own records only after `lost_after_s`.
    for change in ["unseen@test.example", "partner"] {
        lake.first("admin.change", change);
        let records = lake.all("admin.change", change);
        assert_eq!(records.iter().filter(|record| record["outcome"] == "done").count(), 1, "{change}");
    }
    assert!(lake.first("admin.change", "may have been applied")["outcome"] == "unknown", "what the directory was told");
    shut(2);
    let asking = token.clone();
    // Its connection breaks.
    std::thread::spawn(move || request(web, "POST", "/scim/v2/Users", &asking, user("orphan@test.example")));
    wait("the user", || {
        deployment.http(leader, "GET", "/scim/v2/Users", &token, None).1.to_string().contains("orphan@")
    });
    deployment.kill_broker(cut);
    let record = lake.first("admin.change", "orphan@test.example");
    assert_eq!((&record["actor_name"], &record["changes"][0]["change"]), (&"people".into(), &"created".into()));
    assert_eq!(lake.all("admin.change", "orphan@test.example").len(), 1);
}

#[test]
fn a_full_journal_is_announced_and_then_refuses_or_deletes_its_oldest_records_as_configured() {
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let deployment = &shop.deployment;
    let config = std::fs::read_to_string(deployment.path("b1.toml")).expect("a file");
    let keep = |when_full: &str| {
        let audit = format!("[audit]\nmax_size = '1MB'\nwhen_full = '{when_full}'\n");
        std::fs::write(deployment.path("b1.toml"), format!("{config}{audit}")).expect("a file");
        deployment.signal_broker(0, Signal::HUP);
    };
    wait("health", || findings(deployment).is_empty());
    keep("refuse");
    wait("the warning", || findings(deployment) == ["audit_filling"]);
    assert!((0..2_000).any(|_| exchange(address).is_err()), "the journal did not fill");
    assert_eq!(findings(deployment), ["audit_filling", "audit_unwritable"]);
    let (_, why, _) = shop.nc(&ann, "shop.internal", shop.app.port());
    assert!(why.contains("the broker is not accepting new sessions"), "{why}");
    let audit = deployment.path("b1").join("audit");
    let first = || deployment.json(&["audit", "verify", text(&audit), "--json"])["streams"][0]["first_seq"].as_u64();
    assert_eq!(first(), Some(1));

    keep("delete_oldest");
    drop(session(address));
    (0..300).for_each(|_| drop(exchange(address).expect("a session")));
    assert!(first() > Some(500), "{:?}", first());
    assert!(deployment.run(&["health"]).status.success(), "{}", said(&deployment.run(&["health"])));
}
