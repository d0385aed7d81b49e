//! Only an explicit word loosens a restriction, and shutting somebody out ends everything that acts for them.

use std::collections::BTreeSet;

use selvedge_domain::command::{Apply, ChangeGroup, DeleteGroup, GroupFields, HolderPair, SetEndDate, SettleNames};
use selvedge_domain::credential::CredentialKind;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{Delegation, Group, Transport, User};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::spec::{self, Key, Kind};
use selvedge_domain::testing::{self, Replica};
use selvedge_domain::{Body, Envelope, Id, Permission, State, audit};
use serde_json::Value;
use utoipa::ToSchema;

use crate::lifecycle::Allowed;
use crate::model::{Credential, Model};
use crate::steps::Step;
use crate::world::compiled;

/// Each object with `FIELDS` in the place of its restrictions, and each of those with a strict and a loose value.
const RESTRICTIONS: [(&str, &[[&str; 3]]); 7] = [
    (
        "{kind: Organisation, name: acme FIELDS}",
        &[["approve_devices", "true", "false"], ["login_life_s", "3600", "604800"]],
    ),
    (
        "{kind: Directory, name: sso, issuer: 'https://sso.test', client_id: c FIELDS}",
        &[["login_life_s", "3600", "604800"], ["enrol", "never", "browser"]],
    ),
    ("{kind: PortalGroup, name: apps, hostname: apps.example.com FIELDS}", &[["login_life_s", "3600", "28800"]]),
    (
        "{kind: Segment, name: crm, hosts: [crm.test], tcp: ['443'], connector_groups: [g] FIELDS}",
        &[["idle_timeout_s", "60", "0"], ["absolute_timeout_s", "60", "0"]],
    ),
    ("{kind: Policy, name: visit, allow: {users: [ann]} FIELDS}", &[["expires", "'2099-01-01'", "never"]]),
    ("{kind: Group, name: guests, users: [ann] FIELDS}", &[["expires", "{ann: '2099-01-01'}", "{ann: never}"]]),
    (
        "{kind: JoinRule, name: ci, issuer: 'https://ci.test', audience: selvedge, claims: {sub: ci}, workload: bot FIELDS}",
        &[["life_s", "600", "3600"]],
    ),
];

/// Returns true for the name of a field that limits a time or requires an approval.
fn restricts(field: &str) -> bool {
    ["life", "expire", "timeout", "approve", "idle_ms", "absolute_ms"].iter().any(|word| field.contains(word))
}

/// After a step that names no restriction: a field of any row that allows more, or somebody whom a deleted group has let in.
pub fn violation(
    step: Step,
    [before, after]: [&State; 2],
    events: &[Envelope],
    allowed: [&Allowed; 2],
) -> Option<String> {
    if before.rows::<Group>().any(|group| after.group_head(group.id()).is_none()) && !matches!(step, Step::Rollback(_))
    {
        return allowed[1].difference(allowed[0]).next().map(|gain| format!("{gain:?} is allowed"));
    }
    matches!(step, Step::Rollback(_) | Step::Delete(..)).then_some(())?;
    let changes = audit::changes(Some(before), after, events);
    changes.iter().filter(|change| change.change == "changed").find_map(|change| {
        let is_deny =
            after.by_id::<selvedge_domain::rows::Policy>(change.id.parse().ok()?).is_some_and(|row| row.is_deny());
        let loosens = |(field, old): &(&String, &Value)| {
            let new = change.new.get(*field).unwrap_or(&Value::Null);
            let is_longer = |old: u64| old != 0 && new.as_u64().is_none_or(|new| new > old);
            restricts(field) && !is_deny && (old.as_u64().is_some_and(is_longer) || (**old == true && *new == false))
        };
        change
            .old
            .iter()
            .find(loosens)
            .map(|(field, _)| format!("{} `{}` has a looser `{field}`", change.kind, change.name))
    })
}

