//! Checks that the documentation matches the code: runbooks, metrics, alert rules, routes, configuration and links.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use selvedge_e2e::alerts::metrics_of;
use selvedge_e2e::{binary, without_settings};
use serde_yaml_ng::Value;

/// Crates whose metrics a broker exports. Those of the other roles are documented with their configuration.
const EXPORTING: [&str; 4] = ["proto/src", "storage", "cluster", "broker"];
/// Valid endings of metric names.
const SUFFIXES: [&str; 25] = [
    "_bytes",
    "_commands",
    "_connections",
    "_entries",
    "_files",
    "_flows",
    "_held",
    "_hops",
    "_idle",
    "_index",
    "_jobs",
    "_leader",
    "_limit",
    "_milliseconds",
    "_pending",
    "_percent",
    "_pipes",
    "_records",
    "_requests",
    "_rows",
    "_seconds",
    "_sessions",
    "_streams",
    "_total",
    "_watchers",
];
/// Gauges without a unit.
const BARE: [&str; 10] = [
    "selvedge_audit_unwritable",
    "selvedge_backup_failing",
    "selvedge_cluster_disk_slow",
    "selvedge_cluster_peer_detours",
    "selvedge_cluster_term",
    "selvedge_edge_tickets",
    "selvedge_ejected",
    "selvedge_overload_level",
    "selvedge_secret_keys_missing",
    "selvedge_unavailable",
];

#[test]
fn every_error_code_has_a_runbook_and_every_runbook_is_referenced() {
    let mut used: BTreeMap<String, PathBuf> = BTreeMap::new();
    for file in sources(&[
        "proto",
        "storage",
        "cluster",
        "broker",
        "lib",
        "connector",
        "client",
        "gateway",
        "portal",
        "agent",
        "cli",
    ]) {
        let text = without_tests(&read(&file));
        used.extend(codes(&text).into_iter().map(|code| (code, file.clone())));
    }
    let alerts = docs().join("alerts.yaml");
    used.extend(codes(&read(&alerts)).into_iter().map(|code| (code, alerts.clone())));

    let mut pages = BTreeSet::new();
    for entry in std::fs::read_dir(docs().join("runbooks")).expect("the runbooks") {
        let path = entry.expect("a page").path();
        let Some(code) = path.file_stem().and_then(|stem| stem.to_str()).filter(|stem| stem.starts_with("SE")) else {
            continue;
        };
        let text = read(&path);
        assert!(text.starts_with(&format!("# {code}: ")), "{} does not start with its code", path.display());
        for wanted in ["**What you see.**", "**What to do.**"] {
            assert!(text.contains(wanted), "{} has no section {wanted}", path.display());
        }
        for other in codes(&text) {
            assert!(
                docs().join(format!("runbooks/{other}.md")).exists(),
                "{}: page {other} does not exist",
                path.display()
            );
        }
        pages.insert(code.to_owned());
    }
    for (code, file) in &used {
        assert!(pages.contains(code), "{} uses {code}, which has no runbook", file.display());
    }
    for page in &pages {
        assert!(used.contains_key(page), "no source or alert uses {page}");
    }
    let table: BTreeSet<String> = read(&docs().join("runbooks/README.md"))
        .lines()
        .filter(|line| line.starts_with("| [SE"))
        .flat_map(|line| codes(line).into_iter().take(1))
        .collect();
    assert_eq!(table, pages, "the table in the runbooks' README lists every page");
}

