//! Recovering an owner, and taking time back.

use crate::command::{CreateToken, PutBroker, RaiseMinVersion, RecoverOwner, RevokeToken, RewindTime};
use crate::rows::{AdminRole, BrokerRole, Token};
use crate::testing::{Replica, broker_fields};
use crate::{Actor, Body, Outcome, RejectedCode};

const DAY_MS: u64 = 86_400_000;

fn recover() -> Body {
    Body::RecoverOwner(RecoverOwner { secret_sha256: vec![40; 32] })
}

fn token(number: u8, life_ms: u64) -> Body {
    Body::CreateToken(CreateToken {
        name: format!("token-{number}"),
        role: AdminRole::Owner as i32,
        secret_sha256: vec![number; 32],
        life_ms,
        sources: Vec::new(),
    })
}

#[test]
fn only_a_voter_recovers_an_owner_or_rewinds_time() {
    let mut replica = Replica::new();
    let roles = vec![BrokerRole::Issuer as i32, BrokerRole::Web as i32, BrokerRole::Edge as i32];
    replica.done(replica.owner(), Body::PutBroker(PutBroker { name: "learner".into(), roles, ..broker_fields(8) }));
    for body in [recover(), Body::RewindTime(RewindTime { from_ms: 0, to_ms: 5, seen_ms: 0 })] {
        for actor in [Actor::BROKER, Actor::BOOTSTRAP] {
            let outcome = replica.apply(8, actor, body.clone());
            assert!(matches!(outcome, Outcome::Refused(rejected) if rejected.code == RejectedCode::Forbidden));
        }
        assert_eq!(replica.refused(replica.owner(), body.clone()), RejectedCode::Forbidden);
        replica.done(Actor::BROKER, body);
    }
}

#[test]
fn a_recovered_token_depends_on_no_administrator_and_appoints_owners() {
    let mut replica = Replica::new();
    let id = replica.done(Actor::BROKER, recover())[0];
    assert_eq!(replica.state.by_id::<Token>(id).unwrap().maker, None);
    replica.done(Actor::token(id, 1), token(41, 0));
}

#[test]
fn no_token_gains_lifetime_when_time_goes_back() {
    let mut replica = Replica::new();
    let to_ms = replica.now_ms;
    let expired = replica.done(replica.owner(), token(41, DAY_MS))[0];
    let endless = replica.done(replica.owner(), token(42, 0))[0];
    replica.now_ms += 40 * DAY_MS;
    let future = replica.done(replica.owner(), token(43, DAY_MS))[0];
    let from_ms = replica.now_ms + 1_000;
    let rewind = Body::RewindTime(RewindTime { from_ms, to_ms, seen_ms: replica.now_ms });
    replica.done(Actor::BROKER, rewind.clone());
    replica.now_ms = to_ms;
    assert_eq!(replica.refused(Actor::BROKER, rewind), RejectedCode::Invalid, "a simultaneous request");
    assert_eq!(replica.state.time_ms(), to_ms);
    let row = |id| replica.state.by_id::<Token>(id).unwrap();
    assert!(!replica.state.is_valid(&row(expired)));
    assert_eq!(row(endless).expires_ms, 0);
    assert_eq!(row(future).expires_ms, to_ms + DAY_MS - 1_000);
}

#[test]
fn a_voter_recovers_a_cluster_whose_last_token_has_expired() {
    let mut replica = Replica::new();
    let last = Actor::token(replica.done(replica.owner(), token(41, DAY_MS))[0], 1);
    let first = replica.owner().id.unwrap();
    replica.done(last.clone(), Body::RevokeToken(RevokeToken { id: first }));
    replica.now_ms += 2 * DAY_MS;
    let finalise = Body::RaiseMinVersion(RaiseMinVersion { version: crate::decide::VERSION });
    assert_eq!(replica.refused(Actor::BROKER, finalise), RejectedCode::Forbidden);
    let id = replica.done(Actor::BROKER, recover())[0];
    replica.done(Actor::token(id, 1), token(42, 0));
    // The last owner's token outlives its expiry only until there is another.
    assert_eq!(replica.refused(last, token(43, 0)), RejectedCode::Unauthenticated);
}
