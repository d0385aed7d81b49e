//! Listing and deleting connectors, gateways, agents, portals and workloads.

use selvedge_e2e::hosts::{self, Hosts};
use selvedge_e2e::network::is_inside;
use selvedge_e2e::{Deployment, binary, said, sites, text, wait};
use serde_json::{Value, json};

const HOMES: &str = "{kind: Region, name: here, latitude: 50.1, longitude: 8.7}\n---\n\
    {kind: ConnectorGroup, name: dc, region: here}\n---\n{kind: Site, name: dc}\n---\n\
    {kind: PortalGroup, name: dc, hostname: apps.portal.test}";
const MACHINES: [&str; 4] = ["connector", "gateway", "agent", "portal"];

fn apply(deployment: &Deployment, yaml: &str) {
    let output = deployment.apply(yaml);
    assert!(output.status.success(), "{}", said(&output));
}

/// Enrols under the name `one`, and returns the ID.
fn enrol(deployment: &Deployment, kind: &str, target: &str, state: &str) -> String {
    let (secret, web) = (deployment.secret(kind, target), deployment.brokers[0].web.to_string());
    let state = deployment.path(state);
    deployment.ok(&[kind, "enrol", "--web", &web, "--secret", &secret, "--name", "one", "--state", text(&state)]);
    ids(deployment, kind).pop().expect("it is listed")
}

fn ids(deployment: &Deployment, kind: &str) -> Vec<String> {
    let list = deployment.json(&[kind, "list", "--json"]);
    let rows = list[format!("{kind}s")].as_array().expect("a list");
    rows.iter().map(|row| row["id"].as_str().expect("an ID").to_owned()).collect()
}

fn token(deployment: &Deployment, role: &str) -> String {
    let token = deployment.json(&["token", "create", role, "--role", role, "--json"]);
    token["token"].as_str().expect("a token").to_owned()
}

#[track_caller]
fn refused(deployment: &Deployment, args: &[&str], why: &str) {
    let output = deployment.run(args);
    assert!(!output.status.success() && said(&output).contains(why), "{args:?}: {}", said(&output));
}

#[test]
fn a_revoked_machine_is_deleted_by_name_and_its_successor_stays() {
    let deployment = Deployment::start(binary(), 1);
    apply(&deployment, HOMES);
    let helpdesk = token(&deployment, "helpdesk");
    for kind in MACHINES {
        let old = enrol(&deployment, kind, "dc", &format!("old-{kind}"));
        refused(&deployment, &[kind, "delete", "one"], "revoke it first");
        refused(&deployment, &[kind, "delete", "other"], "not found");
        deployment.ok(&["revoke", kind, "one"]);
        let new = enrol(&deployment, kind, "dc", &format!("new-{kind}"));
        let path = format!("/api/v1/{kind}s/delete");
        assert_eq!(deployment.http(0, "POST", &path, &helpdesk, Some(json!({ kind: "one" }))).0, 403);

        deployment.ok(&[kind, "delete", "one"]);
        assert_eq!(ids(&deployment, kind), [new]);
        refused(&deployment, &[kind, "delete", &old], "not found");
        let records = deployment.ok(&["audit", "query", "--kind", "admin.change", "--json"]);
        let is_recorded = |line: Value| {
            let record = &line["record"];
            record["action"] == format!("{kind}.delete") && record["changes"][0]["old"]["id"] == old
        };
        assert!(records.lines().filter_map(|line| serde_json::from_str(line).ok()).any(is_recorded), "{records}");
    }
}

