//! The clusters in `tests/released`, and the checks that apply to each of them.
//!
//! `NAME.tar.gz` is a small cluster as a release left it: three brokers (without their ballast files), a connector,
//! clients, an administrator's context, the applied files in `policy`, and their export in `all.yaml`. `NAME.json` has
//! what 0.5.0's `list` commands show for it at cluster version 5, and `access.json` what its `GET /reach/what` shows.
//! Client certificates are valid for a week, so all programs run with the clock set to that day. The addresses are
//! fixed, so each test needs its own network.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Once;
use std::time::{SystemTime, UNIX_EPOCH};

use selvedge_e2e::{Deployment, binary, fake_clock, said, tool, wait, wait_for};
use serde_json::Value;

/// A cluster that a release wrote.
pub struct Fixture {
    pub name: &'static str,
    /// Up to an hour after the last write to it, in seconds of Unix time.
    then_s: i64,
    /// The groups that it stores without an object. The conversion creates one for each.
    implicit_groups: &'static [&'static str],
}

/// 2026-12-23 20:55.
pub const VERSION_1: Fixture = Fixture { name: "cluster-a2e68fc", then_s: 1_798_059_300, implicit_groups: &[] };
/// 2026-12-26 06:35.
pub const VERSION_2: Fixture = Fixture { name: "cluster-3fe4da7", then_s: 1_798_266_900, implicit_groups: &[] };
/// 2026-12-31 09:20.
pub const VERSION_3: Fixture =
    Fixture { name: "cluster-d7d5ee2", then_s: 1_798_708_800, implicit_groups: &["local/migration", "temps"] };
/// 2027-01-03 02:30.
pub const VERSION_4: Fixture =
    Fixture { name: "cluster-e206132c", then_s: 1_798_943_400, implicit_groups: &["blocked", "staff", "temps"] };
/// 2027-01-08 18:30.
pub const VERSION_5: Fixture = Fixture { name: "cluster-32067160", then_s: 1_799_433_000, implicit_groups: &[] };
/// The same cluster, killed after more changes. The last three of them are only in the brokers' logs.
pub const CRASHED: Fixture = Fixture { name: "crashed-32067160", ..VERSION_5 };

/// The ending of the names of users whom a test adds. Comparisons with the fixture skip them.
pub const ADDED: &str = "@added.test";
pub const BROKERS: [&str; 3] = ["b1", "b2", "b3"];
/// The snapshot that each broker saves before it converts.
pub const WAY_BACK: &str = "before-0.6.0.selvedge";
/// The lowest cluster version after a conversion.
const CONVERTED_VERSION: u64 = 6;
/// The sealed secrets from version 2 on, by the variables from which their files read them.
const SECRETS: [(&str, &str); 2] =
    [("RECEIVER_TOKEN", "receiver-token-of-the-fixture"), ("OIDC_SECRET", "oidc-secret-of-the-fixture")];
/// Health findings that would mean that the conversion changed history or identities.
const ALARMS: [&str; 5] =
    ["cluster_rolled_back", "identities_quarantined", "machine_cloned", "certificate_readmission", "command_failed"];

impl Fixture {
    /// Unpacks the cluster, and starts all its brokers with this build.
    pub fn start(&self) -> Deployment {
        let mut released = self.unpack();
        (0..BROKERS.len()).for_each(|number| released.spawn_broker(number));
        (0..BROKERS.len()).for_each(|number| released.wait_ready(number));
        released.leader();
        released
    }

    /// Unpacks the cluster, and starts only the application behind its connector.
    pub fn unpack(&self) -> Deployment {
        static APPLICATION: Once = Once::new();
        APPLICATION.call_once(serve_application);
        let dir = tempfile::tempdir().expect("a directory");
        let unpacked = Command::new("tar").arg("-xzf").arg(self.file("tar.gz")).current_dir(dir.path()).status();
        assert!(unpacked.expect("tar runs").success());
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs().cast_signed();
        let clock = fake_clock(&tool("faketime"), &format!("{:+}", self.then_s - now_s));
        let secrets = SECRETS.map(|(name, value)| (name, value.to_owned()));
        // The stored preset `lan` loses its leader on a busy machine.
        let preset = ("SELVEDGE_BROKER_PRESET", "test".to_owned());
        let env = clock.into_iter().chain(secrets).chain([preset]).map(|(name, value)| (name.to_owned(), value));
        Deployment::open(binary(), dir, &BROKERS, env.collect())
    }

    /// Checks that every broker has been converted, and that no stored data is missing or changed.
    pub fn check(&self, released: &Deployment) {
        check_version(released);
        wait_for_equal_states(released);
        for kind in self.lists().as_object().expect("an object").keys() {
            self.check_list(released, kind, &[]);
        }
        self.check_objects(released);
        for name in BROKERS {
            released.ok(&["cluster", "snapshot", "inspect", &format!("{name}/{WAY_BACK}")]);
        }
    }

