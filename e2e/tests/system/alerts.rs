//! The alert rules, as Prometheus reads them.

use std::process::Command;

use selvedge_e2e::tool;

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

#[test]
#[ignore = "interop"]
fn promtool_accepts_the_alert_rules_and_their_tests_pass() {
    let prometheus = tool("prometheus");
    let promtool = prometheus.with_file_name("root").join("usr/bin/promtool");
    for args in [["check", "rules", "alerts.yaml"], ["test", "rules", "alerts_test.yaml"]] {
        let output = Command::new(&promtool).args(args).current_dir(DOCS).output().expect("promtool runs");
        let said = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        assert!(output.status.success(), "{args:?}: {said}");
    }
}
