//! What is told and recorded without a quorum, and how votes are moved to keep one.

use std::sync::{Arc, Mutex};

use selvedge_e2e::shop::{Shop, exchange, session};
use selvedge_e2e::{Deployment, binary, said, text, wait};
use serde_json::Value;

use crate::journal::Lake;
use crate::web_server::WebServer;

#[test]
fn an_outage_is_told_at_once_recorded_with_its_refusals_and_root_can_still_read() {
    let mut shop = Shop::for_failover();
    let lake = Lake::add(&shop.deployment);
    let alerts = Arc::<Mutex<Vec<String>>>::default();
    let noted = alerts.clone();
    let hook = WebServer::start(move |request| {
        noted.lock().unwrap().push(request.body.clone());
        (200, String::new())
    });
    let url = shop.deployment.path("url");
    std::fs::write(&url, format!("http://{}/", hook.address)).unwrap();
    shop.deployment.ok(&["channel", "create", "hook", "--type", "webhook", "--url-file", text(&url)]);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    drop(session(address));
    lake.first("session.open", "ann");

    [1, 2].into_iter().for_each(|number| shop.deployment.kill_broker(number));
    let deployment = &shop.deployment;
    let down = lake.first("availability.change", "quorum");
    assert!(down["status"] == "down" && down["object_name"] == "b1", "{down}");
    wait("the alert", || alerts.lock().unwrap().iter().any(|it| it.contains("quorum_lost")));
    deployment.wait_until_it_says("health", "no quorum, with 1 of 3 voters responding");
    deployment.wait_until_it_says("cluster status", "the cluster has no quorum");
    deployment.wait_until_it_says(&format!("client status --state {}", text(&ann)), "no quorum");
    exchange(address).unwrap_err();

    let stale = |words: &str| {
        let mut command = deployment.command(&Vec::from_iter(["--read", "stale"].into_iter().chain(words.split(' '))));
        said(&command.env("SELVEDGE_BROKER_CONFIG", deployment.path("b1.toml")).output().unwrap())
    };
    assert!(deployment.says("audit tail").contains("--read stale"));
    wait("the refusal's record", || stale("audit tail --json").contains("no_quorum"));
    let explained = stale(&format!("explain --user ann@test.example {}", shop.target()));
    assert!(explained.contains("stale: ") && explained.contains("shop"), "{explained}");
    for words in ["user disable ann@test.example", "token list"] {
        assert!(stale(words).contains("not available as a stale read"), "{}", stale(words));
    }
    assert_eq!(lake.all("session.denied", ""), [Value::Null; 0], "no user data leaves without a lease");

    shop.deployment.start_broker(1);
    assert!(lake.first("session.denied", "no_quorum").to_string().contains("ann@test.example"));
    assert_eq!(lake.first("availability.change", r#""status":"up""#)["since_ms"], down["since_ms"]);
}

#[test]
fn a_demotion_outlasts_a_restart_and_the_autopilot_records_its_changes() {
    let mut deployment = Deployment::start_preset(binary(), 4, "test", Vec::new());
    let voters = |deployment: &Deployment| {
        let status = deployment.json(&["cluster", "status", "--json"]);
        let rows = status["brokers"].as_array().unwrap().iter().filter(|row| row["raft"] == "voter");
        let mut names = Vec::from_iter(rows.map(|row| row["name"].as_str().unwrap().to_owned()));
        names.sort();
        names.join(" ")
    };
    deployment.ok(&["cluster", "demote", "b4"]);
    deployment.kill_broker(3);
    deployment.start_broker(3);
    deployment.wait_until_it_says("cluster status", "survives the loss of any one voter, but not of the region `here`");
    assert!(deployment.says("cluster autopilot on --voters 4").contains("3, 5 or 7"));
    assert!(deployment.says("cluster autopilot on --leader-region there").contains("no broker is in that region"));
    deployment.ok(&["cluster", "autopilot", "on"]);
    assert_eq!(voters(&deployment), "b1 b2 b3");

    deployment.ok(&["cluster", "transfer", "--to", "b1"]);
    wait("the transfer", || deployment.leader() == 0);
    deployment.ok(&["cluster", "promote", "b4"]);
    deployment.kill_broker(2);
    wait("the dead voter's demotion", || voters(&deployment) == "b1 b2 b4");
    deployment.record("admin.change", |it| it["actor_name"] == "autopilot" && it["action"] == "broker.demote");
}
