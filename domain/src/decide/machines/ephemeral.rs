//! Ephemeral identities: joining by a rule, renewing with a fresh token, and ending.
//!
//! **Invariant:** an identity that has ended leaves no row behind.

use super::enrol;
use crate::command::{Join, Rejected, RejectedCode, Subject};
use crate::decide::{Draft, check_name, check_sha256, not_found};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::limits::EPHEMERALS_MAX;
use crate::policy::Principal;
use crate::rows::{Connector, EnrolKind, Ephemeral, JoinRule, Portal, Proof};
use crate::state::Table;

/// Joins, or renews the identity that has this key.
pub(crate) fn join(draft: &mut Draft, join: &Join) -> Result<(), Rejected> {
    let rule = admitting(draft, join.rule, &join.proof)?;
    check_sha256(&join.key_sha256)?;
    check_name(&join.name)?;
    let (proof, expires_ms) = (join.proof.clone(), draft.now_ms() + rule.spec.life_ms());
    let Join { authority, knows, .. } = *join;
    match draft.state.ephemeral(&join.key_sha256) {
        Some(known) if known.id().epoch < draft.state.position().epoch => end(draft, &known),
        Some(known) if known.rule != rule.id() || known.proof.values("sub") != proof.values("sub") => {
            return Err(Rejected::new(
                RejectedCode::Conflict,
                "this public key has already joined with another rule or subject",
            ));
        }
        Some(known) => {
            generation_of(draft, known.subject)?;
            draft.ids.push(known.id());
            match known.proof.claims == proof.claims {
                true => draft.put_quiet(&Ephemeral { proof, expires_ms, authority, knows, ..known }),
                false => draft.emit(Event::EphemeralPut(Ephemeral { proof, expires_ms, authority, knows, ..known })),
            }
            return Ok(());
        }
        None => {}
    }
    if draft.state.count_of::<Ephemeral>(rule.id()) >= EPHEMERALS_MAX {
        let message = format!("limit reached: at most {EPHEMERALS_MAX} identities for one join rule");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    let subject = Some(subject_for(draft, &rule, join));
    let (id, generation) = (draft.next_id(), generation_of(draft, subject)?);
    draft.emit(Event::EphemeralPut(Ephemeral {
        id: Some(id),
        rule: rule.id(),
        key_sha256: join.key_sha256.clone(),
        name: join.name.clone(),
        subject,
        generation,
        proof,
        joined_ms: draft.now_ms(),
        expires_ms,
        authority,
        knows,
    }));
    draft.ids.push(id);
    Ok(())
}

/// The rule, if it admits a token. It may have changed since the proposer checked that.
pub(crate) fn admitting(draft: &Draft, id: Id, proof: &Proof) -> Result<JoinRule, Rejected> {
    draft.need_broker()?;
    let rule = draft.state.by_id::<JoinRule>(id).ok_or_else(|| not_found("join rule", id))?;
    if rule.is_void(draft.state) {
        let message = "the join rule was invalidated by a restore: an administrator must apply it again";
        return Err(Rejected::new(RejectedCode::Forbidden, message));
    }
    if !rule.admits(proof) {
        return Err(Rejected::new(RejectedCode::Forbidden, "the token does not match the join rule"));
    }
    Ok(rule)
}

/// The rule's workload, or a new machine in its group.
fn subject_for(draft: &mut Draft, rule: &JoinRule, join: &Join) -> Subject {
    let (id, enrolled_ms) = (draft.next_id(), draft.now_ms());
    let (name, key_sha256) = (join.name.clone(), join.key_sha256.clone());
    match rule.kind() {
        EnrolKind::Connector => {
            let row = Connector { id: Some(id), name, key_sha256, generation: 1, enrolled_ms, ..Connector::default() };
            draft.emit(Event::ConnectorPut(Connector { group: Some(rule.target), ephemeral: true, ..row }));
            Subject::Connector(id)
        }
        EnrolKind::Portal => {
            let row = Portal { id: Some(id), name, key_sha256, generation: 1, enrolled_ms, ..Portal::default() };
            draft.emit(Event::PortalPut(Portal { group: rule.target, ..row }));
            Subject::Portal(id)
        }
        _ => Subject::Workload(rule.target),
    }
}

/// The generation of a subject that may get a certificate.
fn generation_of(draft: &Draft, subject: Option<Subject>) -> Result<u64, Rejected> {
    let enrolled = subject.and_then(|subject| draft.state.enrolled(subject)).filter(|enrolled| !enrolled.revoked);
    let kind = subject.map_or(EnrolKind::Unspecified, Subject::kind).as_str();
    let enrolled = enrolled.ok_or_else(|| Rejected::new(RejectedCode::Forbidden, format!("the {kind} was revoked")))?;
    enrol::not_held(draft, enrolled.id, enrolled.vouched_epoch)?;
    Ok(enrolled.generation)
}

pub(crate) fn leave(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    draft.need_broker()?;
    let identity = draft.state.by_id::<Ephemeral>(id).ok_or_else(|| not_found("ephemeral identity", id))?;
    // Leaving and joining again must not undo a revocation.
    generation_of(draft, identity.subject)?;
    end(draft, &identity);
    Ok(())
}

/// Removes those of the given identities and connectors that have ended.
pub(crate) fn remove_ended(draft: &mut Draft, ids: &[Id]) -> Result<(), Rejected> {
    draft.need_broker()?;
    let now_ms = draft.now_ms();
    for id in ids {
        if let Some(identity) = draft.state.by_id::<Ephemeral>(*id).filter(|row| row.has_ended(draft.state, now_ms)) {
            end(draft, &identity);
        }
        if draft.state.by_id::<Connector>(*id).is_some_and(|row| draft.state.is_abandoned(&row, now_ms)) {
            delete_machine(draft, Subject::Connector(*id));
        }
    }
    Ok(())
}

pub(crate) fn end(draft: &mut Draft, identity: &Ephemeral) {
    // The edge finds a workload's sessions by this name.
    let name = match identity.subject {
        Some(Subject::Workload(workload)) => Principal::Workload(workload).to_string(),
        _ => identity.name.clone(),
    };
    draft.emit(Event::Deleted(Deleted { table: Table::Ephemeral as u32, id: identity.id, name }));
    if let Some(machine) = identity.subject.filter(|subject| subject.kind() != EnrolKind::Workload) {
        delete_machine(draft, machine);
    }
}

fn delete_machine(draft: &mut Draft, machine: Subject) {
    if let Some(enrolled) = draft.state.enrolled(machine) {
        let table = machine.table() as u32;
        draft.emit(Event::Deleted(Deleted { table, id: Some(enrolled.id), name: enrolled.name }));
    }
}
