//! Deletes revoked devices, machines and workloads.
//!
//! **Invariant:** deletion lifts no restriction. Certificates and enrolment secrets stay void, because they name an ID
//! that is never used again. A policy that bars a workload also bars a later one of the same name; one that permits it
//! does not permit the later one.

use super::join_rule;
use crate::command::{Rejected, RejectedCode, Subject};
use crate::decide::people::{access, login};
use crate::decide::register;
use crate::decide::{Draft, invalid};
use crate::enrolled::Enrolled;
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::permission::Permission;
use crate::rows::{Connector, EnrolKey, HolderKind, Login, Placement};
use crate::state::{IndexKey, Shared, State};

pub(crate) fn delete(draft: &mut Draft, subject: Option<Subject>) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let subject = subject.filter(|subject| !matches!(subject, Subject::Broker(_)));
    let subject = subject
        .ok_or_else(|| invalid("only devices, connectors, gateways, agents, portals and workloads can be deleted"))?;
    let Enrolled { id, name, revoked, .. } = draft.state.enrolled(subject).ok_or_else(|| access::unknown(subject))?;
    if !revoked {
        return Err(in_use(format!("{} `{name}` is not revoked: revoke it first", subject.kind().as_str())));
    }
    if let Subject::Connector(id) = subject {
        check_cannot_return(draft, id)?;
    }
    if let Subject::Device(_) = subject {
        for row in draft.state.sharing::<Login>(&Shared::Owner(id)) {
            login::end(draft, &row);
        }
    }
    if let Subject::Workload(_) = subject {
        register::give_up(draft, HolderKind::Workload, id, None);
    }
    draft.emit(Event::Deleted(Deleted { table: subject.table() as u32, id: Some(id), name: name.clone() }));
    if let Subject::Workload(_) = subject {
        check_has_no_addresses(draft.state, &name)?;
        join_rule::check_has_no_rule(draft.state, id, &name)?;
    }
    Ok(())
}

/// The machine of an ephemeral connector enrols again by itself once the cluster no longer knows it.
fn check_cannot_return(draft: &Draft, id: Id) -> Result<(), Rejected> {
    let Some(connector) = draft.state.by_id::<Connector>(id).filter(|row| row.ephemeral) else { return Ok(()) };
    let is_usable = |key: &EnrolKey| !key.revoked && key.uses < key.uses_max && draft.now_ms() < key.expires_ms;
    let may_be_its_own = |key: &EnrolKey| key.ephemeral && key.target == connector.group && key.id() < id;
    match draft.state.rows().filter(may_be_its_own).find(is_usable) {
        Some(key) => Err(in_use(format!(
            "connector `{}` could enrol again with join token `{}`: replace and revoke that token first",
            connector.name, key.name
        ))),
        None => Ok(()),
    }
}

/// A revoked workload keeps its addresses from counting as those of a larger network's workload. If its configuration
/// object stayed behind, the next `apply` would create a new workload there that is not revoked.
fn check_has_no_addresses(state: &State, name: &str) -> Result<(), Rejected> {
    match state.find::<Placement>(IndexKey::name(name)) {
        Some(_) => Err(in_use(format!(
            "workload `{name}` still blocks its addresses at a site: run `selvedge delete Workload {name}` first, and \
             remove it from your files"
        ))),
        None => Ok(()),
    }
}

fn in_use(message: String) -> Rejected {
    Rejected::new(RejectedCode::InUse, message)
}
