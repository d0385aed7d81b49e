use std::time::Duration;

use selvedge_domain::Id;

use super::*;
use crate::check::{Attempt, Seen};
use crate::observed::{
    AuditRecord, Deactivation, Ending, Finding, Health, Injected, Received, Revocation, Sample, Session,
};
use crate::plan::{Action, DEPLOYMENT, Degradation, Disaster};

const BROKER: usize = 0;

fn fault(action: Action) -> Injected {
    Injected {
        action,
        hit: [BROKER].into(),
        from: [1, 2].into(),
        begin_ms: 10_000,
        end_ms: 40_000,
        proof: Ok(String::new()),
    }
}

/// The judges that object to a session through the first broker, which has its last frame at 10 s and is reset at `reset_ms`.
fn objecting(reset_ms: u64, action: Action, change: impl FnOnce(&mut Observed)) -> Vec<&'static str> {
    let deployment = Deployment::parse("chaos.yaml", DEPLOYMENT).unwrap();
    let mut session = Session { laptop: 6, connector: Some(3), broker: Some(BROKER), ..Session::default() };
    session.at_application.receive(0, 10_000);
    session.at_application.ending = Some((reset_ms, Ending::Reset));
    let states = (0..3).map(|broker| (broker, Default::default(), String::new())).collect();
    let mut observed = Observed {
        sessions: vec![session],
        faults: vec![fault(action)],
        states,
        end_ms: 60_000,
        ..Observed::default()
    };
    change(&mut observed);
    all(&deployment, &observed, Expect::default())
        .into_iter()
        .filter(|(.., found)| !found.is_empty())
        .map(|(name, ..)| name)
        .collect()
}

#[test]
fn a_session_may_wait_for_a_path_or_a_silent_connector_but_not_for_a_dead_one() {
    assert!(objecting(50_000, Action::Freeze, |_| ()).is_empty());
    assert_eq!(objecting(50_001, Action::Freeze, |_| ()), ["hangs"]);
    let at_laptop = |observed: &mut Observed| {
        observed.faults[0].hit = [3].into();
        observed.sessions[0].at_laptop = observed.sessions[0].at_application.clone();
        // Excuses the lack of its records.
        let record = AuditRecord { kind: "export.gap".to_owned(), ..AuditRecord::default() };
        observed.received.push(Received { stream: String::new(), seq: 1, hash: String::new(), record });
    };
    for silent in [Action::Freeze, Action::PowerOff] {
        assert!(objecting(50_000, silent, at_laptop).is_empty());
        assert_eq!(objecting(50_001, silent, at_laptop), ["hangs"]);
    }
    assert!(objecting(20_000, Action::Kill, at_laptop).is_empty());
    assert_eq!(objecting(20_001, Action::Kill, at_laptop), ["hangs"]);
}

#[test]
fn each_judge_objects_to_what_it_is_for() {
    let only = |change: &dyn Fn(&mut Observed)| objecting(11_000, Action::Kill, change);
    assert_eq!(only(&|it| it.sessions[0].at_application.receive(2, 10_010)), ["frames"]);
    assert_eq!(only(&|it| it.sessions[0].at_application.ending = Some((11_000, Ending::Closed))), ["frames"]);
    assert_eq!(only(&|it| it.failed_transfers.push(String::new())), ["frames"]);
    assert_eq!(only(&|it| it.states[1].2 = "other".to_owned()), ["state"]);
    assert_eq!(only(&|it| drop(it.journals.insert("stream".to_owned(), [1].into()))), ["audit"]);
    assert_eq!(only(&|it| it.exits.push((0, 1, String::new()))), ["recovery"]);
    let healthy = |begin_ms| Health { begin_ms, end_ms: begin_ms, findings: Ok(Vec::new()) };
    assert!(only(&|it| it.health.push(healthy(24_000))).is_empty());
    assert_eq!(only(&|it| it.health.push(healthy(26_000))), ["health"]);
    let revoked = |at_laptop| Revocation {
        laptop: 6,
        asked_ms: 0,
        enforced_ms: 500,
        had_session: true,
        is_in_force: false,
        at_laptop,
        at_application: None,
    };
    assert!(only(&|it| it.revocations.push(revoked(Some((499, 900))))).is_empty());
    assert_eq!(only(&|it| it.revocations.push(revoked(Some((501, 900))))), ["revocation"]);
}

