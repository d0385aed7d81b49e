//! The latency and rate of SCIM changes that directories get from brokers in three regions, while a receiver gets their audit records.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use selvedge_benches::audit::{Changes, Sink};
use selvedge_benches::machine::Moment;
use selvedge_demo::link::Link;
use selvedge_e2e::{Deployment, free_ports, wait};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::Findings;
use crate::brokers::BROKERS;

const ROUND_TRIPS_MS: [[u64; BROKERS]; BROKERS] = [[0, 90, 160], [90, 0, 220], [160, 220, 0]];
const IN_FLIGHT: usize = 64;
const SINGLE_CHANGES: usize = 21;
const MEASURED: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const LAG_MAX: Duration = Duration::from_secs(5);

pub fn run(bin: &Path, runtime: &Runtime, findings: &mut Findings) -> anyhow::Result<()> {
    let (mut deployment, pin) = Deployment::init(bin, BROKERS, "wan", Vec::new());
    let _links = runtime.block_on(separate(&deployment))?;
    let token = deployment.start_first();
    deployment.go_on(&pin, &token);
    let [address] = free_ports();
    let sink = Sink::open(address)?;
    deployment.apply_lines(&format!("{{kind: Receiver, name: siem, address: '{address}', format: json}}"));
    let changes = Changes::new(&deployment, IN_FLIGHT)?;
    let leader = deployment.leader();
    let mut slowest = f64::INFINITY;
    let mut far_ms = 0.0_f64;
    for follower in (0..BROKERS).filter(|broker| *broker != leader) {
        far_ms = far_ms.max(one_change_ms(&deployment, follower)?);
        wait("the receiver to catch up", || sink.is_quiet());
        let (rate, lag) = measure(&deployment, follower, &changes, &sink)?;
        let distance_ms = ROUND_TRIPS_MS[leader][follower];
        println!(
            "SCIM, {distance_ms} ms from the leader: {rate:.0} changes/s; the receiver was up to {lag:.1?} behind"
        );
        findings.must(lag < LAG_MAX, || format!("the receiver was {lag:.1?} behind, expected less than {LAG_MAX:?}"));
        slowest = slowest.min(rate);
    }
    ensure!(deployment.leader() == leader, "the leader has changed");
    findings.key("scim_far_ms", far_ms, 0);
    findings.key("scim_per_s", slowest, 0);
    Ok(())
}

/// The median time of one PATCH at an idle broker, each on a new connection.
fn one_change_ms(deployment: &Deployment, broker: usize) -> anyhow::Result<f64> {
    let token = deployment.directory(&format!("single{broker}"));
    let path = format!("/scim/v2/Users/{}", deployment.user(&token, "single@test.example"));
    let mut times = Vec::new();
    for number in 0..SINGLE_CHANGES {
        let body = json!({ "Operations": [{ "op": "replace", "path": "displayName", "value": number.to_string() }] });
        let begun = Moment::now();
        let (status, _) = deployment.http(broker, "PATCH", &path, &token, Some(body));
        ensure!(status == 200, "a change was answered with {status}");
        times.push(begun.elapsed());
    }
    times.sort();
    Ok(times[SINGLE_CHANGES / 2].as_secs_f64() * 1e3)
}

/// Makes the brokers, which must not run yet, reach each other through links that delay.
async fn separate(deployment: &Deployment) -> anyhow::Result<Vec<Link>> {
    let mut links = Vec::new();
    for (broker, round_trips_ms) in deployment.brokers.iter().zip(ROUND_TRIPS_MS) {
        let file = deployment.path(&format!("{}.toml", broker.name));
        let mut settings = std::fs::read_to_string(&file)? + "[peer_via]\n";
        for (other, round_trip_ms) in deployment.brokers.iter().zip(round_trips_ms).filter(|(_, ms)| *ms > 0) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            let link = Link::start(listener, other.peer, Duration::from_millis(round_trip_ms) / 2)?;
            writeln!(settings, "'{}' = '{}'", other.peer, link.address())?;
            links.push(link);
        }
        std::fs::write(file, settings)?;
    }
    Ok(links)
}

/// Returns the changes per second, and the longest time until the receiver had as many records as were acknowledged.
fn measure(deployment: &Deployment, broker: usize, changes: &Changes, sink: &Sink) -> anyhow::Result<(f64, Duration)> {
    let (acknowledged_before, received_before) = (changes.acknowledged(), sink.changes());
    changes.run(deployment.brokers[broker].web, || {
        let begun = Moment::now();
        let mut samples = Vec::new();
        let mut lag = Duration::ZERO;
        while begun.elapsed() < MEASURED {
            std::thread::sleep(SAMPLE_INTERVAL);
            samples.push((Moment::now(), changes.acknowledged() - acknowledged_before));
            let received = (sink.changes() - received_before) as u64;
            samples.retain(|(_, acknowledged)| *acknowledged > received);
            lag = lag.max(samples.first().map_or(Duration::ZERO, |(at, _)| at.elapsed()));
        }
        ((changes.acknowledged() - acknowledged_before) as f64 / begun.elapsed().as_secs_f64(), lag)
    })
}
