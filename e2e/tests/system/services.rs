//! Connector, gateway, agent and portal as system services: the same health port, signals and messages to systemd.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;

use selvedge_e2e::hosts::{self, Hosts};
use selvedge_e2e::network::is_inside;
use selvedge_e2e::shop::is_cut;
use selvedge_e2e::sites::{self, PUBLIC, on, within};
use selvedge_e2e::{DEADLINE, Deployment, Signal, binary, said, text, wait, wait_for};

const OBJECTS: &str = "{kind: Region, name: here, latitude: 50.1, longitude: 8.7}
{kind: ConnectorGroup, name: dc, region: here}
{kind: PortalGroup, name: dc, hostname: apps.portal.test}
{kind: Site, name: dc}
{kind: Site, name: vpc}
{kind: Workload, name: web, site: vpc, addresses: [10.0.1.10]}
{kind: Segment, name: out, internet: true, networks: [198.51.100.0/24], tcp: ['25']}
{kind: Policy, name: out, allow: {action: egress, workloads: [web], segments: [out]}}";
const HEALTH: &str = "health = '0.0.0.0:9900'\n";

/// A service on a machine of its own, which is named after its kind.
struct Service {
    kind: &'static str,
    /// Stands for systemd.
    socket: UnixDatagram,
    notified: String,
}

impl Service {
    fn start(deployment: &mut Deployment, hosts: &Hosts, kind: &'static str) -> Self {
        let path = deployment.path(&format!("{kind}.notify"));
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket.set_nonblocking(true).expect("a socket");
        let own = deployment.command(&[kind, "run", "--config", text(&deployment.path(&format!("{kind}.toml")))]);
        let mut command = hosts.command(kind, kind);
        command.arg(own.get_program()).args(own.get_args()).env("NOTIFY_SOCKET", path);
        deployment.keep(kind, command);
        Self { kind, socket, notified: String::new() }
    }

    fn has_notified(&mut self, what: &str) -> bool {
        let mut message = [0; 1_024];
        while let Ok(length) = self.socket.recv(&mut message) {
            self.notified += &String::from_utf8_lossy(&message[..length]);
        }
        self.notified.contains(what)
    }

    fn wait_notified(&mut self, what: &str) {
        wait(&format!("`{what}` from the {}", self.kind), || self.has_notified(what));
    }

    /// The body and the status of an answer from the health port.
    fn get(&self, path: &str) -> String {
        on(self.kind, &format!("curl -sS -m 5 -w '%{{http_code}}' 127.0.0.1:9900{path}")).1
    }

    /// Edits the file, sends SIGHUP, and returns what is logged up to the outcome.
    fn reload(&self, deployment: &Deployment, edit: impl FnOnce(String) -> String) -> String {
        let [file, log] = ["toml", "log"].map(|extension| deployment.path(&format!("{}.{extension}", self.kind)));
        let read = |path| std::fs::read_to_string(path).expect("a file");
        let before = read(&log).len();
        std::fs::write(&file, edit(read(&file))).expect("a file");
        deployment.signal(self.kind, Signal::HUP);
        wait_for("the reload", || Some(read(&log).split_off(before)).filter(|new| new.contains("reloaded")))
    }
}

#[test]
fn every_kind_reports_its_health_tells_systemd_reloads_and_drains() {
    let test = "services::every_kind_reports_its_health_tells_systemd_reloads_and_drains";
    let tools = hosts::tools();
    if !is_inside(test) {
        return;
    }
    let mut deployment = Deployment::start(binary(), 1);
    let hosts = Hosts::new(&deployment, &tools);
    let applied = deployment.apply(&OBJECTS.replace('\n', "\n---\n"));
    assert!(applied.status.success(), "{}", said(&applied));
    for (name, number) in [("connector", 20), ("agent", 21), ("portal", 22)] {
        hosts.add(name, number);
    }
    sites::enrol(&deployment, "connector", "connector", "dc", HEALTH);
    sites::gateway(&deployment, "gateway", "vpc", ("10.0.1.2", "203.0.113.12"), HEALTH);
    hosts.enrol(&deployment, "agent", HEALTH);
    sites::enrol(&deployment, "portal", "portal", "dc", &(HEALTH.to_owned() + &certificate(&deployment, "first")));

    // Without a broker, all are alive and none is ready. Only the agent's start is over: the network waits for it.
    deployment.kill_broker(0);
    let kinds = ["connector", "gateway", "agent", "portal"];
    let squatter = within("agent", || TcpListener::bind("0.0.0.0:9900")).expect("a port");
    let mut services = kinds.map(|kind| Service::start(&mut deployment, &hosts, kind));
    // A host is filtered even if its agent cannot open the health port.
    services[2].wait_notified("READY=1");
    drop(squatter);
    wait("the agent's health port", || services[2].get("/livez") == "ok\n200");
    for service in &mut services {
        service.wait_notified("STATUS=not ready");
        assert_eq!(service.get("/livez"), "ok\n200", "{}", service.kind);
        let ready = service.get("/readyz");
        assert!(ready.starts_with("not ready: ") && ready.ends_with("503"), "{}: {ready}", service.kind);
        assert_eq!(service.has_notified("READY=1"), service.kind == "agent", "{}", service.kind);
    }
    deployment.start_broker(0);
    for service in &mut services {
        service.wait_notified("STATUS=ready");
        service.wait_notified("READY=1");
        assert_eq!(service.get("/readyz"), "ready\n200", "{}", service.kind);

        let logged = service.reload(&deployment, |file| format!("mistake = 1\n{file}"));
        assert!(logged.contains("not reloaded") && logged.contains("mistake"), "{logged}");
        let logged = service.reload(&deployment, |file| file.replace("mistake = 1", "").replace(":9900", ":9901"));
        assert!(logged.contains("restarted") && logged.contains("health"), "{logged}");
        let metrics = service.get("/metrics");
        for line in ["reloads_total{outcome=\"failed\"} 1", "reloads_total{outcome=\"done\"} 1", "control_streams 1"] {
            assert!(metrics.contains(&format!("selvedge_end_{line}\n")), "{}: {metrics}", service.kind);
        }
    }
    let [_, gateway, agent, portal] = &services;
    a_gateway_cuts_what_it_no_longer_allows(&deployment, gateway);
    an_enforcing_agent_answers_and_follows_its_essentials(&deployment, agent);
    a_portal_changes_its_certificate(&deployment, portal);

    for service in &mut services {
        deployment.stop(service.kind);
        assert!(service.has_notified("STOPPING=1"), "{}", service.kind);
    }
}

