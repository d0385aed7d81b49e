//! Sessions on hops that an earlier session has left, whose first bytes are sent before the verdict.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use selvedge_e2e::links::link;
use selvedge_e2e::network::{is_inside, sh};
use selvedge_e2e::shop::{Shop, session};
use selvedge_e2e::{Deployment, binary, http_get, tool, wait, wait_for};
use serde_json::Value;

const KEPT: &str = "selvedge_edge_spare_hops ";
const USED: &str = "selvedge_edge_spare_hops_used_total ";

/// A shop whose application notes every line.
pub(crate) struct Till {
    shop: Shop,
    listener: SocketAddr,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Till {
    fn open(shop: Shop) -> Self {
        Self::open_via(shop, &[], &[])
    }

    /// The same, with other addresses for the brokers.
    pub(crate) fn open_via(mut shop: Shop, client: &[(&str, SocketAddr)], connector: &[(&str, SocketAddr)]) -> Self {
        let (server, lines) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Vec<String>>>::default());
        shop.app = server.local_addr().unwrap();
        shop.set_segment("");
        let noted = lines.clone();
        std::thread::spawn(move || {
            for stream in server.incoming().flatten() {
                let noted = noted.clone();
                std::thread::spawn(move || {
                    for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                        noted.lock().unwrap().push(line.clone());
                        _ = writeln!(&stream, "{}", line.to_uppercase());
                    }
                });
            }
        });
        shop.deployment.connector_via("connector", &["shop.internal"], connector);
        let listener = shop.listener_via("listener", &shop.deployment.client("ann", "ann@test.example"), client);
        Self { shop, listener, lines }
    }

    fn metric(&self, broker: usize, name: &str) -> u64 {
        let page = http_get(self.shop.deployment.brokers[broker].ops, "/metrics").unwrap();
        page.lines().find_map(|line| line.strip_prefix(name)).map_or(0, |value| value.parse().unwrap())
    }

    /// Returns the broker through which the last session has used a spare.
    pub(crate) fn warm_up(&self) -> usize {
        let brokers = 0..self.shop.deployment.brokers.len();
        wait_for("a session on a spare hop", || {
            let before: Vec<u64> = brokers.clone().map(|broker| self.metric(broker, USED)).collect();
            self.send("warm").ok()?;
            brokers.clone().find(|it| self.metric(*it, USED) > before[*it] && self.metric(*it, KEPT) > 0)
        })
    }

    /// One whole session.
    pub(crate) fn send(&self, line: &str) -> io::Result<()> {
        let mut stream = TcpStream::connect(self.listener)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        stream.write_all(format!("{line}\n").as_bytes())?;
        stream.shutdown(Shutdown::Write)?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        if answer.trim_end() == line.to_uppercase() { Ok(()) } else { Err(io::Error::other("another answer")) }
    }

    pub(crate) fn times(&self, line: &str) -> usize {
        self.lines.lock().unwrap().iter().filter(|noted| *noted == line).count()
    }
}

/// Stops a child, and waits until all of its threads have stopped.
fn freeze(pid: u32) {
    let pid = Pid::from_raw(pid as i32).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
}

#[test]
fn each_session_on_a_spare_hop_has_its_own_bytes_verdict_and_record() {
    let mut till = Till::open(Shop::prepare(1));
    let deployment = &till.shop.deployment;
    for length in [1, 3_000, 16_383, 16_384, 300_000] {
        till.warm_up();
        let line = "x".repeat(length);
        till.send(&line).unwrap();
        assert_eq!(till.times(&line), 1);
        deployment.record("session.close", |record| record["up_bytes"] == length + 1 && record["why"] == "ended");
    }

    let mut held = Vec::new();
    let used = till.metric(0, USED);
    wait("more spares than ended sessions have left", || {
        held.push(session(till.listener));
        till.metric(0, USED) > used + 8
    });
    drop(held);

    deployment.apply_lines(&format!(
        "{{kind: Segment, name: local, networks: [127.0.0.0/8], tcp: ['{}'], connector_groups: [here]}}",
        till.shop.app.port()
    ));
    for segment in ["shop", "local"] {
        till.warm_up();
        deployment
            .apply_lines(&format!("{{kind: Policy, name: stop, deny: {{groups: [sales], segments: [{segment}]}}}}"));
        till.send("denied").unwrap_err();
        deployment.ok(&["delete", "policy", "stop"]);
    }
    till.warm_up();
    assert_eq!(till.times("denied"), 0);

    till.shop.deployment.kill("listener");
    wait("the end of the client's spares", || till.metric(0, KEPT) == 0);
}

