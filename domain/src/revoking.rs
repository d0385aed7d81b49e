//! Which changes take access away, and so get receipts of their enforcement.

use crate::State;
use crate::affected::Affected;
use crate::event::{Envelope, Event};
use crate::rows::User;
use crate::state::decoded;

/// Returns true if the events of one command may have taken access away. `reads_attributes` says whether any policy depends on
/// users' attributes.
pub fn revokes(state: &State, command: &[&Envelope], reads_attributes: bool) -> bool {
    let is_created = |id, envelope: &Envelope| id == envelope.id;
    // A sign-in replaces the previous one.
    let signs_in =
        |envelope: &&Envelope| matches!(&envelope.event, Some(Event::LoginPut(row)) if is_created(row.id, envelope));
    let takes_access = |envelope: &&Envelope| match &envelope.event {
        Some(Event::UserPut(user)) if is_created(user.id, envelope) => false,
        Some(Event::UserPut(user)) => envelope.before.as_deref().map(decoded::<User>).is_none_or(|old| {
            user.generation > old.generation
                || user.user_name != old.user_name
                || (reads_attributes && user.attributes != old.attributes)
        }),
        Some(Event::MembersChanged(change)) => {
            !change.removed.is_empty() || change.group.is_some_and(|group| state.denying(group).is_some())
        }
        Some(Event::DevicePut(device)) => device.revoked || device.disabled,
        Some(Event::TokenPut(token)) => token.revoked,
        Some(Event::AccessRequestPut(request)) => !is_created(request.id, envelope),
        Some(Event::LoginPut(_) | Event::DeviceFactsPut(_) | Event::EphemeralPut(_)) | None => false,
        Some(event) => match event.enrolled() {
            Some(row) => row.revoked,
            None => !Affected::by(state, [*envelope]).is_empty(),
        },
    };
    !command.iter().any(signs_in) && command.iter().any(takes_access)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Body;
    use crate::command::{ChangeGroup, DeleteUser, GroupFields, ReplaceUser, UserFields};
    use crate::testing::{Replica, user};

    #[test]
    fn leaving_revokes_and_joining_does_not() {
        let mut replica = Replica::new();
        let ann = replica.user("ann");
        let group = GroupFields { display_name: "staff".into(), ..GroupFields::default() };
        let id = replica.done(replica.directory(), Body::CreateGroup(group))[0];
        let replace = |fields| Body::ReplaceUser(ReplaceUser { id: ann, version: None, keeps_active: false, fields });
        let titled =
            |title: &str| replace(UserFields { attributes: format!(r#"{{"title":"{title}"}}"#), ..user("ann") });
        for (body, reads_attributes, expected) in [
            (Body::CreateUser(user("bob")), true, false),
            (Body::ChangeGroup(ChangeGroup { id, add: vec![ann], ..ChangeGroup::default() }), true, false),
            (Body::ChangeGroup(ChangeGroup { id, remove: vec![ann], ..ChangeGroup::default() }), false, true),
            (titled("a"), false, false),
            (titled("b"), true, true),
            (replace(UserFields { active: false, ..user("ann") }), false, true),
            (replace(user("ann")), false, false),
            (Body::DeleteUser(DeleteUser { id: ann, version: None }), false, true),
        ] {
            replica.changes = Default::default();
            replica.done(replica.directory(), body.clone());
            let events = Vec::from_iter(&replica.changes.events);
            assert_eq!(revokes(&replica.state, &events, reads_attributes), expected, "{body:?}");
        }
    }
}