const SHUT_OUT: Deactivation = Deactivation {
    asked_ms: 20_000,
    status: Some(429),
    ssh_ended_ms: Some(25_000),
    is_suspended: Some(true),
    watched_until_ms: 50_000,
};

#[test]
fn a_single_deactivation_must_end_ssh_within_five_seconds_and_become_a_suspension() {
    let judged = |deactivation: Deactivation| {
        objecting(11_000, Action::Kill, |observed| observed.deactivations = [(6, deactivation)].into())
    };
    assert!(judged(SHUT_OUT).is_empty());
    assert_eq!(judged(Deactivation { ssh_ended_ms: Some(25_001), ..SHUT_OUT }), ["revocation"]);
    assert_eq!(judged(Deactivation { ssh_ended_ms: None, ..SHUT_OUT }), ["revocation"]);
    assert_eq!(judged(Deactivation { is_suspended: Some(false), ..SHUT_OUT }), ["revocation"]);
    assert_eq!(judged(Deactivation { status: Some(503), ..SHUT_OUT }), ["revocation"]);
}

#[test]
fn a_deactivated_user_neither_keeps_a_session_nor_gets_back_in() {
    let deployment = Deployment::parse("chaos.yaml", DEPLOYMENT).unwrap();
    let judged = |dialled_ms: u64, last_frame_ms: u64| {
        let mut session = Session { laptop: 6, is_leaver: true, dialled_ms, ..Session::default() };
        session.at_application.receive(0, dialled_ms + 100);
        session.at_application.receive(1, last_frame_ms);
        let deactivations = [(6, SHUT_OUT)].into();
        let observed = Observed { sessions: vec![session], deactivations, ..Observed::default() };
        offboarding::deactivations(&deployment, &observed)
    };
    assert!(judged(1_000, 25_000).is_empty());
    assert_eq!(judged(1_000, 25_001), ["the offboarded user on fra-laptop kept a session that was dialled at 1.0 s"]);
    assert_eq!(
        judged(45_000, 55_000),
        ["the offboarded user on fra-laptop got back in with a session that was dialled at 45.0 s"]
    );
    assert!(judged(50_000, 55_000).is_empty());
}

fn after_disaster(change: impl FnOnce(&mut Observed)) -> Vec<&'static str> {
    objecting(11_000, Action::Disaster(Disaster::RollBack), change)
}

#[test]
fn a_machine_keeps_its_one_identity_through_a_disaster() {
    let listed = |ids: &[&str]| {
        after_disaster(|it| {
            it.identities.push([("office".to_owned(), "1-5".to_owned())].into());
            it.identities.push(ids.iter().map(|id| ("office".to_owned(), (*id).to_owned())).collect());
        })
    };
    assert!(listed(&["1-5"]).is_empty());
    assert_eq!(listed(&[]), ["identities"]);
    assert_eq!(listed(&["2-9"]), ["identities"]);
    assert_eq!(listed(&["1-5", "2-9"]), ["identities"]);
}

#[test]
fn a_disaster_excuses_no_revoked_user_failed_cure_or_undelivered_journal() {
    let admitted = Revocation {
        laptop: 6,
        asked_ms: 10_000,
        enforced_ms: 10_500,
        had_session: true,
        is_in_force: false,
        at_laptop: None,
        at_application: Some((30_000, 30_010)),
    };
    assert_eq!(after_disaster(|it| it.revocations.push(admitted)), ["revocation"]);
    assert_eq!(after_disaster(|it| it.recovery = Some(Err(vec!["sessions fail".to_owned()]))), ["recovery"]);
    assert_eq!(after_disaster(|it| drop(it.journals.insert("stream".to_owned(), [1].into()))), ["audit"]);
}

