//! Compatibility with released builds: this build opens their data directories, and their clients can still connect.
//!
//! `tests/released` contains a small cluster as each release left it: three brokers (without their ballast files), a
//! connector, clients, an administrator's context, and the applied files. Client certificates are valid for a week, so
//! all programs run with the clock set to that day.
//!
//! The tests named `released_build_*` also run the old and the new build as one cluster, and downgrade it.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use selvedge_e2e::{Deployment, binary, fake_clock, released_build, said, text, tool, wait};
use serde_json::{Value, json};

use crate::rotation::{fingerprint, rotate};

/// A released build.
struct Release {
    commit: &'static str,
    /// Up to an hour after the last write to its cluster, in seconds of Unix time.
    then_s: i64,
}

/// 2026-12-23 20:55.
const VERSION_1: Release = Release { commit: "a2e68fc", then_s: 1_798_059_300 };
/// 2026-12-26 06:35.
const VERSION_2: Release = Release { commit: "3fe4da7", then_s: 1_798_266_900 };
/// 2026-12-31 09:20.
const VERSION_3: Release = Release { commit: "d7d5ee2", then_s: 1_798_708_800 };
/// 2027-01-03 02:30.
const VERSION_4: Release = Release { commit: "e206132c", then_s: 1_798_943_400 };
/// The newest version of the rules that this build supports.
const NEWEST: u64 = 5;
/// The sealed secrets of versions 2 to 4, by the variables from which their files read them.
const SECRETS: [(&str, &str); 2] =
    [("RECEIVER_TOKEN", "receiver-token-of-the-fixture"), ("OIDC_SECRET", "oidc-secret-of-the-fixture")];
const BROKERS: [&str; 3] = ["b1", "b2", "b3"];
/// Policies for a group and a user that are created and deleted.
const TEAM: &str = "kind: Policy\nname: team\ncedar: permit(principal in Group::\"team\", action, resource);\n---\n\
    kind: Policy\nname: not-bea\ncedar: forbid(principal == User::\"bea\", action, resource);\n";

/// Unpacks the cluster, and starts it with this build. Its addresses are fixed, so each test needs its own network.
fn start(release: &Release) -> Deployment {
    serve_application();
    let dir = tempfile::tempdir().expect("a directory");
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/released/cluster-{}.tar.gz", release.commit));
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).current_dir(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    let bin = binary();
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs().cast_signed();
    let clock = fake_clock(&tool("faketime"), &format!("{:+}", release.then_s - now_s));
    let secrets = SECRETS.map(|(name, value)| (name, value.to_owned()));
    // The stored preset `lan` loses its leader on a busy machine.
    let preset = ("SELVEDGE_BROKER_PRESET", "test".to_owned());
    let env = clock.into_iter().chain(secrets).chain([preset]).map(|(name, value)| (name.to_owned(), value));
    let mut released = Deployment::open(bin, dir, &BROKERS, env.collect());
    for number in 0..BROKERS.len() {
        released.spawn_broker(number);
    }
    serves(&released, [NEWEST; 3]);
    released
}

/// Stops a broker with SIGTERM, as an operator would, and starts `build` in its place.
fn replace_broker(released: &mut Deployment, number: usize, build: &Path) {
    released.ask_broker_to_stop(number);
    released.wait_stopped(number);
    released.spawn_broker_of(build, number);
}

/// Waits until there is a leader and the brokers report these versions.
fn serves(released: &Deployment, versions: [u64; 3]) {
    wait("the brokers to be one cluster", || {
        let status = released.get_from(released.leader(), "cluster").unwrap_or(Value::Null);
        let mut known: Vec<u64> =
            status["brokers"].as_array().into_iter().flatten().filter_map(|row| row["version"].as_u64()).collect();
        known.sort_unstable();
        known == versions
    });
    (0..BROKERS.len()).for_each(|number| released.wait_ready(number));
}

