//! Sites with gateways around an emulated internet, in the namespaces that `network` sets up.
//!
//! The process's own network is the internet, 203.0.113.0/24 with the brokers at .1. Every site uses 10.0.1.0/24.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::process::Command;

use crate::network::{name_server, sh};
use crate::{Deployment, said, text, wait};

/// The address that every public name has.
pub const PUBLIC: &str = "198.51.100.10";

/// Makes the first broker and a name server reachable from the sites.
pub fn internet(deployment: &Deployment) {
    sh(&format!(
        "sysctl -qw net.ipv4.conf.all.forwarding=0 net.ipv4.conf.all.route_localnet=1
         ip link add wan type bridge; ip address add 203.0.113.1/24 dev wan; ip link set wan up
         ip address add {PUBLIC} dev lo
         nft 'table ip brokers {{ chain edge {{ type nat hook prerouting priority dstnat
            iifname wan ip daddr 203.0.113.1 tcp dport {} dnat to 127.0.0.1; }}; }}'",
        deployment.brokers[0].edge.port()
    ));
    name_server("203.0.113.1:53", [198, 51, 100, 10]);
}

/// Adds a machine that asks `name_server`, with an interface for each bridge and address.
pub fn machine(name: &str, name_server: &str, links: &[(&str, &str)], router: &str) {
    sh(&format!(
        "ip netns add {name}; mkdir -p /etc/netns/{name}; echo nameserver {name_server} >/etc/netns/{name}/resolv.conf
         ip -n {name} link set lo up; ip netns exec {name} sysctl -qw net.ipv4.conf.all.forwarding=0"
    ));
    for (number, (bridge, address)) in links.iter().enumerate() {
        sh(&format!(
            "ip link show {bridge} >/dev/null 2>&1 || ip link add {bridge} up type bridge
             ip link add {name}-{number} up master {bridge} type veth peer name eth{number} netns {name}
             ip -n {name} address add {address}/24 dev eth{number}; ip -n {name} link set eth{number} addrgenmode none up"
        ));
    }
    sh(&format!("ip -n {name} route add default via {router}"));
}

/// Adds a workload's machine, which runs none of our software and sends everything to 10.0.1.2.
pub fn host(name: &str, site: &str, addresses: &[&str]) {
    machine(name, "100.127.0.2", &[(site, addresses[0])], "10.0.1.2");
    addresses[1..].iter().for_each(|address| drop(sh(&format!("ip -n {name} address add {address}/24 dev eth0"))));
}

/// Adds a gateway's machine, and enrols it. `more` is added to its configuration.
pub fn gateway(deployment: &Deployment, name: &str, site: &str, (inside, outside): (&str, &str), more: &str) {
    machine(name, "203.0.113.1", &[(site, inside), ("wan", outside)], "203.0.113.1");
    enrol(deployment, "gateway", name, site, &format!("interfaces = [\"eth0\"]\n{more}"));
}

/// Enrols a gateway, connector or agent, and writes its configuration.
pub fn enrol(deployment: &Deployment, kind: &str, name: &str, target: &str, more: &str) {
    let state = deployment.enrol(kind, name, target);
    let config =
        format!("state = {state:?}\nvia = {{ b1 = \"203.0.113.1:{}\" }}\n{more}", deployment.brokers[0].edge.port());
    std::fs::write(deployment.path(&format!("{name}.toml")), config).expect("a file");
}

/// Prepares the command that runs an enrolled gateway or connector on a machine.
pub fn command(deployment: &Deployment, kind: &str, name: &str, machine: &str) -> Command {
    inside(machine, &deployment.command(&[kind, "run", "--config", text(&deployment.path(&format!("{name}.toml")))]))
}

/// The same command, on a machine.
pub fn inside(machine: &str, own: &Command) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", machine]).arg(own.get_program()).args(own.get_args());
    command.envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command
}

/// Starts a gateway, and waits until it is ready.
pub fn start_gateway(deployment: &mut Deployment, name: &str) {
    deployment.keep(name, command(deployment, "gateway", name, name));
    wait("the gateway", || on(name, "curl -sS 127.0.0.1:8091/readyz").1 == "ready\n");
}

/// Runs a script on a machine, and returns whether it succeeded, and its output.
pub fn on(machine: &str, script: &str) -> (bool, String) {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", machine, "bash", "-ec", script]).env("no_proxy", "*");
    let output = command.output().expect("ip");
    (output.status.success(), said(&output))
}

/// Calls a function in a machine's network. Its sockets and threads stay there, and so do programs that it starts.
pub fn within<T: Send>(machine: &str, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        let network = File::open(format!("/run/netns/{machine}")).expect("the machine exists");
        rustix::thread::move_into_link_name_space(network.as_fd(), None).expect("root");
        work()
    };
    std::thread::scope(|scope| scope.spawn(enter).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
