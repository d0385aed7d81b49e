//! Gateways: two VPCs with the same addresses, a data centre and the internet, in namespaces of the test's own.

mod fallback;
mod networks;

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::Arc;

use rustix::process::Signal;
use selvedge_e2e::network::{is_inside, provide, sh};
use selvedge_e2e::shop::is_cut;
use selvedge_e2e::sites::{self, PUBLIC, on, start_gateway, within};
use selvedge_e2e::{DEADLINE, Deployment, binary, said, text, tool, wait};

use crate::programs::Database;

const FILES: &str = r#"
{kind: Region, name: here, latitude: 50.1, longitude: 8.7}
{kind: ConnectorGroup, name: dc, region: here}
{kind: ConnectorGroup, name: vpc-b, region: here}
{kind: Zone, name: internal}
{kind: Site, name: vpc-a, resolvers: [10.0.1.53]}
{kind: Site, name: vpc-b}
{kind: Workload, name: web, site: vpc-a, addresses: [10.0.1.10]}
{kind: Workload, name: printers, site: vpc-a, addresses: [10.0.1.8/29]}
{kind: Workload, name: batch, site: vpc-b, addresses: [10.0.1.10]}
{kind: Segment, name: crm, hosts: [crm.internal], tcp: ["8080"], udp: ["7"], connector_groups: [dc]}
{kind: Segment, name: db, hosts: [db.internal], tcp: ["5432"], connector_groups: [dc], health_checks: never}
{kind: Segment, name: jobs, hosts: [jobs.internal], tcp: ["8080"], connector_groups: [vpc-b]}
{kind: Segment, name: api, internet: true, hosts: ["*.api.example"], tcp: ["80", "443"]}
{kind: Segment, name: partner, internet: true, hosts: [partner.example], tcp: ["80"], connector_groups: [dc]}
{kind: Segment, name: time, internet: true, networks: [198.51.100.16/28], tcp: ["25"], udp: ["7"]}
{kind: Policy, name: web, allow: {workloads: [web], segments: [crm, jobs]}}
{kind: Policy, name: batch, cedar: 'permit(principal == Workload::"batch", action, resource) unless { resource in Segment::"crm" };'}
{kind: Policy, name: web-out, allow: {action: egress, workloads: [web], segments: [api, partner, time]}}
"#;

/// The sites with their servers. Nothing of ours runs on `a` and `b`, the machines of the workloads.
struct Sites {
    deployment: Deployment,
}

impl Sites {
    /// Returns none outside the namespaces.
    fn start(test: &str) -> Option<Self> {
        Self::with_brokers(test, 1)
    }

    fn with_brokers(test: &str, count: usize) -> Option<Self> {
        let [nft, dig] = ["nft", "dig"].map(tool);
        is_inside(test).then_some(())?;
        provide("nft", text(&nft));
        provide("dig", text(&dig));
        let mut deployment = Deployment::start(binary(), count);
        deployment.apply_lines(FILES);
        sites::internet(&deployment);
        sites::host("a", "vpc-a", &["10.0.1.10", "10.0.1.11", "10.0.1.53", "10.0.1.99"]);
        sites::host("b", "vpc-b", &["10.0.1.10"]);
        for (name, own, other) in [("a1", 2, 3), ("a2", 3, 2)] {
            // Stands for the route table of a VPC.
            let take_over = format!("ip -n a route replace default via 10.0.1.{own}");
            let pair = format!(
                "drain_ms = 500\n[pair]\npeer = '10.0.1.{other}:8091'\ntake_over = ['sh', '-c', '{take_over}']"
            );
            sites::gateway(&deployment, name, "vpc-a", (&format!("10.0.1.{own}"), &format!("203.0.113.1{own}")), &pair);
        }
        sites::gateway(&deployment, "gb", "vpc-b", ("10.0.1.2", "203.0.113.22"), "other_names = 'refuse'");
        sites::machine("dc", "203.0.113.1", &[("wan", "203.0.113.30")], "203.0.113.1");
        let dc = format!(
            "allow = ['127.0.0.1', '{PUBLIC}']\n[hosts]\n'crm.example' = '127.0.0.1'\n'crm.internal' = '127.0.0.1'\n'db.internal' = '127.0.0.1'"
        );
        let vpc = "allow = ['10.0.1.10']\n[hosts]\n'jobs.internal' = '10.0.1.10'";
        for (name, group, machine, config) in [("dc-1", "dc", "dc", dc.as_str()), ("vpc-b-1", "vpc-b", "gb", vpc)] {
            sites::enrol(&deployment, "connector", name, group, config);
            deployment.keep(name, sites::command(&deployment, "connector", name, machine));
        }
        within("dc", || (web_server("127.0.0.1:8080", "crm"), udp_echo("127.0.0.1:7")));
        within("b", || web_server("10.0.1.10:8080", "jobs"));
        sh("ip address add 198.51.100.20 dev lo");
        web_server("0.0.0.0:80", "internet");
        Some(Self { deployment })
    }
}