/// Sends a SCIM request as the directory, and returns the ID of the object in the response.
fn scim(released: &Deployment, method: &str, path: &str, body: Value, expected: u16) -> String {
    let token = std::fs::read_to_string(released.path("scim.token")).expect("the directory's token");
    let (status, answer) = released.http(0, method, &format!("/scim/v2/{path}"), token.trim(), Some(body));
    assert_eq!(status, expected, "{method} {path}: {answer}");
    answer["id"].as_str().unwrap_or_default().to_owned()
}

/// Connects a client to the application, and returns its output and errors.
fn visits(released: &Deployment, who: &str) -> String {
    let mut nc = released.command(&["client", "nc", "--state", who, "web.compat.internal", "9100"]);
    let mut nc =
        nc.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the process starts");
    // Ignored: a client that is refused does not read its input.
    let _ = nc.stdin.take().expect("a pipe").write_all(b"hello\n");
    said(&nc.wait_with_output().expect("the process ends"))
}

/// Starts the application behind the connector, which echoes what it receives.
fn serve_application() {
    let listener = TcpListener::bind("127.0.0.1:9100").expect("the application's port is free");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut bytes = [0; 64];
            // Health checks connect without sending anything.
            let length = stream.read(&mut bytes).unwrap_or(0);
            let _ = stream.write_all(&bytes[..length]);
        }
    });
}

#[test]
fn a_cluster_of_version_1_opens_completely_and_its_clients_still_connect() {
    upgrade_version_1(None);
}

#[test]
#[ignore = "interop"]
fn released_build_a2e68fc_shares_a_cluster_with_this_one_and_takes_it_back() {
    upgrade_version_1(Some(released_build(VERSION_1.commit)));
}

fn upgrade_version_1(older: Option<PathBuf>) {
    let mut released = start(&VERSION_1);
    check(&released, 42);
    released.spawn("c1", &["connector", "run", "--config", "c1.toml"]);
    wait("the connector", || visits(&released, "ann") == "hello\n");
    assert!(visits(&released, "leo").contains("no such name"));

    // The released build can also continue with data written by this one, until the version is raised.
    if let Some(older) = older {
        replace_broker(&mut released, 2, &older);
        serves(&released, [1, NEWEST, NEWEST]);
        released.ok(&["token", "create", "both", "--role", "auditor"]);
        // Both builds must make the same decisions: a broker whose state diverges stops.
        let bea = scim(&released, "POST", "Users", json!({ "userName": "bea", "externalId": "x1" }), 201);
        scim(&released, "POST", "Users", json!({ "userName": "bob", "externalId": "x1" }), 409);
        let team =
            scim(&released, "POST", "Groups", json!({ "displayName": "team", "members": [{ "value": bea }] }), 201);
        std::fs::write(released.path("team.yaml"), TEAM).expect("the file is written");
        released.ok(&["apply", "-f", "team.yaml"]);
        scim(&released, "DELETE", &format!("Groups/{team}"), Value::Null, 204);
        scim(&released, "DELETE", &format!("Users/{bea}"), Value::Null, 204);
        serves(&released, [1, NEWEST, NEWEST]);
        let refused = released.run(&["cluster", "raise-version"]);
        assert!(String::from_utf8_lossy(&refused.stderr).contains(" version 1"), "{refused:?}");
        downgrade_and_upgrade(&mut released, &older, 1);
    }

    let named = |kind: &str, name: &str| {
        let list = released.json(&[kind, "list", "--name", name, "--json"]);
        list[format!("{kind}s")][0]["id"].as_str().expect("the entry exists").to_owned()
    };
    // A policy still refers to this user, who is deleted and created again.
    scim(&released, "DELETE", &format!("Users/{}", named("user", "leo@compat.test")), Value::Null, 204);
    released.ok(&["cluster", "raise-version"]);
    let leo = scim(&released, "POST", "Users", json!({ "userName": "leo@compat.test" }), 201);
    let members = json!([{ "value": leo }, { "value": named("user", "ann@compat.test") }]);
    scim(&released, "DELETE", &format!("Groups/{}", named("group", "sales")), Value::Null, 204);
    scim(&released, "POST", "Groups", json!({ "displayName": "sales", "members": members }), 201);
    let explained =
        released.run(&["explain", "--user", "leo@compat.test", "--host", "web.compat.internal", "--port", "9100"]);
    let explained = String::from_utf8(explained.stdout).expect("valid UTF-8");
    assert!(explained.contains("`not-leo` denies it"), "{explained}");
    wait("every broker to have the keys of the cluster", || {
        let keys = released.get("cluster/secret-keys");
        let keys = keys["secret_keys"].as_array().expect("a list");
        keys.len() == 2 && keys.iter().all(|key| key["lacking"].as_array().is_some_and(Vec::is_empty))
    });
    // The exit code is ignored, because it is 1 if there are warnings about the machine.
    let doctor =
        String::from_utf8(released.run(&["cluster", "doctor", "--config", "b1.toml"]).stdout).expect("valid UTF-8");
    assert!(doctor.contains("2 keys; no broker is missing a key"), "{doctor}");
    check(&released, 42);
    wait("the client to connect again", || visits(&released, "ann") == "hello\n");
    rotate_ca(&mut released, None);
}

