//! A cluster whose directory `people` is synchronised from OpenLDAP or Samba.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use selvedge_e2e::network::{is_inside, sh};
use selvedge_e2e::{Deployment, Process, binary, said, text, tool, wait};
use serde_json::{Value, json};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/sync");

/// The `[ldap]` table. Nothing listens at the first address.
pub const SETTINGS: &str = "
url = ['ldaps://127.0.0.1:637', 'ldaps://127.0.0.1:636']
ca = 'ldap-ca.pem'
bind_dn = 'cn=reader,dc=test,dc=example'
password_file = 'password'
base = 'dc=test,dc=example'
user_base = 'ou=staff,dc=test,dc=example'
group_base = 'ou=staff,dc=test,dc=example'
";

pub struct Office {
    pub deployment: Deployment,
    token: String,
    pin: Value,
}

impl Office {
    /// Starts and fills `slapd`, `samba` or `dirsrv`, and synchronises once. Returns none outside the test's namespaces.
    pub fn start(test: &str, server: &str) -> Option<Self> {
        let root = tool(server).with_file_name("root");
        is_inside(test).then_some(())?;
        sh(&format!("mount -t overlay none -o lowerdir={}/usr:/usr /usr", text(&root)));
        let mut deployment = Deployment::start(binary(), 1);
        let token = deployment.directory("people");
        fs::write(deployment.path("scim-token"), &token).unwrap();
        fs::write(deployment.path("password"), "Test-passw0rd\n").unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "--pid", "--kill-child", "sh", &format!("{SCRIPTS}/server.sh"), server]);
        command.env("TOOL_ROOT", root).current_dir(deployment.path(""));
        deployment.keep(server, command);
        if server == "samba" {
            // A deadline of its own, because provisioning is slow on a busy machine.
            wait("provisioning", || fs::exists("/mnt/dc/private/dns_update_list").unwrap());
        }
        if server == "dirsrv" {
            // It also listens while it is being set up.
            wait("the instance", || deployment.path("dirsrv-created").exists());
        }
        wait(server, || TcpStream::connect("127.0.0.1:636").is_ok());
        let pin = deployment.json(&["context", "list", "--json"])["contexts"][0]["pin"].clone();
        let office = Self { deployment, token, pin };
        office.change(&format!("fill_{server}"));
        office.sync(SETTINGS, 0);
        Some(office)
    }

    /// Runs functions of `entries.sh`.
    pub fn change(&self, script: &str) -> String {
        sh(&format!("cd {:?}; . '{SCRIPTS}/entries.sh'; {script}", self.deployment.path("")))
    }

    /// Prepares the service, with `settings` as its `[ldap]` table.
    pub fn command(&self, settings: &str) -> Command {
        let path = self.deployment.path("sync.toml");
        let cluster = format!("url = 'https://{}'\npin = {}", self.deployment.brokers[0].web, self.pin);
        fs::write(&path, format!("{cluster}\ntoken_file = 'scim-token'\ninterval_s = 1\n[ldap]{settings}")).unwrap();
        self.deployment.command(&["directory", "sync", "--config", text(&path)])
    }

    /// Synchronises once, and returns the output.
    #[track_caller]
    pub fn sync(&self, settings: &str, exit_code: i32) -> String {
        let output = self.command(settings).arg("--once").output().unwrap();
        assert_eq!(output.status.code(), Some(exit_code), "{settings}\n{}", said(&output));
        said(&output)
    }

    /// Asserts that a run leaves every user and membership as it was, and says why.
    #[track_caller]
    pub fn assert_refused(&self, settings: &str, exit_code: i32, reason: &str) {
        let before = self.scim("Users");
        let output = self.sync(settings, exit_code);
        assert!(output.contains(reason), "expected `{reason}`: {output}");
        assert_eq!(self.scim("Users"), before);
    }

    pub fn scim(&self, path: &str) -> Value {
        let (status, body) = self.deployment.http(0, "GET", &format!("/scim/v2/{path}"), &self.token, None);
        assert_eq!(status, 200, "{body}");
        body
    }

    pub fn user(&self, name: &str) -> Value {
        self.scim(&format!("Users?filter=userName eq \"{name}@test.example\""))["Resources"][0].clone()
    }

    pub fn group(&self, name: &str) -> Value {
        self.scim(&format!("Groups?filter=displayName eq \"{name}\""))["Resources"][0].clone()
    }

    /// Creates a group that is not synchronised.
    pub fn create_group(&self, name: &str) {
        let group = json!({ "displayName": name });
        let (status, body) = self.deployment.http(0, "POST", "/scim/v2/Groups", &self.token, Some(group));
        assert_eq!(status, 201, "{body}");
    }

    pub fn member_count(&self, group: &str) -> usize {
        self.group(group)["members"].as_array().expect(group).len()
    }

    /// Lets `sales` use an ssh server, and opens a session as Ann.
    pub fn ssh(&mut self) -> Process {
        sh("mkdir /run/sshd; ssh-keygen -qt ed25519 -N '' -f /mnt/key
            grep -q ^sshd: /etc/passwd || echo sshd:x:65533:65534::/run/sshd:/bin/false >>/etc/passwd");
        let mut sshd = Command::new(tool("sshd"));
        sshd.args(["-De", "-f/dev/null", "-h/mnt/key", "-oListenAddress=127.0.0.1", "-oStrictModes=no"]);
        sshd.arg("-oAuthorizedKeysFile=/mnt/key.pub");
        self.deployment.keep("sshd", sshd);
        wait("sshd", || TcpStream::connect("127.0.0.1:22").is_ok());
        self.deployment.apply_segments(&[("shell", "shell.internal", 22)]);
        self.deployment.apply_lines("{kind: Policy, name: shell, allow: {groups: [sales], segments: [shell]}}");
        self.deployment.connector("connector", &["shell.internal"]);
        let state = self.deployment.client("ann", "ann@test.example");
        let mut ssh = Command::new("ssh");
        ssh.args(["-F/dev/null", "-i/mnt/key", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null"]);
        ssh.arg(format!("-oProxyCommand={} client nc %h %p --state {}", text(binary()), text(&state)));
        ssh.args(["shell.internal", "cat"]);
        wait("a connection", || ssh.output().unwrap().status.success());
        let mut session = Process::spawn(ssh.stdin(Stdio::piped()).stdout(Stdio::piped()));
        assert_open(&mut session);
        session
    }
}

#[track_caller]
pub fn assert_open(ssh: &mut Process) {
    writeln!(ssh.stdin.as_mut().unwrap(), "hello").unwrap();
    let mut line = String::new();
    BufReader::new(ssh.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "hello\n");
}