    /// Checks that `KIND list` has the same rows as under 0.5.0, with the same IDs, except for the fields in `ignored`.
    /// Rows may have further fields.
    pub fn check_list(&self, released: &Deployment, kind: &str, ignored: &[&str]) {
        let mut listed = rows(&released.json(&[kind, "list", "--json"])[format!("{kind}s")]);
        listed.retain(|row| !row["user_name"].as_str().is_some_and(|name| name.ends_with(ADDED)));
        let mut expected = rows(&self.lists()[kind]);
        for row in &mut expected {
            row.as_object_mut().expect("an object").retain(|field, _| !ignored.contains(&field.as_str()));
            let found = listed.iter().find(|listed| listed["id"] == row["id"]);
            assert!(found.is_some_and(|found| has_fields(found, row)), "{}: {kind} {row} is {found:?}", self.name);
        }
        assert_eq!(listed.len(), expected.len(), "{}: {listed:?}", self.name);
    }

    /// Checks that the export has every object of the release's export, and otherwise only the implicit groups.
    fn check_objects(&self, released: &Deployment) {
        let mut exported = documents(&without_ids(&released.ok(&["get", "-o", "yaml"])));
        for mut object in documents(&read(released, "all.yaml")) {
            if object.get("allow").is_some() || object.get("deny").is_some() {
                // The Cedar text of a rule is generated, so it may change with the rules.
                object.as_object_mut().expect("an object").remove("cedar");
            }
            let at = exported.iter().position(|new| new["kind"] == object["kind"] && new["name"] == object["name"]);
            let found = exported.remove(at.unwrap_or_else(|| panic!("{}: {object} is missing", self.name)));
            assert!(has_fields(&found, &object), "{}: {object} is {found}", self.name);
        }
        assert!(exported.iter().all(|new| new["kind"] == "Group" && new["prune"] == false), "{exported:?}");
        let names = Vec::from_iter(exported.iter().filter_map(|group| group["name"].as_str()));
        assert_eq!(names, self.implicit_groups);
    }

    /// Checks that every user and workload reaches the same applications as under 0.5.0.
    pub fn check_access(&self, released: &Deployment) {
        let recorded: Value = serde_json::from_str(include_str!("../../released/access.json")).expect("JSON");
        let lists = self.lists();
        for (kind, key) in [("user", "id"), ("workload", "name")] {
            for row in rows(&lists[kind]) {
                let who = format!("{kind}={}", row[key].as_str().expect("a string"));
                let reached = wait_for("an answer", || released.get_from(0, &format!("reach/what?{who}")));
                let found = Vec::from_iter(rows(&reached["applications"]).iter().map(|row| row["segment"].clone()));
                let mut expected = recorded[self.name][&who].as_array().cloned().unwrap_or_default();
                // A deny of `connect` now covers `egress`.
                expected.retain(|application| row["user_name"] != "leo@compat.test" || application != "internet");
                assert_eq!(found, expected, "{}: {who}", self.name);
            }
        }
    }

    fn lists(&self) -> Value {
        serde_json::from_slice(&std::fs::read(self.file("json")).expect("the fixture's lists")).expect("JSON")
    }

    fn file(&self, extension: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/released/{}.{extension}", self.name))
    }
}

/// Checks that the cluster has the newest version that its brokers support, although nobody has finalised it.
pub fn check_version(released: &Deployment) {
    let leader = released.leader();
    let version = wait_for("the cluster to have its brokers' version", || {
        let status = released.get_from(leader, "cluster").filter(|status| status["brokers"].is_array())?;
        let agrees = |broker: &Value| broker["removed"] == true || broker["version"] == status["version"];
        let is_newest = rows(&status["brokers"]).iter().all(agrees);
        if is_newest { status["version"].as_u64() } else { None }
    });
    assert!(version >= CONVERTED_VERSION, "cluster version {version}");
}

/// Waits until all brokers report the same position and the same hash of their state.
pub fn wait_for_equal_states(deployment: &Deployment) {
    wait("all brokers to have the same state", || {
        let state = |number| {
            let status = deployment.get_from(number, "cluster")?;
            let hash = status["state_hash"].as_str().filter(|hash| !hash.is_empty())?;
            Some((status["position"].as_str()?.to_owned(), hash.to_owned()))
        };
        let states: Option<BTreeSet<_>> = (0..deployment.brokers.len()).map(state).collect();
        states.is_some_and(|states| states.len() == 1)
    });
}

