//! The example consumer of the event stream, against real brokers.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use selvedge_e2e::{Deployment, binary, text, wait};
use serde_json::{Value, json};

use crate::restore::{copy_issuer, restore, snapshot};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/examples/follow_events.py");
/// The shortest time for which a cluster keeps events.
const KEEP: Duration = Duration::from_secs(60);

#[test]
fn the_example_keeps_its_copy_through_failover_compaction_and_a_restore() {
    let mut deployment = Deployment::for_failover(binary());
    let (scim, owner) = (deployment.directory("people"), token(&deployment, "tests", "owner"));
    let keep = json!({ "journal_keep_ms": KEEP.as_millis() });
    change(&deployment, 0, "PUT /api/v1/cluster/settings", &owner, Some(keep));
    let [ann, bob] = ["ann", "bob"].map(|name| deployment.user(&scim, name));
    let sales = deployment.group(&scim, "sales", &[&ann, &bob]);
    let (output, token_file) = (deployment.path("people.json"), deployment.path("mirror.token"));
    std::fs::write(&token_file, token(&deployment, "mirror", "auditor")).expect("a file");
    std::fs::write(deployment.path("ca.pem"), deployment.ok(&["ca", "export"])).expect("a file");

    start_consumer(&mut deployment);
    expect(&output, &["ann", "bob", "sales", "ann in sales", "bob in sales"]);
    let early_copy = std::fs::read_to_string(&output).expect("the copy");
    let cat = deployment.user(&scim, "cat");
    let changed_at = Instant::now();
    let staff = deployment.group(&scim, "staff", &[&ann, &cat]);
    let backed_up =
        ["ann", "bob", "cat", "sales", "staff", "ann in sales", "bob in sales", "ann in staff", "cat in staff"];
    expect(&output, &backed_up);
    let backup = snapshot(&deployment, "backup.snapshot");

    // The first broker stops in order, and the second dies.
    deployment.ask_broker_to_stop(0);
    deployment.wait_stopped(0);
    let remove = json!({
        "schemas": ["urn:ietf:params:scim:api:messages:2.0:PatchOp"],
        "Operations": [{ "op": "remove", "path": format!("members[value eq \"{bob}\"]") }],
    });
    change(&deployment, 1, &format!("PATCH /scim/v2/Groups/{sales}"), &scim, Some(remove));
    expect(&output, &["ann", "bob", "cat", "sales", "staff", "ann in sales", "ann in staff", "cat in staff"]);
    assert!(log(&deployment).contains("stopping: this broker is shutting down"), "{}", log(&deployment));
    deployment.start_broker(0);
    deployment.kill_broker(1);
    change(&deployment, 2, &format!("DELETE /scim/v2/Users/{ann}"), &scim, None);
    change(&deployment, 2, &format!("DELETE /scim/v2/Groups/{staff}"), &scim, None);
    expect(&output, &["bob", "cat", "sales"]);
    assert_eq!(log(&deployment).matches("read a snapshot").count(), 1, "{}", log(&deployment));

    // It restarts from a position whose next event is gone.
    deployment.kill("consumer");
    std::fs::write(&output, &early_copy).expect("a file");
    std::thread::sleep(KEEP.saturating_sub(changed_at.elapsed()));
    wait("compaction", || deployment.http(0, "GET", &format!("/api/v1/events?from={cat}"), &owner, None).0 == 410);
    start_consumer(&mut deployment);
    expect(&output, &["bob", "cat", "sales"]);
    assert!(log(&deployment).contains("410"), "{}", log(&deployment));

    // A restore undoes changes that the consumer has seen.
    (0..3).for_each(|number| deployment.kill_broker(number));
    let issuer = deployment.path("issuer-copy");
    copy_issuer(&deployment.path("b1"), &issuer);
    std::fs::remove_dir_all(deployment.path("b1")).expect("the data directory");
    restore(&mut deployment, &["restore", "--from", text(&backup), "--issuer", text(&issuer)]);
    deployment.start_broker(0);
    std::fs::write(&token_file, token(&deployment, "mirror-2", "auditor")).expect("a file");
    expect(&output, &backed_up);
    deployment.user(&deployment.directory("people"), "dan");
    expect(&output, &[&backed_up[..], &["dan"]].concat());
}

fn token(deployment: &Deployment, name: &str, role: &str) -> String {
    let made = deployment.json(&["token", "create", name, "--role", role, "--json"]);
    made["token"].as_str().expect("a token").to_owned()
}

/// Repeats a request until a leader has applied it. A repeated deletion finds nothing.
fn change(deployment: &Deployment, broker: usize, request: &str, token: &str, body: Option<Value>) {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    wait(request, || matches!(deployment.http(broker, method, path, token, body.clone()).0, 200 | 204 | 404));
}

fn start_consumer(deployment: &mut Deployment) {
    let files = [SCRIPT, "--token-file", "mirror.token", "--ca-file", "ca.pem", "--output", "people.json"];
    let mut command = deployment.command_of(Path::new("python3"), &files);
    command.args(deployment.brokers.iter().map(|broker| format!("https://{}", broker.web)));
    command.current_dir(deployment.path("")).env("no_proxy", "*");
    deployment.keep("consumer", command);
}

fn log(deployment: &Deployment) -> String {
    std::fs::read_to_string(deployment.path("consumer.log")).expect("the consumer's log")
}

/// Waits until the copy has exactly these users, groups and memberships.
fn expect(output: &Path, expected: &[&str]) {
    wait(&format!("the copy to have {expected:?}"), || {
        let Ok(bytes) = std::fs::read(output) else { return false };
        let copy: Value = serde_json::from_slice(&bytes).expect("the file is always complete");
        let ids = |table: &str| copy[table].as_object().expect("a map").keys();
        let name = |table: &str, id: &str, field: &str| copy[table][id][field].as_str().expect("a name").to_owned();
        let mut found = BTreeSet::from_iter(ids("users").map(|id| name("users", id, "user_name")));
        found.extend(ids("groups").map(|id| name("groups", id, "display_name")));
        for group in ids("members") {
            for user in copy["members"][group].as_array().expect("a list") {
                let user = name("users", user.as_str().expect("an ID"), "user_name");
                found.insert(format!("{user} in {}", name("groups", group, "display_name")));
            }
        }
        found == expected.iter().map(ToString::to_string).collect()
    });
}
