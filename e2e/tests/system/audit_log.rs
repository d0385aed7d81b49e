//! Searching and exporting the audit log.

use selvedge_e2e::{Deployment, binary, said};

#[test]
fn searches_continue_across_restarts_and_an_export_names_a_dead_broker() {
    let mut deployment = Deployment::for_failover(binary());
    let token = deployment.directory("people");
    deployment.user(&token, "ann@test.example");
    deployment.kill_broker(0);
    deployment.start_broker(0);
    deployment.ok(&["user", "create", "bob@test.example"]);

    let search =
        |query: &str| deployment.get_from(0, &format!("audit/search?kind=admin.change&{query}")).expect("a page");
    let mut page = search("limit=1");
    let mut paged = vec![page["records"][0].take()];
    while let Some(next) = page["next"].as_str() {
        page = search(&format!("limit=1&before={next}"));
        paged.push(page["records"][0].take());
    }
    let all = search("limit=1000")["records"].take();
    assert!(paged.len() > 1 && all.as_array().expect("records").ends_with(&paged), "{all}");

    let export = ["audit", "query", "-o", "csv"];
    let file = deployment.ok(&export);
    assert!(file.contains("people created user ann@test.example") && file.contains("owner invited bob@"), "{file}");
    deployment.kill_broker(if deployment.leader() == 2 { 1 } else { 2 });
    let partial = deployment.run(&export);
    assert!(!partial.status.success() && said(&partial).contains("Records are missing from"), "{}", said(&partial));
}

#[test]
#[ignore = "interop"]
fn the_audit_log_is_searched_in_the_viewers_time_zone_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    deployment.browser_script("audit_log.js", &[]).run(|user| {
        deployment.ok(&["user", "create", user]);
        deployment.get(&format!("audit/search?user={user}"))["records"][0]["time_ms"].to_string()
    });
}