/// A credential that still works, although whoever answers for it is shut out.
pub fn survivor<'a>(state: &State, model: &'a Model) -> Option<&'a Credential> {
    let is_out = |id: Id| state.by_id::<User>(id).is_none_or(|user| !user.active || user.disabled || user.expired);
    model.credentials.iter().find(|credential| {
        let works = || crate::checks::works(state, credential);
        let is_leavers = credential.responsible.is_some_and(is_out);
        (credential.user.is_some_and(is_out) && works())
            || match credential.kind {
                // It can still read, to enable the only owner.
                CredentialKind::AdminToken => {
                    is_leavers && state.need(credential.actor.as_ref().unwrap(), Permission::Manage).is_ok()
                }
                CredentialKind::JoinToken | CredentialKind::Code | CredentialKind::Invitation => is_leavers && works(),
                CredentialKind::PortalToken => credential.user.is_none() && is_leavers && works(),
                // These belong to a directory, to the configuration or to another user.
                CredentialKind::ScimToken
                | CredentialKind::JoinRule
                | CredentialKind::Phone
                | CredentialKind::Login => false,
            }
    })
}

struct Office {
    replica: Replica,
    ann: Id,
}

impl Office {
    fn new(objects: &str) -> Self {
        let mut replica = Replica::new();
        let ann = replica.user("ann");
        replica.done(replica.owner(), testing::apply(testing::group_objects()));
        let mut office = Self { replica, ann };
        office.apply(objects, Apply::default());
        office
    }

    fn apply(&mut self, objects: &str, change: Apply) -> u64 {
        let puts = if objects.is_empty() { Vec::new() } else { compiled(objects.to_owned()) };
        self.replica.done(self.replica.owner(), Body::Apply(Apply { puts, ..change }));
        policy::revision(&self.replica.state)
    }

    /// Returns true if applying these objects makes no revision.
    fn has(&self, objects: &str) -> bool {
        let replica =
            Replica { state: self.replica.state.clone(), changes: Default::default(), now_ms: self.replica.now_ms };
        let mut copy = Self { replica, ann: self.ann };
        copy.apply(objects, Apply { loosens: true, ..Apply::default() }) == policy::revision(&self.replica.state)
    }

    fn allows_ann(&self) -> bool {
        let state = &self.replica.state;
        let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: Transport::Tcp };
        let request = Request { principal: Principal::User(self.ann), endpoint, context: Context::default() };
        policy::decide(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request).allowed
    }

    fn push_group(&mut self, members: Vec<Id>) -> Id {
        let fields = GroupFields { display_name: "contractors".into(), members, ..GroupFields::default() };
        self.replica.done(self.replica.directory(), Body::CreateGroup(fields))[0]
    }
}

fn deleting(kind: Kind, name: &str) -> Apply {
    Apply { deletes: vec![Key { kind, name: name.into() }.into()], ..Apply::default() }
}

#[test]
fn a_restriction_outlasts_a_file_that_omits_it_and_a_rollback() {
    for (object, fields) in RESTRICTIONS {
        for [field, strict, loose] in fields {
            let bare = object.replace(" FIELDS", "");
            let [strict, loose] =
                [strict, loose].map(|value| object.replace(" FIELDS", &format!(", {field}: {value}")));
            let mut office = Office::new(&bare);
            let restores = Some(policy::revision(&office.replica.state));
            office.apply(&strict, Apply::default());
            office.apply(&bare, Apply::default());
            assert!(office.has(&strict) && !office.has(&loose), "omitted: {strict}");
            office.apply(&loose, Apply { restores, ..Apply::default() });
            assert!(office.has(&strict), "rolled back: {strict}");

            office.apply(&loose, Apply::default());
            assert!(office.has(&loose), "written: {loose}");
            office.apply(&strict, Apply::default());
            office.apply(&bare, Apply { loosens: true, ..Apply::default() });
            assert!(office.has(&bare), "confirmed: {bare}");
        }
    }
}

