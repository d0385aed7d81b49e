//! Deletes revoked machines and workloads.
//!
//! **Invariant:** deletion lifts no restriction. Certificates and enrolment secrets stay void, because they name an ID
//! that is never used again. A policy that bars a workload also bars a later one of the same name; one that permits it
//! does not permit the later one.

use crate::command::{Rejected, RejectedCode, Subject};
use crate::enrolled::Enrolled;
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::permission::Permission;
use crate::policy::{admits, excludes};
use crate::rows::{Placement, Policy};
use crate::state::{IndexKey, Shared, State};

use super::{Draft, access, invalid, reference};

pub(super) fn delete(draft: &mut Draft, subject: Option<Subject>) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let subject = subject.filter(|subject| !matches!(subject, Subject::Device(_) | Subject::Broker(_)));
    let subject =
        subject.ok_or_else(|| invalid("only connectors, gateways, agents, portals and workloads can be deleted"))?;
    let Enrolled { id, name, revoked, .. } = draft.state.enrolled(subject).ok_or_else(|| access::unknown(subject))?;
    if !revoked {
        return Err(in_use(format!("{} `{name}` is not revoked: revoke it first", subject.kind().as_str())));
    }
    draft.emit(Event::Deleted(Deleted { table: subject.table() as u32, id: Some(id), name: name.clone() }));
    if let Subject::Workload(_) = subject {
        check_has_no_addresses(draft.state, &name)?;
        check_policies(draft.state, id, &name)?;
        reference::deleted(draft, "Workload", id, None, &name);
    }
    Ok(())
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

/// A reference that both grants and removes access can neither pass to a later workload nor stay behind.
fn check_policies(state: &State, id: Id, name: &str) -> Result<(), Rejected> {
    for policy in state.sharing::<Policy>(&Shared::Named(id)) {
        let mut places = (0..policy.references.len()).filter(|at| policy.references[*at].id == Some(id));
        if places.any(|at| !excludes(&policy.template, at) && !admits(&policy.template, at)) {
            return Err(in_use(format!(
                "policy `{}` may both allow and deny workload `{name}`: remove the workload from it first",
                policy.name
            )));
        }
    }
    Ok(())
}

fn in_use(message: String) -> Rejected {
    Rejected::new(RejectedCode::InUse, message)
}
