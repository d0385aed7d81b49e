//! Rotation, renewal and import of the certificate authority (CA).
//!
//! **Invariant:** serials only grow, so a dropped authority is never trusted again.
//! **Invariant:** no planned step leaves a majority of the voters, or every issuer, behind. Whether machines are ready
//! depends on who is connected, which only the proposer knows.

use crate::command::{ActorKind, CaStep, ChangeCa, Rejected, RejectedCode};
use crate::decide::{Draft, invalid};
use crate::event::Event;
use crate::permission::Permission;
use crate::rows::{Broker, BrokerRole, Ca, CaAuthority, CaPhase, KeyShare};
use crate::state::State;

pub(crate) fn change(draft: &mut Draft, change: &ChangeCa) -> Result<(), Rejected> {
    if draft.actor.kind == ActorKind::Broker {
        draft.need_broker()?;
    } else {
        draft.need(Permission::Own)?;
    }
    let step = change.step.as_ref().ok_or_else(|| invalid("the step is missing"))?;
    let mut ca = match step {
        CaStep::Publish(_) if draft.state.ca_revision() != 0 => return Err(conflict("the CA is already published")),
        CaStep::Publish(_) => Ca::default(),
        CaStep::Share(_) => at_revision(draft.state, draft.state.ca_revision())?,
        _ => at_revision(draft.state, change.expect_revision)?,
    };
    let now_ms = draft.now_ms();
    match (step, ca.phase()) {
        (CaStep::Publish(first), _) => {
            ca.current = with_valid_shares(draft.state, first.clone());
            ca.newest_serial = first.serial;
            enter(&mut ca, CaPhase::Idle, now_ms);
        }
        (CaStep::Start(successor), CaPhase::Idle) => {
            ca.next = Some(accept_successor(draft, &mut ca, successor)?);
            enter(&mut ca, CaPhase::TrustBoth, now_ms);
        }
        (CaStep::SignNew(()), CaPhase::TrustBoth) => {
            if ca.awaits_import() {
                return Err(conflict(
                    "your own CA must sign the new authority first: run `selvedge ca csr`, then `selvedge ca import`",
                ));
            }
            check_brokers(draft.state, &ca, change.force)?;
            enter(&mut ca, CaPhase::SignNew, now_ms);
            check_not_expired(ca.signing(), now_ms)?;
        }
        (CaStep::Finish(()), CaPhase::SignNew) => {
            check_brokers(draft.state, &ca, change.force)?;
            ca.current = ca.signing().clone();
            enter(&mut ca, CaPhase::Idle, now_ms);
        }
        (CaStep::RollBack(()), CaPhase::TrustBoth) => enter(&mut ca, CaPhase::RollingBack, now_ms),
        (CaStep::RollBack(()), CaPhase::SignNew) => {
            check_not_expired(&ca.current, now_ms)?;
            enter(&mut ca, CaPhase::RollingBack, now_ms);
        }
        // The successor has signed nothing yet.
        (CaStep::Abandon(()), CaPhase::TrustBoth) => enter(&mut ca, CaPhase::Idle, now_ms),
        (CaStep::Abandon(()), CaPhase::RollingBack) => {
            check_brokers(draft.state, &ca, change.force)?;
            enter(&mut ca, CaPhase::Idle, now_ms);
        }
        (CaStep::Renew(renewed), _) => {
            let authority = trusted(&mut ca, renewed.serial)?;
            authority.own_expires_ms = renewed.own_expires_ms;
            authority.imported.take_if(|imported| imported.expires_ms <= now_ms);
            check_not_expired(authority, now_ms)?;
        }
        (CaStep::Import(signed), _) => {
            if signed.imported.as_ref().is_some_and(|imported| imported.expires_ms <= now_ms) {
                return Err(invalid("the imported certificates have expired"));
            }
            trusted(&mut ca, signed.serial)?.imported.clone_from(&signed.imported);
        }
        (CaStep::Share(shared), _) => {
            add_shares(draft.state, trusted(&mut ca, shared.serial)?, &shared.shares);
            draft.put_quiet(&ca);
            return Ok(());
        }
        (_, CaPhase::Idle) => return Err(conflict("no CA rotation is in progress")),
        (_, phase) => {
            let phase = phase.name();
            return Err(conflict(format!("a CA rotation is in the phase `{phase}`: see `selvedge ca status`")));
        }
    }
    commit(draft, ca, &change.document)
}

