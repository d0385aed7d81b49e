//! Renaming, disabling and deleting with dependents, as parts of `apply`.

use axum::http::StatusCode;
use selvedge_api::config::{ApplyRequest, ObjectChange};
use selvedge_domain::dependents::Deletion;
use selvedge_domain::rows::Transition;
use selvedge_domain::spec::Kind;
use selvedge_domain::{State, policy};

use super::objects::{all, of_kind};
use crate::Problem;

/// Adds the changes that `with_dependents` asks for.
pub(super) fn add_dependents(state: &State, request: &mut ApplyRequest) -> Result<(), Problem> {
    if !request.with_dependents {
        return Ok(());
    }
    let is_alone = request.objects.is_empty() && request.edits.is_empty() && !request.prune;
    let key = match &request.deletes[..] {
        [key] if is_alone && matches!(key.kind, Kind::Group | Kind::Segment | Kind::SegmentGroup) => key,
        _ => {
            let why = "`with_dependents` deletes one group, application or application group, without other changes";
            return Err(Problem::invalid(why));
        }
    };
    let mut objects = all(state);
    // Twins are told apart by the local one's qualified name.
    if key.kind == Kind::Group && state.editable_groups(&key.name).len() > 1 {
        objects.extend(of_kind(state, Some(Kind::Group)));
    }
    let deletion = Deletion::plan(&objects, key);
    if let Some(why) = deletion.refusal() {
        return Err(Problem::new(StatusCode::CONFLICT, "in_use", "the object is in use", why));
    }
    if let Some(wider) = deletion.wider.first().filter(|_| !request.confirm_deletes) {
        let why = format!("without `{}`, everybody with access to `{wider}` could reach its hosts", key.name);
        let title = "the deletion must be confirmed with `confirm_deletes`";
        return Err(Problem::new(StatusCode::CONFLICT, "unconfirmed", title, why));
    }
    request.objects = deletion.changed;
    request.deletes = deletion.deletes;
    request.expect_revision.get_or_insert(policy::revision(state));
    Ok(())
}

/// Says so if a change renamed, disabled or enabled its object.
pub(super) fn described(change: ObjectChange, transition: Option<Transition>) -> ObjectChange {
    let Some(Transition { name, former_name, disabled }) = transition else { return change };
    let verb = match disabled {
        Some(true) => "disabled",
        Some(false) => "enabled",
        None => "renamed",
    };
    ObjectChange { name, former_name, change: verb.to_owned(), ..change }
}