#[test]
fn a_cluster_of_version_2_opens_completely_and_deletes_machines_once_its_version_is_raised() {
    upgrade_version_2(None);
}

#[test]
#[ignore = "interop"]
fn released_build_3fe4da7_shares_a_cluster_with_this_one_and_takes_it_back() {
    upgrade_version_2(Some(released_build(VERSION_2.commit)));
}

fn upgrade_version_2(older: Option<PathBuf>) {
    let mut released = start(&VERSION_2);
    check_objects(&released, 2, 2, ["1-108", "1-113", "1-118", "1-123", "1-88"]);
    let run = ["connector", "run", "--config", "c1.toml"];
    released.keep("c1", released.command_of(older.as_deref().unwrap_or(binary()), &run));
    wait("the connector", || visits(&released, "ann") == "hello\n");
    assert!(visits(&released, "leo").contains("no such name"));
    assert!(said(&released.run(&["client", "why", "--state", "ann", "ledger.compat.internal"])).contains("9100"));

    if let Some(older) = &older {
        wait("a finding", || said(&released.run(&["health"])).contains("these connectors run 0.1.0: `c1`"));
        replace_broker(&mut released, 2, older);
        serves(&released, [2, NEWEST, NEWEST]);
        assert!(said(&released.run(&["cluster", "raise-version"])).contains("which supports version 2"));
    }
    use_version_2(&released);
    released.ok(&["revoke", "gateway", "g1", "--wait", "enforced"]);
    let early = said(&released.run(&["gateway", "delete", "g1"]));
    assert!(early.contains("version 3") && early.contains("`selvedge cluster finalise`"), "{early}");

    // The released build can continue with everything that this one has written so far.
    if let Some(older) = &older {
        downgrade_and_upgrade(&mut released, older, 2);
    }

    // A deny on a fact that nobody reports begins to apply with the new rules, and the operator can see that before.
    let deny = r#"forbid(principal, action, resource) when { context.observed has country && context.observed.country == "KP" };"#;
    let applied = released.apply(&format!("{{kind: Policy, name: unknown, cedar: '{deny}'}}"));
    assert!(applied.status.success(), "{}", said(&applied));
    wait("the client under the old rules", || visits(&released, "ann") == "hello\n");
    let simulated = said(&released.run(&["policy", "simulate", "--raise-version"]));
    assert!(simulated.contains("policy `unknown` denies it"), "{simulated}");

    released.ok(&["cluster", "raise-version"]);
    assert_eq!(released.json(&["cluster", "status", "--json"])["version"], NEWEST);
    wait("the deny", || visits(&released, "ann").contains("no such name"));
    released.ok(&["delete", "policy", "unknown"]);

    released.ok(&["gateway", "delete", "g1"]);
    assert!(!released.ok(&["gateway", "list"]).contains("g1"));
    check(&released, 42);
    wait("the client to connect again", || visits(&released, "ann") == "hello\n");
    wait("the connector's address", || released.ok(&["connector", "list"]).contains(" 127.0."));
    rotate_ca(&mut released, older.as_deref());
}

#[test]
fn a_cluster_of_version_3_opens_completely_and_its_clients_still_connect() {
    upgrade_version_3(None);
}

