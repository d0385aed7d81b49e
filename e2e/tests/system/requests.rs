//! Access that somebody has to approve, with messages to where its owners work.

use std::sync::{Arc, Mutex};

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{text, wait};
use serde_json::Value;

use crate::web_server::WebServer;

#[test]
fn a_request_for_access_reaches_its_owners_and_is_answered_for_a_while() {
    let mut shop = Shop::open(1);
    let port = shop.app.port();
    let target = shop.target();
    // Path, credentials and body of each request.
    let heard = Arc::<Mutex<Vec<(String, Option<String>, Value)>>>::default();
    let kept = heard.clone();
    let server = WebServer::start(move |request| {
        if request.body.contains("poison") {
            return (400, "invalid_payload".to_owned());
        }
        let body = serde_json::from_str(&request.body).expect("JSON");
        let credentials = request.header("authorization").map(str::to_owned);
        kept.lock().expect("not poisoned").push((request.path.clone(), credentials, body));
        (200, "ok".to_owned())
    });
    std::fs::write(shop.deployment.path("secret"), "T0/B0/x7\n").expect("a file");
    let output = shop.deployment.apply(&format!(
        "kind: Policy\nname: sales-shop\nallow:\n  groups: [sales]\n  users: [bob@test.example]\n  segments: [shop]\n  when: {{approved_within: 8h}}\n---\n\
         kind: Receiver\nname: channel\naddress: {0}\nprotocol: https\nformat: slack\npath: /services/{{token}}\ntoken: {{file: secret}}\n---\n\
         kind: Receiver\nname: tickets\naddress: {0}\nprotocol: https\nformat: servicenow\npath: /api/now/table/incident\n\
         user: selvedge\npassword: {{file: secret}}\n",
        server.address
    ));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let client = shop.deployment.client("ann", "ann@test.example");
    let mut said = String::new();
    wait("the refusal to say what to do", || {
        said = shop.nc(&client, "shop.internal", port).1;
        said.contains("--request")
    });
    let reason = "stock-taking\nforged\u{2028}\u{9b}2J\u{202e}";
    let ask = ["client", "why", &target, "--state", text(&client), "--request", reason, "--for", "2h"];
    let told = shop.deployment.ok(&ask);
    assert!(told.contains("as soon as an owner of `shop` has approved it"), "{told}");
    let find = |path: &str| {
        let heard = heard.lock().expect("not poisoned");
        heard.iter().find(|(at, ..)| at == path).cloned()
    };
    wait("both messages", || find("/services/T0/B0/x7").is_some() && find("/api/now/table/incident").is_some());
    let (_, credentials, message) = find("/services/T0/B0/x7").expect("waited for");
    let title = format!("ann@test.example requests access to {target} for 2 h");
    assert!(message["text"].as_str().is_some_and(|text| text.starts_with(&title)), "{message}");
    assert!(message["text"].as_str().is_some_and(|text| text.contains("/console/requests|")), "{message}");
    assert_eq!(credentials, None, "the secret is in the path");
    let (_, credentials, record) = find("/api/now/table/incident").expect("waited for");
    assert_eq!((&record["short_description"], credentials.is_some()), (&title.into(), true));
    assert_eq!(heard.lock().expect("not poisoned").len(), 2, "nothing else is a message for people");

    let open = shop.deployment.json(&["request", "list", "--open", "--json"]);
    let id = open["requests"][0]["id"].as_str().expect("a request").to_owned();
    shop.deployment.ok(&["request", "approve", &id, "--wait", "enforced"]);
    let listener = shop.listener(&client);
    let mut session = selvedge_e2e::shop::session(listener);
    shop.deployment.ok(&["request", "deny", &id, "--comment", "closed", "--wait", "enforced"]);
    assert!(selvedge_e2e::shop::is_cut(&mut session), "the session goes on");
    let refused = shop.nc(&client, "shop.internal", port).1;
    assert!(refused.contains("revoked your access (closed)"), "{refused}");
    let found = shop.deployment.ok(&["audit", "query", "--user", "ann@test.example"]);
    assert!(found.contains("stock-taking"), "{found}");
    for command in ["audit tail -n 500", "audit show --json", "request list", "request list --json", "events"] {
        let said = shop.deployment.says(command);
        assert!(said.contains(r"stock-taking\nforged") && !said.contains(['\u{2028}', '\u{9b}', '\u{202e}']), "{said}");
    }

    // Both wait for the channel, which then rejects one of them.
    server.stop();
    let other = shop.deployment.client("bob", "bob@test.example");
    for (state, reason) in [(&client, "once more"), (&other, "poison")] {
        let ask = ["client", "why", &target, "--state", text(state), "--request", reason];
        wait("the request", || shop.deployment.ok(&ask).starts_with("requested"));
    }
    server.resume();
    let rejected = shop.deployment.path("b1").join("audit-rejected/channel.jsonl");
    wait("the rejected message", || std::fs::read_to_string(&rejected).is_ok_and(|kept| kept.contains("poison")));
    let heard = heard.lock().expect("not poisoned");
    let again =
        heard.iter().filter(|(path, _, body)| path.starts_with("/services") && body.to_string().contains("once more"));
    assert_eq!(again.count(), 1, "nobody is told twice");
}
