//! Findings about what slows the cluster down: disks, links and commands.

use std::collections::BTreeMap;

use selvedge_api::Open;
use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_cluster::{Cause, Trouble};
use selvedge_domain::State;
use selvedge_types::span;

/// One finding for each kind and broker.
pub(super) fn findings(state: &State, troubles: Vec<Trouble>) -> Vec<Finding> {
    let name = |node| state.broker(node).map_or_else(|| node.to_string(), |row| row.name);
    let mut findings = BTreeMap::new();
    for trouble in troubles {
        let finding = finding(trouble, name);
        let key = finding.key();
        // A link's queue also makes its round trip long.
        if !matches!(trouble.cause, Cause::LongRoundTrip(_)) || !findings.contains_key(&key) {
            findings.insert(key, finding);
        }
    }
    findings.into_values().collect()
}

/// Gives a broker's symptoms the cure of their cause: replacing a silent broker does not mend its link.
pub(super) fn advise_by_cause(findings: &mut [Finding]) {
    use FindingKind::{BrokerCutOff, BrokerLags, BrokerSilent, DiskSlow, LinkSlow};
    let is_any = |finding: &Finding, kinds: &[FindingKind]| kinds.iter().any(|kind| finding.kind == Open::from(*kind));
    let causes = findings.iter().filter(|it| is_any(it, &[DiskSlow, LinkSlow]));
    let cures = BTreeMap::from_iter(causes.map(|it| (it.subject.clone(), it.next.clone())));
    for symptom in findings.iter_mut().filter(|it| is_any(it, &[BrokerSilent, BrokerLags, BrokerCutOff])) {
        if let Some(cure) = cures.get(&symptom.subject) {
            symptom.next.clone_from(cure);
        }
    }
}

fn finding(Trouble { node, cause }: Trouble, name: impl Fn(u64) -> String) -> Finding {
    let own = name(node);
    let (kind, subject, message, next) = match cause {
        Cause::SlowDiskMs(ms) => (
            FindingKind::DiskSlow,
            node,
            format!("the disk of broker `{own}` is slow or stalled: a write takes {ms} ms"),
            "check its disk; leadership and users move to a broker with a faster one (SE0112)",
        ),
        Cause::ThinLink(link) => (
            FindingKind::LinkSlow,
            link.node,
            format!(
                "broker `{}` is behind, because its link from the leader `{own}` is slow: about {:.1} Mbit/s",
                name(link.node),
                link.bits_per_second as f64 / 1e6
            ),
            "wait until it has caught up; if this recurs, give the link more bandwidth (SE0108)",
        ),
        Cause::LargePacketsLostTo(to) => (
            FindingKind::LinkSlow,
            to,
            format!("the link from broker `{own}` to `{}` passes small packets, but loses large ones", name(to)),
            "check the MTU along the path, and allow ICMP \"fragmentation needed\" and \"packet too big\" (SE0108)",
        ),
        // Both ends report it.
        Cause::LongRoundTrip(trip) => (
            FindingKind::LinkSlow,
            node.max(trip.node),
            format!(
                "the round trip between the voters `{own}` and `{}` takes {} ms, too long for this `preset`: changes \
                 and leases are slow or fail while a majority needs both",
                name(trip.node),
                trip.ms
            ),
            "use `preset = \"wan\"`, and voters that are less than 600 ms apart (SE0108)",
        ),
        Cause::SlowApplyMs(ms) => (
            FindingKind::CommandSlow,
            node,
            format!("broker `{own}` recently took {} to apply a change, which can pause sessions", span(ms)),
            "check its CPU, and split large changes (SE0106)",
        ),
        Cause::RefusedSlowMs(ms) => (
            FindingKind::CommandSlow,
            node,
            format!("broker `{own}` recently refused a change that takes {} of CPU time", span(ms)),
            "find it in the audit log, and split it (SE0106)",
        ),
        Cause::RefusedPanic(_) => (
            FindingKind::CommandFailed,
            node,
            format!("broker `{own}` recently refused a change that would have crashed every broker"),
            "report this bug with the broker's log (SE0106)",
        ),
    };
    Finding::new(kind, Subject::Broker(&name(subject)), message, next)
}

#[cfg(test)]
mod tests {
    use selvedge_proto::peer::{RoundTrip, ThinLink};

    use super::*;

    #[test]
    fn only_the_broker_with_the_slow_disk_gets_that_advice_for_its_silence() {
        let mut all = findings(&State::default(), vec![Trouble { node: 1, cause: Cause::SlowDiskMs(400) }]);
        all.extend(
            ["1", "2"].map(|name| Finding::new(FindingKind::BrokerSilent, Subject::Broker(name), "", "start it")),
        );
        advise_by_cause(&mut all);
        assert!(all[1].next.starts_with("check its disk"), "{all:?}");
        assert_eq!(all[2].next, "start it");
    }

    #[test]
    fn a_link_is_reported_once_with_its_most_specific_cause() {
        let far = |node, to| Trouble { node, cause: Cause::LongRoundTrip(RoundTrip { node: to, ms: 650 }) };
        let thin = Trouble { node: 1, cause: Cause::ThinLink(ThinLink { node: 2, bits_per_second: 980_000 }) };
        let messages =
            |troubles| Vec::from_iter(findings(&State::default(), troubles).into_iter().map(|it| it.message));
        let [distance] = &messages(vec![far(1, 2), far(2, 1)])[..] else { panic!("both ends report the same link") };
        assert!(distance.contains("`1` and `2` takes 650 ms"), "{distance}");
        assert_eq!(
            messages(vec![far(1, 2), thin, far(2, 1)]),
            ["broker `2` is behind, because its link from the leader `1` is slow: about 1.0 Mbit/s"]
        );
    }
}
