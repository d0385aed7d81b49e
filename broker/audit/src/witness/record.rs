//! The record of a change, made from its events alone.

use std::collections::BTreeSet;

use selvedge_domain::State;
use selvedge_domain::event::{Envelope, Event};
use selvedge_domain::rows::{Directory, EnrolKey, Suspension, Token, User};
use selvedge_domain::state::Table;

use crate::AdminChange;

const UPDATE_ADVANCE: &str = "update.advance";
const UPDATE_FAIL: &str = "update.fail";

/// Describes a command, unless it is a broker's own business.
pub(super) fn of(command: &[Envelope], state: &State) -> Option<AdminChange> {
    let first = command.first()?;
    if let Some((action, target)) = selvedge_domain::end_date::expiry_in(state, first).or_else(|| update_step(first)) {
        return Some(AdminChange {
            actor: format!("broker/{}", first.proposer),
            actor_name: state.broker(first.proposer).map(|broker| broker.name).unwrap_or_default(),
            action: action.to_owned(),
            target,
            outcome: "done".to_owned(),
            position: command.last()?.id,
            ..AdminChange::default()
        });
    }
    // The first revision only publishes what the cluster was created with.
    let changes_ca = |it: &Envelope| matches!(&it.event, Some(Event::CaPut(ca)) if ca.revision > 1);
    let local_action = match &first.event {
        Some(Event::TokenPut(token)) if token.id == first.id => Some("cluster.recover-owner"),
        Some(Event::TimeSet(_)) => Some("cluster.rewind-time"),
        _ if command.iter().any(changes_ca) => Some("ca.change"),
        _ => None,
    };
    if let Some(action) = local_action.filter(|_| first.actor == "broker") {
        return Some(AdminChange {
            actor: format!("broker/{}", first.proposer),
            action: action.to_owned(),
            outcome: "done".to_owned(),
            position: command.last()?.id,
            ..AdminChange::default()
        });
    }
    let login = command.iter().find_map(|envelope| match &envelope.event {
        Some(Event::LoginPut(login)) if login.id == envelope.id => login.user,
        _ => None,
    });
    let invited = match &first.event {
        Some(Event::AccountPut(account)) if first.actor == "broker" => account.id,
        _ => None,
    };
    let (kind, id) =
        login.or(invited).map_or((first.actor.as_str(), first.actor_id.unwrap_or_default()), |user| ("user", user));
    let actor_name = match kind {
        "token" => state.by_id::<Token>(id).map(|token| token.name),
        "directory" => state.by_id::<Directory>(id).map(|directory| directory.name),
        "enrolment" => state.by_id::<EnrolKey>(id).map(|key| key.name),
        "user" => state.by_id::<User>(id).map(|user| user.user_name),
        _ => return suspension(command, state),
    };
    let (action, target) = if login.is_some() { ("login".to_owned(), String::new()) } else { deed(command) };
    Some(AdminChange {
        actor: format!("{kind}/{id}"),
        actor_name: actor_name.unwrap_or_default(),
        action,
        target,
        outcome: "done".to_owned(),
        position: command.last()?.id,

        ..AdminChange::default()
    })
}

/// Describes a command that has carried out a shut-out.
fn suspension(command: &[Envelope], state: &State) -> Option<AdminChange> {
    let answer_in = |envelope: &Envelope| {
        let subject = match envelope.event.as_ref()? {
            Event::UserPut(user) if !user.is_enabled() => user.id(),
            Event::DevicePut(device) if device.disabled => device.id(),
            _ => return None,
        };
        let mut row = state.by_id::<Suspension>(subject)?;
        if row.answered_ms == envelope.time_ms { row.answers.pop() } else { None }
    };
    let shut_out = command.iter().find_map(answer_in)?.shut_out;
    Some(AdminChange { position: command.last()?.id, ..AdminChange::of_shut_out(&shut_out, state, "done") })
}

/// Returns true for an expiry or a step of a rollout. No request causes those, so the record made here is the original.
pub(super) fn is_automatic(change: &AdminChange) -> bool {
    change.action.ends_with(".expire") || [UPDATE_ADVANCE, UPDATE_FAIL].contains(&change.action.as_str())
}

/// The action and target of a step of a rollout.
fn update_step(first: &Envelope) -> Option<(&'static str, String)> {
    let Some(Event::UpdatePlanPut(plan)) = first.event.as_ref().filter(|_| first.actor == "broker") else {
        return None;
    };
    let has_failed = plan.failure.as_ref().is_some_and(|it| it.group == plan.group && it.at_ms == first.time_ms);
    Some((if has_failed { UPDATE_FAIL } else { UPDATE_ADVANCE }, plan.name.clone()))
}

/// The action and its target. Revocations are named as in the API, because a restore reads these records; anything else
/// is described by the names of its events.
fn deed(command: &[Envelope]) -> (String, String) {
    let events = || command.iter().filter_map(|envelope| envelope.event.as_ref());
    let revoked = events().find_map(|event| match event {
        Event::UserPut(row) if !row.is_enabled() => Some(("user.disable", format!("user/{}", row.id()))),
        Event::DevicePut(row) if row.disabled && !row.revoked => {
            Some(("device.disable", format!("device/{}", row.id())))
        }
        Event::Deleted(row) if row.table == Table::User as u32 => {
            Some(("user.delete", format!("user/{}", row.id.unwrap_or_default())))
        }
        Event::AccountPut(row) if row.invitation.is_some() && command[0].event.as_ref() == Some(event) => {
            Some(("user.reset", format!("user/{}", row.id())))
        }
        Event::UserPut(row)
            if matches!(command[0].event, Some(Event::AccountPut(_)))
                && events().any(|it| matches!(it, Event::SecretPut(secret) if secret.object == row.id())) =>
        {
            Some(("password.change", format!("user/{}", row.id())))
        }
        // Only a removal changes a user's own account and then raises their generation.
        Event::UserPut(row)
            if command[0].actor_id == row.id && matches!(command[0].event, Some(Event::AccountPut(_))) =>
        {
            Some(("passkey.remove", format!("user/{}", row.id())))
        }
        event => event.enrolled().filter(|row| row.revoked).map(|row| ("revoke", row.subject.to_string())),
    });
    if let Some((action, target)) = revoked {
        return (action.to_owned(), target);
    }
    let names: BTreeSet<&str> = events().map(Event::name).collect();
    (names.into_iter().collect::<Vec<_>>().join(" "), String::new())
}

#[cfg(test)]
mod tests {
    use selvedge_domain::Id;
    use selvedge_domain::rows::{Agent, Gateway, Portal};

    use super::*;

    #[test]
    fn the_revocation_of_any_machine_is_named_so_that_a_restore_finds_it() {
        let id = Some(Id::new(1, 5));
        for (event, target) in [
            (Event::GatewayPut(Gateway { id, revoked: true, ..Gateway::default() }), "gateway/1-5"),
            (Event::AgentPut(Agent { id, revoked: true, ..Agent::default() }), "agent/1-5"),
            (Event::PortalPut(Portal { id, revoked: true, ..Portal::default() }), "portal/1-5"),
        ] {
            let command = [Envelope { event: Some(event), ..Envelope::default() }];
            assert_eq!(deed(&command), ("revoke".to_owned(), target.to_owned()));
        }
    }
}
