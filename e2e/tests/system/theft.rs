//! The emergency rotation after a broker is stolen.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use selvedge_e2e::hosts::{self, Hosts};
use selvedge_e2e::network::is_inside;
use selvedge_e2e::{Deployment, binary, said, sites, text, wait, wait_for};
use selvedge_proto::renewal::{self, Renewal};
use selvedge_proto::tls::{self, Identity};
use serde_json::{Value, json};

const OBJECTS: &str = "{kind: Site, name: here}
{kind: PortalGroup, name: here, hostname: apps.portal.test}
{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}";
const SERVICES: [(&str, u8); 4] = [("connector", 10), ("gateway", 11), ("agent", 12), ("portal", 13)];

#[test]
fn the_brokers_that_the_operator_confirms_continue_without_the_stolen_one() {
    let mut deployment = Deployment::start(binary(), 3);
    let [root, b2] = ["root.key", "b2.toml"].map(|name| deployment.path(name));
    // In the middle of a planned rotation.
    deployment.ok(&["ca", "rotate", "--root-key", text(&root)]);
    deployment.kill_broker(2);
    let rotate =
        |more: &[&str]| emergency(&deployment, &[&["--since", "1d", "--root-key", text(&root)], more].concat());
    wait("the missing option", || said(&rotate(&[])).contains("--no-stolen-broker"));
    assert!(said(&rotate(&["--stolen", "b9"])).contains("no other broker"));
    assert!(said(&rotate(&["--stolen", "b3"])).contains("b2 (node"));
    let key = deployment.ok(&["ca", "broker-key", "--config", text(&b2)]);
    let rotated = parsed(&rotate(&["--stolen", "b3", "--keep", key.trim()]));
    assert_eq!(rotated["report"]["removed_brokers"][0], "b3");

    wait("both brokers to use the new CA", || {
        let status = serde_json::from_slice::<Value>(&deployment.run(&["ca", "status", "--json"]).stdout);
        status.is_ok_and(|it| {
            it["fingerprint"] == rotated["fingerprint"] && it["authorities"][0]["dependents_total"] == 2
        })
    });
    assert!(!deployment.run(&["token", "list", "--context", "test"]).status.success(), "the old pin and token");
    deployment.start_broker(1);
    deployment.wait_until_it_says("audit query --kind admin.change --json", "ca.emergency");
}

#[test]
fn the_old_keys_convince_no_machine_name_no_successor_and_obtain_no_certificate() {
    let tools = hosts::tools();
    if !is_inside("theft::the_old_keys_convince_no_machine_name_no_successor_and_obtain_no_certificate") {
        return;
    }
    let mut deployment = Deployment::start(binary(), 1);
    let hosts = Hosts::new(&deployment, &tools);
    deployment.apply_segments(&[("wiki", "wiki.internal", 80)]);
    deployment.apply_lines(OBJECTS);
    deployment.user(&deployment.directory("staff"), "ann@test.example");
    let laptop = deployment.client("laptop", "ann@test.example");
    let workload = deployment.enrol("workload", "workload", "billing");
    start_services(&mut deployment, &hosts);

    deployment.kill_broker(0);
    let [data, copy, root] = ["b1", "copy", "root.key"].map(|name| deployment.path(name));
    assert!(Command::new("cp").args(["-a", text(&data), text(&copy)]).status().expect("cp runs").success());
    fs::remove_file(copy.join("original")).expect("the file is removed");
    let since = jiff::Timestamp::now().to_string();
    deployment.start_broker(0);
    let logged = deployment.enrol("workload", "logged", "billing");
    // The connector renews after the theft, so only its chain of renewals can bring it back.
    let serial = || identity(&deployment.path("connector")).peer().expect("a certificate").serial;
    let earlier = serial();
    deployment.ok(&["ca", "renew", "--root-key", text(&root)]);
    wait("the connector's renewal", || {
        let preview = || parsed(&emergency(&deployment, &["--since", &since, "--dry-run"]));
        serial() != earlier && preview()["report"]["quarantined"].to_string().contains("connector")
    });
    let rotated = parsed(&emergency(&deployment, &["--since", &since, "--root-key", text(&root)]));
    assert!(rotated["report"]["quarantined"].to_string().contains("billing"), "{rotated}");

    let has_new_certificate = |state: &Path| identity(state).peer().expect("a certificate").authority != 0;
    for (kind, _) in SERVICES {
        wait(&format!("the {kind} to return"), || has_new_certificate(&deployment.path(kind)));
    }
    for state in [&laptop, &workload] {
        wait("a client to return", || {
            resolve(&deployment, state);
            has_new_certificate(state)
        });
    }

    let stolen = identity(&copy.join("node"));
    let request = Renewal::new(&stolen, tls::new_key_and_csr().expect("a key").1).expect("a request");
    let status = wait_for("an answer that is not rate limited", || {
        Some(deployment.http(0, "POST", renewal::PATH, "", Some(json!(request))).0).filter(|status| *status != 429)
    });
    assert_eq!(status, 403, "the broker's own old key");

    deployment.kill_broker(0);
    let edge = TcpListener::bind(deployment.brokers[0].edge).expect("the broker's port");
    wait_for_refusals(&edge, &stolen, SERVICES.map(|(_, number)| format!("203.0.113.{number}")).into());
    for state in [&laptop, &workload] {
        deployment.spawn("client", &["client", "resolve", "--state", text(state), "wiki.internal"]);
        wait_for_refusals(&edge, &stolen, ["127.0.0.1".to_owned()].into());
        deployment.kill("client");
    }
    drop(edge);

    let histories = |deployment: &Deployment| {
        let machines = ["connector", "gateway", "agent", "portal", "laptop", "workload"];
        machines.map(|name| fs::read_to_string(deployment.path(name).join("authorities.json")).expect("a history"))
    };
    let before = histories(&deployment);
    // The thief works out of the machines' reach: the checkpoint of any of them would halt the copy.
    SERVICES.iter().for_each(|(kind, _)| deployment.signal(kind, Signal::STOP));
    swap_brokers(&mut deployment);
    deployment.ok(&["context", "use", "test"]);
    let forged = deployment.enrol("workload", "forged", "billing");
    let other_root = deployment.path("other-root.key");
    parsed(&emergency(&deployment, &["--since", "10s", "--without-root-key", "--new-root", text(&other_root)]));
    SERVICES.iter().for_each(|(kind, _)| deployment.signal(kind, Signal::CONT));
    assert!(!resolve(&deployment, &workload).status.success());
    assert_eq!(histories(&deployment), before);

    swap_brokers(&mut deployment);
    // Each command waits for a broker until it times out, so both run at once.
    std::thread::scope(|scope| {
        for state in [&logged, &forged] {
            let mut command = deployment.command(&["client", "resolve", "--state", text(state), "wiki.internal"]);
            scope.spawn(move || {
                wait("the quarantine", || {
                    said(&command.output().expect("the binary runs")).contains("cluster readmit")
                });
            });
        }
    });
    assert!(!has_new_certificate(&logged) && !has_new_certificate(&forged));
}

