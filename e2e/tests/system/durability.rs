//! No acknowledged write is lost.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use selvedge_e2e::shop::Stop;
use selvedge_e2e::{Deployment, Signal, binary, http_get, wait};
use serde_json::json;

/// Number of acknowledged writes before all brokers are killed.
const LOAD: usize = 200;

#[test]
fn brokers_killed_under_load_restart_with_every_acknowledged_write() {
    let mut deployment = Deployment::for_failover(binary());
    let token = deployment.directory("people");
    let auditor = deployment.json(&["token", "create", "auditor", "--role", "auditor", "--json"]);
    let auditor = auditor["token"].as_str().expect("a token");
    let stop = Arc::new(AtomicBool::new(false));
    let acknowledged = Arc::new(Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for writer in 0..6 {
            let (deployment, token, stop, acknowledged) = (&deployment, &token, stop.clone(), acknowledged.clone());
            scope.spawn(move || {
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let name = format!("w{writer}-{number}@test.example");
                    let body = json!({"schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": name});
                    let (status, user) = deployment.http(writer % 3, "POST", "/scim/v2/Users", token, Some(body));
                    if status == 201 {
                        let id = user["id"].as_str().expect("an id").to_owned();
                        acknowledged.lock().expect("not poisoned").push((name, id));
                    }
                }
            });
        }
        let _stop = Stop(stop.clone());
        wait("acknowledged writes", || acknowledged.lock().expect("not poisoned").len() >= LOAD);
        for number in 0..3 {
            // Only the signal, because the writers are still using the deployment.
            deployment.signal_broker(number, Signal::KILL);
        }
    });
    for number in 0..3 {
        deployment.kill_broker(number);
    }
    deployment.spawn_broker(2);
    let ops = deployment.brokers[2].ops;
    wait("the broker to be live", || http_get(ops, "/livez").is_some_and(|answer| answer.starts_with("HTTP/1.1 200")));
    // A single broker cannot know whether its state is up to date.
    for path in ["/api/v1/cluster", "/api/v1/tokens"] {
        assert_eq!(deployment.http(2, "GET", path, auditor, None).0, 503, "{path}");
    }
    deployment.spawn_broker(0);
    deployment.spawn_broker(1);
    for number in 0..3 {
        deployment.wait_ready(number);
    }
    let acknowledged = acknowledged.lock().expect("not poisoned");
    for (at, (name, id)) in acknowledged.iter().enumerate() {
        let (status, user) = deployment.http(at % 3, "GET", &format!("/scim/v2/Users/{id}"), &token, None);
        assert_eq!((status, user["userName"].as_str()), (200, Some(name.as_str())));
    }
}
