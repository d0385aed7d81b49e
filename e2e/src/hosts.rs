//! Hosts with agents at the site `dc`, 10.0.1.0/24, in the namespaces that `network` sets up. Each has a cgroup of its own.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::network::{provide, sh};
use crate::sites;
use crate::{Deployment, said, text, tool, wait};

/// Returns the programs that agents need: `nft` and `iptables`.
pub fn tools() -> [PathBuf; 2] {
    ["nft", "iptables"].map(tool)
}

fn root() -> Option<&'static Path> {
    ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new).into_iter().find(|it| it.join("cgroup.procs").exists())
}

/// The hosts' cgroups. Every process in them ends when this is dropped, or this process ends.
pub struct Hosts {
    cgroup: PathBuf,
    janitor: Child,
}

impl Hosts {
    /// Provides the programs from [`tools`], connects the first broker to the hosts' network, and creates the cgroup.
    pub fn new(deployment: &Deployment, [nft, iptables]: &[PathBuf; 2]) -> Self {
        provide("nft", text(nft));
        for name in ["iptables", "ip6tables", "iptables-restore", "ip6tables-restore"] {
            provide(name, text(&iptables.with_file_name(name)));
        }
        sites::internet(deployment);
        let cgroup =
            root().expect("agents need a cgroup2 file system").join(format!("selvedge-test-{}", std::process::id()));
        std::fs::create_dir(&cgroup).expect("a cgroup");
        let script = "read -r _; echo 1 >$0/cgroup.kill
            for _ in $(seq 100); do find $0 -depth -type d -exec rmdir {} + 2>/dev/null && break; sleep 0.05; done";
        let janitor =
            Command::new("sh").args(["-c", script]).arg(&cgroup).stdin(Stdio::piped()).spawn().expect("a shell");
        Self { cgroup, janitor }
    }

    /// Adds a host with the address 10.0.1.`number`.
    pub fn add(&self, name: &str, number: u8) {
        let links = [("dc", &*format!("10.0.1.{number}")), ("wan", &*format!("203.0.113.{number}"))];
        sites::machine(name, "203.0.113.1", &links, "203.0.113.1");
        sh(&format!("ip -n {name} address add fd00::{number}/64 dev eth0 nodad"));
    }

    /// Enrols a host's agent. `more` is added to its configuration.
    pub fn enrol(&self, deployment: &Deployment, name: &str, more: &str) {
        sites::enrol(deployment, "agent", name, "dc", &format!("cgroup = {:?}\n{more}", self.cgroup(name)));
    }

    /// Starts a host's agent.
    pub fn start_agent(&self, deployment: &mut Deployment, name: &str) {
        self.start_agent_under(deployment, name, &[]);
    }

    /// The same, through another command.
    pub fn start_agent_under(&self, deployment: &mut Deployment, name: &str, words: &[&str]) {
        let agent = deployment.command(&["agent", "run", "--config", text(&deployment.path(&format!("{name}.toml")))]);
        let mut command = self.command(name, name);
        command.args(words).arg(agent.get_program()).args(agent.get_args());
        deployment.keep(name, command);
        let log = deployment.path(&format!("{name}.log"));
        wait("the agent to start", || std::fs::read_to_string(&log).is_ok_and(|log| log.contains("agent started")));
    }

    /// Opens a host whose agent is not running.
    pub fn restore(&self, deployment: &Deployment, name: &str) {
        let own =
            deployment.command(&["agent", "restore", "--config", text(&deployment.path(&format!("{name}.toml")))]);
        let output = self.command(name, name).arg(own.get_program()).args(own.get_args()).output().expect("a shell");
        assert!(output.status.success(), "{}", said(&output));
    }

    /// The directory of a host's cgroup, or of one below it such as `web/nginx.service`.
    pub fn cgroup(&self, path: &str) -> PathBuf {
        let cgroup = self.cgroup.join(path);
        std::fs::create_dir_all(&cgroup).expect("a cgroup");
        cgroup
    }

    /// The beginning of a command that runs in a network and a cgroup.
    pub fn command(&self, network: &str, cgroup: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", "echo $$ >$0/cgroup.procs && exec \"$@\""]).arg(self.cgroup(cgroup));
        command.args(["nsenter", &format!("--net=/run/netns/{network}")]).env("no_proxy", "*");
        command
    }

    /// Runs a script on a host, and returns whether it succeeded, and its output.
    pub fn run(&self, host: &str, script: &str) -> (bool, String) {
        let output =
            self.command(host, host).args(["bash", "-ec", script]).stdin(Stdio::null()).output().expect("a shell");
        (output.status.success(), said(&output))
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        // Closes its input.
        let _ = self.janitor.wait();
    }
}
