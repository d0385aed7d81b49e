//! The keys that sign checkpoints, and what a cluster refuses once a checkpoint has proved a rollback.

use super::forget::ENDED_MS;
use crate::command::{ActorKind, Body, Command, Rejected, RejectedCode};
use crate::decide::machines::readmission;
use crate::decide::{Draft, invalid, not_found};
use crate::event::Event;
use crate::id::Id;
use crate::rolled_back::{CAUSE, CURE};
use crate::rows::{Broker, Certificate, Cluster, EnrolKind, Group, LostIds, User};
use crate::state::State;

/// Bytes of an Ed25519 public key.
const KEY_BYTES: usize = 32;

pub(crate) fn put_key(draft: &mut Draft, public_key: &[u8]) -> Result<(), Rejected> {
    draft.need_broker()?;
    if public_key.len() != KEY_BYTES {
        return Err(invalid(format!("a checkpoint key must have {KEY_BYTES} bytes")));
    }
    let node = draft.proposer;
    let broker = draft.state.broker(node).ok_or_else(|| not_found("broker", node))?;
    draft.put_quiet(&Broker { checkpoint_key: public_key.to_vec(), ..broker });
    Ok(())
}

pub(crate) fn report_rollback(draft: &mut Draft, signer: u64) -> Result<(), Rejected> {
    draft.need_broker()?;
    // The signer may have been removed since the proposer verified the checkpoint.
    draft.state.broker(signer).ok_or_else(|| not_found("broker", signer))?;
    let cluster = draft.state.cluster().unwrap_or_default();
    let rolled_back_ms = draft.now_ms().max(1);
    draft.emit(Event::ClusterPut(Cluster { rolled_back_ms, ..cluster }));
    Ok(())
}

/// Lets machines of the lost history ask for readmission. The histories forked at an unknown point, so any ID of the
/// epoch up to `last` may be theirs, unless the surviving history gave it to an identity.
pub(crate) fn mark_reused_ids_lost(draft: &mut Draft, last: Id) {
    let mut known: Vec<Id> = draft.state.rows::<User>().map(|user| user.id()).collect();
    known.extend(draft.state.rows::<Group>().map(|group| group.id()));
    for kind in EnrolKind::WITH_ID {
        known.extend(draft.state.all_enrolled(kind).map(|row| row.id));
    }
    // A deleted machine has left only its certificates, until they are forgotten.
    known
        .extend(draft.state.rows::<Certificate>().filter_map(|row| row.subject.rsplit('/').next()?.parse::<Id>().ok()));
    let not_after_ms_min = draft.now_ms().saturating_sub(ENDED_MS) + 1;
    draft.put_quiet(&LostIds {
        start: Id::new(last.epoch, 1),
        end: Id::new(last.epoch, last.seq + 1),
        not_after_ms_min,
    });
    for id in known {
        readmission::mark_known(draft, id);
    }
}

/// After a rollback, refuses all but the brokers' own upkeep: a change by a revoked credential would outlast the recovery.
pub(crate) fn check_not_rolled_back(state: &State, command: &Command) -> Result<(), Rejected> {
    let is_for_caller = matches!(
        command.body,
        Body::LogIn(_)
            | Body::AcceptInvitation(_)
            | Body::AnswerAccess(_)
            | Body::CreatePortalToken(_)
            | Body::Join(_)
            | Body::Publish(_)
            | Body::RequestReadmission(_)
            | Body::Retire(_)
            | Body::ReportRollback(_)
    );
    let is_upkeep = matches!(command.actor.kind, ActorKind::Broker | ActorKind::Bootstrap) && !is_for_caller;
    if is_upkeep || state.rolled_back_ms().is_none() {
        return Ok(());
    }
    Err(Rejected::new(RejectedCode::Forbidden, format!("{CAUSE}: {CURE}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, CertificateIssued, Release, ReportRollback, Subject};
    use crate::decide::{BeginEpoch, Beyond};
    use crate::testing::{CLUSTER_ID, NODE, Replica, broker_fields, user};

    #[test]
    fn only_a_new_epoch_ends_a_rollback_and_it_quarantines_everybody() {
        let mut replica = Replica::new();
        let ann = replica.user("ann");
        assert!(replica.state.assuming_rollback().complete_upto() < ann);
        let report = |signer| Body::ReportRollback(ReportRollback { signer });
        assert_eq!(replica.refused(replica.owner(), report(NODE)), RejectedCode::Forbidden);
        assert_eq!(replica.refused(Actor::BROKER, report(NODE + 1)), RejectedCode::NotFound);
        replica.done(Actor::BROKER, report(NODE));
        assert_eq!(replica.state.rolled_back_ms(), Some(replica.now_ms));
        assert!(replica.state.complete_upto() < ann);

        let release = Body::Release(Release { cluster_id: CLUSTER_ID.to_vec(), ..Release::default() });
        assert_eq!(replica.refused(replica.owner(), release), RejectedCode::Forbidden);
        assert_eq!(replica.refused(replica.directory(), Body::CreateUser(user("bob"))), RejectedCode::Forbidden);
        replica.done(Actor::BROKER, Body::Tick(()));

        let begin = BeginEpoch {
            cluster_id: CLUSTER_ID,
            epoch: 2,
            broker: broker_fields(NODE + 1),
            owner_sha256: [10; 32],
            holds: false,
            beyond: Beyond::default(),
            sealing_key: Vec::new(),
        };
        replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).expect("the epoch begins");
        assert_eq!(replica.state.rolled_back_ms(), None);
        assert!(replica.state.is_held(ann, 0));
    }

    #[test]
    fn a_machine_of_the_lost_history_can_be_readmitted_although_its_position_was_reused() {
        let mut replica = Replica::new();
        let ann = replica.user("ann");
        let [lost, deleted] = [1, 2].map(|seq| Id::new(ann.epoch, seq));
        let subject = format!("spiffe://test/connector/{deleted}");
        replica.state.put(&Certificate { serial: "aa".to_owned(), subject, ..Certificate::default() });
        let begin = BeginEpoch {
            cluster_id: CLUSTER_ID,
            epoch: 2,
            broker: broker_fields(NODE + 1),
            owner_sha256: [10; 32],
            holds: true,
            beyond: Beyond { rolled_back: true, ..Beyond::default() },
            sealing_key: Vec::new(),
        };
        replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).expect("the epoch begins");
        let can_readmit = |id: Id, not_after_ms: u64| {
            let of = Some(Subject::Connector(id));
            replica.state.can_readmit(&CertificateIssued { of, not_after_ms, ..CertificateIssued::default() })
        };
        assert!(can_readmit(lost, replica.now_ms));
        assert!(!can_readmit(lost, 0), "it may have been deleted long ago");
        assert!(!can_readmit(deleted, replica.now_ms));
        assert!(!can_readmit(ann, replica.now_ms));
    }
}
