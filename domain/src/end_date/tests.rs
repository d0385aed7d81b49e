use super::*;
use crate::Id;
use crate::command::{AddUser, CreateToken, DeleteUser, Disable, Disabled, Expire, Invite, RewindTime, SetEndDate};
use crate::decide::{BeginEpoch, Beyond};
use crate::name::Host;
use crate::policy::{self, Context, PolicyIndex, Principal, Request, TalkPolicies, Verdict};
use crate::rows::{AdminRole, Transport};
use crate::segment::{Endpoint, SegmentIndex};
use crate::testing::{CLUSTER_ID, Replica, apply, broker_fields, group_objects, objects, segment};
use crate::{Actor, Body, RejectedCode};

/// The end of 1970-01-01.
const END_MS: u64 = 86_400_000;
const GROUP: &str = "{kind: Group, name: temps, users: [ann], expires: {ann: 1970-01-01}}";
const PERMIT: &str = "{kind: Policy, name: p, allow: {groups: [temps]}, expires: 1970-01-01}";
const DENY: &str = "{kind: Policy, name: d, deny: {users: [ann]}, expires: 1970-01-01}";

fn company(is_local: bool) -> (Replica, Id) {
    let mut replica = Replica::new();
    let ann = if is_local { invite(&mut replica, "ann", false) } else { replica.user("ann") };
    replica.done(replica.owner(), apply([group_objects(), vec![segment("crm", "crm.test", "443")]].concat()));
    put(
        &mut replica,
        "{kind: Group, name: temps, users: [ann]}\n---\n{kind: Policy, name: p, allow: {groups: [temps]}}",
    );
    (replica, ann)
}

fn invite(replica: &mut Replica, name: &str, is_owner: bool) -> Id {
    let invite = Invite { secret_sha256: vec![3; 32], life_ms: 1_000, is_owner: Some(is_owner), by_mail: false };
    let add = AddUser { user_name: name.into(), groups: vec!["temps".into()], invite, ..AddUser::default() };
    replica.done(replica.owner(), Body::AddUser(add))[0]
}

/// Returns the warnings.
fn put(replica: &mut Replica, file: &str) -> String {
    let before = replica.state.clone();
    replica.done(replica.owner(), apply(objects(file)));
    warnings(&before, &replica.state).join("\n")
}

fn set(user: Id, expires_ms: u64) -> Body {
    Body::SetEndDate(SetEndDate { user, expires_ms, ..SetEndDate::default() })
}

fn verdict(state: &State, user: Id, now_ms: u64) -> Verdict {
    let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: Transport::Tcp };
    let request =
        Request { principal: Principal::User(user), endpoint, context: Context { now_ms, ..Context::default() } };
    policy::decide(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request)
}

/// Each kind of end date: the state before it was set, the replica, the user, and the action of its record.
fn cases() -> Vec<(State, Replica, Id, &'static str)> {
    let case = |(is_local, file, action): (bool, Option<&str>, &'static str)| {
        let (mut replica, ann) = company(is_local);
        let before = replica.state.clone();
        replica.done(replica.owner(), file.map_or(set(ann, END_MS), |file| apply(objects(file))));
        (before, replica, ann, action)
    };
    let all = [
        (false, None, "user.expire"),
        (false, Some(GROUP), "membership.expire"),
        (true, Some(GROUP), "membership.expire"),
        (false, Some(PERMIT), "policy.expire"),
    ];
    all.map(case).into()
}