#[test]
#[ignore = "interop"]
fn released_build_d7d5ee2_shares_a_cluster_with_this_one_and_takes_it_back() {
    upgrade_version_3(Some(released_build(VERSION_3.commit)));
}

fn upgrade_version_3(older: Option<PathBuf>) {
    let mut released = start(&VERSION_3);
    check_objects(&released, 3, 2, ["1-112", "1-117", "1-122", "1-127", "1-90"]);
    assert_eq!(released.ok(&["cluster", "finalise", "--dry-run"]), "nobody gains or loses access\n");
    assert!(released.ok(&["portal", "token", "list"]).contains("1-164"));
    released.ok(&["audit", "verify", "review.json"]);
    // The local group `migration` has a namesake in the files, which a policy permits.
    let users = released.json(&["user", "list", "--json"]);
    let mut names = users["users"].as_array().expect("a list").iter().filter_map(|user| user["user_name"].as_str());
    let lou = names.find(|name| name.starts_with("lou")).expect("the invited user");
    let explained = released.says(&format!("explain --user {lou} --host web.compat.internal --port 9100"));
    assert!(explained.starts_with("denied") && explained.contains("temps"), "{explained}");

    let run = ["connector", "run", "--config", "c1.toml"];
    released.keep("c1", released.command_of(older.as_deref().unwrap_or(binary()), &run));
    wait("the connector", || visits(&released, "ann") == "hello\n");
    assert!(visits(&released, "leo").contains("no such name"));
    if let Some(older) = &older {
        replace_broker(&mut released, 2, older);
        serves(&released, [3, NEWEST, NEWEST]);
    }
    use_version_2(&released);
    // Version 4 decides these differently, and a broker whose state diverges stops.
    let deny = "{kind: Policy, name: twins, deny: {groups: [twins]}}";
    assert!(released.apply(deny).status.success());
    released.ok(&["user", "groups", lou, "--add", "twins"]);
    let ann = released.json(&["user", "list", "--name", "ann@compat.test", "--json"])["users"][0]["id"].take();
    scim(&released, "POST", "Groups", json!({ "displayName": "twins", "members": [{ "value": ann }] }), 201);
    if let Some(older) = &older {
        downgrade_and_upgrade(&mut released, older, 3);
    }
    check(&released, 43);

    wait("the client under the old rules", || visits(&released, "ann") == "hello\n");
    let simulated = released.says("policy simulate --raise-version");
    assert!(simulated.contains("policy `twins` denies it"), "{simulated}");
    released.ok(&["cluster", "raise-version"]);
    wait("the deny", || visits(&released, "ann").contains("no such name"));
    released.ok(&["delete", "policy", "twins"]);
    let groups = released.ok(&["get", "-o", "yaml"]);
    assert!(
        ["local/migration", "temps"].iter().all(|name| groups.contains(&format!("name: {name}\nusers:\n- lou"))),
        "{groups}"
    );
    wait("the client to connect again", || visits(&released, "ann") == "hello\n");
    if older.is_some() {
        connector_is_outdated(&released);
    }
    rotate_ca(&mut released, older.as_deref());
    released.ok(&["audit", "verify", "review.json"]);
}

#[test]
fn a_cluster_of_version_4_opens_completely_and_its_clients_still_connect() {
    upgrade_version_4(None);
}

#[test]
#[ignore = "interop"]
fn released_build_e206132c_shares_a_cluster_with_this_one_and_takes_it_back() {
    upgrade_version_4(Some(released_build(VERSION_4.commit)));
}

