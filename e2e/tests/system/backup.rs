//! Backups: writing them, failures, and restoring on an empty server.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use selvedge_e2e::machines::bridge;
use selvedge_e2e::{Deployment, Process, binary, free_ports, said, text, tool, wait, wait_for};
use serde_json::Value;

use crate::site::{Site, isolated};

fn refused(deployment: &Deployment, args: &[&str], why: &str) {
    let output = deployment.run(args);
    assert!(!output.status.success() && said(&output).contains(why), "{args:?}: {}", said(&output));
}

/// Restarts the first broker with a bucket. Its explicit credentials keep it from looking for others.
fn use_bucket(deployment: &mut Deployment, address: SocketAddr) {
    let secret = deployment.path("s3.secret");
    fs::write(&secret, "secret\n").expect("a file");
    let endpoint = format!("http://{address}");
    for (name, value) in [
        ("TO", "s3://backups/selvedge"),
        ("S3_ENDPOINT", endpoint.as_str()),
        ("S3_KEY_ID", "test"),
        ("S3_SECRET_FILE", text(&secret)),
    ] {
        deployment.env.push((format!("SELVEDGE_BROKER_BACKUP_{name}"), value.to_owned()));
    }
    deployment.env.push(("NO_PROXY".to_owned(), "127.0.0.0/8".to_owned()));
    deployment.kill_broker(0);
    deployment.start_broker(0);
}

#[test]
fn failures_are_named_and_leave_the_last_backup_usable() {
    let mut deployment = Deployment::start(binary(), 1);
    let [key, new_key, cut] = ["recovery.key", "new.key", "cut.backup"].map(|name| deployment.path(name));
    assert!(said(&deployment.run(&["health"])).contains("selvedge backup init"));
    refused(&deployment, &["backup", "create"], "selvedge backup init");
    let made = deployment.json(&["backup", "init", "--recovery-key-out", text(&key), "--json"]);
    let file = made["backups"][0]["location"].as_str().expect("a path");
    assert!(deployment.ok(&["backup", "list", "--json"]).contains(file));
    assert!(said(&deployment.run(&["health"])).contains("never leave its disk"));

    deployment.ok(&["backup", "init", "--rotate", "--recovery-key-out", text(&new_key)]);
    refused(&deployment, &["backup", "verify", file, "--recovery-key", text(&new_key)], "another recovery key");
    let bytes = fs::read(file).expect("the backup");
    fs::write(&cut, &bytes[..bytes.len() / 2]).expect("a file");
    refused(&deployment, &["backup", "verify", text(&cut), "--recovery-key", text(&key)], "truncated");

    let [closed] = free_ports();
    use_bucket(&mut deployment, closed);
    deployment.wait_for_finding("backup_failing");
    refused(&deployment, &["backup", "create"], "s3://backups/selvedge");
    for actor in ["broker/", "token/"] {
        deployment.record("admin.change", |record| {
            let is_by_actor = record["actor"].as_str().is_some_and(|it| it.starts_with(actor));
            is_by_actor && record["action"] == "backup.create" && record["outcome"] == "failed"
        });
    }
    // The broker gets as far as the version only if it skips the backup.
    let skipped = said(&deployment.run(&["cluster", "finalise", "99", "--no-backup"]));
    assert!(skipped.contains("cluster version 99"), "{skipped}");

    let verified = deployment.json(&["backup", "verify", file, "--recovery-key", text(&key), "--json"]);
    assert_eq!(verified["missing"], serde_json::json!([]));
    let config = deployment.path("b1.toml");
    let elsewhere = format!("data_dir={}", text(&deployment.path("restored")));
    // Away from the later changes, without which the restore would count as incomplete.
    let alone = deployment.path("alone.backup");
    fs::copy(file, &alone).expect("a copy");
    let from = ["cluster", "restore", "--from", text(&alone), "--recovery-key", text(&key)];
    let output = deployment.run(&[&from[..], &["--config", text(&config), "--set", elsewhere.as_str()][..]].concat());
    let restored = said(&output);
    assert!(output.status.success() && restored.contains("backup init --rotate"), "{restored}");
    assert!(restored.contains(verified["pin"].as_str().expect("a fingerprint")), "{restored}");
}

#[test]
fn a_new_cluster_has_a_recovery_key() {
    let deployment = Deployment::start(binary(), 1);
    let [config, root_key, data] = ["b1.toml", "new-root.key", "new"].map(|name| deployment.path(name));
    let data_dir = format!("data_dir={}", text(&data));
    let init = ["cluster", "init", "--config", text(&config), "--set", data_dir.as_str(), "--trust-domain", "a.test"];
    deployment.ok(&[&init[..], &["--root-key-out", text(&root_key)][..]].concat());
    assert!(deployment.path("recovery.key").exists() && data.join("node/recovery.pub").exists());
}

