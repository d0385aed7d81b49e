//! The audit page and its export, and the frame around pages.

use selvedge_api::record::{AdminChange, Change};

use super::*;

fn cookie(token: &str) -> String {
    format!("__Host-selvedge-console={token}")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_with_more_records_than_one_search_returns_is_one_line_and_is_exported_in_full() {
    const PARTS: usize = 1_100;
    let server = server().await;
    let import = AdminChange {
        actor_name: "=ann".to_owned(),
        action: "user.import".to_owned(),
        target: "many users".to_owned(),
        outcome: "done".to_owned(),
        position: Some(server.context.cluster.state().position()),
        // Two of these do not fit into a record.
        changes: vec![Change { name: "x".repeat(2_600), ..Change::default() }; PARTS],
        ..AdminChange::default()
    };
    server.context.audit.note_change(import).await;
    let page = see(&server, "/console/audit?user=%3Dann", &cookie(OWNER)).await.text;
    assert!(page.matches("ann invited many users").count() == 1 && page.contains("Older records"), "{page}");
    let file = see(&server, "/console/audit/export?user=%3Dann", &cookie(OWNER)).await.text;
    let rows: std::collections::BTreeSet<&str> = file.lines().filter(|row| row.contains("\"'=ann invited")).collect();
    assert_eq!((rows.len(), file.lines().count()), (PARTS, PARTS + 1));
    assert_eq!(see(&server, "/console/audit/export?to=2001-01-01", &cookie(OWNER)).await.text.lines().count(), 1);
    assert_eq!(see(&server, "/console/audit/export", &cookie("svt_made_up")).await.status, StatusCode::SEE_OTHER);
}

#[tokio::test(flavor = "multi_thread")]
async fn sections_unfold_once_they_are_used_and_main_actions_need_a_role() {
    let server = server().await;
    let is_in_view = |page: &str| page.split("<details").next().unwrap().contains("/console/directories");
    let page = see(&server, "/console/policies", &cookie(OWNER)).await.text;
    assert!(!is_in_view(&page) && page.contains("/console/directories"), "{page}");
    assert!(page.contains("New policy</a></header>"), "{page}");
    server.directory("corp").await;
    let page = see(&server, "/console/policies", &cookie(&server.token("auditor").await)).await.text;
    assert!(is_in_view(&page) && !page.contains("New policy"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_are_refused_while_too_many_are_running() {
    let server = server().await;
    let running = Vec::from_iter(std::iter::from_fn(|| server.context.admit_export().ok()));
    for path in ["/console/audit/export", "/console/people/export"] {
        let page = see(&server, path, &cookie(OWNER)).await.text;
        assert!(page.contains("exports are running"), "{page}");
    }
    drop(running);
    assert_eq!(see(&server, "/console/audit/export", &cookie(OWNER)).await.status, StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overview_uses_the_audit_pages_sentences_and_says_when_its_searches_are_shed() {
    let server = server().await;
    for objects in [objects(), json!([{ "SegmentGroup": { "name": "web" } }])] {
        server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200);
    }
    server.call("POST", "/api/v1/users/add", OWNER, json!({ "user_name": "ann" })).await.expect(201);
    for path in ["/console", "/console/audit"] {
        let page = see(&server, path, &cookie(OWNER)).await.text;
        assert!(page.contains("owner invited ann") && page.contains("owner created application group web"), "{page}");
    }
    server.make_busy();
    let page = see(&server, "/console", &cookie(OWNER)).await.text;
    assert!(page.contains("not searched: the broker is overloaded") && !page.contains("invited ann"), "{page}");
}
