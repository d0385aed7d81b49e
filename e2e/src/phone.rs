//! Phones, played by `wireguard-go` and `wg-quick`, in the namespaces that `network` sets up.
//!
//! The process's own network is the internet, 203.0.113.0/24, with the deployment at .1.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::network::{BIN, name_server, provide, sh};
use crate::{Deployment, Process, free_ports, http_get, said, sites, text, wait};

/// Where phones reach the portal.
pub const ENDPOINT: &str = "203.0.113.1:51820";
const ROUTER: &str = "203.0.113.1";

/// Provides the two tools, and creates the internet, where every name has the address [`sites::PUBLIC`].
pub fn internet(wireguard_go: &Path, wg: &Path) {
    provide("wireguard-go", text(wireguard_go));
    provide("wg", text(wg));
    // A link, because a wrapper's shell would drop the functions that `Phone::connect` exports.
    std::os::unix::fs::symlink(wg.with_file_name("root/usr/bin/wg-quick"), format!("{BIN}/wg-quick")).expect("a link");
    let public: Ipv4Addr = sites::PUBLIC.parse().expect("an address");
    sh(&format!(
        "sysctl -qw net.ipv4.conf.all.forwarding=0 net.ipv4.conf.all.route_localnet=1
         ip link add wan address 02:00:00:00:00:01 up type bridge
         ip address add {ROUTER}/24 dev wan; ip address add {public} dev lo"
    ));
    for address in [ROUTER, "127.0.0.1"] {
        name_server((address, 53), public.octets());
    }
}

/// Enrols a portal unless it has run before, starts it, and waits until it is ready.
pub fn start_portal(deployment: &mut Deployment, name: &str, group: &str) {
    let state = deployment.path(name);
    if !state.exists() {
        deployment.enrol("portal", name, group);
    }
    let [certificate, key, config] = ["crt", "key", "toml"].map(|extension| state.with_extension(extension));
    sh(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=portal.test \
         -addext 'subjectAltName=DNS:*.portal.test' -out {certificate:?} -keyout {key:?}"
    ));
    let [listen, health] = free_ports();
    let settings = format!(
        "state = {state:?}\nlisten = '{listen}'\nhealth = '{health}'\n\
         [[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}\n"
    );
    std::fs::write(&config, settings).expect("a file");
    deployment.spawn(name, &["portal", "run", "--config", text(&config)]);
    wait("the portal", || http_get(health, "/readyz").is_some_and(|response| response.starts_with("HTTP/1.1 200")));
}

/// Adds a phone as an administrator does for MDM, and returns its configuration file.
pub fn export(deployment: &Deployment, user: &str, name: &str) -> PathBuf {
    let file = deployment.path(&format!("{name}.conf"));
    deployment.ok(&["phone", "export", "--user", user, "--name", name, "--format", "conf", "--out", text(&file)]);
    file
}

/// A machine that runs none of our software. Its tunnel interface has the same name.
pub struct Phone {
    name: String,
    tunnel: Option<Process>,
}

impl Phone {
    /// Adds a machine at 203.0.113.`number`. It routes 127.0.0.1 to the deployment, so that sign-in URLs work there.
    pub fn new(name: &str, number: u8) -> Self {
        sites::machine(name, ROUTER, &[("wan", &format!("203.0.113.{number}"))], ROUTER);
        let phone = Self { name: name.to_owned(), tunnel: None };
        phone.ok("ip address del 127.0.0.1/8 dev lo; sysctl -qw net.ipv4.conf.all.route_localnet=1");
        phone
    }

    /// Turns the tunnel on. As on an iPhone, all DNS queries then go into it.
    pub fn connect(&mut self, configuration: &Path) {
        let name = &self.name;
        self.tunnel = Some(Process::spawn_quiet(&mut self.command(&format!("exec wireguard-go -f {name}"))));
        // Not `wg show`: it deletes a socket that is not listening yet, which ends `wireguard-go`.
        wait("wireguard-go", || self.ok("ss -Hx state listening").contains(&format!("/{name}.sock")));
        // `wg-quick` must use that interface: it would prefer the kernel's WireGuard, or start a daemon that outlives us.
        self.ok(&format!(
            r#"ip() {{ [[ $* == "link add "* || $* == "link show "* ]] || command ip "$@"; }}
               resolvconf() {{ cat >/etc/resolv.conf; }}
               export -f ip resolvconf
               install -m 600 {configuration:?} /run/{name}.conf
               wg-quick up /run/{name}.conf"#
        ));
    }

    /// Turns the tunnel off.
    pub fn disconnect(&mut self) {
        self.ok(&format!("ip link delete {}; echo nameserver {ROUTER} >/etc/resolv.conf", self.name));
        self.tunnel.take().expect("the tunnel is on").wait_ended();
    }

    /// Changes the phone's address to 203.0.113.`number`.
    pub fn move_to(&self, number: u8) {
        self.ok(&format!(
            "ip -4 address flush dev eth0; ip address add 203.0.113.{number}/24 dev eth0
             ip route replace default via {ROUTER}"
        ));
    }

    /// Signs in from the status page, at the provider of [`crate::shop::Shop::with_provider`]. Returns the last page.
    #[track_caller]
    pub fn sign_in(&self, user: &str) -> String {
        wait("the tunnel", || self.resolve("phone.selvedge.internal").is_some());
        self.ok(&format!("bash '{}/tests/login/phone.sh' {user}", env!("CARGO_MANIFEST_DIR")))
    }

    /// Resolves a name as the phone's programs do.
    pub fn resolve(&self, host: &str) -> Option<Ipv4Addr> {
        said(&self.run(&format!("getent ahostsv4 {host}."))).split_whitespace().next()?.parse().ok()
    }

    /// Prepares a Bash script that runs on the phone.
    pub fn command(&self, script: &str) -> Command {
        let mut command = sites::inside(&self.name, Command::new("bash").args(["-ec", script]));
        command.env("no_proxy", "*").stdin(Stdio::null());
        command
    }

    /// Runs a script and waits for it to end.
    pub fn run(&self, script: &str) -> Output {
        self.command(script).output().expect("a shell")
    }

    /// Runs a script that must succeed, and returns what it prints.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        let output = self.run(script);
        assert!(output.status.success(), "{script}: {}", said(&output));
        said(&output)
    }

    /// Calls a function in the phone's network, but not with its DNS server.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        sites::within(&self.name, work)
    }

    /// Returns the process ID of `wireguard-go`.
    pub fn pid(&self) -> u32 {
        self.tunnel.as_ref().expect("the tunnel is on").id()
    }
}