#[test]
fn a_day_lasts_until_its_end_in_utc_and_a_time_needs_an_offset() {
    for date in ["1970-01-01", "1970-01-02T02:00:00+02:00", &text(END_MS)] {
        assert_eq!(parse(date).unwrap(), END_MS);
    }
    for wrong in ["", "03/04/2030", "2030-02-30", "2030-03-31T18:00", "1969-12-31", "9999-12-31"] {
        assert!(parse(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn access_ends_without_a_write_is_recorded_once_and_returns_with_the_clock() {
    for (_, mut replica, ann, action) in cases() {
        let last = verdict(&replica.state, ann, END_MS - 1);
        assert_eq!((last.allowed, last.good_until_ms), (true, END_MS), "{action}");
        assert!(!verdict(&replica.state, ann, END_MS).allowed, "{action}");

        let mut schedule = Schedule::default();
        assert!(schedule.due(&replica.state, END_MS - 1).is_empty());
        let id = schedule.due(&replica.state, END_MS)[0];
        let first = replica.changes.events.len();
        replica.now_ms = END_MS;
        replica.done(Actor::BROKER, Body::Expire(Expire { id }));
        assert_eq!(expiry_in(&replica.state, &replica.changes.events[first]).unwrap().0, action);
        assert!(schedule.due(&replica.state, END_MS).is_empty());

        replica.done(Actor::BROKER, Body::RewindTime(RewindTime { seen_ms: END_MS, from_ms: END_MS, to_ms: 5_000 }));
        assert!(verdict(&replica.state, ann, 5_000).allowed, "{action}");
        assert_eq!(schedule.due(&replica.state, END_MS), [id]);
    }
}

fn regroup(replica: &mut Replica, user: Id, group: &str, joins: bool) {
    let (add, remove) = if joins { (vec![group.into()], Vec::new()) } else { (Vec::new(), vec![group.into()]) };
    let change = Some(crate::command::UserChange::Groups(crate::command::GroupChanges { add, remove }));
    replica.done(replica.owner(), Body::ChangeUser(crate::command::ChangeUser { user, change }));
}

fn restore(replica: &mut Replica, beyond: Beyond) {
    let begin = BeginEpoch {
        cluster_id: CLUSTER_ID,
        epoch: 2,
        broker: broker_fields(8),
        owner_sha256: [10; 32],
        holds: false,
        beyond,
        sealing_key: Vec::new(),
    };
    replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).unwrap();
}

#[test]
fn a_removed_member_does_not_return_with_the_clock() {
    let (mut replica, ann) = company(true);
    put(&mut replica, GROUP);
    put(&mut replica, &GROUP.replace("temps", "admins"));
    regroup(&mut replica, ann, "admins", false);
    let group = replica.state.group_named("admins").unwrap().id();
    let role = crate::command::SetGroupRole { group, role: AdminRole::Admin as i32 };
    replica.done(replica.owner(), Body::SetGroupRole(role));
    replica.now_ms = END_MS;
    replica.done(Actor::BROKER, Body::Expire(Expire { id: ann }));
    regroup(&mut replica, ann, "temps", false);
    replica.done(Actor::BROKER, Body::RewindTime(RewindTime { seen_ms: END_MS, from_ms: END_MS, to_ms: 5_000 }));
    assert!(replica.state.by_id::<User>(ann).unwrap().groups.is_empty());

    let (mut replica, ann) = company(true);
    put(&mut replica, GROUP);
    let group = replica.state.group_named("temps").unwrap().id();
    let end_dates = vec![Saved { id: ann, group: Some(group), expires_ms: END_MS - 1 }];
    restore(&mut replica, Beyond { left: vec![(group, vec![ann])], end_dates, ..Beyond::default() });
    assert!(replica.state.by_id::<User>(ann).unwrap().membership_ends.is_empty());
}

#[test]
fn a_member_who_is_added_before_their_expiry_is_recorded_stays() {
    let (mut replica, ann) = company(true);
    put(&mut replica, GROUP);
    replica.now_ms = END_MS;
    regroup(&mut replica, ann, "temps", true);
    assert!(verdict(&replica.state, ann, END_MS).allowed);
}

#[test]
fn a_restore_shortens_a_denied_membership_only_if_it_also_grants() {
    for (subject, expected_ms) in [("groups: [temps]", END_MS), ("users: [ann]", 0)] {
        let (mut replica, ann) = company(false);
        put(&mut replica, &format!("{{kind: Policy, name: p, allow: {{{subject}}}}}"));
        put(&mut replica, "{kind: Policy, name: d, deny: {groups: [temps], segments: [crm]}}");
        let group = replica.state.group_named("temps").unwrap();
        let end_dates = vec![Saved { id: ann, group: group.id, expires_ms: END_MS }];
        restore(&mut replica, Beyond { end_dates, ..Beyond::default() });
        assert_eq!(replica.state.by_id::<User>(ann).unwrap().member_until_ms(group.number), expected_ms);
    }
}

#[test]
fn a_temporary_admin_neither_extends_their_role_nor_passes_it_on() {
    for group in [None, Some("temps".to_owned())] {
        let (mut replica, ann) = company(true);
        let temps = replica.state.group_named("temps").unwrap().id();
        let role = crate::command::SetGroupRole { group: temps, role: AdminRole::Admin as i32 };
        replica.done(replica.owner(), Body::SetGroupRole(role));
        let until =
            |expires_ms| Body::SetEndDate(SetEndDate { user: ann, group: group.clone(), expires_ms, add: false });
        replica.done(replica.owner(), until(END_MS));
        let id = Id::new(1, 9_999);
        let login = crate::rows::Login {
            id: Some(id),
            user: Some(ann),
            user_generation: 1,
            expires_ms: END_MS,
            ..Default::default()
        };
        replica.state.put(&login);
        let add = |group: &str| {
            let invite = Invite { secret_sha256: vec![4; 32], life_ms: 1_000, ..Invite::default() };
            Body::AddUser(AddUser { user_name: "bob".into(), groups: vec![group.into()], invite, ..AddUser::default() })
        };
        for body in [until(0), until(2 * END_MS), add("temps")] {
            assert_eq!(replica.refused(Actor::login(id), body), RejectedCode::Forbidden);
        }
        replica.done(Actor::login(id), add("sales"));
    }
}

#[test]
fn an_explanation_names_what_has_expired() {
    let advice =
        ["extend or remove the end date", "the membership expired", "the membership expired", "extend policy `p`"];
    for ((_, Replica { state, .. }, ann, _), advice) in cases().into_iter().zip(advice) {
        let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: Transport::Tcp };
        let context = Context { now_ms: END_MS, ..Context::default() };
        let request = Request { principal: Principal::User(ann), endpoint, context };
        let change =
            policy::explain(&state, &SegmentIndex::build(&state), &PolicyIndex::build(&state), &request).change;
        assert!(change.as_ref().is_some_and(|it| it.contains(advice)), "{change:?}");
    }
}

#[test]
fn applying_a_file_again_brings_nothing_back() {
    for (is_local, file) in [(false, GROUP), (true, GROUP), (false, PERMIT)] {
        let (mut replica, ann) = company(is_local);
        replica.now_ms = END_MS;
        put(&mut replica, file);
        let position = replica.state.position();
        put(&mut replica, file);
        assert_eq!(replica.state.position(), position);
        assert!(!verdict(&replica.state, ann, END_MS).allowed);
        put(&mut replica, &file.replace("1970", "1971"));
        assert!(verdict(&replica.state, ann, END_MS).allowed);
    }
}

#[test]
fn a_restore_keeps_whichever_date_allows_less() {
    let restored = |backup: &State, later: &State| {
        let begin = BeginEpoch {
            cluster_id: CLUSTER_ID,
            epoch: 2,
            broker: broker_fields(8),
            owner_sha256: [10; 32],
            holds: false,
            beyond: Beyond { end_dates: between(backup, later), ..Beyond::default() },
            sealing_key: Vec::new(),
        };
        let mut state = backup.clone();
        state.begin_epoch(2_000_000, &begin, &mut crate::Changes::default()).unwrap();
        state
    };
    for (undated, replica, ann, action) in cases() {
        for state in [restored(&undated, &replica.state), restored(&replica.state, &undated)] {
            assert!(verdict(&state, ann, END_MS - 1).allowed && !verdict(&state, ann, END_MS).allowed, "{action}");
        }
    }
    let (mut replica, ann) = company(false);
    put(&mut replica, DENY);
    let short = replica.state.clone();
    put(&mut replica, &DENY.replace("1970", "1971"));
    for state in [restored(&short, &replica.state), restored(&replica.state, &short)] {
        assert!(!verdict(&state, ann, END_MS).allowed);
    }
}

#[test]
fn neither_a_directory_nor_a_weaker_role_changes_a_date() {
    let (mut replica, ann) = company(false);
    let boss = invite(&mut replica, "boss", true);
    let [helpdesk, admin] = [AdminRole::Helpdesk, AdminRole::Admin].map(|role| {
        let secret_sha256 = vec![40 + role as u8; 32];
        let create = CreateToken { name: role.name().into(), role: role as i32, secret_sha256, ..Default::default() };
        Actor::token(replica.done(replica.owner(), Body::CreateToken(create))[0], 1)
    });
    replica.done(admin.clone(), set(ann, END_MS));
    for (actor, user) in [(replica.directory(), ann), (helpdesk.clone(), ann), (admin, boss)] {
        assert_eq!(replica.refused(actor, set(user, 2 * END_MS)), RejectedCode::Forbidden);
    }
    replica.done(replica.directory(), Body::DeleteUser(DeleteUser { id: ann, version: None }));
    replica.propose(helpdesk, Body::Disable(Disable { subject: Some(Disabled::User(ann)), disabled: false }));
    let again = replica.user("ann");
    assert!(replica.state.by_id::<User>(again).is_some_and(|user| user.is_enabled() && user.expires_ms == END_MS));
}

#[test]
fn lifted_denies_and_the_last_owner_are_warned_about() {
    let (mut replica, ann) = company(false);
    assert!(put(&mut replica, DENY).contains("lifts its deny"));
    assert!(!verdict(&replica.state, ann, END_MS - 1).allowed && verdict(&replica.state, ann, END_MS).allowed);
    put(&mut replica, "{kind: Policy, name: d, deny: {groups: [temps]}}");
    assert!(put(&mut replica, GROUP).contains("lifts the deny of policy `d` for ann"));
    let boss = invite(&mut replica, "boss", true);
    let before = replica.state.clone();
    replica.done(replica.owner(), set(boss, END_MS));
    assert!(warnings(&before, &replica.state)[0].starts_with("no owner can sign in after 1970-01-02"));
    assert!(replica.state.is_overdue(&replica.state.by_id(boss).unwrap(), END_MS));
}

#[test]
fn an_expired_permit_between_programs_still_guards_its_destination() {
    let mut replica = Replica::new();
    let db = replica.done(replica.owner(), apply(objects("{kind: Software, name: db, paths: [/bin/db]}")));
    put(&mut replica, "{kind: Policy, name: t, allow: {software: [db], to: [db]}, expires: 1970-01-01}");
    let policies = TalkPolicies::new(replica.state.rows());
    let [before, after] = [END_MS - 1, END_MS].map(|at_ms| policies.decide_at(&db, &db, Transport::Tcp, 1, at_ms));
    assert_eq!((before.allowed, after.allowed, after.guarding), (true, false, before.guarding));
}

#[test]
fn a_rule_covers_all_users_of_a_directory_and_no_others() {
    let (mut replica, ann) = company(false);
    let bob = invite(&mut replica, "bob", false);
    for (who, expected) in [("[Demo]", [true, false]), ("[local]", [false, true]), ("[demo], users: [bob]", [true; 2])]
    {
        put(&mut replica, &format!("{{kind: Policy, name: p, allow: {{directories: {who}}}}}"));
        assert_eq!([ann, bob].map(|user| verdict(&replica.state, user, 1).allowed), expected, "{who}");
    }
    let mistyped = apply(objects("{kind: Policy, name: d, deny: {directories: [dmeo]}}"));
    assert_eq!(replica.refused(replica.owner(), mistyped), RejectedCode::NotFound);
}