/// Checks health and the audit logs. Call it after machines have connected: they prove a rollback with their checkpoints.
pub fn check_no_alarm(deployment: &Deployment) {
    for (number, broker) in deployment.brokers.iter().enumerate() {
        let health = wait_for("a health report", || deployment.get_from(number, "health"));
        for finding in rows(&health["findings"]) {
            assert!(ALARMS.iter().all(|kind| finding["kind"] != *kind), "{finding}");
        }
        deployment.ok(&["audit", "verify", selvedge_e2e::text(&deployment.path(&broker.name).join("audit"))]);
    }
    let changes = deployment.ok(&["audit", "query", "--kind", "admin.change", "-o", "csv"]);
    assert!(changes.contains(r#"""action"":""enrol"""#), "the records from before the conversion are missing");
    assert!(!changes.contains("cluster.rolled_back"), "{changes}");
}

/// Checks that the brokers can open the sealed secrets: only the same text makes no new revision.
pub fn check_secrets(released: &Deployment) {
    let files = read(released, "policy/all.yaml");
    let has_secret = |document: &&str| SECRETS.iter().any(|(variable, _)| document.contains(variable));
    let sealed = Vec::from_iter(files.split("\n---\n").filter(has_secret));
    std::fs::write(released.path("secrets.yaml"), sealed.join("\n---\n")).expect("the file is written");
    let diff = ["diff", "-f", "secrets.yaml", "--json"];
    let revision = released.get("cluster")["revision"].as_u64().expect("a revision");
    assert_eq!(released.json(&diff)["revision"], revision);
    for (variable, _) in SECRETS {
        let other = released.command(&diff).env(variable, "other").output().expect("the binary runs");
        let other: Value = serde_json::from_slice(&other.stdout).expect("JSON");
        assert_eq!(other["revision"], revision + 1, "{variable}");
    }
}

/// Starts the fixture's connector with this build, which also serves `chat`.
pub fn start_connector(released: &mut Deployment) {
    // The file ends with the table of hosts.
    let config = format!("{}\n\"chat.compat.internal\" = \"127.0.0.1\"\n", read(released, "c1.toml"));
    std::fs::write(released.path("connector.toml"), config).expect("the file is written");
    released.spawn("c1", &["connector", "run", "--config", "connector.toml"]);
}

/// Connects a client to an application, and returns its output and errors.
pub fn visit(released: &Deployment, client: &str, application: &str) -> String {
    visit_with(released, binary(), client, application)
}

/// The same, with the binary of another build.
pub fn visit_with(released: &Deployment, build: &Path, client: &str, application: &str) -> String {
    let host = format!("{application}.compat.internal");
    let mut nc = released.command_of(build, &["client", "nc", "--state", client, &host, "9100"]);
    let mut nc =
        nc.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the process starts");
    // Ignored: a client that is refused does not read its input.
    let _ = nc.stdin.take().expect("a pipe").write_all(b"hello\n");
    said(&nc.wait_with_output().expect("the process ends"))
}

/// Waits until a client reaches an application.
#[track_caller]
pub fn wait_for_access(released: &Deployment, client: &str, application: &str) {
    wait(&format!("`{client}` to reach `{application}`"), || visit(released, client, application) == "hello\n");
}

/// Returns the row of the user with this name, or null.
pub fn user(released: &Deployment, name: &str) -> Value {
    let users = rows(&released.json(&["user", "list", "--name", name, "--json"])["users"]);
    users.into_iter().find(|user| user["user_name"] == name).unwrap_or(Value::Null)
}

/// Reads a text file of the deployment, without the whitespace around it.
pub fn read(released: &Deployment, name: &str) -> String {
    std::fs::read_to_string(released.path(name)).unwrap_or_else(|error| panic!("{name}: {error}")).trim().to_owned()
}

pub fn rows(list: &Value) -> Vec<Value> {
    list.as_array().unwrap_or_else(|| panic!("not a list: {list}")).clone()
}

/// Turns `ann#1-97` into `ann`: releases printed no ID for a name with several holders.
fn without_ids(export: &str) -> String {
    let mut parts = export.split("#1-");
    let first = parts.next();
    first.into_iter().chain(parts.map(|rest| rest.trim_start_matches(|c: char| c.is_ascii_digit()))).collect()
}

fn documents(yaml: &str) -> Vec<Value> {
    yaml.split("\n---\n").map(|document| serde_yaml_ng::from_str(document).expect("YAML")).collect()
}

/// Returns true if `found` has every field of `expected`, with the same value.
fn has_fields(found: &Value, expected: &Value) -> bool {
    match expected.as_object() {
        Some(fields) => fields.iter().all(|(name, value)| has_fields(&found[name], value)),
        None => found == expected,
    }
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