#[test]
fn regions_identity_headers_and_omissions_from_records_go_only_with_a_confirmation() {
    let strict = "{kind: Region, name: eu, latitude: 1, longitude: 1, audit_boundary: eu}
---
{kind: ConnectorGroup, name: dc, region: eu}
---
{kind: Segment, name: crm, hosts: [crm.test], tcp: ['443'], connector_groups: [dc], regions: [eu]}
---
{kind: PortalGroup, name: apps, hostname: apps.example.com, region: eu}
---
{kind: WebApplication, name: crm, hostname: crm.example.com, portal_group: apps, segment: crm, identity_headers: {directories: [d], user: X-User}}
---
{kind: Segment, name: out, exit: true, tcp: ['443'], connector_groups: [dc], hide_destinations: true}
---
{kind: Receiver, name: lake, address: 'lake.test:6514', drop: [party.source], hash: [party.name]}";
    for field in [
        ", hide_destinations: true",
        ", drop: [party.source], hash: [party.name]",
        ", audit_boundary: eu",
        ", regions: [eu]",
        ", identity_headers: {directories: [d], user: X-User}",
    ] {
        let (mut office, bare) = (Office::new(strict), strict.replace(field, ""));
        office.apply(&bare, Apply::default());
        assert!(office.has(strict), "{field}");
        office.apply(&bare, Apply { loosens: true, ..Apply::default() });
        assert!(office.has(&bare), "{field}");
    }
}

#[test]
fn every_field_that_is_named_like_a_restriction_is_among_those() {
    let mut schemas = Vec::new();
    spec::Object::schemas(&mut schemas);
    let mut found = BTreeSet::new();
    for (kind, schema) in schemas {
        let fields = serde_json::to_value(schema).unwrap()["properties"].as_object().cloned().unwrap_or_default();
        found.extend(fields.keys().filter(|field| restricts(field)).map(|field| format!("{kind}.{field}")));
    }
    for (object, fields) in RESTRICTIONS {
        let kind = object.split([' ', ',']).nth(1).unwrap();
        fields.iter().for_each(|[field, ..]| _ = found.remove(&format!("{kind}.{field}")));
    }
    // The first two are parts of a rule or test, and omitting the last allows no tokens at all.
    assert_eq!(
        Vec::from_iter(found),
        ["Conditions.approved_within", "Expected.approved", "WebApplication.token_life_s"]
    );
}

#[test]
fn deleting_or_renaming_the_organisation_keeps_its_restrictions() {
    let mut office =
        Office::new("{kind: Organisation, name: acme, help: desk, approve_devices: true, login_life_s: 3600}");
    office.apply("", deleting(Kind::Organisation, "acme"));
    assert!(office.has("{kind: Organisation, name: acme, approve_devices: true, login_life_s: 3600}"));
    office.apply("{kind: Organisation, name: new}", deleting(Kind::Organisation, "acme"));
    assert!(office.replica.state.approves_devices());
    office.apply("", Apply { loosens: true, ..deleting(Kind::Organisation, "new") });
    assert!(office.replica.state.organisation().is_none());
}

#[test]
fn a_rollback_revives_no_membership_and_reappoints_no_lead() {
    let delegation = |users: &str| {
        format!(
            "{{kind: Delegation, name: team, segment_group: team, users: [{users}], networks: [10.1.0.0/16], connector_groups: [g]}}"
        )
    };
    let first = format!(
        "{{kind: SegmentGroup, name: team}}\n---\n{{kind: Group, name: guests, users: [ann]}}\n---\n{}",
        delegation("ann")
    );
    let mut office = Office::new(&first);
    let restores = Some(policy::revision(&office.replica.state));
    let expires_ms = office.replica.now_ms + 60_000;
    let date = SetEndDate { user: office.ann, group: Some("guests".into()), expires_ms, add: false };
    office.replica.done(office.replica.owner(), Body::SetEndDate(date));
    office.apply(&delegation(""), Apply::default());
    office.replica.now_ms += 120_000;
    for (loosens, expected) in [(false, 0), (true, 1)] {
        office.apply(&first, Apply { restores, loosens, ..Apply::default() });
        let state = &office.replica.state;
        let groups = state.group_ids_of(&state.by_id(office.ann).unwrap()).count();
        assert_eq!((groups, state.rows::<Delegation>().next().unwrap().leads.len()), (expected, expected));
    }
}

#[test]
fn a_rollback_brings_back_a_removed_grant_with_its_last_end_date() {
    let [group, policy] =
        ["{kind: Group, name: guests, users: [ann]}", "{kind: Policy, name: visit, allow: {groups: [guests]}}"];
    let first = format!("{group}\n---\n{policy}");
    let dated =
        first.replace("[ann]}", "[ann], expires: {ann: '2099-01-01'}}").replace("]}}", "]}, expires: '2099-01-01'}");
    let mut office = Office::new(&first);
    let restores = Some(policy::revision(&office.replica.state));
    office.apply(&dated, Apply::default());
    office.apply(&group.replace("ann", ""), deleting(Kind::Policy, "visit"));
    office.apply(&first, Apply { restores, ..Apply::default() });
    assert!(office.has(&dated));
}

