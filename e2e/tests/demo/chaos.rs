//! `selvedge chaos` as a pipeline runs it.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use selvedge_e2e::{binary, network, said, text, tool};

use super::Place;

#[test]
fn three_scenarios_pass_and_leave_only_their_report() {
    assert!(network::is_permitted(), "this test needs root and /dev/net/tun");
    let (place, out) = (Place::new(), tempfile::tempdir().expect("a directory"));
    let config = small_deployment(&place, out.path());
    let mut command =
        place.command(&["chaos", "run", "--jobs", "2", "--config", text(&config), "--out", text(out.path())]);
    // Longer than the ten seconds for which a session on a dead path may wait.
    for (name, fault) in [("power", "power_off: fra-1"), ("frozen", "freeze: connector"), ("moved", "move: laptops")] {
        let file = out.path().join(format!("{name}.yaml"));
        std::fs::write(&file, format!("about: <b>{name}</b>\r\nfaults:\r\n  - {fault}\r\n    for: 12s\r\n"))
            .expect("a file");
        command.arg(file);
    }
    let ran = command.output().expect("the binary runs");
    assert!(ran.status.success() && said(&ran).contains("scenarios=3 violations=0 invalid=0"), "{}", said(&ran));
    let read = |name| std::fs::read_to_string(out.path().join(name)).expect("a report");
    assert!(read("report.html").contains("3 of 3 passed") && !read("report.html").contains("<b>power"));
    assert_eq!(read("junit.xml").matches("<testsuite ").count(), 3);
    let report: serde_json::Value = serde_json::from_str(&read("report.json")).expect("JSON");
    for run in report["runs"].as_array().expect("runs") {
        assert_eq!(run["sessions_cut"], 0, "{report}");
    }
    place.is_clean();
}

#[test]
#[ignore = "interop"]
fn ssh_survives_outages_and_restarts_of_connectors_with_three_brokers() {
    ssh_survives(&["connectors-offline", "connectors-restarted"]);
}

#[test]
#[ignore = "interop"]
fn ssh_survives_outages_and_restarts_of_connectors_with_one_broker() {
    ssh_survives(&["single-broker-offline", "single-broker-site-cut", "single-broker-handover"]);
}

#[test]
#[ignore = "interop"]
fn overloaded_brokers_keep_their_sessions() {
    pass(&["broker-overloaded", "single-broker-overloaded"]);
}

#[test]
#[ignore = "interop"]
fn a_ca_rotation_with_a_partition_and_a_killed_leader_cuts_no_session() {
    pass(&["ca-rotated"]);
}

fn pass(scenarios: &[&str]) {
    let place = Place::new();
    let out = tempfile::tempdir().expect("a directory");
    let config = small_deployment(&place, out.path());
    let mut command =
        place.command(&["chaos", "run", "--jobs", "1", "--config", text(&config), "--out", text(out.path())]);
    let ran = command.args(scenarios).output().expect("the binary runs");
    assert!(ran.status.success(), "{}", said(&ran));
    place.is_clean();
}

#[test]
fn a_scenario_with_ssh_says_what_to_install() {
    let (place, out) = (Place::new(), tempfile::tempdir().expect("a directory"));
    let mut command = place.command(&["chaos", "run", "connectors-offline", "--out", text(out.path())]);
    let ran = command.env("SSHD", out.path().join("missing")).output().expect("the binary runs");
    assert!(ran.status.code() == Some(2) && said(&ran).contains("needs OpenSSH"), "{}", said(&ran));
}

#[test]
fn an_upgrade_accepts_a_build_of_the_same_version_and_a_fault_that_cannot_be_injected_ends_the_run_with_its_cause() {
    let (place, out) = (Place::new(), tempfile::tempdir().expect("a directory"));
    let config = small_deployment(&place, out.path());
    let upgrade = |released: &Path| {
        let mut command = place.command(&["chaos", "run", "rolling-upgrade", "--config", text(&config)]);
        let ran =
            command.args(["--out", text(out.path()), "--released", text(released)]).output().expect("the binary runs");
        assert_eq!(ran.status.code(), Some(2), "{}", said(&ran));
        said(&ran)
    };
    let printed = upgrade(binary());
    assert!(printed.contains("is this build") && !printed.contains("starting the deployment"), "{printed}");

    // Another program with the same version, which it tells only to the first upgrade.
    let released = out.path().join("released");
    let script = format!(
        "#!/bin/sh\nif [ \"$1\" = --version ] && ! mkdir \"$0.asked\"; then echo no version today; exit 3; fi\nexec '{}' \"$@\"\n",
        text(binary())
    );
    std::fs::write(&released, script).expect("a file");
    std::fs::set_permissions(&released, std::fs::Permissions::from_mode(0o755)).expect("it exists");
    let printed = upgrade(&released);
    assert!(printed.contains("upgrade iad-1: ") && printed.contains("no version today"), "{printed}");
    assert!(!printed.contains("upgrade fra-1: ") && !printed.contains("upgrade sin-1"), "{printed}");
    assert!(!printed.contains("waiting for recovery"), "{printed}");
    let report = std::fs::read_to_string(out.path().join("report.json")).expect("a report");
    assert!(report.contains("was replaced by selvedge"), "{report}");
    place.is_clean();
}

#[test]
fn a_killed_run_leaves_nothing_behind() {
    let (place, out) = (Place::new(), tempfile::tempdir().expect("a directory"));
    for more in [&[][..], &["--proxies"]] {
        let mut command = place.command(&["chaos", "run", "leader-killed", "--out", text(out.path())]);
        let mut run = command.args(more).stderr(Stdio::piped()).spawn().expect("the binary runs");
        let mut lines = BufReader::new(run.stderr.take().expect("piped")).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains("starting the deployment")));
        let log = out.path().join("leader-killed.logs/fra-1.log");
        selvedge_e2e::wait("the first broker", || {
            std::fs::read_to_string(&log).is_ok_and(|log| log.contains("serving"))
        });
        run.kill().and_then(|()| run.wait()).expect("it was running");
        place.is_clean();
    }
}

fn ssh_survives(scenarios: &[&str]) {
    let (place, out) = (Place::new(), tempfile::tempdir().expect("a directory"));
    let config = small_deployment(&place, out.path());
    let mut command =
        place.command(&["chaos", "run", "--jobs", "2", "--config", text(&config), "--out", text(out.path())]);
    let ran = command.args(scenarios).env("SSHD", tool("sshd")).output().expect("the binary runs");
    assert!(ran.status.success(), "{}", said(&ran));
    assert_eq!(said(&ran).matches("with the right checksum").count(), scenarios.len(), "{}", said(&ran));
    place.is_clean();
}

fn small_deployment(place: &Place, out: &Path) -> PathBuf {
    let config = out.join("own");
    assert!(place.run(&["chaos", "init", text(&config)]).status.success());
    // With one laptop and one application, a run needs less than one core.
    let all = std::fs::read_to_string(config.join("chaos.yaml")).expect("a file").replace(", wiki.internal:8080", "");
    let small: Vec<&str> =
        all.lines().filter(|line| !line.contains("iad-laptop") && !line.contains("sin-laptop")).collect();
    std::fs::write(config.join("chaos.yaml"), small.join("\n")).expect("a file");
    config
}
