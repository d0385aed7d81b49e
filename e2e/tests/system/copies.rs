//! Copies of audit records, which are kept in case their broker is lost for good.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use selvedge_e2e::shop::Stop;
use selvedge_e2e::{Deployment, binary, scim_user, text, wait, wait_for};
use serde_json::Value;

use crate::syslog::ids;
use crate::web_server::WebServer;

#[test]
fn the_records_of_a_lost_broker_are_delivered_by_another_one_and_the_missing_end_is_reported() {
    let env = vec![("SELVEDGE_BROKER_LOST_AFTER_S".to_owned(), "3".to_owned())];
    let mut deployment = Deployment::start_preset(binary(), 3, "test", env);
    let received = Arc::<Mutex<Vec<String>>>::default();
    let kept = received.clone();
    let server = WebServer::start(move |request| {
        kept.lock().expect("not poisoned").extend(request.body.lines().map(str::to_owned));
        (200, String::new())
    });
    let yaml = format!("kind: Receiver\nname: lake\naddress: {}\nprotocol: https\nformat: json\n", server.address);
    assert!(deployment.apply(&yaml).status.success());
    let token = deployment.directory("people");
    let lost = 2;
    let status = deployment.json(&["cluster", "status", "--json"]);
    let node = status["brokers"].as_array().into_iter().flatten().find(|row| row["name"] == "b3").expect("b3");
    let node: u64 = node["node"].as_str().expect("a node ID").parse().expect("a number");
    let of_lost = |ids: BTreeSet<String>| -> BTreeSet<String> {
        ids.into_iter().filter(|id| id.starts_with(&format!("{node:016x}-"))).collect()
    };
    let ids_received = || ids(&received.lock().expect("not poisoned").join("\n"));
    scim_user(deployment.brokers[lost].web, &token, "first@test.example");
    wait("the first records", || !of_lost(ids_received()).is_empty());
    server.stop();

    let (stop, web) = (Arc::<AtomicBool>::default(), deployment.brokers[lost].web);
    let (stopped, of) = (stop.clone(), token.clone());
    let load = std::thread::spawn(move || {
        let mut made = 0;
        while !stopped.load(Ordering::SeqCst) {
            scim_user(web, &of, &format!("user{made}@test.example"));
            made += 1;
        }
    });
    let stop = Stop(stop);
    let journal = || of_lost(ids(&deployment.ok(&["audit", "show", "--json"])));
    wait("records of the broker", || journal().len() > 60);
    let journal = journal();
    // What the broker wrote in its last two seconds may be lost.
    std::thread::sleep(Duration::from_secs(2));
    drop(stop);
    load.join().expect("every user was created");
    deployment.kill_broker(lost);
    std::fs::remove_dir_all(deployment.path("b3")).expect("its disk is lost too");
    assert!(!journal.is_subset(&ids_received()), "the receiver was away");

    server.resume();
    wait("the records of the lost broker", || journal.is_subset(&ids_received()));
    let gap = || -> Option<Value> {
        let lines = received.lock().expect("not poisoned");
        let records = lines.iter().map(|line| serde_json::from_str::<Value>(line).expect("JSON")["record"].take());
        records.into_iter().find(|record| record["kind"] == "export.gap")
    };
    wait("the gap", || gap().is_some());
    let gap = gap().expect("waited for");
    let last = of_lost(ids_received()).into_iter().filter_map(|id| id.split('/').nth(1)?.parse::<u64>().ok()).max();
    assert_eq!((&gap["why"], gap["from"].as_u64()), (&"lost".into(), last.map(|last| last + 1)), "{gap}");
    let file = deployment.path("received.json");
    wait("the last seals", || {
        std::fs::write(&file, received.lock().expect("not poisoned").join("\n")).expect("a file");
        let verified = deployment.run(&["audit", "verify", "--lines", text(&file), "--json"]);
        let report: Value = serde_json::from_slice(&verified.stdout).expect("JSON");
        assert_eq!(report["problems"], serde_json::json!([]));
        report["unsealed"] == 0 && report["sealed_by_others"].as_u64() > Some(0)
    });
}

#[test]
fn copies_that_no_receiver_needs_are_deleted_before_they_reach_the_audit_quota() {
    let env = [("AUDIT_MAX_SIZE", "1MiB"), ("LOST_AFTER_S", "3")];
    let env = env.map(|(name, value)| (format!("SELVEDGE_BROKER_{name}"), value.to_owned()));
    let deployment = Deployment::start_with(binary(), 2, env.into());
    let token = deployment.directory("people");
    let entries = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut users = 0..;
    let mut add_user = || {
        let name = format!("user{}@test.example", users.next().expect("a number"));
        scim_user(deployment.brokers[0].web, &token, &name);
    };
    let first = wait_for("a copy", || {
        add_user();
        entries(deployment.path("b2/audit-copies")).flat_map(entries).min()
    });
    wait("its first segment to be deleted", || {
        add_user();
        !first.exists()
    });
}
