//! Reports team leads who were deleted or whose invitation no longer works, and applications that stop working with a disabled one.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::State;
use selvedge_domain::policy::{is_there, name_now};
use selvedge_domain::rows::{Account, Delegation, PortRange, Reference, Segment, User};
use selvedge_domain::spec::Object;
use selvedge_domain::state::Table;

/// Most applications that one warning names.
const ALIASES_NAMED_MAX: usize = 10;

pub(crate) fn findings(state: &State) -> Vec<Finding> {
    let finding = |row: Delegation| {
        let lead = row.leads.iter().find(|lead| !is_there(state, lead))?;
        Some(Finding::new(FindingKind::LeadDeleted, Subject::Named(&row.name), deleted(state, &row, lead), cure(&row)))
    };
    state.rows::<Delegation>().filter_map(finding).collect()
}

/// Warnings for a transaction that has written `objects`.
pub fn warnings(before: &State, after: &State, objects: &[&Object]) -> Vec<String> {
    let mut warnings = possible_aliases(before, after);
    for row in after.rows::<Delegation>() {
        let is_written = objects.iter().any(|object| matches!(object, Object::Delegation(it) if it.name == row.name));
        let gone = row.leads.iter().filter(|lead| !is_there(after, lead) && (is_written || is_there(before, lead)));
        warnings.extend(gone.map(|lead| format!("{}: {}", deleted(before, &row, lead), cure(&row))));
        warnings.extend(row.leads.iter().filter(|_| is_written).filter_map(|lead| renamed(after, &row, lead)));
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

/// Warns if somebody else has the name under which a lead is listed.
fn renamed(state: &State, delegation: &Delegation, lead: &Reference) -> Option<String> {
    let kind = lead.holder_kind()?;
    let holder = state.living_holder(kind, &lead.name)?;
    (Some(holder) != lead.id && is_there(state, lead)).then(|| {
        let (written, current, other) = (&lead.name, name_now(state, lead), state.exact_name(kind, holder));
        format!(
            "delegation `{}`: `{written}` still means the lead who is now called `{current}`: for its new holder, write `{other}`",
            delegation.name
        )
    })
}

fn cure(delegation: &Delegation) -> String {
    format!(
        "name the leads with `selvedge delegation set {}`, or settle a successor with `selvedge name settle`",
        delegation.name
    )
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

/// Warns when a delegated application is disabled, but others on its ports are not. Only connectors know whether those
/// lead to the same server.
fn possible_aliases(before: &State, after: &State) -> Vec<String> {
    if after.count(Table::Delegation) == 0 {
        return Vec::new();
    }
    let is_blocked = |segment: &Segment| segment.disabled && !segment.disabled_by_lead;
    let segments = Vec::from_iter(after.rows::<Segment>());
    let mut warnings = Vec::new();
    for delegation in after.rows::<Delegation>() {
        let team = || segments.iter().filter(|it| it.groups.contains(&delegation.segment_group));
        let open = || team().filter(|it| !is_blocked(it));
        for segment in team().filter(|it| is_blocked(it)) {
            if !before.by_id::<Segment>(segment.id()).is_some_and(|old| is_blocked(&old)) {
                warnings.extend(alias_warning(segment, open()));
            }
        }
    }
    warnings
}

fn alias_warning<'a>(segment: &Segment, others: impl Iterator<Item = &'a Segment>) -> Option<String> {
    let is_shared = |range: &PortRange| {
        segment
            .ports
            .iter()
            .any(|it| it.transport == range.transport && it.first <= range.last && range.first <= it.last)
    };
    let mut aliases = others.filter(|other| other.ports.iter().any(is_shared));
    let names = Vec::from_iter(aliases.by_ref().take(ALIASES_NAMED_MAX).map(|it| format!("`{}`", it.name))).join(", ");
    let more = if aliases.next().is_some() { " and more" } else { "" };
    let (name, names) = (&segment.name, Some(names).filter(|names| !names.is_empty())?);
    Some(format!(
        "you are disabling the delegated application `{name}`: the team's others on its ports ({names}{more}) stop \
         working too if they have the same address"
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
    fn disabling_a_delegated_application_names_its_possible_aliases() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(group_objects()));
        let delegation = DELEGATION.replace("networks", "hosts: ['*.pay.test'], networks");
        let yaml = format!("{{kind: Group, name: leads}}\n---\n{{kind: Zone, name: pay.test}}\n---\n{delegation}");
        replica.done(replica.owner(), apply(objects(&yaml)));
        let segment = |name: &str, port: u16, disabled: bool| {
            format!(
                "{{kind: Segment, name: {name}, groups: [pay], hosts: [{name}.pay.test], tcp: ['{port}'], \
                 connector_groups: [g], disabled: {disabled}}}"
            )
        };
        for (yaml, aliases) in [
            (segment("a", 443, false), None),
            (segment("b", 443, false), None),
            (segment("c", 22, false), None),
            (segment("c", 22, true), None),
            (segment("b", 443, true), Some("`a`")),
            (segment("b", 443, true), None),
        ] {
            let warning = warned(&mut replica, Apply { puts: objects(&yaml), ..Apply::default() });
            assert_eq!(warning.split(['(', ')']).nth(1), aliases, "{yaml}");
        }
    }

    #[test]
    fn a_lead_whose_name_has_changed_hands_is_reported_and_can_be_replaced() {
        use selvedge_domain::command::ReplaceUser;

        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(group_objects()));
        let id = replica.user("ann");
        let put = |users: &str| {
            let yaml = DELEGATION.replace("groups: [leads]", &format!("users: [{users}]"));
            Apply { puts: objects(&yaml), ..Apply::default() }
        };
        assert_eq!(warned(&mut replica, put("ann")), "");
        let fields = selvedge_domain::testing::user("bea");
        replica.done(
            replica.directory(),
            Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields }),
        );
        let successor = replica.user("ann");
        assert!(
            warned(&mut replica, put("demo/ann")).contains("`demo/ann` still means the lead who is now called `bea`")
        );
        for users in [&format!("bea, ann#{successor}"), &format!("ann#{successor}"), "ann"] {
            assert_eq!(warned(&mut replica, put(users)), "");
        }
        let leads = replica.state.rows::<Delegation>().next().unwrap().leads;
        assert_eq!(Vec::from_iter(leads.iter().filter_map(|lead| lead.id)), [successor]);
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