/// Answers each request on a connection with a name and the caller's address.
fn answer(stream: impl Read + Write, name: &str, from: std::net::SocketAddr) -> std::io::Result<()> {
    let (mut stream, body) = (BufReader::new(stream), format!("{name} sees {}\n", from.ip().to_canonical()));
    loop {
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            if stream.read_line(&mut line)? == 0 {
                return Ok(());
            }
        }
        stream
            .get_mut()
            .write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    }
}

fn serve(at: &str, work: impl Fn(TcpStream, std::net::SocketAddr) -> std::io::Result<()> + Send + Sync + 'static) {
    let (listener, work) = (TcpListener::bind(at).expect("a free port"), Arc::new(work));
    std::thread::spawn(move || {
        while let Ok((stream, from)) = listener.accept() {
            let work = work.clone();
            std::thread::spawn(move || work(stream, from));
        }
    });
}

pub fn web_server(at: &str, name: &'static str) {
    serve(at, move |stream, from| answer(stream, name, from));
}

fn tls_server(at: &str) {
    selvedge_proto::tls::install_provider();
    let made = rcgen::generate_simple_self_signed(["eu.api.example".to_owned()]).expect("a certificate");
    let key = rustls::pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).expect("a key");
    let config = rustls::ServerConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key);
    let config = Arc::new(config.expect("they match"));
    serve(at, move |stream, from| {
        let tls = rustls::ServerConnection::new(config.clone()).map_err(std::io::Error::other)?;
        answer(rustls::StreamOwned::new(tls, stream), "tls", from)
    });
}

pub fn udp_echo(at: &str) {
    let socket = UdpSocket::bind(at).expect("a free port");
    std::thread::spawn(move || {
        let mut packet = [0; 9_000];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            let _ = socket.send_to(&packet[..length], from);
        }
    });
}

/// Asks for the names on its input, 30 at a time. Each `dig` gets a port of its own: it sets `SO_REUSEPORT`, so two can be
/// given the same one, and then receive each other's answers.
pub const DIG_ALL: &str =
    r#"xargs --process-slot-var=N -P 30 -n 10 sh -c 'exec dig -b "0.0.0.0#$((20000 + N))" +tries=1 +time=10 "$@"' dig"#;

pub fn udp_script(host: &str) -> String {
    format!("exec 3<>/dev/udp/{host}/7; echo hello >&3; timeout 2 head -c 6 <&3")
}

pub fn works(machine: &str, script: &str, expected: &str) {
    let (is_done, said) = on(machine, script);
    assert!(is_done && said.contains(expected), "{machine}: {script}: {said}");
}

/// Checks that curl gets nothing, and is not left waiting.
fn is_refused(machine: &str, arguments: &str) {
    let (is_done, said) = on(machine, &format!("curl -sSk -m 20 {arguments}"));
    assert!(!is_done && !said.contains("timed out"), "{machine}: {arguments}: {said}");
}

/// A connection from `a` on which a request has been answered.
fn connection(address: &str, host: &str) -> TcpStream {
    let mut stream = within("a", || TcpStream::connect(address)).expect("a connection");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).expect("it is open");
    assert!(stream.read(&mut [0; 512]).expect("an answer") > 0);
    stream
}

/// Everything that a gateway could leave behind.
fn configuration(machine: &str) -> String {
    on(machine, "nft list ruleset; ip rule; ip route show table all").1
}