fn upgrade_version_4(older: Option<PathBuf>) {
    let mut released = start(&VERSION_4);
    // The comparison with `all.yaml` covers the delegation, the channel and the renamed group's policy.
    check_objects(&released, 4, 6, ["1-113", "1-118", "1-123", "1-128", "1-91"]);
    check_version_4(&released);
    let backups = std::fs::read_dir(released.path("b1/backups")).expect("a directory");
    let backup = backups.map(|entry| entry.expect("an entry").path()).min().expect("a backup");
    released.ok(&["backup", "verify", text(&backup), "--recovery-key", "recovery.key"]);

    let run = ["connector", "run", "--config", "c1.toml"];
    released.keep("c1", released.command_of(older.as_deref().unwrap_or(binary()), &run));
    wait("the connector", || visits(&released, "ann") == "hello\n");
    assert!(visits(&released, "leo").contains("no such name"));
    if let Some(older) = &older {
        connector_is_outdated(&released);
        // Its CLI keeps everything that it exports and applies again.
        let cli = |words: &[&str]| {
            let output = released.command_of(older, words).output().expect("the binary runs");
            assert!(output.status.success(), "{}", said(&output));
            output.stdout
        };
        let before = released.ok(&["get", "-o", "yaml"]);
        std::fs::write(released.path("export.yaml"), cli(&["get", "-o", "yaml"])).expect("the file is written");
        cli(&["apply", "--prune", "-f", "export.yaml"]);
        assert_eq!(released.ok(&["get", "-o", "yaml"]), before);
        replace_broker(&mut released, 2, older);
        serves(&released, [4, NEWEST, NEWEST]);
    }
    use_version_2(&released);
    if let Some(older) = &older {
        downgrade_and_upgrade(&mut released, older, 4);
    }
    check(&released, 45);
    // A connector of this release follows a rotation without an upgrade.
    rotate_ca(&mut released, None);
    migrate_groups(&released, &["blocked", "staff", "temps"]);
    check_version_4(&released);
}

/// Finalises, which changes nobody's access, and makes objects of these groups that pruning leaves alone.
fn migrate_groups(released: &Deployment, names: &[&str]) {
    assert_eq!(released.ok(&["cluster", "finalise", "--dry-run"]), "nobody gains or loses access\n");
    let files = released.path("before.yaml");
    std::fs::write(&files, released.ok(&["get", "-o", "yaml"])).expect("the file is written");
    released.ok(&["cluster", "finalise", "--no-backup"]);
    let objects = released.json(&["get", "--json"])["objects"].take();
    let kept = objects.as_array().expect("a list").iter().filter(|object| object["prune"] == false);
    assert_eq!(Vec::from_iter(kept.filter_map(|group| group["name"].as_str())), names);
    assert!(released.ok(&["apply", "--prune", "-f", text(&files)]).starts_with("no changes\n"));
}

/// Checks the end dates, the groups that invitations made, the phone, the portal token and the review.
fn check_version_4(released: &Deployment) {
    let user = |name: &str| released.json(&["user", "list", "--name", name, "--json"])["users"][0].take();
    assert_eq!(user("lou@local.test")["expires_ms"], 2_216_851_200_000_u64);
    let max = user("max@local.test");
    assert_eq!(max["membership_ends"], json!({ "staff": 2_210_198_400_000_u64 }));
    assert_eq!(max["group_roles"], json!({ "staff": "auditor" }));
    for (name, verdict) in [("max", "allowed"), ("kim", "denied: policy `not-barred`"), ("lou", "denied: no policy")] {
        let explained =
            released.says(&format!("explain --user {name}@local.test --host web.compat.internal --port 9100"));
        assert!(explained.starts_with(verdict), "{explained}");
    }
    let devices = released.json(&["device", "list", "--json"]);
    let phone = devices["devices"].as_array().expect("a list").iter().find(|device| device["name"] == "ann-phone");
    assert_eq!(phone.expect("the phone")["phone"]["portal_group"], "partners");
    assert!(released.ok(&["portal", "token", "list"]).contains("1-192"));
    released.ok(&["audit", "verify", "review.json"]);
}

/// Checks what `health` and `update` say about a connector of 0.3.0 or 0.4.0, which both report 0.3.0.
fn connector_is_outdated(released: &Deployment) {
    released.wait_until_it_says("health", "these connectors run 0.3.0: `c1`");
    wait("`update` to list the connector", || {
        let status = released.json(&["update", "--outdated", "--group", "connectors", "--json"]);
        let is_outdated = |it: &Value| {
            it["name"] == "c1"
                && it["version"] == "0.3.0"
                && ["manual", "outdated"].iter().any(|state| it["state"] == *state)
        };
        status["machines"].as_array().expect("a list").iter().any(is_outdated)
    });
}

