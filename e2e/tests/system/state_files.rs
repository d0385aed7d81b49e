//! Truncates and garbles every file that each role has written, and starts the role again.
//!
//! The files are found by walking the state directories. A role must refuse to start, name the file and its runbook, and
//! leave the file as it is, unless one of the lists here says otherwise.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use selvedge_e2e::hosts::{self, Hosts};
use selvedge_e2e::network::is_inside;
use selvedge_e2e::{Deployment, Process, Signal, binary, free_ports, http_get, said, sites, text, wait, wait_for};
use serde_json::{Value, json};

/// Files without which a role reports the damage and carries on, with the reason why nobody gains access.
const DISPENSABLE: [(&str, &str); 13] = [
    ("checkpoint", "the next one from a broker replaces it"),
    ("zones.json", "it grants nothing, and the next broker's zones replace it"),
    ("acknowledged.json", "it only causes another renewal"),
    ("node/backup.cursor", "the next full backup replaces it"),
    ("node/checkpoint.key", "a new key is published"),
    ("node/recovery.pub", "backups fail, and so does whatever needs one"),
    ("node/secrets.sealed", "features that need a secret fail"),
    ("positions", "a read may miss the user's latest change"),
    ("rules", "the host is closed until a broker sends rules"),
    ("agent.pid", "it counts as a crash"),
    ("unsent.json", "it has only reports"),
    ("launches.json", "it is a cache"),
    ("packaged.json", "it is a cache"),
];

/// Files and directories that are left alone, with the reason.
const UNCHECKED: [(&str, &str); 12] = [
    ("LOCK", "it is only locked"),
    ("ballast", "it only reserves space"),
    ("log", "the Raft log has its own checksums and tests"),
    ("state", "RocksDB has its own checksums"),
    ("audit-totals", "RocksDB has its own checksums"),
    ("audit", "the journal has its own checksums and tests"),
    ("audit-notes.json", "the journal records its damage as a gap"),
    ("audit-index", "it is rebuilt from the journal by the search that needs it"),
    ("snapshots", "they are copies of the state, with their own checksums"),
    ("backups", "they are signed, and only a restore reads them"),
    ("settings.json", "every start with a valid configuration replaces it"),
    ("renewals.json", "only a renewal reads it, and reports the damage then"),
];

/// Files in which a role cannot notice changed bytes, with the reason why that is harmless.
const VALID_WHEN_GARBLED: [(&str, &str); 2] = [
    ("node/checkpoint.key", "any 32 bytes are a key, which the broker then publishes"),
    ("checkpoint", "brokers verify its signature"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Emptied,
    Halved,
    Garbled,
}

impl Damage {
    fn of(self, intact: &[u8]) -> Vec<u8> {
        let middle = intact.len() / 2;
        let mut bytes = intact.to_vec();
        match self {
            Self::Emptied => bytes.clear(),
            Self::Halved => bytes.truncate(middle),
            Self::Garbled => bytes.iter_mut().skip(middle).take(16).for_each(|byte| *byte = !*byte),
        }
        bytes
    }
}

struct Role<'a> {
    dir: PathBuf,
    command: &'a dyn Fn() -> Command,
    /// Gets the output so far.
    is_ready: &'a dyn Fn(&str) -> bool,
    stop: Signal,
    /// Ends what outlives the role's process.
    after_stop: &'a dyn Fn(),
}

impl Role<'_> {
    /// Runs the role until it has written `awaited`. Returns the files that it has while it runs, and afterwards.
    fn files(&self, awaited: &str) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut run = self.start();
        wait("the role to write its state", || (self.is_ready)(&run.output()) && self.dir.join(awaited).exists());
        let mut files = BTreeMap::new();
        walk(&self.dir, &mut files);
        self.stop(run);
        walk(&self.dir, &mut files);
        files
    }

    /// `check` runs whenever the role has refused a damaged file, or is running with one.
    fn damage_each(&self, files: &BTreeMap<PathBuf, Vec<u8>>, check: &dyn Fn()) {
        assert!(files.len() > 1, "no state in `{}`", self.dir.display());
        for (path, earlier) in files {
            let name = path.strip_prefix(&self.dir).expect("a file of the role");
            let is_in = |list: &[(&str, &str)]| list.iter().any(|(listed, _reason)| name.starts_with(listed));
            for damage in [Damage::Emptied, Damage::Halved, Damage::Garbled] {
                // Each start rewrites some files.
                let intact = fs::read(path).unwrap_or_else(|_| earlier.clone());
                let is_valid = intact.is_empty() || (damage == Damage::Garbled && is_in(&VALID_WHEN_GARBLED));
                if is_valid || is_in(&UNCHECKED) {
                    continue;
                }
                println!("--- {damage:?}: {}", path.display());
                let damaged = damage.of(&intact);
                fs::write(path, &damaged).expect("the file is written");
                let mut run = self.start();
                if is_in(&DISPENSABLE) {
                    wait("the role to report the file and carry on", || {
                        let output = run.output();
                        reports(&output, path) && (self.is_ready)(&output)
                    });
                    check();
                    self.stop(run);
                } else {
                    let status = wait_for("the role to refuse the file", || {
                        run.output();
                        run.process.try_wait().expect("a status")
                    });
                    assert!(reports(&run.output(), path), "the file or its runbook is not named");
                    assert!(!status.success() && status.code() != Some(101), "{status}");
                    assert!(fs::read(path).is_ok_and(|now| now == damaged), "the file was overwritten");
                    check();
                }
                fs::write(path, intact).expect("the file is written");
            }
        }
        let mut run = self.start();
        wait("the role to start with its restored files", || (self.is_ready)(&run.output()));
        self.stop(run);
    }

    fn start(&self) -> Run {
        let log = self.dir.with_extension("output");
        let file = File::create(&log).expect("a log file");
        let process = Process::spawn((self.command)().stdout(file.try_clone().expect("a log file")).stderr(file));
        Run { process, log, printed_bytes: 0 }
    }

    fn stop(&self, run: Run) {
        run.stop(self.stop);
        (self.after_stop)();
    }
}

