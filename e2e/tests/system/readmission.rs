//! Machines come back after a restore without a visit, and leave without a trace.

use selvedge_e2e::{Deployment, binary, text, wait, wait_for};

use crate::restore::{copy_issuer, restore, snapshot};

#[test]
fn a_connector_that_enrolled_after_the_backup_is_readmitted_and_later_leaves() {
    let mut deployment = Deployment::start(binary(), 1);
    deployment.apply_segments(&[]);
    let data = deployment.path("b1");
    let issuer = deployment.path("issuer-copy");
    let backup = snapshot(&deployment, "backup.snapshot");
    copy_issuer(&data, &issuer);
    deployment.connector("office", &[]);
    wait("the connector", || !deployment.attachments().is_empty());
    deployment.kill("office");
    deployment.kill_broker(0);
    std::fs::remove_dir_all(&data).expect("the directory is removed");
    restore(&mut deployment, &["restore", "--from", text(&backup), "--issuer", text(&issuer)]);
    deployment.start_broker(0);
    let config = deployment.path("office.toml");
    deployment.spawn("office", &["connector", "run", "--config", text(&config)]);

    let request = wait_for("the request", || {
        deployment.json(&["cluster", "readmit", "--json"])["readmissions"][0]["id"].as_str().map(str::to_owned)
    });
    deployment.wait_for_finding("selvedge cluster readmit");
    assert!(deployment.connectors().is_empty());
    deployment.ok(&["cluster", "readmit", &request, "--target", "here"]);
    wait("the readmitted connector", || deployment.attachments().iter().any(|(name, _)| name == "office"));

    let state = deployment.path("office");
    let leave = ["leave", "--state", text(&state)];
    assert!(!deployment.run(&leave).status.success(), "it is still running");
    deployment.kill("office");
    deployment.ok(&leave);
    assert!(deployment.connectors().is_empty() && !state.join("identity.pem").exists());
}

#[test]
fn an_administrator_replaces_a_connector_whose_key_is_lost() {
    let deployment = Deployment::start(binary(), 1);
    deployment.apply_segments(&[]);
    deployment.enrol("connector", "office", "here");
    deployment.ok(&["connector", "create", "office", "--group", "here", "--replace"]);
    assert!(deployment.connectors().is_empty());
}

#[test]
fn joining_again_removes_the_former_entry_unless_the_name_changes_as_on_a_clone() {
    let mut deployment = Deployment::start(binary(), 1);
    deployment.apply_segments(&[]);
    let rounds = [("office", "connector started"), ("office", "this replaces"), ("clone", "stays listed")];
    for (round, (name, expected)) in rounds.into_iter().enumerate() {
        let secret = deployment.secret("connector", "here").replacen("sv1.", "svj1.", 1);
        let mut join = deployment.command(&["join", "--foreground", "--name", name, "--allow", "10.0.0.0/8"]);
        join.env("SELVEDGE_VOLUME", deployment.path("volume"));
        join.env("SELVEDGE_JOIN_TOKEN", format!("connector@{}/{secret}", deployment.brokers[0].web));
        let process = format!("join-{round}");
        deployment.keep(&process, join);
        let log = deployment.path(&format!("{process}.log"));
        wait(expected, || std::fs::read_to_string(&log).is_ok_and(|log| log.contains(expected)));
        deployment.kill(&process);
        wait("the connector to be gone", || deployment.attachments().is_empty());
    }
    assert_eq!(deployment.connectors().len(), 2);
}