#[test]
fn a_restriction_from_a_variable_survives_a_restore() {
    let mut deployment = Deployment::start(binary(), 1);
    for (name, value) in [("WEB_ADMIN_FROM", "127.0.0.0/8"), ("AUDIT_MAX_AGE", "400d"), ("LIMITS_SESSIONS", "9000")] {
        deployment.env.push((format!("SELVEDGE_BROKER_{name}"), value.to_owned()));
    }
    deployment.kill_broker(0);
    deployment.start_broker(0);
    let [key, volume] = ["recovery.key", "volume"].map(|name| deployment.path(name));
    let made = deployment.json(&["backup", "init", "--recovery-key-out", text(&key), "--json"]);
    let file = made["backups"][0]["location"].as_str().expect("a path");

    let alone = deployment.path("alone.backup");
    fs::copy(file, &alone).expect("a copy");
    fs::create_dir(&volume).expect("a directory");
    let mut restore = Command::new(binary());
    restore.args(["setup", "--foreground", "--restore", text(&alone), "--recovery-key", text(&key)]);
    let output =
        restore.env("SELVEDGE_VOLUME", &volume).env("SELVEDGE_HOME", volume.join("home")).output().expect("it runs");
    assert!(output.status.success(), "{}", said(&output));
    let restored = fs::read_to_string(volume.join("restored.toml")).expect("the settings");
    for setting in [r#"admin_from = "127.0.0.0/8""#, r#"max_age = "400d""#, "sessions = 9000"] {
        assert!(restored.contains(setting), "{restored}");
    }
}

#[test]
fn setup_restores_a_lost_server_from_one_file() {
    const MACHINES: [(&str, &[(&str, &str)]); 2] =
        [("old", &[("internet", "198.51.100.11/24")]), ("new", &[("internet", "198.51.100.12/24")])];
    isolated("backup::setup_restores_a_lost_server_from_one_file", || {
        let dir = tempfile::tempdir().expect("a directory");
        bridge("internet", "198.51.100.1/24");
        let mut site = Site::new(dir.path(), &MACHINES, "https://access.example.com/scim/v2");
        site.machine("old").write("/etc/hosts", "198.51.100.11 access.example.com\n");
        site.machine("new").write("/etc/hosts", "198.51.100.12 access.example.com\n");
        site.carry_out("old", "selvedge setup access.example.com --no-acme");
        site.carry_out("old", "selvedge user create ann@example.com");
        let made = site.said("old", "selvedge backup create --json").1;
        let made: Value = serde_json::from_str(&made).unwrap_or_else(|_| panic!("{made}"));
        let file = made["backups"][0]["location"].as_str().expect("a path");
        let safe = text(dir.path());
        site.carry_out("old", &format!("cp {file} {safe}/last.backup"));
        site.carry_out("old", &format!("mv /etc/selvedge/recovery.key {safe}"));
        site.carry_out("old", "mount -t tmpfs -o size=4k full /var/lib/selvedge/backups");
        let full = site.said("old", "selvedge backup create").1;
        assert!(full.contains("space left") && full.contains("SE0140"), "{full}");
        site.lose("old", "selvedge broker");

        let restore = format!("selvedge setup --restore {safe}/last.backup --recovery-key {safe}/recovery.key");
        site.carry_out("new", &restore);
        wait("the restored users", || site.said("new", "selvedge user list").1.contains("ann@example.com"));
        site.carry_out("new", "selvedge user reset owner --owner");
        wait("a scheduled backup", || site.said("new", "selvedge backup list --json").1.contains(".backup"));
        assert!(site.said("new", &restore).1.contains("has a broker already"));
    });
}

#[test]
#[ignore = "interop"]
fn backups_and_audit_records_are_stored_in_seaweedfs() {
    let weed = tool("seaweedfs");
    let dir = tempfile::tempdir().expect("a directory");
    let ports: [SocketAddr; 8] = free_ports();
    let s3 = ports[0];
    let mut command = Command::new(weed);
    command.current_dir(dir.path()).envs([("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    command.args(["server", "-s3", "-dir=.", "-master.telemetry=false", "-master.volumeSizeLimitMB=16"]);
    command.args(["-s3.port.iceberg=0".to_owned(), format!("-ip={}", s3.ip()), format!("-ip.bind={}", s3.ip())]);
    for (part, pair) in ["s3", "master", "volume", "filer"].into_iter().zip(ports.chunks(2)) {
        command.args([format!("-{part}.port={}", pair[0].port()), format!("-{part}.port.grpc={}", pair[1].port())]);
    }
    let _server = Process::spawn_quiet(&mut command);
    let request = |method: &str, path: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-fs", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "test:secret"]);
        let output = curl.args(["-X", method]).arg(format!("http://{s3}/{path}")).output().expect("curl runs");
        output.status.success().then_some(output.stdout)
    };
    wait_for("a bucket", || request("PUT", "backups"));

    let mut deployment = Deployment::start(binary(), 1);
    use_bucket(&mut deployment, s3);
    let [key, copy] = ["recovery.key", "copy.backup"].map(|name| deployment.path(name));
    let made = deployment.json(&["backup", "init", "--recovery-key-out", text(&key), "--json"]);
    let location = made["backups"][0]["location"].as_str().expect("a URL");
    assert!(deployment.ok(&["backup", "list", "--json"]).contains(location));
    fs::write(&copy, request("GET", location.trim_start_matches("s3://")).expect("the backup")).expect("a file");
    deployment.ok(&["backup", "verify", text(&copy), "--recovery-key", text(&key)]);
    deployment.apply_lines(&format!(
        "{{kind: Receiver, name: archive, protocol: s3, address: '{s3}', path: /backups/audit, user: test, \
         password: {{file: s3.secret}}}}"
    ));
    deployment.ok(&["receiver", "test", "archive"]);
    assert!(String::from_utf8_lossy(&request("GET", "backups").expect("a listing")).contains(".jsonl"));
    fs::write(deployment.path("s3.secret"), "wrong").expect("a file");
    refused(&deployment, &["backup", "create"], "403");
}