#[test]
fn a_request_on_the_spare_hop_of_a_frozen_broker_arrives_once_through_another() {
    let mut till = Till::open(Shop::on(Deployment::for_failover(binary())));
    let broker = till.warm_up();
    till.shop.deployment.signal_broker(broker, Signal::STOP);
    let sent = till.send("pay");
    till.shop.deployment.signal_broker(broker, Signal::CONT);
    sent.unwrap();
    // The hop of the last warm-up may only now become a spare, which would last a minute.
    till.shop.deployment.kill("listener");
    wait("the end of its spares", || till.metric(broker, KEPT) == 0);
    assert_eq!(till.times("pay"), 1);
}

#[test]
fn a_broker_that_freezes_after_the_first_bytes_does_not_record_the_end_again() {
    let till = Till::open(Shop::on(Deployment::for_failover(binary())));
    let deployment = &till.shop.deployment;
    till.shop.set_segment("hold_s: 2");
    // The broker waits only 2 s for the connector, which a busy machine can miss.
    let (broker, id, _stream) = wait_for("a forwarded request without an answer", || {
        let broker = till.warm_up();
        freeze(deployment.pid("connector"));
        let (begun, mut stream) = (Instant::now(), TcpStream::connect(till.listener).unwrap());
        stream.write_all(b"pay\n").unwrap();
        let is_in_time = || begun.elapsed() < Duration::from_millis(1_800);
        let lists = std::iter::from_fn(|| is_in_time().then(|| deployment.json(&["session", "list", "--json"])));
        let mut listed = lists.flat_map(|list| list["sessions"].as_array().unwrap().clone());
        let found = listed.find(|it| it["up_bytes"] != 0 && it["down_bytes"] == 0).filter(|_| is_in_time());
        if found.is_some() {
            freeze(deployment.broker_pid(broker));
            // It would end the session while the connector still reports to that broker.
            freeze(deployment.pid("listener"));
        }
        deployment.signal("connector", Signal::CONT);
        Some((broker, found?["session"].clone(), stream))
    });
    // Of the brokers that answer.
    let ends = || {
        let lines = String::from_utf8(deployment.run(&["audit", "show", "--json"]).stdout).unwrap();
        let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["record"].take());
        records.filter(|it| it["session"] == id && it["kind"] != "session.open").collect::<Vec<_>>()
    };
    wait("another broker's record", || ends().iter().any(|it| it["kind"] == "session.close"));
    deployment.signal_broker(broker, Signal::CONT);
    deployment.signal("listener", Signal::CONT);
    let last = wait_for("the frozen broker's record", || ends().get(1).cloned());
    assert!(last["kind"] == "session.traffic" && last["left"] == true, "{last}");
}

#[test]
fn a_request_that_a_frozen_connector_may_have_is_not_sent_to_another() {
    let mut till = Till::open(Shop::prepare(1));
    till.shop.set_segment("hold_s: 2");
    // It keeps later sessions at the first connector.
    let _held = session(till.listener);
    till.shop.deployment.connector("second", &["shop.internal"]);
    till.warm_up();
    till.shop.deployment.signal("connector", Signal::STOP);
    let used = till.metric(0, USED);
    let sent = till.send("pay");
    assert_eq!(sent.is_err(), till.metric(0, USED) > used, "{sent:?}");
    wait("the second connector", || till.send("later").is_ok());
    assert_eq!(till.times("pay"), usize::from(sent.is_ok()));
    till.shop.deployment.signal("connector", Signal::CONT);
}

#[test]
fn a_stalled_hop_closes_its_connectors_spares_so_that_the_next_session_reaches_a_peer() {
    let nft = tool("nft");
    if !is_inside("spare_hops::a_stalled_hop_closes_its_connectors_spares_so_that_the_next_session_reaches_a_peer") {
        return;
    }
    let shop = Shop::prepare(1);
    let relay = link(shop.deployment.brokers[0].edge, Duration::ZERO);
    let mut till = Till::open_via(shop, &[], &[("b1", relay)]);
    // It keeps later sessions at the first connector.
    let mut held = session(till.listener);
    till.shop.deployment.connector("second", &["shop.internal"]);
    wait("both connectors", || till.shop.deployment.attachments().len() == 2);
    till.warm_up();
    let rule = format!("tcp dport {} meta length > 1400 drop", relay.port());
    sh(&format!("{} 'table ip thin {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}'", nft.display()));
    let large = "x".repeat(4_000);
    writeln!(held, "{large}").unwrap();
    wait("the end of the spares", || till.metric(0, KEPT) == 0);
    till.send(&large).unwrap();
    assert_eq!(till.times(&large), 2);
}

#[test]
fn a_limit_of_zero_turns_spare_hops_off() {
    let till = Till::open(Shop::prepare_with(1, vec![("SELVEDGE_BROKER_LIMITS_SPARE_HOPS".into(), "0".into())]));
    (0..10).for_each(|_| till.send("again").unwrap());
    assert_eq!((till.metric(0, KEPT), till.metric(0, USED)), (0, 0));
}
