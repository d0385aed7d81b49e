//! The instances of an application are the addresses of its name. This remembers which of them fail, and orders them
//! for a session.
//!
//! **Invariant:** a failing instance is tried last, but never left out.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use selvedge_proto::control::Ejection;
use selvedge_proto::control::ejection::Phase;
use selvedge_types::outlier::{Outlier, Standing};
use selvedge_types::sha256;

use super::health::Key;

/// Further addresses of a name are ignored.
pub(super) const INSTANCES_MAX: usize = 32;
/// Failures of further targets are ignored: with a wildcard, callers choose the names.
const TARGETS_MAX: usize = 1_024;

/// How an instance has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("it accepts no connections")]
    Unreachable,
    #[error("data is not acknowledged although connections open, as when large packets are dropped")]
    Stalled,
    #[error("the health check timed out")]
    TimedOut,
    #[error("the health check got HTTP status {0}")]
    Status(u16),
    #[error("the health check got no valid HTTP response")]
    NotHttp,
    #[error("the health check's TLS handshake failed: {0}")]
    Tls(String),
}

/// The targets that have a failing instance, with all their instances.
#[derive(Default)]
pub(super) struct Instances(BTreeMap<Key, BTreeMap<SocketAddr, Instance>>);

#[derive(Default)]
struct Instance {
    outlier: Outlier,
    fault: Option<Fault>,
    /// Until then, or until it passes, it is avoided because its health check is overdue.
    late_until_ms: u64,
}

impl Instance {
    fn phase(&self, now_ms: u64) -> Option<Phase> {
        match (self.outlier.standing(now_ms), now_ms < self.late_until_ms) {
            (Standing::Ejected, _) | (Standing::OnTrial, true) => Some(Phase::Ejected),
            (Standing::OnTrial, false) => Some(Phase::OnTrial),
            (Standing::Healthy, is_late) => is_late.then_some(Phase::Late),
        }
    }
}

impl Instances {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts a fault against `address`, which is one of `all`.
    pub(super) fn fail(&mut self, target: &Key, all: &[SocketAddr], address: SocketAddr, fault: Fault, now_ms: u64) {
        if let Some(instance) = self.instance(target, all, address) {
            instance.outlier.fail(now_ms);
            instance.fault = Some(fault);
        }
    }

    pub(super) fn set_late(&mut self, target: &Key, all: &[SocketAddr], address: SocketAddr, until_ms: u64) {
        if let Some(instance) = self.instance(target, all, address) {
            instance.late_until_ms = until_ms;
        }
    }

    /// Notes a passed health check.
    pub(super) fn succeed(&mut self, target: &Key, address: SocketAddr) {
        if let Some(instance) = self.0.get_mut(target).and_then(|all| all.get_mut(&address)) {
            instance.late_until_ms = 0;
            instance.outlier.succeed();
        }
    }

    /// Moves the instances that are avoided to the end, and notes a session at the first. Returns true if any is failing.
    pub(super) fn take_session(&mut self, target: &Key, addresses: &mut [SocketAddr], now_ms: u64) -> bool {
        let Some(known) = self.0.get_mut(target) else { return false };
        let phase = |address: &SocketAddr| known.get(address)?.phase(now_ms);
        let is_any_failing = addresses.iter().any(|address| phase(address).is_some());
        addresses.sort_by_key(|address| severity(phase(address)));
        if let Some(first) = addresses.first().and_then(|first| known.get_mut(first)) {
            first.outlier.take_session(now_ms);
        }
        is_any_failing
    }

    /// What to tell brokers: a target if all its instances fail, otherwise those that do. Forgets what has recovered.
    pub(super) fn report(&mut self, now_ms: u64) -> Vec<Ejection> {
        self.0.retain(|_, all| all.values().any(|it| !it.outlier.is_forgotten(now_ms) || now_ms < it.late_until_ms));
        let mut ejections = Vec::new();
        for ((host, port), all) in &self.0 {
            let describe = |it: &Instance, instance: String| {
                let phase = it.phase(now_ms)?;
                let reason = match &it.fault {
                    Some(fault) if phase != Phase::Late => fault.to_string(),
                    _ => "a health check is overdue or has just failed".to_owned(),
                };
                Some(Ejection {
                    phase: phase.into(),
                    target: format!("{host}:{port}"),
                    instance,
                    reason,
                    ..Ejection::default()
                })
            };
            // Many names have addresses in a family that the connector or the application does not use.
            let is_used = |address: &SocketAddr| {
                all.iter()
                    .any(|(other, it)| other.is_ipv4() == address.is_ipv4() && it.fault != Some(Fault::Unreachable))
            };
            let used = all.iter().filter(|(address, _)| is_used(address));
            if used.clone().all(|(_, it)| it.phase(now_ms).is_some()) {
                let best = used.min_by_key(|(_, it)| severity(it.phase(now_ms)));
                ejections.extend(best.and_then(|(_, it)| describe(it, String::new())));
            } else {
                ejections.extend(used.filter_map(|(address, it)| describe(it, address.ip().to_string())));
            }
        }
        ejections.sort_by_key(|it| !it.instance.is_empty());
        ejections.truncate(TARGETS_MAX);
        ejections
    }

