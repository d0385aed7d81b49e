//! Renaming and disabling groups and applications.

use crate::command::{AddUser, Apply, Invite, SetGroupRole};
use crate::decide::{BeginEpoch, Beyond};
use crate::name::Host;
use crate::policy::{self, Context, PolicyIndex, Principal, Request};
use crate::rows::{self, AdminRole, Transport};
use crate::segment::{Endpoint, SegmentIndex};
use crate::spec::{Edit, Key, Kind};
use crate::testing::{self, Replica, apply, group_objects, objects};
use crate::{Body, RejectedCode};

const CRM: &str =
    "{kind: Segment, name: crm, hosts: [crm.a.test], tcp: ['443'], connector_groups: [g], inclusive: true}";
const SALES: &str = "{kind: Policy, name: sales, allow: {groups: [sales], segments: [crm]}}";
const ALL: &str = "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}";

/// `ann` is in `sales`, which is a local group or a list.
fn company(is_local: bool) -> Replica {
    let mut replica = Replica::new();
    replica.done(replica.owner(), apply(group_objects()));
    if is_local {
        let invite = Invite { secret_sha256: vec![3; 32], life_ms: 3_600_000, ..Invite::default() };
        let add = AddUser { user_name: "ann".into(), groups: vec!["sales".into()], invite, ..Default::default() };
        replica.done(replica.owner(), Body::AddUser(add));
    } else {
        replica.user("ann");
        write(&mut replica, "{kind: Group, name: sales, users: [ann]}");
    }
    write(&mut replica, CRM);
    replica
}

#[track_caller]
fn write(replica: &mut Replica, text: &str) {
    replica.done(replica.owner(), apply(objects(text)));
}

fn body(edit: Edit) -> Body {
    Body::Apply(Apply { edits: vec![edit], ..Apply::default() })
}

#[track_caller]
fn edit(replica: &mut Replica, edit: Edit) {
    replica.done(replica.owner(), body(edit));
}

fn key(kind: Kind, name: &str) -> Key {
    Key { kind, name: name.to_owned() }
}

fn verdict(Replica { state, .. }: &Replica) -> &'static str {
    let request = Request {
        principal: Principal::User(state.user_named("ann").unwrap().id()),
        endpoint: Endpoint { host: Host::parse("crm.a.test").unwrap(), port: 443, transport: Transport::Tcp },
        context: Context::default(),
    };
    policy::decide(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request).reason.code()
}

#[test]
fn references_follow_a_rename() {
    for is_local in [false, true] {
        let mut replica = company(is_local);
        for text in [
            "{kind: Policy, name: p, allow: {groups: [sales], segments: [crm]}, \
             tests: [{groups: [sales], to: 'crm.a.test:443', allowed: true}]}",
            "{kind: PortalGroup, name: apps, hostname: apps.example.com}",
            "{kind: WebApplication, name: web, hostname: crm.example.com, portal_group: apps, segment: crm}",
            "{kind: Receiver, name: siem, address: 'siem.test:514', filter: {segments: [crm]}}",
        ] {
            write(&mut replica, text);
        }
        let before = policy::revision(&replica.state);
        edit(&mut replica, Edit::rename(Kind::Group, "Sales", "revenue"));
        for _ in 0..2 {
            write(&mut replica, &CRM.replace("name: crm", "name: shop, renamed_from: crm"));
        }
        let state = &replica.state;
        assert_eq!((verdict(&replica), policy::revision(state)), ("allowed", before + 2));
        let text = policy::text_now(state, &state.rows().next().unwrap(), |one, other| one == other);
        assert!(text.contains("\"revenue\"") && text.contains("\"shop\""), "{text}");
        assert_eq!(policy::check_expected(state, replica.now_ms).met, 1);
        assert_eq!(state.rows::<rows::WebApplication>().next().unwrap().spec.segment, "shop");
        assert_eq!(state.rows::<rows::Receiver>().next().unwrap().spec().filter.unwrap().segments, ["crm", "shop"]);
        assert_eq!(state.former_names("shop"), ["crm"]);
        assert!(state.at_revision(before).unwrap().group_named("sales").is_ok());
        edit(&mut replica, Edit::disable(Kind::Group, "revenue", true));
        assert_eq!(policy::check_expected(&replica.state, replica.now_ms).skipped.len(), 1);
    }
}

