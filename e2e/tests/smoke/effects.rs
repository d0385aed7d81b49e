//! Commands say who gains and who loses access.

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{said, text, use_own_loopback};

#[test]
fn diff_members_deletions_and_rollbacks_say_who_gains_and_loses() {
    use_own_loopback();
    let Shop { deployment, .. } = Shop::prepare(1);
    let file = deployment.path("change.yaml");
    let diff = |policy: &str, option: &str| {
        std::fs::write(&file, format!("{{kind: Policy, name: p, {policy}}}")).unwrap();
        let output = deployment.run(&["diff", "-f", text(&file), option]);
        (output.status.code(), said(&output))
    };
    let (code, output) =
        diff("allow: {users: [ann@test.example, bob@test.example], segments: [shop]}", "--fail-on-gain");
    assert!(code == Some(1) && output.contains("1 user gains shop (policy `p`): bob@test.example"), "{output}");
    let (code, output) = diff("deny: {groups: [sales]}", "--fail-on-gain");
    assert!(code == Some(0) && output.contains("1 user loses shop (denied by `p`): ann@test.example"), "{output}");
    let (code, output) = diff("deny: {groups: [sales]}", "--json");
    assert!(code == Some(1) && output.contains(r#""direction""#), "{output}");

    deployment.ok(&["group", "create", "temps"]);
    deployment.apply_lines("{kind: Policy, name: no, deny: {groups: [temps]}}");
    let revision = deployment.json(&["get", "--json"])["revision"].to_string();
    let says = |words: &str, expected: &str| {
        let output = deployment.says(words);
        assert!(output.contains(expected), "{words}: {output}");
    };
    says("group remove-member temps ann@test.example", "`ann@test.example` was not a member of `temps`");
    says("group remove-member temps ann@test.example", "nothing changed");
    says("group add-member temps ann@test.example", "1 user loses shop (denied by `no`; group `temps`)");
    says(&format!("revision rollback {revision} --dry-run"), "still denies former members of the group `temps`");
    says(
        &format!("revision rollback {revision} --dry-run --loosen"),
        "1 user gains shop (no longer denied by `no`; group `temps`)",
    );
    says("policy delete no", "1 user gains shop (no longer denied by `no`)");
}

#[test]
fn a_group_that_an_invitation_created_is_exported_and_rolled_back_but_not_pruned() {
    use_own_loopback();
    let Shop { deployment, .. } = Shop::prepare(1);
    deployment.ok(&["user", "create", "kim", "--group", "temps"]);
    deployment.apply_lines("{kind: Policy, name: temps, allow: {groups: [temps], segments: [shop]}}");
    let revision = deployment.json(&["get", "--json"])["revision"].to_string();
    let export = deployment.ok(&["get", "-o", "yaml"]);
    assert!(export.contains("name: temps\nusers:\n- kim\nprune: false"), "{export}");

    deployment.ok(&["group", "add-member", "temps", "bob@test.example"]);
    let file = deployment.path("all.yaml");
    std::fs::write(&file, export.replace("name: temps\nusers:\n- kim\nprune: false", "name: other")).unwrap();
    let pruned = deployment.ok(&["apply", "--prune", "-f", text(&file)]);
    assert!(!pruned.contains("deleted"), "{pruned}");
    let undone = deployment.says(&format!("revision rollback {revision}"));
    assert!(undone.contains("1 user loses shop"), "{undone}");
    assert_eq!(deployment.ok(&["get", "-o", "yaml"]), export);
}

#[test]
fn commands_take_several_names_and_name_those_that_fail() {
    use_own_loopback();
    let Shop { deployment, .. } = Shop::prepare(1);
    deployment.ok(&["group", "create", "temps"]);
    deployment.ok(&["group", "add-member", "temps", "ann@test.example", "bob@test.example"]);
    assert!(deployment.says("app allow shop temps").contains("1 user gains shop (policy `shop-temps`)"));
    let output = deployment.run(&["user", "disable", "ann@test.example", "nobody", "bob@test.example"]);
    assert!(output.status.code() == Some(2) && said(&output).contains("1 of 3 failed: `nobody`"), "{}", said(&output));
    assert_eq!(
        deployment.json(&["user", "list", "--status", "blocked", "--json"])["users"].as_array().unwrap().len(),
        2
    );
}
