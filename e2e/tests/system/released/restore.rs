//! The snapshots and backups of every release restore to the current cluster version.

use selvedge_e2e::{Deployment, wait};
use serde_json::json;

use super::fixture::{
    BROKERS, Fixture, VERSION_1, VERSION_2, VERSION_3, VERSION_4, VERSION_5, check_version, read, start_connector, user,
};
use crate::restore::{copy_issuer, restore};
use crate::rotation::rotate;

const SNAPSHOT: [&str; 4] = ["--from", "snapshot.selvedge", "--issuer", "lost"];
const BACKUPS: [&str; 4] = ["--from", "lost/backups", "--recovery-key", "recovery.key"];

#[test]
fn the_snapshots_of_versions_1_to_3_restore() {
    for fixture in [VERSION_1, VERSION_2, VERSION_3] {
        restore_completely(&fixture, &SNAPSHOT);
    }
}

#[test]
fn the_snapshots_of_versions_4_and_5_restore() {
    for fixture in [VERSION_4, VERSION_5] {
        restore_completely(&fixture, &SNAPSHOT);
    }
}

#[test]
fn the_backup_of_version_4_restores() {
    restore_completely(&VERSION_4, &BACKUPS);
}

#[test]
fn the_backup_pieces_of_version_5_restore_completely_or_until_a_time() {
    // No full backup has these two users.
    let released = restore_completely(&VERSION_5, &BACKUPS);
    let after_backup = user(&released, "after1@compat.test")["id"].take();
    assert!(after_backup.is_string() && user(&released, "renamed2@compat.test").is_object());
    drop(released);

    let mut released = VERSION_5.unpack();
    let until = read(&released, "between-pieces");
    restore_first_broker(&mut released, &[&BACKUPS[..], &["--until", &until]].concat());
    assert_eq!(user(&released, "after1@compat.test")["id"], after_backup);
    assert!(user(&released, "renamed2@compat.test").is_null());
    released.ok(&["get", "Policy", "after-backup"]);
}

#[test]
fn one_command_brings_machines_back_after_restoring_a_snapshot_from_before_the_conversion_and_a_rotation() {
    let mut released = VERSION_3.unpack();
    copy_issuer(&released.path("b1"), &released.path("issuer-copy"));
    (0..BROKERS.len()).for_each(|number| released.spawn_broker(number));
    start_connector(&mut released);
    wait("the CA to be published", || released.run(&["ca", "export", "--history"]).status.success());
    rotate(&released, &["--root-key", "root.key", "--no-wait"]);
    let blocks = |name: &str| released.get("ca")["blocking"].to_string().contains(name);
    wait("the connector to trust the new CA", || !blocks("\"c1\""));
    rotate(&released, &["--finish", "--force"]);
    let is_up =
        |released: &Deployment| released.connectors().iter().any(|row| row["name"] == "c1" && row["up"] == true);
    wait("the connector under the new CA", || is_up(&released));
    released.kill("c1");

    (0..BROKERS.len()).for_each(|number| released.kill_broker(number));
    restore_first_broker(&mut released, &["--from", "snapshot.selvedge", "--issuer", "issuer-copy"]);
    rotate(&released, &["--root-key", "root.key", "--after-restore"]);
    released.ok(&["cluster", "release", "--connector", "c1"]);
    start_connector(&mut released);
    wait("the connector to return", || is_up(&released));
}

/// Restores a fixture's newest state, and checks its users, groups, connector and workloads.
fn restore_completely(fixture: &Fixture, source: &[&str]) -> Deployment {
    let mut released = fixture.unpack();
    restore_first_broker(&mut released, source);
    for kind in ["user", "group", "connector", "workload"] {
        // A restore takes their roles from groups.
        fixture.check_list(&released, kind, &["role", "group_roles"]);
    }
    released
}

/// Moves the first broker's data directory to `lost`, and restores the cluster in its place.
fn restore_first_broker(released: &mut Deployment, source: &[&str]) {
    std::fs::rename(released.path("b1"), released.path("lost")).expect("the directory is moved");
    std::fs::remove_dir_all(released.path("home")).expect("the directory is removed");
    let epoch = restore(released, &[&["restore"], source].concat());
    assert_eq!(epoch["problems"], json!([]));
    released.start_broker(0);
    released.brokers.truncate(1);
    released.go_on(epoch["pin"].as_str().expect("a pin"), epoch["token"].as_str().expect("a token"));
    check_version(released);
}