#[test]
fn a_rename_that_would_change_access_is_refused() {
    for text in [
        "{kind: Group, name: New}",
        "{kind: Policy, name: p, allow: {groups: [new]}}",
        "{kind: Policy, name: p, deny: {groups: [local/new]}}",
        "{kind: Policy, name: p, deny: {when: {attributes: {groups: [' SALES']}}}}",
        "{kind: Policy, name: p, allow: {users: [ann], when: {attributes: {groups: [new]}}}}",
        CRM.replace("inclusive: true", "owners: [new]").as_str(),
    ] {
        let mut replica = company(true);
        write(&mut replica, text);
        let rename = body(Edit::rename(Kind::Group, "sales", "new"));
        assert_eq!(replica.refused(replica.owner(), rename), RejectedCode::Conflict, "{text}");
    }
}

#[test]
fn a_disabled_group_grants_nothing_and_lifts_no_deny() {
    let attribute = r#"principal.hasTag("groups") && principal.getTag("groups")"#;
    let member = r#"principal in Group::"sales""#;
    for (effect, clause, condition, expected) in [
        ("permit", "when", member.to_owned(), "no_permit"),
        ("permit", "unless", member.to_owned(), "no_permit"),
        ("forbid", "when", member.to_owned(), "forbidden"),
        ("forbid", "unless", member.to_owned(), "forbidden"),
        ("permit", "when", format!(r#"{attribute}.contains("sales")"#), "no_permit"),
        ("forbid", "when", format!(r#"{attribute}.contains("sales")"#), "forbidden"),
        ("permit", "when", format!("{attribute}.isEmpty()"), "no_permit"),
    ] {
        let mut replica = company(true);
        if effect == "forbid" {
            write(&mut replica, ALL);
        }
        let cedar = format!("{effect}(principal is User, action, resource) {clause} {{ {condition} }};");
        write(&mut replica, &format!("{{kind: Policy, name: p, cedar: '{cedar}'}}"));
        let before = verdict(&replica);
        edit(&mut replica, Edit::disable(Kind::Group, "sales", true));
        write(&mut replica, "{kind: Group, name: sales, users: [ann]}");
        assert_eq!(verdict(&replica), expected, "{cedar}");
        write(&mut replica, "{kind: Group, name: sales, users: [ann], disabled: false}");
        assert_eq!(verdict(&replica), before, "{cedar}");
    }
}

#[test]
fn a_group_is_never_disabled_and_has_a_role() {
    let mut replica = company(true);
    let group = replica.state.group_named("sales").unwrap().id();
    let role = Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Admin as i32 });
    edit(&mut replica, Edit::disable(Kind::Group, "sales", true));
    replica.refused(replica.owner(), role.clone());
    edit(&mut replica, Edit::disable(Kind::Group, "sales", false));
    replica.done(replica.owner(), role);
    replica.refused(replica.owner(), body(Edit::disable(Kind::Group, "sales", true)));
}

#[test]
fn a_disabled_application_keeps_its_hosts_and_its_denies() {
    let mut replica = company(false);
    write(&mut replica, &CRM.replace("crm.a.test", "'*.a.test'").replace("crm", "wide"));
    write(&mut replica, &SALES.replace("crm", "wide"));
    assert_eq!(verdict(&replica), "allowed");
    edit(&mut replica, Edit::disable(Kind::Segment, "crm", true));
    write(&mut replica, CRM);
    assert_eq!(verdict(&replica), "application_disabled");
    edit(&mut replica, Edit::disable(Kind::Segment, "crm", false));
    edit(&mut replica, Edit::disable(Kind::Segment, "wide", true));
    assert_eq!(verdict(&replica), "no_permit");
    write(&mut replica, SALES);
    assert_eq!(verdict(&replica), "allowed");
    write(&mut replica, "{kind: Policy, name: no, deny: {segments: [wide]}}");
    assert_eq!(verdict(&replica), "forbidden");
}

#[test]
fn older_files_and_programs_enable_nothing_and_a_rollback_renames_back() {
    let mut replica = company(false);
    let crm = key(Kind::Segment, "crm");
    let id = replica.state.id_of(&crm);
    let restores = Some(policy::revision(&replica.state));
    edit(&mut replica, Edit { disabled: Some(true), ..Edit::rename(Kind::Segment, "crm", "shop") });
    let pruned = Apply { puts: objects(CRM), deletes: vec![key(Kind::Segment, "shop").into()], ..Apply::default() };
    assert_eq!(replica.refused(replica.owner(), Body::Apply(pruned.clone())), RejectedCode::Conflict);
    replica.done(replica.owner(), Body::Apply(Apply { restores, ..pruned }));
    assert_eq!((replica.state.id_of(&crm), verdict(&replica)), (id, "application_disabled"));

    let restores = Some(policy::revision(&replica.state));
    replica.done(replica.owner(), Body::Apply(Apply { deletes: vec![crm.into()], ..Apply::default() }));
    replica.done(replica.owner(), Body::Apply(Apply { puts: objects(CRM), restores, ..Apply::default() }));
    assert_eq!(verdict(&replica), "application_disabled");
}

#[test]
fn a_file_with_an_earlier_rename_does_not_replace_a_disabled_application() {
    let mut replica = company(false);
    edit(&mut replica, Edit::rename(Kind::Segment, "crm", "shop"));
    edit(&mut replica, Edit { disabled: Some(true), ..Edit::rename(Kind::Segment, "shop", "closed") });
    for names in ["name: shop, renamed_from: crm", "name: store, renamed_from: shop"] {
        let puts = objects(&CRM.replace("name: crm", names));
        let pruned = Apply { puts, deletes: vec![key(Kind::Segment, "closed").into()], ..Apply::default() };
        assert_eq!(replica.refused(replica.owner(), Body::Apply(pruned)), RejectedCode::Conflict, "{names}");
    }
    write(&mut replica, &CRM.replace("name: crm", "name: shop, renamed_from: closed"));
    assert_eq!(verdict(&replica), "application_disabled");
}

#[test]
fn a_receivers_filter_keeps_only_the_names_that_an_application_remembers() {
    let mut replica = company(false);
    write(&mut replica, "{kind: Receiver, name: siem, address: 'siem.test:514', filter: {segments: [other, crm]}}");
    let mut name = "crm".to_owned();
    for number in 0..20 {
        let new = format!("crm-{number}");
        edit(&mut replica, Edit::rename(Kind::Segment, &name, &new));
        name = new;
    }
    let listed = replica.state.rows::<rows::Receiver>().next().unwrap().spec().filter.unwrap().segments;
    assert_eq!((listed.len(), listed[0].as_str(), listed.last()), (12, "other", Some(&name)));
}

#[test]
fn a_restore_disables_again() {
    let mut replica = company(true);
    let keys = [key(Kind::Segment, "crm"), key(Kind::Group, "sales")];
    let disabled_objects = keys.iter().filter_map(|key| replica.state.id_of(key)).collect();
    let begin = BeginEpoch {
        cluster_id: testing::CLUSTER_ID,
        epoch: 2,
        broker: testing::broker_fields(8),
        owner_sha256: [4; 32],
        holds: false,
        beyond: Beyond { disabled_objects, ..Beyond::default() },
        sealing_key: Vec::new(),
    };
    replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).unwrap();
    assert!(keys.iter().all(|key| replica.state.is_disabled(key)));
}

#[test]
fn an_old_file_keeps_a_renamed_application_in_a_receivers_filter() {
    let file = "{kind: Receiver, name: siem, address: 'siem.test:514', filter: {segments: [crm]}}";
    let mut replica = company(false);
    write(&mut replica, file);
    edit(&mut replica, Edit::rename(Kind::Segment, "crm", "shop"));
    edit(&mut replica, Edit::rename(Kind::Segment, "shop", "store"));
    write(&mut replica, &CRM.replace("crm.a", "other.a"));
    for (listed, expected) in [("crm", "crm shop store"), ("store", "store"), ("hr", "hr"), ("crm", "crm")] {
        write(&mut replica, &file.replace("crm", listed));
        let filter = replica.state.rows::<rows::Receiver>().next().unwrap().spec().filter.unwrap();
        assert_eq!(filter.segments.join(" "), expected);
    }
}

#[test]
fn an_old_file_lifts_no_deny_from_a_renamed_object() {
    for (kind, field, old, successor) in [
        (Kind::Group, "groups", "sales", "{kind: Group, name: sales}".to_owned()),
        (Kind::Segment, "segments", "crm", CRM.replace("crm.a", "other.a")),
        (Kind::SegmentGroup, "segment_groups", "office", "{kind: SegmentGroup, name: office}".to_owned()),
    ] {
        let deny = |names: &str| format!("{{kind: Policy, name: d, deny: {{{field}: [{names}]}}}}");
        let mut replica = company(false);
        write(&mut replica, "{kind: SegmentGroup, name: office}");
        write(&mut replica, &CRM.replace("inclusive: true", "groups: [office]"));
        edit(&mut replica, Edit::rename(kind, old, "new"));
        write(&mut replica, &deny("new"));
        write(&mut replica, &deny(old));
        assert_eq!(verdict(&replica), "forbidden", "{old}");
        write(&mut replica, &successor);
        replica.propose(replica.owner(), apply(objects(&deny(old))));
        assert_eq!(verdict(&replica), "forbidden", "{old}");
        write(&mut replica, &deny(&format!("new, {old}")));
        write(&mut replica, &deny(old));
        assert!(kind == Kind::Group || verdict(&replica) == "no_permit", "{old}");
    }
}

#[test]
fn an_earlier_change_is_undone_after_its_application_group_was_renamed() {
    let group = "{kind: SegmentGroup, name: office}";
    let file = CRM.replace("inclusive: true", "groups: [office]")
        + "\n---\n{kind: Policy, name: p, allow: {groups: [sales], segment_groups: [office]}}";
    let mut replica = company(false);
    write(&mut replica, group);
    write(&mut replica, &file);
    let restores = Some(policy::revision(&replica.state));
    write(&mut replica, &file.replace("443", "80").replace("sales", "others"));
    edit(&mut replica, Edit::rename(Kind::SegmentGroup, "office", "hq"));
    write(&mut replica, group);
    replica.done(replica.owner(), Body::Apply(Apply { puts: objects(&file), restores, ..Apply::default() }));
    assert_eq!(verdict(&replica), "allowed");
    assert_eq!(replica.state.rows::<rows::Segment>().next().unwrap().spec(&replica.state).groups, ["hq"]);
}

#[test]
fn a_rollback_brings_back_a_deleted_local_group_with_its_members() {
    let mut replica = company(true);
    write(&mut replica, SALES);
    let number = policy::revision(&replica.state);
    edit(&mut replica, Edit::rename(Kind::Group, "sales", "revenue"));
    let deletes = vec![key(Kind::Group, "revenue").into()];
    replica.done(replica.owner(), Body::Apply(Apply { deletes, ..Apply::default() }));
    for (number, name) in [(number, "sales"), (number + 1, "revenue")] {
        let list = replica.state.at_revision(number).unwrap().group_named(name).unwrap();
        assert_eq!((list.is_kept, list.users[0].name.as_str()), (true, "ann"));
    }
    let puts = objects("{kind: Group, name: revenue, users: [ann]}");
    replica.done(replica.owner(), Body::Apply(Apply { puts, restores: Some(number + 1), ..Apply::default() }));
    assert_eq!(verdict(&replica), "allowed");
}
