//! The keys that sign checkpoints, and what a cluster refuses once a checkpoint has proved a rollback.

use crate::command::{ActorKind, Body, Command, Rejected, RejectedCode};
use crate::event::Event;
use crate::rolled_back::{CAUSE, CURE};
use crate::rows::{Broker, BrokerRole, Cluster};
use crate::state::State;

use super::{Draft, invalid, not_found};

/// Bytes of an Ed25519 public key.
const KEY_BYTES: usize = 32;

pub(super) fn put_key(draft: &mut Draft, public_key: &[u8]) -> Result<(), Rejected> {
    draft.need_broker()?;
    if public_key.len() != KEY_BYTES {
        return Err(invalid(format!("a checkpoint key must have {KEY_BYTES} bytes")));
    }
    let node = draft.proposer;
    let broker = draft.state.broker(node).ok_or_else(|| not_found("broker", node))?;
    draft.put_quiet(&Broker { checkpoint_key: public_key.to_vec(), ..broker });
    Ok(())
}

pub(super) fn report_rollback(draft: &mut Draft, signer: u64) -> Result<(), Rejected> {
    draft.need_broker()?;
    draft.need_broker_role(BrokerRole::Voter)?;
    // The signer may have been removed since the proposer verified the checkpoint.
    draft.state.broker(signer).ok_or_else(|| not_found("broker", signer))?;
    let cluster = draft.state.cluster().unwrap_or_default();
    let rolled_back_ms = draft.now_ms().max(1);
    draft.emit(Event::ClusterPut(Cluster { rolled_back_ms, ..cluster }));
    Ok(())
}

/// After a rollback, refuses all but the brokers' own upkeep: a change by a revoked credential would outlast the recovery.
pub(super) fn check_not_rolled_back(state: &State, command: &Command) -> Result<(), Rejected> {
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
    use crate::command::{Actor, PutBroker, Release, ReportRollback};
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
        let learner = PutBroker { roles: vec![BrokerRole::Edge as i32], ..broker_fields(NODE + 2) };
        replica.done(replica.owner(), Body::PutBroker(learner));
        assert!(matches!(replica.apply(NODE + 2, Actor::BROKER, report(NODE)), crate::Outcome::Refused(_)));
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
}