/// Replaces every authority at once, in any phase, and marks them as compromised. The caller checks the actor.
pub(crate) fn replace(
    draft: &mut Draft,
    expect_revision: u64,
    successor: &CaAuthority,
    document: &[u8],
) -> Result<(), Rejected> {
    let mut ca = at_revision(draft.state, expect_revision)?;
    ca.current = accept_successor(draft, &mut ca, successor)?;
    ca.compromised_below = successor.serial;
    enter(&mut ca, CaPhase::Idle, draft.now_ms());
    commit(draft, ca, document)
}

fn at_revision(state: &State, revision: u64) -> Result<Ca, Rejected> {
    let ca = state.ca().ok_or_else(|| conflict("no issuer has published the CA yet: try again"))?;
    if ca.revision == revision { Ok(ca) } else { Err(conflict("the CA was changed in the meantime: try again")) }
}

fn enter(ca: &mut Ca, phase: CaPhase, now_ms: u64) {
    ca.set_phase(phase);
    ca.phase_since_ms = now_ms;
    if phase == CaPhase::Idle {
        ca.next = None;
    }
}

/// Uses up a successor's serial, and returns the successor as it is stored.
fn accept_successor(draft: &Draft, ca: &mut Ca, successor: &CaAuthority) -> Result<CaAuthority, Rejected> {
    if successor.serial <= ca.newest_serial {
        return Err(conflict("the new authority is not newer than the last one: run the command again"));
    }
    check_not_expired(successor, draft.now_ms())?;
    let successor = with_valid_shares(draft.state, successor.clone());
    if successor.shares.is_empty() {
        return Err(conflict("no issuer can open the new authority's keys: run the command again"));
    }
    ca.newest_serial = successor.serial;
    Ok(successor)
}

fn with_valid_shares(state: &State, mut authority: CaAuthority) -> CaAuthority {
    let shares = std::mem::take(&mut authority.shares);
    add_shares(state, &mut authority, &shares);
    authority
}

/// Keeps one share for each issuer. A broker may have left or changed its sealing key since its share was sealed.
fn add_shares(state: &State, authority: &mut CaAuthority, added: &[KeyShare]) {
    let stored = std::mem::take(&mut authority.shares);
    let share_of = |broker: Broker| {
        added.iter().chain(&stored).find(|it| it.node == broker.node && it.sealing_key == broker.sealing_key).cloned()
    };
    authority.shares = state.rows::<Broker>().filter(CaAuthority::admits).filter_map(share_of).collect();
}

fn check_brokers(state: &State, ca: &Ca, force: bool) -> Result<(), Rejected> {
    let brokers = state.broker_holders();
    let (behind, ready): (Vec<_>, Vec<_>) = brokers.iter().partition(|(_, holder)| ca.is_blocked_by(holder, true));
    let ready_with = |role| ready.iter().filter(|(broker, _)| broker.has(role)).count();
    // A broker without an address has used a join token, but has never started.
    let voters_behind = behind.iter().filter(|(it, _)| it.has(BrokerRole::Voter) && !it.peer.is_empty()).count();
    // Once an autopilot has placed the votes, the role no longer tells who has one.
    let is_unknown = voters_behind > 0 && state.cluster().is_some_and(|it| it.autopilot.is_some());
    let has_quorum = !is_unknown && ready_with(BrokerRole::Voter) > voters_behind && ready_with(BrokerRole::Issuer) > 0;
    if behind.is_empty() || (force && has_quorum) {
        return Ok(());
    }
    let names: Vec<String> = behind.iter().map(|(broker, _)| format!("`{}`", broker.name)).collect();
    let names = names.join(", ");
    Err(conflict(format!(
        "waiting for brokers to renew their certificates: {names}; start or remove any that are down"
    )))
}

fn check_not_expired(authority: &CaAuthority, now_ms: u64) -> Result<(), Rejected> {
    if now_ms < authority.expires_ms() {
        return Ok(());
    }
    let fingerprint = &authority.fingerprint;
    Err(invalid(format!("the authority `{fingerprint}` has expired: check the clock, or run `selvedge ca renew`")))
}

fn trusted(ca: &mut Ca, serial: u64) -> Result<&mut CaAuthority, Rejected> {
    let found = std::iter::once(&mut ca.current).chain(&mut ca.next).find(|authority| authority.serial == serial);
    found.ok_or_else(|| conflict("this authority is not in use: see `selvedge ca status`"))
}

fn commit(draft: &mut Draft, ca: Ca, document: &[u8]) -> Result<(), Rejected> {
    if document.is_empty() {
        return Err(invalid("the signed history of the CA is missing"));
    }
    let changed_ms = draft.now_ms();
    draft.emit(Event::CaPut(Ca { revision: ca.revision + 1, changed_ms, document: document.to_vec(), ..ca }));
    Ok(())
}

fn conflict(message: impl Into<String>) -> Rejected {
    Rejected::new(RejectedCode::Conflict, message)
}
