//! A laptop, a connector and servers, in namespaces of the test's own.

use std::path::Path;
use std::process::Command;

use selvedge_e2e::network::{BIN, is_inside, provide, sh};
use selvedge_e2e::sites::{self, inside, on};
use selvedge_e2e::{Deployment, binary, text, tool, wait};

pub const CONNECTOR: &str = "203.0.113.30";
/// The addresses of `db1.internal` and `db2.internal`.
pub const SERVERS: [&str; 2] = ["198.51.100.41", "198.51.100.42"];

/// The laptop can also reach the servers' addresses directly. `ann` is in the group `ops`.
pub struct World {
    pub deployment: Deployment,
}

impl World {
    /// Returns none outside the namespaces. In them, the packages of each tool are in `/mnt/TOOL`, where every user can read them.
    pub fn start(test: &str, tools: &[&str]) -> Option<Self> {
        let (nft, paths) = (tool("nft"), Vec::from_iter(tools.iter().map(|name| tool(name))));
        is_inside(test).then_some(())?;
        provide("nft", text(&nft));
        for (name, path) in tools.iter().zip(paths) {
            sh(&format!("mkdir /mnt/{name}; mount --bind {} /mnt/{name}", text(path.parent().expect("a directory"))));
        }
        let mut deployment = Deployment::start(binary(), 1);
        deployment.ok(&["user", "add", "ann@test.example"]);
        deployment.client("ann", "ann@test.example");
        deployment.apply_lines(
            "{kind: Region, name: here, latitude: 50.1, longitude: 8.7}
             {kind: ConnectorGroup, name: here, region: here}
             {kind: Group, name: ops, users: [ann@test.example]}",
        );
        sites::internet(&deployment);
        sites::machine("laptop", "203.0.113.1", &[("wan", "203.0.113.20")], "203.0.113.1");
        sites::machine("office", "203.0.113.1", &[("wan", CONNECTOR)], "203.0.113.1");
        let [db1, db2] = SERVERS;
        sh(&format!(
            "ip address add {db1} dev lo; ip address add {db2} dev lo
             printf '{db1} db1.internal\\n{db2} db2.internal\\n' >/etc/netns/office/hosts
             mv /etc/netns/laptop/resolv.conf /etc/resolv.conf
             touch {BIN}/selvedge; mount --bind {} {BIN}/selvedge
             mkdir -m 700 /mnt/root; mkdir -m 777 /mnt/shared
             sed -i '/^root:/d; /^sshd:/d; /^postgres:/d' /etc/passwd
             printf '%s:*:%s:0::/mnt/%s:/bin/sh\\n' root 0 root sshd 901 shared deploy 902 shared postgres 903 shared >>/etc/passwd",
            text(binary())
        ));
        sites::enrol(&deployment, "connector", "office", "here", "allow = ['198.51.100.0/24']");
        deployment.keep("office", sites::command(&deployment, "connector", "office", "office"));
        Some(Self { deployment })
    }

    /// The options that make a client on the laptop `ann`'s.
    pub fn as_ann(&self) -> String {
        let port = self.deployment.brokers[0].edge.port();
        format!("--state {} --via b1=203.0.113.1:{port}", text(&self.deployment.path("ann")))
    }

    pub fn start_client(&mut self) {
        let mut command = self.deployment.command(&["client", "up"]);
        command.args(self.as_ann().split(' '));
        self.deployment.keep("up", inside("laptop", &command));
        wait_for("selvedge client status", "private names work");
    }

    /// Runs a server until the test ends.
    pub fn serve(&mut self, name: &str, script: &str) {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec {script}")]);
        self.deployment.keep(name, command);
    }

    /// Puts the files that `app server-config` prints into a directory, under their own names, before what is there.
    pub fn configure(&self, arguments: &str, dir: &str) {
        let words = Vec::from_iter(["app", "server-config", "--json"].into_iter().chain(arguments.split(' ')));
        for file in self.deployment.json(&words)["files"].as_array().expect("files") {
            let name = Path::new(file["path"].as_str().expect("a path")).file_name().expect("a name");
            let path = Path::new(dir).join(name);
            let old = std::fs::read_to_string(&path).unwrap_or_default();
            let old =
                if path.extension().is_some_and(|it| it == "conf") && dir.contains("postgres") { &old } else { "" };
            std::fs::write(&path, format!("{}{old}", file["content"].as_str().expect("text"))).expect("a file");
        }
    }

    pub fn issued(&self) -> usize {
        self.deployment.records(0).iter().filter(|it| it["kind"] == "credential.issued").count()
    }
}

/// Runs a script as the laptop's root.
pub fn laptop(script: &str) -> (bool, String) {
    on("laptop", &format!("export HOME=/mnt/root; unset XDG_CONFIG_HOME SELVEDGE_HOME SSH_AUTH_SOCK; cd; {script}"))
}

#[track_caller]
pub fn works(script: &str, expected: &str) {
    let (is_ok, told) = laptop(script);
    assert!(is_ok && told.contains(expected), "{script}: {told}");
}

#[track_caller]
pub fn fails(script: &str, expected: &str) {
    let (is_ok, told) = laptop(script);
    assert!(!is_ok && told.contains(expected), "{script}: {told}");
}

#[track_caller]
pub fn wait_for(script: &str, expected: &str) {
    let deadline = std::time::Instant::now() + selvedge_e2e::DEADLINE;
    wait(script, || {
        let told = laptop(script).1;
        assert!(std::time::Instant::now() < deadline || told.contains(expected), "{script}: {told}");
        told.contains(expected)
    });
}