fn a_gateway_cuts_what_it_no_longer_allows(deployment: &Deployment, gateway: &Service) {
    sites::host("workload", "vpc", &["10.0.1.10"]);
    let server = TcpListener::bind((PUBLIC, 25)).expect("a port");
    let mut stream = within("workload", || TcpStream::connect((PUBLIC, 25))).expect("the gateway accepts");
    stream.set_read_timeout(Some(DEADLINE)).expect("a socket");
    server.set_nonblocking(true).expect("a socket");
    let (mut accepted, _) = wait_for("the gateway to connect", || server.accept().ok());
    let mut carries = || accepted.write_all(b"x").and_then(|()| stream.read_exact(&mut [0])).is_ok();
    assert!(carries());
    gateway.reload(deployment, |file| format!("allow = ['198.51.100.0/24']\n{file}"));
    assert!(carries(), "it is still allowed");
    gateway.reload(deployment, |file| file.replace("198.51.100.0/24", "192.0.2.0/24"));
    assert!(is_cut(&mut stream));
}

fn an_enforcing_agent_answers_and_follows_its_essentials(deployment: &Deployment, agent: &Service) {
    let server = within("agent", || TcpListener::bind("0.0.0.0:8080")).expect("a port");
    // Once its backlog is full, a server that accepts nothing looks like a closed firewall.
    std::thread::spawn(move || server.incoming().for_each(drop));
    let connects = || on("connector", "timeout 1 bash -c ': </dev/tcp/10.0.1.21/8080'").0;
    assert!(connects());
    deployment.ok(&["agent", "mode", "enforce", "--host", "agent"]);
    wait("the agent to enforce", || !connects());
    assert_eq!(on("connector", "curl -sS -m 5 10.0.1.21:9900/readyz").1, "ready\n");
    assert_eq!(on("connector", "curl -sS -m 5 10.0.1.21:9900/metrics").1, "not found\n");
    assert!(agent.get("/metrics").contains("selvedge_agent_connections_total{outcome=\"refused\"}"));

    agent.reload(deployment, |file| format!("essentials = ['8080/tcp']\n{file}"));
    wait("the port to be essential", connects);
    agent.reload(deployment, |file| file.replace("8080/tcp", "22/tcp"));
    wait("the port to be refused again", || !connects());
    let logged = agent.reload(deployment, |file| file.replace("state = \"", "state = \"/elsewhere"));
    assert!(logged.contains("restarted") && logged.contains("state"), "{logged}");
}

fn a_portal_changes_its_certificate(deployment: &Deployment, portal: &Service) {
    let is_served = |name: &str| {
        let trusted = deployment.path(&format!("{name}.crt"));
        let at = "--resolve apps.portal.test:443:127.0.0.1";
        on("portal", &format!("curl -sS -m 5 --cacert {} {at} https://apps.portal.test/", text(&trusted))).0
    };
    assert!(is_served("first"));
    portal.reload(deployment, |file| file.replace("first.", "second."));
    assert!(is_served("first"), "files that do not exist change nothing");
    certificate(deployment, "second");
    portal.reload(deployment, |file| file);
    assert!(is_served("second") && !is_served("first"));
}

/// Writes a certificate for the start page, and returns the setting that names it.
fn certificate(deployment: &Deployment, name: &str) -> String {
    let own = rcgen::generate_simple_self_signed(["apps.portal.test".to_owned()]).expect("a certificate");
    let [certificate, key] = ["crt", "key"].map(|extension| deployment.path(&format!("{name}.{extension}")));
    std::fs::write(&certificate, own.cert.pem()).expect("a file");
    std::fs::write(&key, own.signing_key.serialize_pem()).expect("a file");
    format!("certificates = [{{ certificate = {certificate:?}, key = {key:?} }}]\n")
}
