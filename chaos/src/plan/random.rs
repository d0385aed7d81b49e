//! Faults that a seed chooses.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;

use super::{Action, Degradation, Deployment, Fault, Kind, Target};

/// How long a chosen fault lasts, in milliseconds: from less than an election to more than a lease.
const LASTS_MS: std::ops::Range<u64> = 500..14_000;

/// Replaces each `random` with faults that begin within its time, and may overlap. With `has_packets`, they include those
/// that link proxies cannot inject.
pub(crate) fn expand(faults: &[Fault], deployment: &Deployment, has_packets: bool, rng: &mut StdRng) -> Vec<Fault> {
    let mut all = Vec::new();
    for fault in faults {
        let Action::Random(count) = fault.action else {
            all.push(fault.clone());
            continue;
        };
        let begin = fault
            .at
            .unwrap_or_else(|| all.iter().fold(Duration::ZERO, |end, it| end.max(it.at.unwrap_or(end) + it.lasts)));
        for nth in 0..count as u32 {
            let at = begin + fault.lasts.mul_f64((f64::from(nth) + rng.random::<f64>()) / count as f64);
            all.push(choose(deployment, has_packets, at, rng));
        }
    }
    all
}

fn choose(deployment: &Deployment, has_packets: bool, at: Duration, rng: &mut StdRng) -> Fault {
    let one = |kind, rng: &mut StdRng| {
        let machine =
            deployment.of_kind(kind).into_iter().choose(rng).expect("a deployment has machines of every kind");
        Target::of(deployment.name(machine))
    };
    let peers = if deployment.of_kind(Kind::Broker).len() > 1 { "brokers" } else { "others" };
    // An `mtu` is never chosen: without a large change, a brief fault might drop nothing and make the run invalid.
    let intact = Degradation::default();
    let (action, kind, from) = match rng.random_range(0..if has_packets { 15 } else { 11 }) {
        0 => (Action::Kill, Kind::Broker, "others"),
        1 => (Action::Freeze, Kind::Broker, "others"),
        2 => (Action::PowerOff, Kind::Broker, "others"),
        3 => (Action::Kill, Kind::Connector, "others"),
        4 => (Action::Freeze, Kind::Connector, "others"),
        5 => (Action::Kill, Kind::Receiver, "others"),
        6 => (Action::Cut(None), Kind::Broker, peers),
        7 => (Action::Cut(None), Kind::Broker, "others"),
        8 => (Action::Block, Kind::Broker, peers),
        9 => (Action::Cut(Some(Duration::from_millis(rng.random_range(300..3_000)))), Kind::Broker, peers),
        10 => (Action::SlowDisk(Duration::from_millis(rng.random_range(50..800))), Kind::Broker, "others"),
        11 => (Action::Mute, Kind::Broker, peers),
        12 => (Action::Degrade(Degradation { loss_percent: rng.random_range(5..30), ..intact }), Kind::Broker, peers),
        13 => {
            let bits_per_s = Some(rng.random_range(1..=4) * 500_000);
            (Action::Degrade(Degradation { bits_per_s, ..intact }), Kind::Broker, peers)
        }
        _ => (Action::Move, Kind::Laptop, "others"),
    };
    let lasts = Duration::from_millis(rng.random_range(LASTS_MS));
    Fault { action, target: one(kind, rng), from: Target::of(from), at: Some(at), lasts }
}
