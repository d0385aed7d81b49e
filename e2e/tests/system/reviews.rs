//! Totals and access reviews of real sessions.

use selvedge_e2e::shop::{Shop, is_cut, session};
use selvedge_e2e::{said, text, wait, wait_for};
use serde_json::{Value, json};

const ANN: &str = "ann@test.example";

/// The answer, once every broker has contributed to it.
fn audit(shop: &Shop, args: &[&str]) -> Value {
    let run =
        || Some(shop.deployment.run(&[&["audit"], args, &["--json"]].concat())).filter(|ran| ran.status.success());
    serde_json::from_slice(&wait_for("all brokers' totals", run).stdout).expect("JSON")
}

#[test]
fn sessions_are_counted_once_and_a_deleted_leaver_is_reviewed() {
    let mut shop = Shop::for_failover();
    let state = shop.deployment.client("ann", ANN);
    let mut open = session(shop.listener(&state));
    assert_eq!(shop.nc(&state, "none.internal", 1).2, Some(1));
    let opened = shop.deployment.ok(&["audit", "query", "--kind", "session.open", "--json"]).lines().count();
    let check_totals = |shop: &Shop| {
        // A client may see its hop close before it hears why. It then tries to resume, which is denied too.
        let query = || shop.deployment.run(&["audit", "query", "--kind", "session.denied", "--json"]);
        let denied = wait_for("all brokers' records", || Some(query()).filter(|ran| ran.status.success()));
        let denied = String::from_utf8_lossy(&denied.stdout);
        assert_eq!(denied.matches("none.internal").count(), 1, "{denied}");
        // Attempts before the connector has attached have the same kind of record, but count as failures.
        let denied =
            Vec::from_iter(denied.lines().filter(|line| !line.contains(r#""reason":"unavailable""#))).join("\n");
        for (args, denials) in [
            (["--period", "month"], denied.lines().count()),
            (["--user", ANN], denied.lines().count()),
            (["--app", "SHOP"], denied.matches(r#""segment_name":"shop""#).count()),
            (["--connector", "connector"], 0),
        ] {
            let total = &audit(shop, &[&["activity"], &args[..]].concat())["total"];
            assert_eq!([&total["sessions"], &total["denials"]], [opened, denials], "{args:?}");
        }
    };
    check_totals(&shop);
    let entitled = &audit(&shop, &["review", "--app", "shop"])["review"]["entitled"];
    assert!(entitled[0]["name"] == ANN && entitled[0]["last_used_ms"].is_u64() && entitled[1].is_null(), "{entitled}");
    let leavers = |shop: &Shop| audit(shop, &["review", "--user", ANN])["review"]["leavers"].take();
    assert_eq!(leavers(&shop)[0]["uses"]["shop"]["end"], "open");

    let path = format!("/scim/v2/Users/{}", shop.ann);
    shop.patch(1, &path, json!([{ "op": "replace", "path": "active", "value": false }]));
    assert!(is_cut(&mut open));
    wait("the end of the session", || leavers(&shop)[0]["uses"]["shop"]["end"] == "revoked");
    for number in [1, 2, 0] {
        shop.deployment.kill_broker(number);
        wait("an incomplete review", || {
            let ran = shop.deployment.run(&["audit", "review", "--user", ANN]);
            // The broker that took the directory's request has the record of it.
            let doubt =
                if number == 1 { "the date is not recorded" } else { "the time of their last access is unknown" };
            ran.status.code() == Some(1) && said(&ran).contains(doubt) && said(&ran).contains("Incomplete")
        });
        shop.deployment.start_broker(number);
    }
    check_totals(&shop);
    assert!(audit(&shop, &["activity"])["total"]["setup_p50_us"].is_u64());
    shop.deployment.stop("connector");
    wait("the incident", || {
        audit(&shop, &["activity", "--app", "shop"]).to_string().contains("connector went offline")
    });

    assert_eq!(shop.deployment.http(2, "DELETE", &path, &shop.token, None).0, 204);
    shop.deployment.user(&shop.token, ANN);
    let both = leavers(&shop);
    assert!(both[0]["status"] == "active" && both[0]["last_byte_ms"].is_null(), "{both}");
    assert_eq!(audit(&shop, &["review", "--user", &format!("people/{ANN}")])["review"]["leavers"], both);
    let left = &both[1];
    assert_eq!([&left["name"], &left["status"], &left["changes"][0]["actor_name"]], [ANN, "deleted", "people"]);
    assert!(left["left_ms"] == left["changes"][0]["at_ms"] && left["last_byte_ms"].is_u64(), "{left}");
    only_an_unchanged_review_verifies(&shop);
}

#[test]
fn history_stays_with_its_application_when_another_takes_its_name() {
    let shop = Shop::open(1);
    let (deployment, port) = (&shop.deployment, shop.app.port());
    let (ann, bob) = (deployment.client("ann", ANN), deployment.client("bob", "bob@test.example"));
    wait("a session", || shop.nc(&ann, "shop.internal", port).0 == "HELLO\n");
    shop.nc(&bob, "shop.internal", port);
    deployment.record("session.close", |record| record["down_bytes"].as_u64() > Some(0));
    let history = |name: &str| {
        let review = audit(&shop, &["review", "--app", name])["review"].take();
        assert_eq!((&review["entitled"][0]["name"], &review["caveats"]), (&json!(ANN), &json!([])));
        let total = audit(&shop, &["activity", "--app", name])["total"].take();
        [review["entitled"][0]["last_used_ms"].is_u64(), total["sessions"] != 0, total["denials"] != 0]
    };
    let used = |user: &str| {
        let review = audit(&shop, &["review", "--user", user]);
        Vec::from_iter(review["review"]["leavers"][0]["uses"].as_object().expect("uses").keys().cloned())
    };
    let rename = |from, to| deployment.ok(&["app", "rename", from, to]);
    deployment.apply_lines(r#"{kind: Policy, name: all, cedar: 'permit(principal in Group::"sales", action == Action::"connect", resource);'}"#);
    deployment.ok(&["delete", "policy", "sales-shop"]);

    rename("shop", "legacy");
    deployment.apply_segments(&[("shop", "new.internal", port + 1)]);
    assert_eq!([history("legacy"), history("shop")], [[true; 3], [false; 3]]);
    assert_eq!(used(ANN), ["legacy"]);

    for (from, to) in [("shop", "spare"), ("legacy", "shop"), ("spare", "legacy")] {
        rename(from, to);
    }
    assert_eq!([history("legacy"), history("shop")], [[false; 3], [true; 3]]);

    deployment.ok(&["delete", "segment", "shop"]);
    deployment.apply_segments(&[("shop", "shop.internal", port)]);
    assert_eq!(history("shop"), [false; 3]);

    let path = format!("/scim/v2/Users/{}", shop.ann);
    shop.patch(0, &path, json!([{ "op": "replace", "path": "userName", "value": "lee@test.example" }]));
    deployment.user(&shop.token, ANN);
    assert_eq!([used("lee@test.example"), used(ANN)], [vec!["shop (deleted)"], vec![]]);
}

fn only_an_unchanged_review_verifies(shop: &Shop) {
    let signed = shop.deployment.ok(&["audit", "review", "--user", ANN, "-o", "signed"]);
    let file = shop.deployment.path("review.json");
    let windows = format!("\u{feff}{signed}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let edited = |from, to| signed.replacen(from, to, 1).into_bytes();
    for (bytes, code, expected) in [
        (windows, 0, "the review is intact"),
        (edited("deleted", "active"), 1, "the signature does not match"),
        (edited("\"revision\"", "\"approved\": true, \"revision\""), 1, "the signature does not match"),
        (edited("\"status\"", "\"status\": \"gone\", \"status\""), 2, "duplicate field"),
        (Vec::new(), 2, "not a directory or a signed review"),
    ] {
        std::fs::write(&file, bytes).expect("a file");
        let ran = shop.deployment.run(&["audit", "verify", text(&file)]);
        assert!(ran.status.code() == Some(code) && said(&ran).contains(expected), "{}", said(&ran));
    }
}
