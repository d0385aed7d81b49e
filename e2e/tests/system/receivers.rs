//! Log receivers other than plain syslog, as their operators set them up.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{Deployment, binary, text, tool, wait};
use serde_json::{Value, json};

use crate::syslog::ids;
use crate::web_server::{Request, WebServer};

/// Splunk's HTTP Event Collector, as its documentation describes it.
#[derive(Default)]
struct Splunk {
    events: Vec<Value>,
    /// Numbers of batches whose acknowledgement has not been told yet.
    acks: BTreeSet<u64>,
    batches: u64,
}

impl Splunk {
    fn answer(&mut self, request: &Request) -> (u16, String) {
        if request.header("authorization") != Some("Splunk 5f0c") {
            return (403, json!({ "text": "Invalid token", "code": 4 }).to_string());
        }
        if request.path == "/services/collector/ack" {
            let asked: Value = serde_json::from_str(&request.body).expect("JSON");
            let told = |number: &Value| (number.to_string(), self.acks.remove(&number.as_u64().expect("a number")));
            let acks: serde_json::Map<String, Value> =
                asked["acks"].as_array().expect("a list").iter().map(told).map(|(k, v)| (k, v.into())).collect();
            return (200, json!({ "acks": acks }).to_string());
        }
        assert_eq!(request.path, "/services/collector/event");
        let events = serde_json::Deserializer::from_str(&request.body).into_iter::<Value>();
        self.events.extend(events.map(|event| event.expect("JSON")));
        let mut answer = json!({ "text": "Success", "code": 0 });
        if request.header("x-splunk-request-channel").is_some() {
            answer["ackId"] = self.batches.into();
            self.acks.insert(self.batches);
            self.batches += 1;
        }
        (200, answer.to_string())
    }
}

#[test]
fn splunk_gets_every_record_with_and_without_acknowledgements() {
    let deployment = Deployment::start(binary(), 1);
    let servers = [(); 2].map(|()| {
        let splunk = Arc::<Mutex<Splunk>>::default();
        let answering = splunk.clone();
        (WebServer::start(move |request| answering.lock().expect("not poisoned").answer(request)), splunk)
    });
    std::fs::write(deployment.path("token"), "5f0c\n").expect("a file");
    let apply = |name: &str, address, acknowledge: bool, token: &str| {
        deployment.apply(&format!(
            "kind: Receiver\nname: {name}\naddress: {address}\nprotocol: hec\nformat: json\n{token}hec:\n  \
             acknowledge: {acknowledge}\n  index: main\n  kinds: [{{kind: admin.*, index: admins}}]\n"
        ))
    };
    for ((server, _), (name, acknowledge)) in servers.iter().zip([("cloud", false), ("own", true)]) {
        let output = apply(name, server.address, acknowledge, "token: {file: token}\n");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let again = apply("cloud", servers[0].0.address, false, "token: {file: token}\n");
    assert!(String::from_utf8_lossy(&again.stdout).contains("no changes"), "{again:?}");
    let moved = apply("cloud", servers[1].0.address, false, "");
    let said = String::from_utf8_lossy(&moved.stderr).into_owned();
    assert!(said.contains("apply.yaml:1: receiver `cloud`: enter `token` again"), "{said}");
    let shown = deployment.ok(&["get", "receiver", "cloud", "-o", "yaml"]);
    assert!(shown.contains("token:\n  sealed: true") && !shown.contains("5f0c"), "{shown}");

    let token = deployment.directory("people");
    let users = |name: &str| (0..20).for_each(|n| drop(deployment.user(&token, &format!("{name}{n}@test.example"))));
    users("before");
    servers.iter().for_each(|(server, _)| server.stop());
    users("away");
    wait("the errors", || deployment.ok(&["receiver", "list"]).matches("refused").count() == 2);
    servers.iter().for_each(|(server, _)| server.resume());
    users("after");
    let journal = ids(&deployment.ok(&["audit", "show", "--json"]));
    assert!(journal.len() > 60, "{}", journal.len());
    for (_, splunk) in &servers {
        let received = || -> BTreeSet<String> {
            let splunk = splunk.lock().expect("not poisoned");
            splunk.events.iter().filter_map(|event| Some(event["event"]["id"].as_str()?.to_owned())).collect()
        };
        wait("all records", || journal.is_subset(&received()));
        let splunk = splunk.lock().expect("not poisoned");
        let change = splunk.events.iter().find(|event| event["event"]["record"]["kind"] == "admin.change");
        assert_eq!(change.map(|event| &event["index"]), Some(&"admins".into()));
    }
    tampering_is_found(&deployment, &servers[0].1);
    wait("both to be up to date", || {
        let list = deployment.get("receivers");
        let rows = list["receivers"].as_array().expect("a list").clone();
        rows.iter().all(|row| row["waiting"] == 0 && row["error"].is_null())
    });
}

/// The records that Splunk stored verify with nothing but the pin, unless someone changed them.
fn tampering_is_found(deployment: &Deployment, splunk: &Mutex<Splunk>) {
    let lines = || -> Vec<String> {
        let splunk = splunk.lock().expect("not poisoned");
        splunk.events.iter().map(|event| json!({ "_raw": event["event"].to_string() }).to_string()).collect()
    };
    let verify = |lines: &[String]| {
        std::fs::write(deployment.path("export.json"), lines.join("\n")).expect("a file");
        let output = deployment.run(&["audit", "verify", "--lines", text(&deployment.path("export.json")), "--json"]);
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        (output.status.code(), report)
    };
    wait("seals", || verify(&lines()).1["sealed"].as_u64() > Some(50));
    let whole = lines();
    let (code, report) = verify(&whole);
    assert_eq!((code, &report["problems"]), (Some(0), &json!([])), "{report}");
    // Lines that were sent twice, because Splunk was away, would replace a removed one.
    let mut seen = BTreeSet::new();
    let whole: Vec<String> = whole.into_iter().filter(|line| seen.insert(line.clone())).collect();
    let at = whole.iter().position(|line| line.contains("before7@")).expect("a record");
    let found = |lines: &[String]| {
        let (code, report) = verify(lines);
        let first = &report["problems"][0];
        (code, first["what"].as_str().unwrap_or_default().to_owned(), first["line"].as_u64())
    };
    let change = |change: &dyn Fn(&mut Vec<String>)| {
        let mut lines = whole.clone();
        change(&mut lines);
        found(&lines)
    };
    let line = Some(at as u64 + 1);
    let changed = change(&|lines| lines[at] = lines[at].replace("before7@", "nobody@"));
    assert_eq!(changed, (Some(1), "changed".to_owned(), line));
    assert_eq!(change(&|lines| drop(lines.remove(at))), (Some(1), "missing".to_owned(), None));
    assert_eq!(change(&|lines| lines.reverse()).0, Some(0));
    let ordered = deployment.run(&["audit", "verify", "--lines", text(&deployment.path("export.json")), "--in-order"]);
    assert!(String::from_utf8_lossy(&ordered.stdout).contains("reordered"), "{ordered:?}");
    let other = "0".repeat(64);
    let output =
        deployment.run(&["audit", "verify", "--lines", text(&deployment.path("export.json")), "--pin", &other]);
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.code() == Some(1) && said.contains("signed by another cluster"), "{said}");
    // An export of some hours starts anywhere.
    assert_eq!(change(&|lines| drop(lines.drain(..3))).0, Some(0));
    assert_eq!(change(&|lines| lines.retain(|line| !line.contains("signature"))).1, "unsealed");
}