#[test]
fn the_metrics_reference_matches_the_metrics_in_the_code() {
    let mut named: BTreeMap<String, (String, PathBuf)> = BTreeMap::new();
    let mut described: BTreeMap<String, (String, String)> = BTreeMap::new();
    for file in sources(&EXPORTING) {
        let text = without_tests(&read(&file));
        let names = constants(&text);
        for (constant, words) in descriptions(&text) {
            let Some(name) = names.get(&constant) else {
                panic!("{}: `{constant}` is described but not defined in this file", file.display())
            };
            assert!(described.insert(name.clone(), words).is_none(), "`{name}` is described twice");
        }
        named.extend(names.into_iter().map(|(constant, name)| (name, (constant, file.clone()))));
    }
    assert!(named.len() > 60, "found only {} metrics", named.len());

    let page = read(&docs().join("reference/metrics.md"));
    let mut rows: BTreeMap<String, (String, String)> = BTreeMap::new();
    for row in page.lines().filter(|line| line.starts_with("| `selvedge_")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let (name, kind, words) = (cells[1].trim_matches('`'), cells[2], cells[4]);
        assert!(rows.insert(name.to_owned(), (kind.to_owned(), words.to_owned())).is_none(), "`{name}` has two rows");
    }
    for (name, (constant, file)) in &named {
        let at = format!("`{name}` ({constant} in {})", file.display());
        assert!(
            SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) || BARE.contains(&name.as_str()),
            "{at} does not end with a unit"
        );
        let words = described.get(name).unwrap_or_else(|| panic!("{at} is not described"));
        let row = rows.get(name).unwrap_or_else(|| panic!("{at} is not in the reference"));
        assert_eq!(row, words, "{at} differs from the reference");
        assert_eq!(
            row.0 == "counter",
            name.ends_with("_total"),
            "{at}: counters, and only counters, end with `_total`"
        );
    }
    for name in rows.keys() {
        assert!(named.contains_key(name), "`{name}` is in the reference, but not in the code");
    }
}

#[test]
fn every_alert_has_a_runbook_a_test_and_metrics_that_exist() {
    let (rules, tests) = (yaml("alerts.yaml"), yaml("alerts_test.yaml"));
    let tested: BTreeSet<&str> = list(&tests["tests"]).map(|test| test["name"].as_str().expect("a name")).collect();
    let reference = read(&docs().join("reference/metrics.md")) + &read(&docs().join("reference/configuration.md"));
    let mut alerts = BTreeSet::new();
    for rule in list(&rules["groups"]).flat_map(|group| list(&group["rules"])) {
        let alert = rule["alert"].as_str().expect("its name");
        assert!(alerts.insert(alert), "{alert} is defined twice");
        let runbook = rule["annotations"]["runbook"].as_str().unwrap_or_else(|| panic!("{alert} has no runbook"));
        assert!(docs().join(runbook).exists(), "{alert}: {runbook} does not exist");
        assert!(rule["annotations"]["summary"].is_string(), "{alert} has no summary");
        assert!(
            ["page", "ticket"].map(Some).contains(&rule["labels"]["severity"].as_str()),
            "{alert}: the severity must be `page` or `ticket`"
        );
        for metric in metrics_of(rule["expr"].as_str().expect("an expression")) {
            assert!(reference.contains(&format!("| `{metric}` |")), "{alert}: metric `{metric}` does not exist");
        }
        assert!(tested.contains(alert), "{alert} has no test in alerts_test.yaml");
    }
    assert_eq!(alerts, tested, "there is a test for an alert that does not exist");
}

#[test]
fn the_api_reference_matches_the_routes_in_the_code() {
    let page = read(&docs().join("reference/api.md"));
    let table = page.split("## Routes").nth(1).and_then(|rest| rest.split("\n## ").next()).expect("a table of routes");
    let first_cells = table.lines().filter(|line| line.starts_with("| `")).filter_map(|line| line.split('|').nth(1));
    let shown: BTreeSet<&str> = first_cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .filter_map(|code| code.split_whitespace().find(|word| word.starts_with('/'))?.split('?').next())
        .collect();
    let text: String = sources(&["broker"]).iter().map(|file| without_tests(&read(file))).collect();
    let served: BTreeSet<&str> =
        text.split("path = \"/api/v1").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    assert_eq!(shown, served);
}

#[test]
fn every_link_in_the_docs_points_to_an_existing_page_and_heading() {
    let top = ["README.md", "ARCHITECTURE.md", "SECURITY.md", "CONTRIBUTING.md", "CHANGELOG.md"];
    for page in files(vec![docs()], ".md").into_iter().chain(top.map(|name| root().join(name))) {
        for link in read(&page).split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let to = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if link.starts_with("http") || (to.exists() && heading.is_empty()) {
                continue;
            }
            assert!(to.exists(), "{}: {link} does not exist", page.display());
            assert!(headings(&read(&to)).contains(heading), "{}: the heading in {link} does not exist", page.display());
        }
    }
}