#[test]
#[ignore = "interop"]
fn workloads_reach_what_policy_permits_and_nothing_else() {
    let Some(mut sites) = Sites::start("gateway::workloads_reach_what_policy_permits_and_nothing_else") else { return };
    let _database = within("dc", || {
        let database = Database::start(([127, 0, 0, 1], 5_432).into());
        database.wait();
        database
    });
    let before = configuration("a1");
    ["a1", "gb", "a2"].into_iter().for_each(|name| start_gateway(&mut sites.deployment, name));
    wait("the connectors", || {
        on("a", "curl -sS crm.internal:8080 jobs.internal:8080").1.matches(" sees ").count() == 2
    });

    // The same address is another workload at each site.
    works("a", "curl -sS jobs.internal:8080", "jobs sees 10.0.1.2");
    works("a", &udp_script("crm.internal"), "hello");
    works("b", "psql -h db.internal -U ann -c 'select 1' postgres", "(1 row)");
    let (crm, db) = (on("a", "dig +short crm.internal").1, on("b", "dig +short +tcp @10.0.1.2 db.internal").1);
    let (crm, db) = (crm.trim(), db.trim());
    assert!(crm.starts_with("100.127.") && db.starts_with("100.127."), "{crm} {db}");
    for (machine, question, status) in [
        ("a", "db.internal", "NXDOMAIN"),
        ("b", "crm.internal", "NXDOMAIN"),
        ("a", "-b 10.0.1.11 crm.internal", "NXDOMAIN"),
        ("a", "-b 10.0.1.99 crm.internal", "NXDOMAIN"),
        ("a", "-b 10.0.1.53 crm.internal", "NOERROR"),
        ("a", "-b 10.0.1.53 db.internal", "NXDOMAIN"),
        ("a", "www.example", "NOERROR"),
        ("b", "www.example", "REFUSED"),
    ] {
        works(machine, &format!("dig {question}"), &format!("status: {status}"));
    }
    sites
        .deployment
        .record("session.denied", |record| record["party"]["name"] == "web" && record["host"] == "db.internal");
    is_refused("b", &format!("{crm}:8080"));
    assert!(!on("a", &format!("psql -h {db} -U ann -c 'select 1' postgres")).0);
    assert!(!on("b", &udp_script(crm)).0);
    for source in ["10.0.1.11", "10.0.1.53", "10.0.1.99"] {
        is_refused("a", &format!("--interface {source} {crm}:8080"));
    }
    // Neither other ports, nor real addresses, nor the gateway's own ports lead anywhere.
    for target in [
        &format!("{crm}:8081"),
        "203.0.113.30:8080",
        &format!("203.0.113.1:{}", sites.deployment.brokers[0].edge.port()),
    ] {
        is_refused("a", target);
    }
    for port in on("a1", "ss -Hltn | awk '{ sub(/.*:/, \"\", $4); print $4 }'").1.lines() {
        let asked = on(
            "a",
            &format!("curl -sS -m 5 --noproxy '' -x 10.0.1.2:{port} crm.internal:8080 --next 10.0.1.2:{port}/metrics"),
        )
        .1;
        assert!(!asked.contains("sees") && !asked.contains("selvedge_"), "{port}: {asked}");
    }
    assert!(!on("dc", "dig +tries=1 +time=1 @203.0.113.12 crm.internal").0, "only the site can ask");

    // Records and tools follow the workload, not the gateway.
    let opened = sites.deployment.record("session.open", |record| record["host"] == "db.internal");
    let party = ["initiator", "name", "presenter_name", "site", "address"].map(|field| &opened["party"][field]);
    assert_eq!(party, ["gateway", "batch", "gb", "vpc-b", "10.0.1.10"]);
    sites.deployment.record("session.denied", |record| record["party"]["name"] == "unknown (10.0.1.99 at vpc-a)");
    let denied = sites.deployment.record("session.denied", |record| record["party"]["name"] == "printers");
    let explained = said(&sites.deployment.run(&["explain", "--id", denied["denial"].as_str().expect("an ID")]));
    assert!(explained.contains("printers") && explained.contains("denied"), "{explained}");
    assert!(
        sites
            .deployment
            .ok(&["path", "--workload", "web", "--host", "crm.internal", "--port", "8080"])
            .contains("dc-1")
    );
    wait("the list", || sites.deployment.ok(&["gateway", "list", "--json"]).matches("\"up\": true").count() == 3);

    // An address that becomes another workload's loses its connections.
    let mut open = connection(&format!("{crm}:8080"), "crm.internal");
    assert!(sites.deployment.ok(&["session", "list"]).contains("web"));
    sites.deployment.apply_lines("{kind: Workload, name: web, site: vpc-a, addresses: [10.0.1.20]}");
    assert!(is_cut(&mut open));
    sites.deployment.apply_lines(FILES);

    // Connections outlive their broker.
    let mut open = connection(&format!("{crm}:8080"), "crm.internal");
    sites.deployment.kill_broker(0);
    sites.deployment.start_broker(0);
    open.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it is open");
    assert!(open.read(&mut [0; 512]).expect("an answer") > 0);
    drop(open);

    // The other gateway takes over, and knows addresses that it has never given out.
    sh("ip -n a route replace default via 10.0.1.2");
    works("a", "curl -sS jobs.internal:8080", "jobs sees");
    let jobs = on("a", "dig +short jobs.internal").1;
    sites.deployment.stop("a2");
    start_gateway(&mut sites.deployment, "a2");
    sites.deployment.kill("a1");
    wait("the other gateway", || on("a", &format!("curl -sS -m 1 {}:8080", jobs.trim())).0);
    wait("the machine to be as before", || configuration("a1") == before);
    sites.deployment.wait_for_finding("gateway `a1` is offline");
    start_gateway(&mut sites.deployment, "a1");
    let _open = connection(&format!("{crm}:8080"), "crm.internal");
    sites.deployment.signal("a2", Signal::STOP);
    wait("the first one again", || on("a", "curl -sS -m 1 crm.internal:8080").0);
    sites
        .deployment
        .record("session.close", |record| record["party"]["presenter_name"] == "a2" && record["why"] == "peer_gone");
    sites.deployment.signal("a2", Signal::CONT);

    // A revoked gateway speaks for nobody.
    sites.deployment.ok(&["revoke", "gateway", "gb", "--wait", "enforced"]);
    assert!(!on("b", &format!("psql -h {db} -U ann -c 'select 1' postgres")).0);
    works("b", "curl -sS 10.0.1.2:8091/readyz", "not ready");
}