#[test]
fn no_file_or_rollback_makes_a_denied_membership_end_sooner() {
    let [dated, permanent] = [", expires: {ann: '2099-01-01'}", ""]
        .map(|date| format!("{{kind: Group, name: contractors, users: [ann]{date}}}"));
    let mut office = Office::new(&format!("{dated}\n---\n{}", DENIES[0]));
    let restores = Some(policy::revision(&office.replica.state));
    office.apply(&permanent, Apply::default());
    office.apply(&dated, Apply { restores, ..Apply::default() });
    assert!(office.has(&permanent));
}

const OPEN: &str = "{kind: Segment, name: crm, hosts: [crm.test], tcp: ['443'], connector_groups: [g]}
---
{kind: Policy, name: all, allow: {users: [ann]}}";
const DENIES: [&str; 2] = [
    "{kind: Policy, name: stop, deny: {groups: [contractors]}}",
    "{kind: Policy, name: stop, deny: {when: {attributes: {groups: [contractors]}}}}",
];

#[test]
fn the_members_of_a_deleted_group_stay_denied_until_its_directory_removes_them() {
    for deny in DENIES {
        let mut office = Office::new(OPEN);
        let ann = office.ann;
        let id = office.push_group(vec![ann]);
        office.apply(deny, Apply::default());
        office.replica.done(office.replica.directory(), Body::DeleteGroup(DeleteGroup { id, version: None }));
        assert!(!office.allows_ann(), "{deny}");
        let id = office.push_group(Vec::new());
        assert!(!office.allows_ann(), "{deny}");
        assert_eq!(office.replica.state.former_member_notes().len(), 1, "{deny}");
        for change in [
            ChangeGroup { add: vec![ann], ..Default::default() },
            ChangeGroup { remove: vec![ann], ..Default::default() },
        ] {
            assert!(!office.allows_ann(), "{deny}");
            office.replica.done(office.replica.directory(), Body::ChangeGroup(ChangeGroup { id, ..change }));
        }
        assert!(office.allows_ann(), "{deny}");
    }
}

#[test]
fn a_member_who_moves_into_a_nested_group_stays_denied() {
    for deny in DENIES {
        let mut office = Office::new(OPEN);
        let ann = office.ann;
        let id = office.push_group(vec![ann]);
        office.apply(deny, Apply::default());
        for (has_nested_group, is_allowed) in [(true, false), (true, false), (false, true)] {
            let change = ChangeGroup { id, remove: vec![ann], has_nested_group, ..Default::default() };
            office.replica.done(office.replica.directory(), Body::ChangeGroup(change));
            assert_eq!(office.allows_ann(), is_allowed, "{deny}");
        }
    }
}

#[test]
fn a_member_whom_a_file_leaves_out_of_a_denied_group_stays_denied_until_released() {
    let without = "{kind: Group, name: contractors, users: []}";
    for deny in DENIES {
        for (objects, change) in [(without, Apply::default()), ("", deleting(Kind::Group, "contractors"))] {
            let start = format!("{OPEN}\n---\n{deny}\n---\n{}", without.replace("[]", "[ann]"));
            let mut confirmed = Office::new(&start);
            confirmed.apply(objects, Apply { loosens: true, ..change.clone() });
            assert!(confirmed.allows_ann(), "{deny}");

            let mut office = Office::new(&start);
            let earlier = office.replica.state.group_id_named("contractors").unwrap();
            office.apply(objects, change);
            assert!(!office.allows_ann(), "{deny}");
            if !objects.is_empty() {
                let mut repeated = Office::new(&start);
                [false, true]
                    .into_iter()
                    .for_each(|loosens| _ = repeated.apply(objects, Apply { loosens, ..Apply::default() }));
                assert!(repeated.allows_ann(), "{deny}");
            }
            let released = vec![HolderPair { earlier, later: office.ann }];
            office
                .replica
                .done(office.replica.owner(), Body::SettleNames(SettleNames { released, ..Default::default() }));
            assert!(office.allows_ann(), "{deny}");
        }
    }
}