#[test]
fn one_command_brings_machines_back_after_restoring_the_backup_from_before_finalising() {
    let mut released = start(&VERSION_3);
    released.spawn("c1", &["connector", "run", "--config", "c1.toml"]);
    let made = released.json(&["backup", "init", "--recovery-key-out", "recovery.key", "--json"]);
    let location = made["backups"][0]["location"].as_str().expect("a path");
    std::fs::copy(released.path(location), released.path("last.backup")).expect("a copy");
    released.ok(&["cluster", "finalise"]);
    wait("the CA to be published", || released.run(&["ca", "export", "--history"]).status.success());
    rotate(&released, &["--root-key", "root.key", "--no-wait"]);
    let blocks = |name: &str| released.get("ca")["blocking"].to_string().contains(name);
    wait("the connector to trust the new CA", || !blocks("\"c1\""));
    rotate(&released, &["--finish", "--force"]);
    let is_up = |released: &Deployment| released.connectors().iter().any(|it| it["name"] == "c1" && it["up"] == true);
    wait("the connector under the new CA", || is_up(&released));
    released.kill("c1");

    (0..BROKERS.len()).for_each(|number| released.kill_broker(number));
    for lost in ["b1", "home"] {
        std::fs::remove_dir_all(released.path(lost)).expect("the directory is removed");
    }
    let restore = ["restore", "--from", "last.backup", "--recovery-key", "recovery.key"];
    let epoch = crate::restore::restore(&mut released, &restore);
    released.start_broker(0);
    released.brokers.truncate(1);
    released.go_on(epoch["pin"].as_str().expect("a pin"), epoch["token"].as_str().expect("a token"));
    rotate(&released, &["--root-key", "root.key", "--after-restore"]);
    released.ok(&["cluster", "release", "--connector", "c1"]);
    released.spawn("c1", &["connector", "run", "--config", "c1.toml"]);
    wait("the connector to return", || is_up(&released));
}

/// Rotates the CA with the root key that the release wrote. `older` is the build that the connector runs, if not this one.
fn rotate_ca(released: &mut Deployment, older: Option<&Path>) {
    let old = fingerprint(released);
    rotate(released, &["--root-key", "root.key", "--no-wait"]);
    if older.is_some() {
        let refused = released.run(&["ca", "rotate", "--finish", "--timeout", "3s"]);
        let is_named = said(&refused).lines().any(|line| line.contains(" c1 ") && line.contains("needs an upgrade"));
        assert!(!refused.status.success() && is_named, "{}", said(&refused));
        wait("the released connector to keep working", || visits(released, "ann") == "hello\n");
        released.kill("c1");
        released.spawn("c1", &["connector", "run", "--config", "c1.toml"]);
    }
    wait("the connector to trust the new CA", || {
        released.get("ca")["blocking"].as_array().is_some_and(|all| all.iter().all(|it| it["name"] != "c1"))
    });
    // The release has enrolled machines that never start here.
    rotate(released, &["--finish", "--force"]);
    assert_ne!(fingerprint(released), old);
    wait("the client under the new CA", || visits(released, "ann") == "hello\n");
}

/// Takes the first two brokers back to the build that the third runs, and then all of them to this one.
fn downgrade_and_upgrade(released: &mut Deployment, older: &Path, version: u64) {
    for number in [0, 1] {
        replace_broker(released, number, older);
    }
    serves(released, [version; 3]);
    released.ok(&["token", "create", "back", "--role", "auditor"]);
    wait("the client to be back", || visits(released, "ann") == "hello\n");
    for number in 0..BROKERS.len() {
        replace_broker(released, number, binary());
    }
    serves(released, [NEWEST; 3]);
}

