//! Reports team leads who were deleted or whose invitation no longer works, and denies that a lead may evade.

use selvedge_api::health::Finding;
use selvedge_domain::State;
use selvedge_domain::policy::{is_there, name_now};
use selvedge_domain::rows::{Account, Delegation, Policy, Reference, Segment, User};
use selvedge_domain::scope::Scope;
use selvedge_domain::spec::Object;
use selvedge_domain::state::{IndexKey, Table};

pub(super) fn findings(state: &State) -> Vec<Finding> {
    let finding = |row: Delegation| {
        let lead = row.leads.iter().find(|lead| !is_there(state, lead))?;
        Some(Finding::new("lead_deleted", row.name.clone(), deleted(state, &row, lead), cure(&row)))
    };
    state.rows::<Delegation>().filter_map(finding).collect()
}

/// Warnings for a transaction that has written `objects`.
pub(super) fn warnings(before: &State, after: &State, objects: &[&Object]) -> Vec<String> {
    let mut warnings = Vec::from_iter(objects.iter().filter_map(|object| deny_on_delegated(after, object)));
    for row in after.rows::<Delegation>() {
        let is_written = objects.iter().any(|object| matches!(object, Object::Delegation(it) if it.name == row.name));
        let gone = row.leads.iter().filter(|lead| !is_there(after, lead) && (is_written || is_there(before, lead)));
        warnings.extend(gone.map(|lead| format!("{}: {}", deleted(before, &row, lead), cure(&row))));
    }
    let may_appoint = objects.iter().any(|object| matches!(object, Object::Delegation(_) | Object::Group(_)));
    if may_appoint && after.count(Table::Delegation) > 0 {
        warnings.extend(after.rows::<Account>().filter_map(|account| voided_invitation(before, after, &account)));
    }
    warnings
}

fn deleted(state: &State, delegation: &Delegation, lead: &Reference) -> String {
    let kind = lead.kind.to_lowercase();
    format!("the deleted {kind} `{}` no longer leads delegation `{}`", name_now(state, lead), delegation.name)
}

fn cure(delegation: &Delegation) -> String {
    format!("remove the entry with `selvedge delegation set {}`, then name any replacement", delegation.name)
}

fn voided_invitation(before: &State, after: &State, account: &Account) -> Option<String> {
    let secret = &account.invitation.as_ref()?.secret_sha256;
    let name = after.by_id::<User>(account.id()).filter(|user| after.scope_of_user(user).is_some())?.user_name;
    let works = |state: &State| state.invited(secret, after.time_ms()).is_ok();
    (works(before) && !works(after)).then(|| {
        format!(
            "the invitation of `{name}` is not valid for a team lead: create a new link with \
             `selvedge user resend {name}`, and pass it on yourself"
        )
    })
}

/// A deny on one delegated application. Only connectors know whether the lead has another name for the same server.
fn deny_on_delegated(state: &State, object: &Object) -> Option<String> {
    let Object::Policy(written) = object else { return None };
    let row = state.find::<Policy>(IndexKey::name(&written.name)).filter(Policy::is_deny)?;
    let delegated = Scope::all(state);
    let mut segments = row.references.iter().filter_map(|it| state.by_id::<Segment>(it.id?));
    let name = segments.find(|segment| !segment.hosts.is_empty() && delegated.has_segment(segment))?.name;
    Some(format!(
        "policy `{}` names the delegated application `{name}`, whose lead may have another name for the same server: \
         to be sure, deny its application group or its address",
        written.name
    ))
}

#[cfg(test)]
mod tests {
    use selvedge_domain::Body;
    use selvedge_domain::command::{AddUser, Apply, Invite};
    use selvedge_domain::spec::{Key, Kind};
    use selvedge_domain::testing::{Replica, apply, group_objects, objects};

    use super::*;

    const DELEGATION: &str = "{kind: SegmentGroup, name: pay}\n---\n\
        {kind: Delegation, name: pay, segment_group: pay, groups: [leads], networks: [10.1.0.0/24], connector_groups: [g]}";

    fn warned(replica: &mut Replica, change: Apply) -> String {
        let before = replica.state.clone();
        replica.done(replica.owner(), Body::Apply(change.clone()));
        let written = Vec::from_iter(change.puts.iter().filter_map(|put| put.object.as_ref()));
        warnings(&before, &replica.state, &written).concat()
    }

    #[test]
    fn a_deny_on_one_delegated_name_is_reported() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(group_objects()));
        let delegation = DELEGATION.replace("networks", "hosts: [a.pay.test], networks");
        let yaml = format!(
            "{{kind: Group, name: leads}}\n---\n{{kind: Zone, name: pay.test}}\n---\n{delegation}\n---\n\
             {{kind: Segment, name: a, groups: [pay], hosts: [a.pay.test], tcp: ['443'], connector_groups: [g]}}"
        );
        replica.done(replica.owner(), apply(objects(&yaml)));
        for (target, is_reported) in [("segments: [a]", true), ("segment_groups: [pay]", false)] {
            let puts = objects(&format!("{{kind: Policy, name: p, deny: {{groups: [leads], {target}}}}}"));
            assert_eq!(warned(&mut replica, Apply { puts, ..Apply::default() }).contains("another name"), is_reported);
        }
    }

    #[test]
    fn a_voided_invitation_and_a_deleted_group_of_leads_are_reported() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(group_objects()));
        let invite = Invite { secret_sha256: vec![3; 32], life_ms: 3_600_000, is_owner: None, by_mail: true };
        let add =
            AddUser { user_name: "ann@example.com".into(), groups: vec!["leads".into()], invite, ..AddUser::default() };
        replica.done(replica.owner(), Body::AddUser(add));
        let put = |yaml: &str| Apply { puts: objects(yaml), ..Apply::default() };
        assert!(warned(&mut replica, put(DELEGATION)).contains("the invitation of `ann@example.com`"));

        let deletes = vec![Key { kind: Kind::Group, name: "leads".into() }.into()];
        assert!(warned(&mut replica, Apply { deletes, ..Apply::default() }).contains("the deleted group `leads`"));
        assert_eq!(warned(&mut replica, put("{kind: Group, name: leads}")), "");
        let listed = |state: &State| state.rows::<Delegation>().next().unwrap().spec(state).groups.len();
        assert_eq!((listed(&replica.state), findings(&replica.state).len()), (0, 1));
        assert_eq!(warned(&mut replica, put(DELEGATION)), "");
        assert_eq!((listed(&replica.state), findings(&replica.state).len()), (1, 0));
    }
}