#[test]
fn a_new_epoch_may_lose_only_changes_after_the_backup() {
    let restored = |saved: u64, kept: u64| {
        after_disaster(|it| {
            let op = it.history.new_write(0);
            let written = Some(it.history.invoke(op, 1));
            it.history.answer(op, Attempt::Done(Id::new(1, 5)));
            it.history.saw(1, Id::new(1, 5), Seen { content: 0, written, token: None });
            it.forget_lost(Id::new(1, saved), Id::new(1, kept));
        })
    };
    assert!(restored(4, 4).is_empty() && restored(4, 5).is_empty() && restored(5, 5).is_empty());
    assert_eq!(restored(5, 4), ["changes"]);
}

const SLOW_DISK: Action = Action::SlowDisk(Duration::from_millis(400));

/// A report with findings of these kinds and subjects.
fn report(at_ms: u64, findings: &[(&str, &str)]) -> Health {
    let finding =
        |&(kind, name): &(&str, &str)| Finding { kind: kind.into(), subject: name.into(), message: name.into() };
    Health { begin_ms: at_ms, end_ms: at_ms, findings: Ok(findings.iter().map(finding).collect()) }
}

/// A sample of each broker for every second. The first broker leads, and the second is stuck from 12 s until `stuck_s`.
fn samples(stuck_s: u64) -> Vec<Sample> {
    let sample = move |at_s: u64, broker| {
        let seq = if broker == 1 && at_s <= stuck_s { at_s.min(11) } else { at_s };
        let position = Id::new(1, seq);
        Sample { at_ms: at_s * 1_000, broker, term: 1, position, leads: broker == BROKER, has_lease: true }
    };
    (0..60).flat_map(|at_s| (0..3).map(move |broker| sample(at_s, broker))).collect()
}

#[test]
fn health_must_name_a_slow_disk_with_its_broker_and_no_other_cause() {
    for action in [SLOW_DISK, Action::StallDisk] {
        let reported = |findings: &[_]| objecting(11_000, action, |it| it.health.push(report(26_000, findings)));
        assert!(reported(&[("disk_slow", "fra-1")]).is_empty());
        assert_eq!(reported(&[("broker_silent", "fra-1")]), ["health"]);
        assert_eq!(reported(&[("disk_slow", "fra-1"), ("disk_slow", "iad-1")]), ["health"]);
        assert_eq!(reported(&[("disk_slow", "fra-1"), ("link_slow", "fra-1")]), ["health"]);
        assert!(objecting(11_000, action, |it| it.health.push(report(24_000, &[]))).is_empty());
    }
}

#[test]
fn health_must_name_a_slow_link_only_while_its_broker_is_behind() {
    let thin = Degradation { bits_per_s: Some(1_000_000), ..Degradation::default() };
    for link in [thin, Degradation { mtu: Some(1_200), ..Degradation::default() }] {
        let reported = |at_ms, findings: &[_]| {
            objecting(11_000, Action::Degrade(link), |it| {
                it.statuses = samples(35);
                it.health.push(report(at_ms, findings));
            })
        };
        assert!(reported(27_000, &[("link_slow", "iad-1")]).is_empty());
        assert_eq!(reported(27_000, &[("broker_lags", "iad-1")]), ["health"]);
        assert_eq!(reported(27_000, &[("link_slow", "fra-1")]), ["health"]);
        assert!(reported(26_000, &[]).is_empty() && reported(35_000, &[]).is_empty());
    }
}