struct Run {
    process: Process,
    log: PathBuf,
    printed_bytes: usize,
}

impl Run {
    /// Also prints what is new, to explain a failure.
    fn output(&mut self) -> String {
        let bytes = fs::read(&self.log).expect("a log file");
        print!("{}", String::from_utf8_lossy(&bytes[self.printed_bytes..]));
        self.printed_bytes = bytes.len();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn stop(mut self, signal: Signal) {
        if self.process.try_wait().expect("a status").is_none() {
            self.process.signal(signal);
            self.process.wait_ended();
        }
    }
}

/// Skips sockets, and temporary files of a running role.
fn walk(dir: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            walk(&path, files);
        } else if path.is_file() && path.extension().is_none_or(|extension| extension != "new") {
            files.extend(fs::read(&path).map(|bytes| (path.clone(), bytes)));
        }
    }
}

fn reports(output: &str, path: &Path) -> bool {
    let name = format!("{}`", path.file_name().expect("a file").display());
    output.lines().any(|line| line.contains(&name) && line.contains("is damaged") && line.contains("(SE0"))
}

fn is_ready(health: SocketAddr) -> bool {
    http_get(health, "/readyz").is_some_and(|response| response.starts_with("HTTP/1.1 200"))
}

fn with_recovery_key() -> Deployment {
    let deployment = Deployment::start(binary(), 1);
    deployment.ok(&["backup", "init", "--recovery-key-out", text(&deployment.path("recovery.key"))]);
    deployment
}

#[test]
fn a_broker_reports_every_damaged_file() {
    let mut deployment = with_recovery_key();
    deployment.kill_broker(0);
    let broker = Role {
        dir: deployment.path("b1"),
        command: &|| deployment.command(&["broker", "--config", text(&deployment.path("b1.toml"))]),
        is_ready: &|_| deployment.brokers[0].is_ready(),
        stop: Signal::KILL,
        after_stop: &|| {},
    };
    broker.damage_each(&broker.files("node/checkpoint.key"), &|| {});
}

#[test]
fn a_connector_a_portal_a_client_and_the_command_line_report_every_damaged_file() {
    let deployment = Deployment::start(binary(), 1);
    deployment.apply_segments(&[]);
    deployment.apply_lines("{kind: PortalGroup, name: partners, hostname: apps.portal.test}");
    let [health, listen] = free_ports();
    let own = rcgen::generate_simple_self_signed(vec!["*.portal.test".to_owned()]).expect("a certificate");
    let [certificate, key] = ["portal.crt", "portal.key"].map(|name| deployment.path(name));
    fs::write(&certificate, own.cert.pem()).expect("a file");
    fs::write(&key, own.signing_key.serialize_pem()).expect("a file");
    let portal = format!("listen = '{listen}'\n[[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}");

    for (kind, group, settings) in
        [("connector", "here", "allow = ['127.0.0.1']"), ("portal", "partners", portal.as_str())]
    {
        let dir = deployment.enrol(kind, kind, group);
        let config = dir.with_extension("toml");
        fs::write(&config, format!("state = {dir:?}\nhealth = '{health}'\n{settings}")).expect("a file");
        let service = Role {
            dir,
            command: &|| deployment.command(&[kind, "run", "--config", text(&config)]),
            is_ready: &|_| is_ready(health),
            stop: Signal::KILL,
            after_stop: &|| {},
        };
        service.damage_each(&service.files("checkpoint"), &|| {});
    }

    let state = deployment.enrol("workload", "client", "job");
    let client = Role {
        dir: state.clone(),
        command: &|| deployment.command(&["client", "proxy", "--listen", &listen.to_string(), "--state", text(&state)]),
        is_ready: &|output| output.contains("listening on"),
        stop: Signal::KILL,
        after_stop: &|| {},
    };
    client.damage_each(&client.files("checkpoint"), &|| {});

    let command_line = Role {
        dir: deployment.path("home"),
        command: &|| deployment.command(&["cluster", "status", "--json"]),
        is_ready: &|output| output.contains("\"brokers\""),
        stop: Signal::KILL,
        after_stop: &|| {},
    };
    command_line.damage_each(&command_line.files("positions"), &|| {});
}