fn emergency(deployment: &Deployment, options: &[&str]) -> Output {
    let config = deployment.path("b1.toml");
    deployment.run(&[&["ca", "rotate", "--emergency", "--json", "--config", text(&config)], options].concat())
}

#[track_caller]
fn parsed(output: &Output) -> Value {
    assert!(output.status.success(), "{}", said(output));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

fn identity(state: &Path) -> Identity {
    Identity::load(&state.join("identity.pem")).expect("an identity")
}

fn resolve(deployment: &Deployment, state: &Path) -> Output {
    deployment.run(&["client", "resolve", "--state", text(state), "wiki.internal"])
}

/// Runs the stolen copy at the genuine broker's addresses, or the other way round.
fn swap_brokers(deployment: &mut Deployment) {
    deployment.kill_broker(0);
    for (from, to) in [("b1", "aside"), ("copy", "b1"), ("aside", "copy")] {
        fs::rename(deployment.path(from), deployment.path(to)).expect("the directory is moved");
    }
    deployment.start_broker(0);
}

fn start_services(deployment: &mut Deployment, hosts: &Hosts) {
    let own = rcgen::generate_simple_self_signed(["apps.portal.test".to_owned()]).expect("a certificate");
    let (certificate, key) = (deployment.path("public.crt"), deployment.path("public.key"));
    fs::write(&certificate, own.cert.pem()).expect("a file");
    fs::write(&key, own.signing_key.serialize_pem()).expect("a file");
    let settings = [
        "allow = ['127.0.0.1']".to_owned(),
        "interfaces = ['eth0']".to_owned(),
        format!("cgroup = {:?}", hosts.cgroup("agent")),
        format!("[[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}"),
    ];
    for ((kind, number), settings) in SERVICES.into_iter().zip(settings) {
        hosts.add(kind, number);
        forward(kind, deployment.brokers[0].web);
        sites::enrol(deployment, kind, kind, "here", &settings);
        match kind {
            "agent" => hosts.start_agent(deployment, kind),
            _ => deployment.keep(kind, sites::command(deployment, kind, kind, kind)),
        }
    }
}

/// Makes a listener on the broker's loopback address reachable on a machine's.
fn forward(machine: &str, address: SocketAddr) {
    let listener = sites::within(machine, || TcpListener::bind(address)).expect("a port");
    std::thread::spawn(move || {
        for caller in listener.incoming().map_while(Result::ok).map(Arc::new) {
            let Ok(broker) = TcpStream::connect(address).map(Arc::new) else { continue };
            for (from, to) in [(caller.clone(), broker.clone()), (broker, caller)] {
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut &*from, &mut &*to);
                    let _ = to.shutdown(Shutdown::Write);
                });
            }
        }
    });
}

/// Presents `stolen` until each of `sources` has rejected it. A real broker would ignore their new knocks, and prove nothing.
fn wait_for_refusals(edge: &TcpListener, stolen: &Identity, mut sources: BTreeSet<String>) {
    tls::install_provider();
    let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(stolen.certified_key()));
    let mut config = rustls::ServerConfig::builder_with_provider(tls::provider().clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    config.alpn_protocols = vec![tls::CONTROL_ALPN.to_vec()];
    let config = Arc::new(config);
    edge.set_nonblocking(true).expect("a socket");
    wait(&format!("refusals from {sources:?}"), || {
        while let Ok((mut stream, source)) = edge.accept() {
            stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a socket");
            let mut connection = rustls::ServerConnection::new(config.clone()).expect("a connection");
            let _ = connection.complete_io(&mut stream);
            assert!(connection.is_handshaking(), "{source} accepted the stolen broker");
            if matches!(connection.process_new_packets(), Err(rustls::Error::AlertReceived(_))) {
                sources.remove(&source.ip().to_string());
            }
        }
        sources.is_empty()
    });
}