    fn instance(&mut self, target: &Key, all: &[SocketAddr], address: SocketAddr) -> Option<&mut Instance> {
        if self.0.len() >= TARGETS_MAX && !self.0.contains_key(target) {
            return None;
        }
        let known = self.0.entry(target.clone()).or_default();
        *known = all.iter().map(|address| (*address, known.remove(address).unwrap_or_default())).collect();
        known.get_mut(&address)
    }
}

/// Rendezvous hashing: every connector gives a caller the same order, and losing an instance moves only its callers.
pub(super) fn balance(addresses: &mut [SocketAddr], caller: &str) {
    addresses.sort_by_cached_key(|address| sha256(&[format!("{caller} {}", address.ip()).as_bytes()]));
}

fn severity(phase: Option<Phase>) -> u8 {
    match phase {
        None | Some(Phase::OnTrial) => 0,
        Some(Phase::Late) => 1,
        Some(Phase::Ejected) => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target() -> Key {
        ("app".to_owned(), 80)
    }

    fn eject(instances: &mut Instances, all: &[SocketAddr], at: usize, fault: Fault) {
        (0..2).for_each(|_| instances.fail(&target(), all, all[at], fault.clone(), 0));
    }

    #[test]
    fn users_are_spread_evenly_and_losing_an_instance_moves_only_its_users() {
        let all = [1, 2, 3, 4].map(|host| SocketAddr::from(([10, 0, 0, host], 80)));
        let assigned = |instances: &mut Instances| {
            Vec::from_iter((0..1_000).map(|user| {
                let mut addresses = all;
                addresses.rotate_left(rand::random_range(0..4));
                balance(&mut addresses, &format!("user/1-{user}"));
                instances.take_session(&target(), &mut addresses, 0);
                addresses[0]
            }))
        };
        let mut instances = Instances::default();
        let before = assigned(&mut instances);
        assert!(all.iter().all(|it| before.iter().filter(|own| *own == it).count().abs_diff(250) <= 50));
        eject(&mut instances, &all, 0, Fault::TimedOut);
        assert!(before.iter().zip(assigned(&mut instances)).all(|(old, new)| (*old == all[0]) == (*old != new)));
        (1..4).for_each(|at| eject(&mut instances, &all, at, Fault::TimedOut));
        assert_eq!(assigned(&mut instances), before, "if all fail, none is ejected");
    }

    #[test]
    fn a_target_is_reported_once_all_its_usable_instances_fail_and_returns_by_a_trickle() {
        let mut all = ["10.0.0.1:80", "10.0.0.2:80", "[fd00::1]:80"].map(|text| text.parse().unwrap());
        let report = |instances: &mut Instances, now_ms| {
            Vec::from_iter(instances.report(now_ms).iter().map(|it| format!("{:?} {}", it.phase(), it.instance)))
        };
        let mut instances = Instances::default();
        eject(&mut instances, &all, 2, Fault::Unreachable);
        assert_eq!(report(&mut instances, 0), [""; 0]);
        eject(&mut instances, &all, 0, Fault::Stalled);
        assert_eq!(report(&mut instances, 0), ["Ejected 10.0.0.1"]);
        eject(&mut instances, &all, 1, Fault::Status(503));
        assert_eq!(report(&mut instances, 0), ["Ejected "]);
        for _ in 0..2 {
            assert_eq!(report(&mut instances, 30_000), ["OnTrial "]);
            instances.take_session(&target(), &mut all, 30_000);
        }
        assert_eq!(report(&mut instances, 30_000), ["Ejected "]);
        assert!(report(&mut instances, 600_000).is_empty() && instances.is_empty());
    }
}
