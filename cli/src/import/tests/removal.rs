//! Imports random tenants in every format, whole and with one value missing.

use serde_json::{Value as Json, json};

use super::tenant::{self, ENDPOINTS, Tenant};
use super::{Cluster, Random, import};

/// Files by name, and what they lack.
type Input = (Vec<(&'static str, String)>, String);

#[test]
fn every_format_permits_what_zpa_permits() {
    let cluster = Cluster::new();
    let (mut exact, mut allowed) = (0, 0);
    for seed in 0..if selvedge_e2e::is_long() { 600 } else { 40 } {
        let tenant = Tenant::new(&mut Random(seed));
        let theirs = tenant.permitted();
        let results = whole(&tenant).map(|input| permitted(&cluster, &tenant, &input).unwrap());
        let ours = &results[0];
        assert!(results.iter().all(|other| other == ours), "seed {seed}: {results:#?}");
        assert!(ours.iter().all(|access| theirs.contains(access)), "seed {seed}: {ours:?}, not {theirs:?}");
        if tenant.is_translatable() {
            assert_eq!(*ours, theirs, "seed {seed}");
            exact += 1;
        }
        allowed += ours.len();
    }
    assert!(exact > 10 && allowed > 100, "{exact} compared exactly, {allowed} allowed");
}

#[test]
fn removing_a_value_never_widens_the_result() {
    if selvedge_e2e::is_long() { remove_values(0..8, 1) } else { remove_values(0..4, 17) }
}

/// Tries every `step`th removal.
fn remove_values(seeds: std::ops::Range<u64>, step: usize) {
    let cluster = Cluster::new();
    let (mut narrower, mut same) = (0, 0);
    for seed in seeds {
        let tenant = Tenant::new(&mut Random(seed));
        let before = permitted(&cluster, &tenant, &whole(&tenant)[0]).unwrap();
        let theirs = tenant.permitted();
        for input in damaged(&tenant).iter().step_by(step) {
            // An import that stops, or that `apply` refuses, permits nothing.
            let after = permitted(&cluster, &tenant, input).unwrap_or_default();
            // What was narrower than ZPA may come closer to it.
            let bound = if tenant.is_translatable() { &before } else { &theirs };
            let gained: Vec<_> = after.iter().filter(|access| !bound.contains(access)).collect();
            assert!(gained.is_empty(), "seed {seed}, without {}: {gained:?}\n{}", input.1, input.0[0].1);
            narrower += usize::from(after.len() < before.len());
            same += usize::from(!after.is_empty() && after == before);
        }
    }
    assert!(narrower > 5 && same > 10, "{narrower} narrower, {same} the same");
}

fn permitted(cluster: &Cluster, tenant: &Tenant, (files, _): &Input) -> Result<Vec<String>, String> {
    let files: Vec<(&str, &str)> = files.iter().map(|(name, text)| (*name, text.as_str())).collect();
    let imported = import(&files).map_err(|error| format!("{error:#}"))?;
    Ok(cluster.permitted(&imported, &ENDPOINTS)?.into_iter().filter(|access| tenant.has_user(access)).collect())
}

fn whole(tenant: &Tenant) -> [Input; 3] {
    let resources = tenant.resources();
    let (text, values) = tenant::terraform(&resources);
    [
        vec![("state.json", tenant::state(&resources).to_string())],
        vec![("api.json", tenant::api(&resources).to_string())],
        vec![("main.tf", text), ("terraform.tfvars.json", Json::from(values).to_string())],
    ]
    .map(|files| (files, "nothing".to_owned()))
}

/// The tenant without one value: a variable that is not set, a field that JSON lacks, or one that a plan does not know.
fn damaged(tenant: &Tenant) -> Vec<Input> {
    let resources = tenant.resources();
    let mut inputs = Vec::new();
    let (text, values) = tenant::terraform(&resources);
    for name in values.keys() {
        let mut rest = values.clone();
        rest.remove(name);
        let files = vec![("main.tf", text.clone()), ("terraform.tfvars.json", Json::from(rest).to_string())];
        inputs.push((files, format!("var.{name}")));
    }
    for (at, (kind, fields)) in resources.iter().enumerate() {
        for (parent, name) in all_fields(fields, "") {
            let what = format!("{kind}.n{at}{parent}/{name}");
            let mut rest = resources.clone();
            let removed = rest[at].1.pointer_mut(&parent).unwrap().as_object_mut().unwrap().remove(&name).unwrap();
            let state = tenant::state(&rest);
            inputs.push((vec![("plan.json", plan(&state, at, &format!("{parent}/{name}")))], what.clone()));
            // An export that never spells out a default leaves it out: without the field, it is another whole export.
            let default = match name.as_str() {
                "negated" if removed == true => r#""negated":false"#,
                "match_style" if removed == "INCLUSIVE" => "EXCLUSIVE",
                _ => "",
            };
            if state.to_string().contains(default) {
                inputs.push((vec![("state.json", state.to_string())], what.clone()));
                inputs.push((vec![("api.json", tenant::api(&rest).to_string())], what));
            }
        }
    }
    inputs
}

/// A JSON pointer to each object, with each of its fields.
fn all_fields(json: &Json, path: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (name, value) in json.as_object().into_iter().flatten() {
        found.push((path.to_owned(), name.clone()));
        for (at, block) in value.as_array().into_iter().flatten().enumerate() {
            found.extend(all_fields(block, &format!("{path}/{name}/{at}")));
        }
    }
    found
}

/// A plan that ends in `state`, and does not know one value of the resource with this number.
fn plan(state: &Json, number: usize, pointer: &str) -> String {
    let unknown =
        pointer.rsplit('/').filter(|step| !step.is_empty()).fold(json!(true), |inner, step| match step.parse() {
            Ok(at) => std::iter::repeat_n(json!({}), at).chain([inner]).collect(),
            Err(_) => json!({ step: inner }),
        });
    let root = &state["values"]["root_module"];
    let mut all = [root, &root["child_modules"][0]["child_modules"][0]]
        .into_iter()
        .flat_map(|module| module["resources"].as_array().unwrap());
    let address = &all.find(|resource| resource["name"] == format!("n{number}")).unwrap()["address"];
    let changes = json!([{"address": address, "change": {"actions": ["update"], "after_unknown": unknown}}]);
    json!({"format_version": "1.2", "planned_values": state["values"], "resource_changes": changes}).to_string()
}
