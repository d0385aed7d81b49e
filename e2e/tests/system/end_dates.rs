//! End dates of users, memberships and policies.

use selvedge_e2e::{Deployment, binary};

#[test]
fn each_end_date_leaves_an_ordinary_audit_record() {
    let deployment = Deployment::start(binary(), 3);
    deployment.ok(&["user", "create", "bob"]);
    let soon = (jiff::Timestamp::now() + std::time::Duration::from_secs(8)).to_string();
    deployment.ok(&["user", "create", "ann", "--expires", &soon]);
    let file = format!(
        "kind: Group\nname: temps\nusers: [bob]\nexpires:\n  bob: {soon}\n---\n\
         kind: Policy\nname: audit\nallow:\n  groups: [temps]\nexpires: {soon}\n"
    );
    let applied = deployment.apply(&file);
    assert!(applied.status.success(), "{applied:?}");
    for (action, name) in [("user.expire", "ann"), ("membership.expire", "bob"), ("policy.expire", "audit")] {
        let record = deployment.record("admin.change", |record| record["action"] == action);
        assert!(record["recovered"].is_null() && record["changes"][0]["name"] == name, "{record}");
    }
}

#[test]
#[ignore = "interop"]
fn end_dates_are_set_and_take_effect_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    // Without an application, the first-run guide replaces the overview.
    deployment.ok(&["app", "create", "wiki", "wiki.internal:443"]);
    deployment.browser_script("end_dates.js", &[]).run(|_: &str| String::new());
}