#[test]
#[ignore = "interop"]
fn records_in_ocsf_are_valid_and_rejected_ones_are_set_aside() {
    let lines = Arc::<Mutex<Vec<String>>>::default();
    let kept = lines.clone();
    let server = WebServer::start(move |request| {
        if request.body.contains("poison") {
            return (400, "a secret answer".to_owned());
        }
        kept.lock().expect("not poisoned").extend(request.body.lines().map(str::to_owned));
        (204, String::new())
    });
    let shop = Shop::open(1);
    let (ann, bob) =
        (shop.deployment.client("ann", "ann@test.example"), shop.deployment.client("bob", "bob@test.example"));
    let port = shop.app.port();
    wait("a session", || shop.nc(&ann, "shop.internal", port).0 == "HELLO\n");
    shop.nc(&bob, "shop.internal", port);
    shop.deployment.user(&shop.token, "poison@test.example");
    let yaml = format!(
        "kind: Receiver\nname: lake\naddress: {}\nprotocol: https\npath: /in?x=1\nformat: ocsf\ndrop: [party.source]\n",
        server.address
    );
    let output = shop.deployment.apply(&yaml);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tested = shop.deployment.ok(&["receivers", "test", "lake"]);
    assert!(tested.starts_with("b1: accepted session.open, session.move, session.traffic, "), "{tested}");

    let file = shop.deployment.path("b1").join("audit-rejected/lake.jsonl");
    wait("the rejected record", || std::fs::read_to_string(&file).is_ok_and(|kept| kept.contains("poison@")));
    let health = shop.deployment.run(&["health"]);
    let health = String::from_utf8_lossy(&health.stdout).into_owned();
    assert!(health.contains("log receiver `lake` rejected 1 records of broker `b1`"), "{health}");
    std::fs::remove_file(&file).expect("the file exists");
    assert!(!shop.deployment.says("health").contains("`lake` rejected"));

    let events = || -> Vec<Value> {
        let lines = lines.lock().expect("not poisoned");
        lines.iter().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    };
    let of = |kind: &'static str| {
        move |event: &&Value| event["metadata"]["event_code"] == kind && event["metadata"]["log_name"] != "test"
    };
    wait("the end of the session", || events().iter().any(|event| of("session.close")(&event)));
    let events = events();
    let close = events.iter().find(of("session.close")).expect("waited for");
    assert_eq!((&close["app_name"], &close["actor"]["user"]["name"]), (&"shop".into(), &"ann@test.example".into()));
    assert!(close["src_endpoint"]["ip"].is_null(), "{close}");
    assert!(events.iter().any(|event| of("session.denied")(&event)));

    let query = |arguments: &[&str]| shop.deployment.ok(&[&["audit", "query"], arguments].concat());
    let denied = query(&["--user", "bob@test.example", "--verdict", "denied"]);
    assert!(denied.contains("bob@test.example (bob) was denied shop.internal:"), "{denied}");
    assert_eq!(query(&["--user", "bob@test.example", "--verdict", "allowed"]), "no records found\n");
    let session = close["metadata"]["correlation_uid"].as_str().expect("a session ID");
    let found = query(&["--id", session, "--app", "Shop"]);
    assert_eq!(found.lines().count(), 2, "{found}");

    let python = tool("ocsf-json-schema");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ocsf.py");
    let mut check = Command::new(python);
    let mut check = check.arg(text(&script)).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("Python");
    let input = lines.lock().expect("not poisoned").join("\n");
    check.stdin.take().expect("piped").write_all(input.as_bytes()).expect("the script reads everything");
    let checked = check.wait_with_output().expect("the script ends");
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stdout));
}