#[test]
fn a_workload_that_takes_the_name_of_a_deleted_one_gets_its_denials_and_not_its_permits() {
    let mut deployment = Deployment::start(binary(), 1);
    deployment.apply_segments(&[("crm", "crm.internal", 80), ("db", "db.internal", 80), ("wiki", "wiki.internal", 80)]);
    deployment.connector("connector", &["wiki.internal"]);
    let policies = "{kind: Policy, name: own, allow: {workloads: [billing], segments: [crm]}}\n---\n\
        {kind: Policy, name: not-db, deny: {workloads: [billing], segments: [db]}}\n---\n\
        {kind: Policy, name: all, cedar: 'permit(principal, action, resource) unless { resource in Segment::\"crm\" };'}";
    let reaches = || {
        let explain = |host| deployment.run(&["explain", "--workload", "billing", "--host", host, "--port", "80"]);
        ["crm.internal", "db.internal", "wiki.internal"].map(|host| explain(host).status.success())
    };
    let old = enrol(&deployment, "workload", "billing", "old");
    apply(&deployment, policies);
    assert_eq!(reaches(), [true, false, true]);

    apply(&deployment, "{kind: Site, name: dc}\n---\n{kind: Workload, name: billing, site: dc, addresses: [10.0.0.5]}");
    deployment.ok(&["revoke", "workload", "billing"]);
    refused(&deployment, &["workload", "delete", "billing"], "`selvedge delete Workload billing`");
    deployment.ok(&["delete", "Workload", "billing"]);
    deployment.ok(&["workload", "delete", "billing"]);
    assert_ne!(enrol(&deployment, "workload", "billing", "new"), old);
    apply(&deployment, policies);
    assert_eq!(reaches(), [false, false, true]);
    let resolve =
        |state| deployment.run(&["client", "resolve", "--state", text(&deployment.path(state)), "wiki.internal"]);
    wait("the new workload to find the application", || resolve("new").status.success());
    let refusal = said(&resolve("old"));
    assert!(refusal.contains("the cluster does not know"), "{refusal}");

    let advice = said(&deployment.apply(policies));
    assert!(advice.contains("`selvedge name settle`"), "{advice}");
    let settled = deployment.ok(&["name", "settle", "billing", "--same"]);
    assert!(settled.contains("gains crm"), "{settled}");
    assert_eq!(reaches(), [true, false, true]);
}

#[test]
fn every_broker_lists_the_build_and_address_of_machines_until_they_are_deleted() {
    let test = "enrolled::every_broker_lists_the_build_and_address_of_machines_until_they_are_deleted";
    let tools = hosts::tools();
    if !is_inside(test) {
        return;
    }
    // The machines can reach only the first broker.
    let mut deployment = Deployment::start(binary(), 2);
    let hosts = Hosts::new(&deployment, &tools);
    apply(&deployment, HOMES);
    let own = rcgen::generate_simple_self_signed(["apps.portal.test".to_owned()]).expect("a certificate");
    let (certificate, key) = (deployment.path("public.crt"), deployment.path("public.key"));
    std::fs::write(&certificate, own.cert.pem()).expect("a file");
    std::fs::write(&key, own.signing_key.serialize_pem()).expect("a file");
    let settings = [
        "allow = ['127.0.0.1']".to_owned(),
        "interfaces = ['eth0']".to_owned(),
        format!("cgroup = {:?}", hosts.cgroup("agent")),
        format!("[[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}"),
    ];
    for ((kind, settings), number) in MACHINES.into_iter().zip(settings).zip(10..) {
        hosts.add(kind, number);
        sites::enrol(&deployment, kind, kind, "dc", &settings);
        match kind {
            "agent" => hosts.start_agent(&mut deployment, kind),
            _ => deployment.keep(kind, sites::command(&deployment, kind, kind, kind)),
        }
    }

    let (auditor, build) = (token(&deployment, "auditor"), env!("CARGO_PKG_VERSION"));
    for (kind, number) in MACHINES.into_iter().zip(10..) {
        let address = format!("203.0.113.{number}");
        let listed = |deployment: &Deployment, broker| {
            let (_, list) = deployment.http(broker, "GET", &format!("/api/v1/{kind}s"), &auditor, None);
            ["build", "address"].map(|field| list[format!("{kind}s")][0][field].clone())
        };
        for broker in [0, 1] {
            wait(&format!("the {kind} at broker {broker}"), || listed(&deployment, broker) == [build, &address]);
        }
        let table = deployment.ok(&[kind, "list"]);
        let last_columns: Vec<Vec<&str>> =
            table.lines().map(|line| line.split_whitespace().rev().take(2).collect()).collect();
        assert_eq!(last_columns, [["ADDRESS", "BUILD"], [&address, build]], "{table}");

        deployment.ok(&["revoke", kind, kind, "--wait", "enforced"]);
        wait("the other broker to forget it", || listed(&deployment, 1) == [Value::Null, Value::Null]);
        deployment.ok(&[kind, "delete", kind]);
    }
    // A restore finds deletions by these names.
    let events = deployment.ok(&["events", "--json"]);
    for kind in MACHINES {
        assert!(events.contains(&format!(r#""table":"{kind}""#)), "{kind}: {events}");
        let log = deployment.path(&format!("{kind}.log"));
        wait(&format!("the {kind} to be refused"), || {
            std::fs::read_to_string(&log).is_ok_and(|log| log.contains("the cluster does not know"))
        });
    }
}