/// Checks every kind of object and row that version 2 stores. `ids` are those of the machines and the workload.
fn check_objects(released: &Deployment, version: u64, revision: u64, ids: [&str; 5]) {
    assert_eq!(released.json(&["cluster", "status", "--json"])["version"], version);
    // Version 2 left times of day unquoted, which YAML 1.1 reads as numbers.
    let all = std::fs::read_to_string(released.path("all.yaml")).expect("a file");
    let all = all.replace("from: 20:00", "from: '20:00'").replace("to: 23:00", "to: '23:00'");
    assert_eq!(released.ok(&["get", "-o", "yaml"]), all);
    // The files would make no new revision only if the broker can open the stored secrets, and finds the same text.
    let diff = ["diff", "-f", "policy", "--json"];
    assert_eq!(released.json(&diff)["revision"], revision);
    for (variable, _) in SECRETS {
        let other = released.command(&diff).env(variable, "other").output().expect("the binary runs");
        assert_eq!(
            serde_json::from_slice::<Value>(&other.stdout).expect("JSON")["revision"],
            revision + 1,
            "{variable}"
        );
    }
    for (kind, expected) in [
        ("connector", json!({ "id": ids[0], "name": "c1", "group": "near", "revoked": false })),
        ("gateway", json!({ "id": ids[1], "name": "g1", "site": "dc", "revoked": false })),
        ("agent", json!({ "id": ids[2], "name": "a1", "site": "dc", "mode": "observe" })),
        ("portal", json!({ "id": ids[3], "name": "w1", "url": "https://apps.example.com" })),
        ("workload", json!({ "id": ids[4], "name": "checkout", "addresses": ["10.0.1.10/32", "10.0.2.0/24"] })),
        ("device", json!({ "name": "ann-laptop", "login": "ann@compat.test" })),
        ("request", json!({ "segment": "ledger", "answer": "approved", "in_force": true })),
    ] {
        let list = released.json(&[kind, "list", "--json"]);
        for (field, value) in expected.as_object().expect("an object") {
            assert_eq!(&list[format!("{kind}s")][0][field], value, "{list}");
        }
    }
    assert!(released.ok(&["revision", "list"]).contains("first version"));
    assert!(released.ok(&["group", "list"]).contains("helpdesk"));
    assert!(released.ok(&["device", "posture", "ann-laptop"]).contains("os: debian"));
    released.ok(&["policy", "test"]);
    released.ok(&["cluster", "snapshot", "inspect", "snapshot.selvedge"]);
}

/// Makes changes that need version 2. A broker that decides one of them differently stops.
fn use_version_2(released: &Deployment) {
    // First, because from version 3 on, `--wait enforced` waits for this agent, which is not running.
    released.ok(&["agent", "mode", "simulate", "--host", "a1"]);
    released.ok(&["revoke", "agent", "a1", "--wait", "enforced"]);
    let web = released.brokers[0].web.to_string();
    for (kind, target) in [("connector", "near"), ("gateway", "dc"), ("agent", "dc"), ("portal", "partners")] {
        let secret = released.secret(kind, target);
        released.ok(&[kind, "enrol", "--web", &web, "--secret", &secret, "--name", "new", "--state", kind]);
        released.ok(&["revoke", kind, "new", "--wait", "enforced"]);
    }
    released.ok(&["connector", "delete", "new"]);
    released.ok(&["device", "disable", "leo-laptop"]);
    released.ok(&["token", "create", "both", "--role", "helpdesk"]);
    released.ok(&["cluster", "secret-keys", "--rotate"]);
    let policy = "{kind: Policy, name: later, allow: {workloads: [later, checkout], segments: [web]}}";
    assert!(released.apply(policy).status.success());
    released.secret("workload", "later");
    released.ok(&["revoke", "workload", "later", "--wait", "enforced"]);
    assert!(released.apply(policy).status.success());
    released.ok(&["delete", "policy", "later"]);
}

/// Checks that no stored data is missing.
fn check(released: &Deployment, user_count: usize) {
    let users = released.json(&["user", "list", "--json"]);
    let users = users["users"].as_array().expect("a list");
    assert_eq!(users.len(), user_count);
    assert_eq!(users.iter().filter(|user| user["active"] == false || user["disabled"] == true).count(), 1);
    released.ok(&["diff", "-f", "policy"]);
    assert!(released.json(&["token", "list", "--json"])["tokens"].as_array().is_some_and(|tokens| tokens.len() >= 2));
    for name in BROKERS {
        released.ok(&["audit", "verify", &format!("{name}/audit")]);
    }
}