#[test]
fn the_internet_is_closed_unless_a_policy_with_the_action_egress_names_it() {
    let test = "gateway::the_internet_is_closed_unless_a_policy_with_the_action_egress_names_it";
    let Some(mut sites) = Sites::start(test) else { return };
    tls_server("0.0.0.0:443");
    udp_echo("198.51.100.20:7");
    serve("198.51.100.20:25", |mut stream, _| stream.write_all(b"220 ready\n"));
    on("a1", "sysctl -qw net.ipv4.conf.all.forwarding=1");
    let refused = sites::command(&sites.deployment, "gateway", "a1", "a1").output().expect("it runs");
    assert!(said(&refused).contains("forwards packets"), "{}", said(&refused));
    on("a1", "sysctl -qw net.ipv4.conf.all.forwarding=0");
    let before = configuration("a1");
    ["a1", "gb"].into_iter().for_each(|name| start_gateway(&mut sites.deployment, name));

    works("a", "curl -sS eu.api.example", "internet sees 203.0.113.12");
    works("a", "curl -sSk https://eu.api.example", "tls sees 203.0.113.12");
    works("a", &format!("curl -sS --resolve us.api.example:80:{PUBLIC} us.api.example"), "internet sees");
    wait("the connector", || on("a", "curl -sS partner.example").1 == "internet sees 203.0.113.30\n");
    works("a", "head -1 </dev/tcp/198.51.100.20/25", "220 ready");
    works("a", &udp_script("198.51.100.20"), "hello");
    for arguments in [
        "www.example",
        "https://www.example",
        "https://partner.example",
        PUBLIC,
        "--interface 10.0.1.11 eu.api.example",
    ] {
        is_refused("a", arguments);
    }
    // A permit for any action does not open the internet.
    is_refused("b", &format!("--resolve eu.api.example:80:{PUBLIC} eu.api.example"));
    let explain = ["explain", "--workload", "batch", "--host", "eu.api.example", "--port", "80"];
    assert!(said(&sites.deployment.run(&explain)).contains("Action::\"egress\""));
    sites
        .deployment
        .record("session.denied", |record| record["host"] == "www.example" && record["reason"] == "no_segment");
    // A permitted name does not lead to an address of the workload's choice.
    works("a", "curl -sSk --resolve other.api.example:443:198.51.100.20 https://other.api.example", "tls sees");
    let redirected = sites.deployment.record("session.close", |record| record["host"] == "other.api.example");
    assert_eq!(redirected["destination"], PUBLIC);
    let closed = sites.deployment.record("session.close", |record| record["host"] == "us.api.example");
    assert!(closed["connector_name"] == "a1" && closed["up_bytes"].as_u64() > Some(0), "{closed}");
    let path = sites.deployment.ok(&["path", "--workload", "web", "--host", "eu.api.example", "--port", "80"]);
    assert!(path.contains("leaves from the workload's gateway"), "{path}");

    assert_eq!(closed["destination"], PUBLIC);

    // Private addresses are not the internet, whatever name they have, and a name does not override a denied address.
    sh("ip address add 172.16.0.1 dev lo");
    let wide = "{kind: Segment, name: all, internet: true, networks: [0.0.0.0/0], tcp: ['80']}
        {kind: Segment, name: inside, internet: true, hosts: [crm.example], tcp: ['8080'], connector_groups: [dc]}
        {kind: Policy, name: all, allow: {action: egress, workloads: [printers], segments: [all, api, inside]}}";
    sites.deployment.apply_lines(wide);
    let printer = |target: &str| format!("--interface 10.0.1.11 {target}");
    works("a", &format!("curl -sS {}", printer("198.51.100.20 eu.api.example")), "internet sees");
    is_refused("a", &printer("172.16.0.1"));
    is_refused("a", &printer("crm.example:8080"));
    let no = format!("{{kind: Segment, name: bad, internet: true, networks: [{PUBLIC}], tcp: ['80']}}");
    sites
        .deployment
        .apply_lines(&format!("{no}\n{{kind: Policy, name: bad, deny: {{workloads: [printers], segments: [bad]}}}}"));
    is_refused("a", &printer("eu.api.example"));
    let private =
        sites.deployment.apply("{kind: Segment, name: x, internet: true, networks: [10.0.0.0/8], tcp: ['80']}");
    assert!(said(&private).contains("is private"), "{}", said(&private));
    for (kind, name) in [("Policy", "bad"), ("Segment", "bad"), ("Policy", "all"), ("Segment", "all")] {
        sites.deployment.ok(&["delete", kind, name, "--loosen"]);
    }

    // A suggestion for the wildcard keeps what is used, and closes the rest.
    assert!(sites.deployment.ok(&["discover"]).contains("eu.api.example"));
    let mut open = connection(&format!("{PUBLIC}:80"), "eu.api.example");
    let suggested = sites.deployment.apply(&sites.deployment.ok(&["suggest"]));
    assert!(suggested.status.success(), "{}", said(&suggested));
    works("a", "curl -sSk https://eu.api.example", "tls sees");
    is_refused("a", "asia.api.example");

    // What leaves from the gateway is cut like any session, by a change of policy or by the loss of its broker.
    assert!(sites.deployment.ok(&["session", "list"]).contains("eu.api.example"));
    sites.deployment.apply_lines("{kind: Policy, name: stop, deny: {workloads: [web]}}");
    assert!(is_cut(&mut open));
    let cut = sites.deployment.record("session.close", |record| record["why"] == "policy_changed");
    assert!(cut["down_bytes"].as_u64() > Some(0), "{cut}");
    sites.deployment.ok(&["delete", "Policy", "stop", "--wait", "enforced"]);
    let mut open = connection(&format!("{PUBLIC}:80"), "eu.api.example");
    sites.deployment.kill_broker(0);
    assert!(is_cut(&mut open));
    sites.deployment.start_broker(0);

    // Rules that a firewall has flushed come back, and none stays after the end.
    on("a1", "nft flush ruleset");
    wait("the rules", || on("a", "curl -sS -m 1 eu.api.example").0);
    sites.deployment.stop("a1");
    assert_eq!(configuration("a1"), before);
}