#[test]
fn the_configuration_reference_has_every_field_with_its_variable_and_default() {
    let page = read(&docs().join("reference/configuration.md"));
    let rows: Vec<Vec<&str>> = page
        .lines()
        .filter(|line| line.starts_with("| `"))
        .map(|line| line.split('|').map(str::trim).skip(1).collect())
        .collect();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/config-right.toml");
    let mut command = Command::new(binary());
    without_settings(&mut command);
    let shown = command.args(["config", "show", "--json"]).arg(file).output().expect("the binary runs");
    let shown: serde_json::Value = serde_json::from_slice(&shown.stdout).expect("JSON");
    for value in shown["values"].as_array().expect("values") {
        let field = value["field"].as_str().expect("a field");
        // Operators choose the keys of such a table, so only the table itself is documented.
        let field = field.split_once(".\"").map_or(field, |(table, _)| table);
        let row = rows.iter().find(|row| row[0].contains(&format!("`{field}`")));
        let row = row.unwrap_or_else(|| panic!("`{field}` is not in the reference"));
        let variable = match field {
            "log" | "otlp_endpoint" => format!("SELVEDGE_{}", field.to_uppercase()),
            _ => format!("SELVEDGE_BROKER_{}", field.replace('.', "_").to_uppercase()),
        };
        assert!(row[1].contains(&format!("`{variable}`")), "`{field}`: {variable} is not in the reference");
        if let (true, Some(default)) = (value["default"] == true, value["value"].as_str()) {
            assert_eq!(row[2].trim_matches('`'), default.trim_matches('"'), "`{field}` has a different default");
        }
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_sequence().into_iter().flatten()
}

fn yaml(name: &str) -> Value {
    serde_yaml_ng::from_str(&read(&docs().join(name))).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn docs() -> PathBuf {
    root().join("docs")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the Rust source files of these crates, without tests.
fn sources(crates: &[&str]) -> Vec<PathBuf> {
    let mut found = files(crates.iter().map(|name| root().join(name)).collect(), ".rs");
    // A folder can hold several crates.
    found.retain(|file| file.strip_prefix(root()).is_ok_and(|file| file.iter().any(|part| part == "src")));
    found.retain(|file| {
        let mut parts = file.strip_prefix(root()).expect("the file is in the repository").iter();
        !parts.any(|part| part == "tests" || part == "tests.rs")
    });
    found
}

/// Returns all files under these directories whose names have this ending.
fn files(mut open: Vec<PathBuf>, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display())) {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                open.push(path);
            } else if path.to_string_lossy().ends_with(ending) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Returns the headings of a page in the form used by links.
fn headings(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    headings
        .map(|heading| {
            let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
            kept.collect::<String>().to_lowercase().replace(' ', "-")
        })
        .collect()
}

/// Returns a source file up to its test module.
fn without_tests(text: &str) -> String {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned()
}

/// Returns every error code: `SE` with four digits.
fn codes(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (at, _) in text.match_indices("SE") {
        let digits: String = text[at + 2..].chars().take_while(char::is_ascii_digit).collect();
        if digits.len() == 4 {
            found.insert(format!("SE{digits}"));
        }
    }
    found
}

/// Returns the constants that contain the name of a metric.
fn constants(text: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for line in text.lines().filter(|line| line.contains("const ") && line.contains("\"selvedge_")) {
        let constant = line.split("const ").nth(1).and_then(|rest| rest.split(':').next()).expect("a constant");
        let name = line.split('"').nth(1).expect("its name");
        found.insert(constant.trim().to_owned(), name.to_owned());
    }
    found
}

/// Returns the kind and the description of each described constant.
fn descriptions(text: &str) -> Vec<(String, (String, String))> {
    let mut found = Vec::new();
    for kind in ["counter", "gauge", "histogram"] {
        let call = format!("describe_{kind}!(");
        for (at, _) in text.match_indices(&call) {
            let inside = &text[at + call.len()..];
            let constant = inside.split(',').next().expect("a constant").trim().to_owned();
            let words = inside.split('"').nth(1).expect("a description").to_owned();
            // Histograms of times have buckets; the others are exported as summaries.
            let shown = match kind {
                "histogram" if !is_time(text, &constant) => "summary",
                other => other,
            };
            found.push((constant, (shown.to_owned(), words)));
        }
    }
    found
}

fn is_time(text: &str, constant: &str) -> bool {
    constants(text).get(constant).is_some_and(|name| name.ends_with("_seconds"))
}
