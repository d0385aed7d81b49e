//! Two Splunk indexers behind a load balancer. Splunk cannot run here, so this replays its documented behaviour.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use selvedge_e2e::{Deployment, binary, said, wait};
use serde_json::{Value, json};

use crate::syslog::ids;
use crate::web_server::{Request, WebServer};

#[derive(Default)]
struct Splunk {
    requests: usize,
    /// How often each record was indexed.
    indexed: BTreeMap<String, usize>,
    /// By indexer and channel: whether each batch has yet to be confirmed.
    channels: BTreeMap<(usize, String), Vec<bool>>,
}

impl Splunk {
    fn answer(&mut self, request: &Request) -> (u16, String, String) {
        self.requests += 1;
        if self.requests.is_multiple_of(5) {
            return (429, "retry-after: 1\r\n".to_owned(), String::new());
        }
        let sticky = request.header("cookie").and_then(|cookie| cookie.strip_prefix("AWSALB=")?.parse().ok());
        let indexer = sticky.unwrap_or(self.requests % 2);
        let cookie = format!("set-cookie: AWSALB={indexer}; Path=/\r\n");
        let channel = request.header("x-splunk-request-channel").expect("a channel").to_owned();
        let batches = self.channels.entry((indexer, channel)).or_default();
        if request.path == "/services/collector/ack" {
            let asked: BTreeMap<String, Vec<usize>> = serde_json::from_str(&request.body).expect("JSON");
            let told = |number: &usize| (number.to_string(), batches.get_mut(*number).is_some_and(std::mem::take));
            let acks: BTreeMap<_, _> = asked["acks"].iter().map(told).collect();
            return (200, cookie, json!({ "acks": acks }).to_string());
        }
        let events =
            || serde_json::Deserializer::from_str(&request.body).into_iter::<Value>().map(|event| event.expect("JSON"));
        if events().any(|event| event["index"] == "typo") {
            return (
                400,
                cookie,
                json!({ "text": "Incorrect index", "code": 7, "invalid-event-number": 1 }).to_string(),
            );
        }
        let id = batches.len();
        batches.push(true);
        for (number, event) in events().enumerate() {
            if event.to_string().contains("poison") {
                let error =
                    json!({ "text": "Invalid data format", "code": 6, "invalid-event-number": number, "ackId": id });
                return (400, cookie, error.to_string());
            }
            *self.indexed.entry(event["event"]["id"].as_str().expect("an ID").to_owned()).or_default() += 1;
        }
        (200, cookie, json!({ "text": "Success", "code": 0, "ackId": id }).to_string())
    }
}

#[test]
fn indexers_behind_a_balancer_get_each_record_once_despite_limits_and_a_bad_event() {
    let (deployment, splunk) = (Deployment::start(binary(), 1), Arc::<Mutex<Splunk>>::default());
    let answering = splunk.clone();
    let server = WebServer::with_headers(move |request| answering.lock().expect("not poisoned").answer(request));
    let token = deployment.directory("people");
    let users = |name: &str| (0..10).for_each(|n| drop(deployment.user(&token, &format!("{name}{n}@test.example"))));
    users("before");
    deployment.user(&token, "poison@test.example");
    users("behind");
    std::fs::write(deployment.path("token"), "5f0c\n").expect("a file");
    let applied = deployment.apply(&format!(
        "{{kind: Receiver, name: siem, address: '{}', protocol: hec, format: json, token: {{file: token}}, hec: {{acknowledge: true}}}}",
        server.address
    ));
    assert!(applied.status.success(), "{}", said(&applied));
    users("later");
    let journal = deployment.ok(&["audit", "show", "--json"]);
    let journal = ids(&journal.lines().filter(|line| !line.contains("poison")).collect::<Vec<_>>().join("\n"));
    let indexed = || splunk.lock().expect("not poisoned").indexed.clone();
    wait("all records", || journal.is_subset(&indexed().into_keys().collect()));
    wait("their confirmation", || deployment.get("receivers")["receivers"][0]["waiting"] == 0);
    assert_eq!(indexed().into_values().collect::<BTreeSet<_>>(), [1].into(), "{:?}", indexed());
    assert!(said(&deployment.run(&["health"])).contains("rejected 1 records"));
}

#[test]
fn a_wrong_index_holds_records_back_and_they_arrive_once_it_is_corrected() {
    let (deployment, splunk) = (Deployment::start(binary(), 1), Arc::<Mutex<Splunk>>::default());
    let answering = splunk.clone();
    let server = WebServer::with_headers(move |request| {
        let mut splunk = answering.lock().expect("not poisoned");
        splunk.requests = 0;
        splunk.answer(request)
    });
    std::fs::write(deployment.path("token"), "5f0c\n").expect("a file");
    let apply = |index: &str| {
        let (address, hec) = (server.address, format!("{{acknowledge: true, index: {index}}}"));
        let yaml = format!(
            "{{kind: Receiver, name: siem, address: '{address}', protocol: hec, token: {{file: token}}, hec: {hec}}}"
        );
        assert!(deployment.apply(&yaml).status.success());
    };
    apply("typo");
    let token = deployment.directory("people");
    (0..60).for_each(|number| drop(deployment.user(&token, &format!("user{number}@test.example"))));
    wait("the error", || deployment.ok(&["receiver", "list", "--json"]).contains("rejects every record"));
    apply("main");
    let journal = ids(&deployment.ok(&["audit", "show", "--json"]));
    wait("all records", || splunk.lock().expect("not poisoned").indexed.len() >= journal.len());
    assert_eq!(deployment.get("receivers")["receivers"][0]["set_aside"], 0);
}
