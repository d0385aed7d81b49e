//! Measures path selection at one broker. Every connector serves the application, and is attached to three brokers.

use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use selvedge_benches::machine::median;
use selvedge_broker::routing::{Asker, Load, Routing};
use selvedge_domain::command::{Body, PutBroker};
use selvedge_domain::name::Host;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::{EnrolKind, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::testing::{self, NODE, Replica};

/// Spans several rankings, and ends before the other brokers count as silent.
const DURATION: Duration = Duration::from_secs(2);
const CLIENT: &str = "spiffe://example.test/client/1";

/// Prints the times, and returns the ratio of the medians.
pub fn slope() -> anyhow::Result<f64> {
    Ok(measure(30, 200)? / measure(3, 2)?)
}

/// Returns the median in microseconds.
fn measure(brokers: usize, connectors: u8) -> anyhow::Result<f64> {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), testing::apply(testing::group_objects()));
    let segment = replica.done(owner.clone(), testing::apply(vec![testing::segment("app", "app.test", "443")]))[0];
    replica.done(owner.clone(), testing::key(EnrolKind::Connector, "g", connectors.into()));
    let mut all = Vec::new();
    for (node, at) in (NODE..).zip(0..brokers) {
        let broker = PutBroker { edge: format!("b{node}.test:443"), ..testing::broker_fields(node) };
        replica.done(owner.clone(), Body::PutBroker(broker));
        all.push(Routing::new(node));
        all[at].set_own(true, Load::default());
    }
    for number in 0..connectors {
        let id = replica.done(replica.enrolment(), testing::enrol(EnrolKind::Connector, number))[0];
        for (routing, ms) in all.iter().cycle().skip(number.into()).zip([5, 20, 40]) {
            routing.attach(id, 1);
            routing.connector_answered(id, Duration::from_millis(ms));
        }
    }
    for (routing, ms) in all.iter().zip([10, 30]) {
        routing.end_answered(CLIENT, Duration::from_millis(ms));
    }
    for (routing, ms) in all[1..].iter().zip((10..).step_by(5)) {
        all[0].hear(routing.tell(NODE), Some(Duration::from_millis(ms)));
    }
    let endpoint =
        Endpoint { host: Host::parse("app.test").ok().context("host")?, port: 443, transport: Transport::Tcp };
    let select = |user| {
        let asker = Asker { end: Some(CLIENT), principal: Some(Principal::User(super::user(user))), in_use: None };
        all[0].select(&replica.state, segment, &endpoint, asker)
    };
    let (begun, mut samples) = (Instant::now(), Vec::new());
    while begun.elapsed() < DURATION {
        let begin = Instant::now();
        ensure!(black_box(select(samples.len() as u64)).choice.chosen.is_some(), "there is no path");
        samples.push(begin.elapsed().as_secs_f64() * 1e6);
    }
    ensure!(select(0).candidates(usize::MAX).len() == brokers * usize::from(connectors), "paths are missing");
    let (first, median) = (samples[0], median(&samples));
    println!(
        "{brokers} brokers, {connectors} connectors: a selection takes {median:.2} us, with a new ranking {first:.0} us"
    );
    Ok(median)
}