#[test]
#[ignore = "interop"]
fn the_deployment_templates_agree_with_the_binary() {
    let python = tool("deploy-checks");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/deploy.py");
    let checked = Command::new(python).args([script, text(binary())]).output().expect("Python");
    assert!(checked.status.success(), "{}", said(&checked));
}

#[test]
fn a_stream_is_delivered_whole_or_ends_in_a_reset() {
    let Some(mut sites) = Sites::start("gateway::a_stream_is_delivered_whole_or_ends_in_a_reset") else { return };
    let crm = "{kind: Segment, name: crm, hosts: [crm.internal], tcp: ['8080', '9000'], connector_groups: [dc], health_checks: never}";
    sites.deployment.apply_lines(crm);
    let server = within("dc", || TcpListener::bind("127.0.0.1:9000")).expect("a free port");
    start_gateway(&mut sites.deployment, "a1");
    wait("the connector", || on("a", "curl -sS crm.internal:8080").1.contains(" sees "));
    let address = format!("{}:9000", on("a", "dig +short crm.internal").1.trim());
    crate::streams::check("gateway", &server, || within("a", || TcpStream::connect(&address)).expect("a connection"));
}

#[test]
#[ignore = "interop"]
fn a_workload_keeps_an_application_with_offline_access() {
    let test = "gateway::a_workload_keeps_an_application_with_offline_access";
    let Some(Sites { mut deployment }) = Sites::with_brokers(test, 3) else { return };
    start_gateway(&mut deployment, "a1");
    wait("a session", || on("a", "curl -sS -m 5 jobs.internal:8080").1.contains("jobs sees"));
    crate::offline::lose_quorum(&mut deployment, "dc-1", &["crm"], "1h");
    works("a", "curl -sS -m 20 crm.internal:8080", "crm sees");
    works("a", &udp_script("crm.internal"), "hello");
    works("a1", "curl -fsS 127.0.0.1:8091/readyz", "ready");
    assert!(!on("a", "curl -sS -m 5 jobs.internal:8080").0);
}
