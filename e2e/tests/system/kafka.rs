//! Delivery to a real Apache Kafka, which is killed in mid-stream.

use std::collections::BTreeSet;

use selvedge_e2e::{Deployment, Kafka, binary, wait};

use crate::syslog::ids;

#[test]
#[ignore = "interop"]
fn kafka_gets_every_record_although_it_is_killed() {
    let mut kafka = Kafka::start();
    let deployment = Deployment::start(binary(), 1);
    std::fs::write(deployment.path("password"), "secret").expect("a file");
    let output = deployment.apply(&format!(
        "kind: Receiver\nname: siem\nprotocol: kafka\naddress: {}\ntopic: audit\nuser: ann\npassword: {{file: password}}\n\
         format: json\n",
        kafka.closed()
    ));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(deployment.ok(&["receiver", "test", "siem"]).starts_with("b1: accepted "));
    let token = deployment.directory("people");
    let users = |name: &str| (0..20).for_each(|n| drop(deployment.user(&token, &format!("{name}{n}@test.example"))));
    users("before");
    kafka.stop();
    users("away");
    kafka.restart();
    users("after");
    let journal = ids(&deployment.ok(&["audit", "show", "--json"]));
    wait("Kafka to have everything", || {
        let list = deployment.get("receivers");
        list["receivers"][0]["waiting"] == 0
    });
    let mut received = BTreeSet::new();
    kafka.read("audit", |_, value| {
        received.extend(ids(value));
        journal.is_subset(&received)
    });
    assert!(journal.len() > 60 && journal.is_subset(&received), "{} of {}", received.len(), journal.len());
}