#[test]
#[ignore = "interop"]
fn a_gateway_and_an_agent_report_every_damaged_file_and_the_host_stays_closed() {
    let tools = hosts::tools();
    if !is_inside("state_files::a_gateway_and_an_agent_report_every_damaged_file_and_the_host_stays_closed") {
        return;
    }
    let mut deployment = Deployment::start(binary(), 1);
    let hosts = Hosts::new(&deployment, &tools);
    deployment.apply_lines("{kind: Site, name: dc}\n{kind: Site, name: vpc}");
    sites::gateway(&deployment, "gw", "vpc", ("10.0.1.2", "203.0.113.2"), "");
    let gateway = Role {
        dir: deployment.path("gw"),
        command: &|| sites::command(&deployment, "gateway", "gw", "gw"),
        is_ready: &|_| sites::on("gw", "curl -sS 127.0.0.1:8091/readyz").1 == "ready\n",
        stop: Signal::KILL,
        after_stop: &|| {},
    };
    gateway.damage_each(&gateway.files("checkpoint"), &|| {});

    hosts.add("web", 20);
    hosts.add("old", 99);
    hosts.enrol(&deployment, "web", "");
    let _server = sites::within("web", || TcpListener::bind("10.0.1.20:80").expect("a free port"));
    let server = SocketAddr::from(([10, 0, 1, 20], 80));
    let is_open = || sites::within("old", || TcpStream::connect_timeout(&server, Duration::from_millis(300)).is_ok());
    hosts.start_agent(&mut deployment, "web");
    wait("the observing host to be open", is_open);
    deployment.ok(&["agent", "mode", "enforce", "--site", "dc"]);
    deployment.ok(&["agent", "confirm", "--site", "dc"]);
    // Only ssh keeps its bypass.
    let is_confirmed = |table: &str| table.matches("--queue-bypass").count() == 1;
    wait("the host to enforce", || is_confirmed(&hosts.run("web", "iptables -w -t security -S").1) && !is_open());
    wait("a checkpoint", || deployment.path("web/checkpoint").exists());
    deployment.stop("web");
    assert!(!is_open(), "stopping the agent has opened its host");
    hosts.restore(&deployment, "web");
    assert!(is_open(), "a restored host passes everything");

    // A broker would repair the rules.
    deployment.kill_broker(0);
    let config = deployment.path("web.toml");
    let agent = Role {
        dir: deployment.path("web"),
        command: &|| {
            let own = deployment.command(&["agent", "run", "--config", text(&config)]);
            let mut command = hosts.command("web", "web");
            command.arg(own.get_program()).args(own.get_args());
            command
        },
        is_ready: &|output| output.contains("agent started"),
        stop: Signal::TERM,
        after_stop: &|| hosts.restore(&deployment, "web"),
    };
    agent.damage_each(&agent.files("rules"), &|| assert!(!is_open(), "the host has stopped enforcing"));

    let state = fs::read_to_string(deployment.path("web/state.json")).expect("the agent's state");
    fs::write(deployment.path("web/state.json"), state.replacen("anchors", "anchorz", 1)).expect("the file is written");
    assert!(is_open(), "a restored host passes everything");
    assert!(!(agent.command)().output().expect("the agent runs").status.success());
    assert!(!is_open(), "a file that is still JSON has left the host open");
    fs::write(deployment.path("web/state.json"), state).expect("the file is written");

    fs::write(deployment.path("web/rules"), "").expect("the file is written");
    hosts.start_agent(&mut deployment, "web");
    deployment.start_broker(0);
    deployment.ok(&["agent", "mode", "observe", "--site", "dc"]);
    wait("the broker's rules to replace the damaged ones", is_open);
}

#[test]
fn a_damaged_recovery_key_stops_finalising_until_it_is_replaced() {
    let deployment = with_recovery_key();
    fs::write(deployment.path("b1/node/recovery.pub"), "12ab").expect("the file is written");
    let refused = |args: &[&str], why: &str| {
        let output = deployment.run(args);
        let said = said(&output);
        assert!(!output.status.success() && said.contains(why) && said.contains("recovery.pub` is damaged"), "{said}");
    };
    refused(&["cluster", "finalise", "99"], "not finalised");
    refused(&["backup", "create"], "SE0125");
    deployment.wait_for_finding("backup_failing");

    let contexts = fs::read(deployment.path("home/contexts.json")).expect("the contexts");
    let contexts: Value = serde_json::from_slice(&contexts).expect("JSON");
    let token = contexts["contexts"]["test"]["token"].as_str().expect("a token");
    let (status, problem) = deployment.http(0, "PUT", "/api/v1/cluster/version", token, Some(json!({"version": 99})));
    assert!(status == 409 && problem.to_string().contains("recovery.pub` is damaged"), "{problem}");

    let new_key = deployment.path("new.key");
    refused(&["backup", "init", "--recovery-key-out", text(&new_key)], "no broker has an intact copy");
    deployment.ok(&["backup", "init", "--rotate", "--recovery-key-out", text(&new_key)]);
    assert!(deployment.says("cluster finalise 99").contains("wrote the backup"));
}
