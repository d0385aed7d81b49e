//! Removes a machine or device at its own request, and passes an agent's enforcement to its replacement.

use crate::command::{Rejected, RejectedCode, Retire, Subject};
use crate::decide::people::{access, login};
use crate::decide::{Draft, forbidden, invalid};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::rows::{Agent, Certificate, Device, Enforcement, Login, Mode};
use crate::state::{Shared, State, Table};

pub(crate) fn retire(draft: &mut Draft, retire: &Retire) -> Result<(), Rejected> {
    draft.need_broker()?;
    let subject = retire.subject.ok_or_else(|| invalid("the subject is missing"))?;
    let row = draft.state.enrolled(subject).ok_or_else(|| access::unknown(subject))?;
    // An administrator's decision stays visible.
    if row.revoked || draft.state.by_id::<Device>(row.id).is_some_and(|device| device.disabled) {
        return Err(forbidden());
    }
    // Other instances share a workload's row.
    if let Subject::Workload(_) = subject {
        if let Some(certificate) = draft.state.row::<Certificate>(retire.serial.as_bytes()) {
            draft.emit(Event::CertificatePut(Certificate { revoked: true, ..certificate }));
        }
        return Ok(());
    }
    if let Some(agent) = draft.state.by_id::<Agent>(row.id) {
        keep_enforcing(draft, &agent)?;
    }
    access::void(draft, subject)?;
    if let Subject::Device(id) = subject {
        for ended in draft.state.sharing::<Login>(&Shared::Owner(id)) {
            login::end(draft, &ended);
        }
    }
    draft.emit(Event::Deleted(Deleted { table: subject.table() as u32, id: Some(row.id), name: row.name }));
    Ok(())
}

/// Gives a new agent the lasting enforcement of the previous agent with its name and site. A revoked predecessor was
/// kept only for this, and is deleted.
pub(crate) fn inherit_enforcement(draft: &mut Draft, new: &Agent) {
    let agents = draft.state.sharing::<Agent>(&Shared::Owner(new.site));
    let old = agents.into_iter().filter(|old| old.name == new.name && old.id != new.id).max_by_key(|old| old.id());
    let Some(old) = old else { return };
    let Some(own) = lasting_enforcement(draft.state, old.id()) else { return };
    draft.emit(Event::EnforcementPut(Enforcement { id: new.id, ..own }));
    if old.revoked {
        draft.emit(Event::Deleted(Deleted { table: Table::Agent as u32, id: old.id, name: old.name }));
    }
}

/// An agent's own confirmed mode `enforce`, which outlasts its revocation.
pub(crate) fn lasting_enforcement(state: &State, agent: Id) -> Option<Enforcement> {
    state.by_id::<Enforcement>(agent).filter(|row| row.mode() == Mode::Enforce && row.until_ms == 0)
}

/// Passes an agent's own mode `enforce` to the agent that replaces it: only an administrator ends enforcement.
fn keep_enforcing(draft: &mut Draft, old: &Agent) -> Result<(), Rejected> {
    let own = draft.state.by_id::<Enforcement>(old.id()).filter(|row| row.at(draft.now_ms()) == Mode::Enforce);
    let Some(own) = own else { return Ok(()) };
    let replaces = |new: &Agent| new.id() > old.id() && !new.revoked && new.site == old.site && new.name == old.name;
    let Some(new) = draft.state.rows::<Agent>().filter(replaces).map(|new| new.id()).max() else {
        let cure = format!("selvedge agent mode inherit --host {}", old.name);
        let message = format!("this agent is set to `enforce`: an administrator must first run `{cure}`");
        return Err(Rejected::new(RejectedCode::Conflict, message));
    };
    if draft.state.by_id::<Enforcement>(new).is_none() {
        draft.emit(Event::EnforcementPut(Enforcement { id: Some(new), ..own }));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, Body, ConfirmMode, Revoke, SetMode};
    use crate::rows::EnrolKind;
    use crate::testing::{Replica, apply, enrol, key, objects};

    #[test]
    fn the_replacement_of_a_revoked_agent_enforces_from_the_start() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(objects("{kind: Site, name: dc}")));
        replica.done(replica.owner(), key(EnrolKind::Agent, "dc", 2));
        let old = replica.done(replica.enrolment(), enrol(EnrolKind::Agent, 1))[0];
        let enforce = SetMode { target: old, mode: Mode::Enforce as i32, trial_ms: 300_000 };
        replica.done(replica.owner(), Body::SetMode(enforce));
        replica.done(replica.owner(), Body::ConfirmMode(ConfirmMode { target: old }));
        replica.done(replica.owner(), Body::Revoke(Revoke { subject: Some(Subject::Agent(old)) }));
        let new = replica.done(replica.enrolment(), enrol(EnrolKind::Agent, 2))[0];
        assert_eq!(replica.state.by_id::<Enforcement>(new).unwrap().at(u64::MAX), Mode::Enforce);
        assert_eq!([Table::Agent, Table::Enforcement].map(|table| replica.state.count(table)), [1, 1]);
    }

    #[test]
    fn neither_leaving_nor_joining_again_ends_enforcement() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(objects("{kind: Site, name: dc}")));
        replica.done(replica.owner(), key(EnrolKind::Agent, "dc", 2));
        let old = replica.done(replica.enrolment(), enrol(EnrolKind::Agent, 1))[0];
        let enforce = SetMode { target: old, mode: Mode::Enforce as i32, trial_ms: 300_000 };
        replica.done(replica.owner(), Body::SetMode(enforce));
        let leave = || Body::Retire(Retire { serial: String::new(), subject: Some(Subject::Agent(old)) });
        assert_eq!(replica.refused(Actor::BROKER, leave()), RejectedCode::Conflict);
        let new = replica.done(replica.enrolment(), enrol(EnrolKind::Agent, 2))[0];
        replica.done(Actor::BROKER, leave());
        assert_eq!(replica.state.by_id::<Enforcement>(new).unwrap().at(replica.now_ms), Mode::Enforce);
    }
}
