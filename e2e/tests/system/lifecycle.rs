//! Renaming, disabling and deleting groups and applications.

use selvedge_e2e::{Deployment, binary};
use serde_json::Value;

fn run(deployment: &Deployment, line: &str) -> String {
    deployment.ok(&Vec::from_iter(line.split(' ')))
}

fn company() -> Deployment {
    let deployment = Deployment::start(binary(), 1);
    for line in ["user create ann --group sales", "user create bob", "app create wiki wiki.corp.test:443 --allow sales"]
    {
        run(&deployment, line);
    }
    deployment
}

#[test]
fn commands_rename_disable_roll_back_and_delete() {
    let deployment = company();
    let run = |line: &str| run(&deployment, line);
    assert!(run("group rename sales revenue").contains("`sales` renamed to `revenue`"));
    let before: Value = serde_json::from_str(&run("get --json")).expect("JSON");
    run("app rename wiki.corp.test handbook");
    run("app disable handbook");
    assert!(run("get app handbook -o yaml").contains("disabled: true"));
    // Released programs refuse unknown fields in objects.
    let listed = deployment.get("objects");
    assert!(!listed["objects"].to_string().contains("disabled") && listed["disabled"][0]["name"] == "handbook");

    let rollback = format!("revision rollback {}", before["revision"]);
    let rolled_back = run(&rollback);
    assert!(rolled_back.contains("renamed to `wiki`"), "{rolled_back}");
    assert!(run("get app wiki -o yaml").contains("disabled: true"));
    assert!(run(&format!("{rollback} --loosen")).contains("`wiki` enabled"));
    run("policy create not-revenue --app wiki --deny revenue");
    assert!(run("app delete wiki --with-dependents --dry-run").contains("`not-revenue` would be deleted"));
    run("group delete revenue --with-dependents");
    let policies = run("get policy");
    assert!(policies.contains("not-revenue") && !policies.contains("permit"), "{policies}");
}

#[test]
#[ignore = "interop"]
fn groups_and_applications_are_renamed_disabled_and_deleted_in_a_browser() {
    let deployment = company();
    deployment.browser_script("lifecycle.js", &[]).run(|request: &str| -> String { panic!("unexpected: {request}") });
}