#[test]
fn findings_of_slowness_must_clear() {
    let deployment = Deployment::parse("chaos.yaml", DEPLOYMENT).unwrap();
    for kind in ["disk_slow", "link_slow"] {
        let observed = Observed { health: vec![report(0, &[(kind, "fra-1")])], ..Observed::default() };
        assert!(troubles(&deployment, &observed, 0, 0).contains(&"`health` says: fra-1".to_owned()));
    }
}

#[test]
fn only_a_stall_beyond_the_limit_excuses_an_exit() {
    let exited = |action, lasts_ms: u64| {
        objecting(11_000, action, |it| {
            it.faults[0].end_ms = it.faults[0].begin_ms + lasts_ms;
            it.exits.push((20_000, BROKER, String::new()));
        })
    };
    assert_eq!(exited(SLOW_DISK, 60_000), ["recovery"]);
    assert_eq!(exited(Action::StallDisk, 59_000), ["recovery"]);
    assert!(exited(Action::StallDisk, 60_000).is_empty());
}

#[test]
fn elections_lag_and_the_use_of_a_faulty_broker_are_bounded() {
    let deployment = Deployment::parse("chaos.yaml", DEPLOYMENT).unwrap();
    let stream = selvedge_storage::audit::StreamId { broker: 7, boot: 1 }.to_string();
    let record = AuditRecord { kind: "session.open".to_owned(), started_ms: 130_000, ..AuditRecord::default() };
    let mut observed = Observed {
        origin_unix_ms: 100_000,
        faults: vec![fault(SLOW_DISK)],
        statuses: samples(35),
        nodes: [(7, BROKER)].into(),
        received: vec![Received { stream, seq: 1, hash: String::new(), record }],
        ..Observed::default()
    };
    for sample in observed.statuses.iter_mut().filter(|it| it.at_ms > 25_000) {
        sample.term = 2;
        sample.leads = sample.broker == 2;
    }
    let exceeded = |expect| bounds(&deployment, &observed, serde_yaml_ng::from_str(expect).unwrap());
    assert!(exceeded("{elections: 1, lag: 23s, avoided_within: 21s}").is_empty());
    assert_eq!(exceeded("elections: 0"), ["the number of elections was 1, more than 0"]);
    assert_eq!(exceeded("lag: 22s"), ["iad-1 was 23.0 s behind, more than 22.0 s"]);
    assert_eq!(
        exceeded("avoided_within: 15s"),
        ["15.0 s after `slow_disk`, fra-1 still led", "20.0 s after `slow_disk`, fra-1 still opened a session"]
    );
}

#[test]
fn a_failing_connector_must_be_avoided_reported_and_used_again() {
    let deployment = Deployment::parse("chaos.yaml", DEPLOYMENT).unwrap();
    let open = |connector: &str| Received {
        stream: selvedge_storage::audit::StreamId { broker: 7, boot: 1 }.to_string(),
        seq: 1,
        hash: String::new(),
        record: AuditRecord {
            kind: "session.open".to_owned(),
            started_ms: 20_000,
            connector_name: Some(connector.to_owned()),
            ..AuditRecord::default()
        },
    };
    let observed = Observed {
        faults: vec![Injected { hit: [3].into(), ..fault(Action::FreezeApp) }],
        nodes: [(7, BROKER)].into(),
        received: ["fra-c1", "fra-c1", "fra-c2"].map(open).into(),
        served: vec![(39_000, 3), (41_000, 4), (50_000, 3)],
        ..Observed::default()
    };
    let exceeded = |expect| bounds(&deployment, &observed, serde_yaml_ng::from_str(expect).unwrap());
    assert_eq!(exceeded("{misrouted: 2, reused_within: 11s}"), ["`health` did not report that fra-c1 was ejected"]);
    assert_eq!(exceeded("misrouted: 1")[0], "fra-1 sent 2 sessions to fra-c1, more than 1");
    assert_eq!(exceeded("reused_within: 9s"), ["fra-c1 was not used again within 9.0 s"]);
}
