use std::collections::BTreeSet;

use proptest::prelude::{Strategy, any, proptest};
use selvedge_domain::Id;

use super::doubts::{Effect, Effects};
use super::guard::{Held, Hold, digest};
use super::{Plan, Step, Withheld};
use crate::attributes::Profile;
use crate::deleted::{Accounts, Expected};
use crate::listing::{Group, Listing, User};
use crate::stored::{Revision, Stored, StoredGroup, StoredUser};

fn user(id: &str, name: &str) -> User {
    User { id: id.to_owned(), user_name: name.to_owned(), active: true, ..User::default() }
}

fn group(id: &str, name: &str, users: &[u32]) -> Group {
    Group { id: id.to_owned(), name: name.to_owned(), selected: true, users: users.to_vec(), ..Group::default() }
}

/// Users `u0`, `u1` and so on, all in the group `staff`.
fn company(size: u32) -> Listing {
    let users = (0..size).map(|n| user(&format!("{n:03}"), &format!("u{n}"))).collect();
    Listing { users, groups: vec![group("s", "staff", &Vec::from_iter(0..size))], ..Listing::default() }
}

fn changes(stored: &Stored, listing: &Listing, withheld: &Withheld) -> Vec<String> {
    Plan::new(stored, listing, withheld).changes(&Step::ORDER).collect()
}

fn hold(stored: &Stored, listing: &Listing, accepted: &str) -> Option<Hold> {
    let plan = Plan::new(stored, listing, &Withheld::default());
    Some(Held::of(&plan, listing, "scope", accepted, &Effects::new())?.reasons.remove(0))
}

/// If the broker reports the same effect for every user, or does not answer.
fn held(stored: &Stored, listing: &Listing, effect: Option<Effect>) -> Option<Held> {
    let effects = (0..stored.users.len()).filter_map(|user| Some((user, effect?))).collect();
    Held::of(&Plan::new(stored, listing, &Withheld::default()), listing, "scope", "scope", &effects)
}

fn imported(listing: &Listing) -> Stored {
    applied(&Stored::default(), listing, usize::MAX)
}

/// Makes the first writes of a plan on a model of the cluster, in which names must always be unique.
fn applied(stored: &Stored, listing: &Listing, writes: usize) -> Stored {
    let plan = Plan::new(stored, listing, &Withheld::default());
    let Stored { mut users, mut groups, denied } = stored.clone();
    let mut group_rows = Vec::from_iter(0..plan.groups.len());
    let mut rows = Vec::from_iter(0..plan.users.len());
    let all = Step::ORDER.into_iter().flat_map(|step| plan.targets(step).into_iter().map(move |at| (step, at)));
    for (step, at) in all.take(writes) {
        let revision = Revision { id: Id::new(1, (users.len() + groups.len()) as u64), ..Revision::default() };
        let name = if step.is_about_user() { plan.users[at].name() } else { plan.groups[at].name() };
        let name = name.to_owned();
        match step {
            Step::Disable | Step::Enable => users[rows[at]].active = step == Step::Enable,
            Step::FreeUserName => users[at].name = plan.users[at].naming.aside.clone().unwrap(),
            Step::UpdateUser => users[at].name = name,
            Step::CreateUser => {
                let listed = plan.users[at].listed.unwrap();
                let profile = Profile::of_listed(listed);
                rows[at] = users.len();
                users.push(StoredUser { revision, external_id: listed.id.clone(), name, active: false, profile });
            }
            Step::FreeGroupName => groups[at].name = plan.groups[at].naming.aside.clone().unwrap(),
            Step::RenameGroup => groups[at].name = name,
            Step::CreateGroup => {
                let external_id = plan.groups[at].listed.unwrap().id.clone();
                group_rows[at] = groups.len();
                groups.push(StoredGroup { revision, external_id, name, members: Vec::new() });
            }
            Step::AddDeniedMembers | Step::AddMembers => {
                groups[group_rows[at]].members.extend(plan.groups[at].add.iter().map(|&user| rows[user]))
            }
            Step::RemoveMembers | Step::RemoveDeniedMembers => {
                groups[at].members.retain(|user| !plan.groups[at].remove.contains(user))
            }
        }
        assert_eq!(users.iter().map(|it| it.name.to_lowercase()).collect::<BTreeSet<_>>().len(), users.len());
        assert_eq!(groups.iter().map(|it| it.name.to_lowercase()).collect::<BTreeSet<_>>().len(), groups.len());
    }
    groups.iter_mut().for_each(|group| group.members.sort_unstable());
    Stored { users, groups, denied }
}

/// Two users in `staff`, with the permitted groups `a` and `b` and the denied groups `x` and `y`.
fn teams(members: [&[u32]; 4]) -> Listing {
    let mut listing = company(2);
    listing.groups.extend(["a", "b", "x", "y"].into_iter().zip(members).map(|(name, users)| group(name, name, users)));
    listing
}

fn imported_teams(members: [&[u32]; 4]) -> Stored {
    let mut stored = imported(&teams(members));
    stored.denied =
        stored.groups.iter().filter(|it| ["x", "y"].contains(&it.name.as_str())).map(|it| it.revision.id).collect();
    stored
}

#[test]
fn a_new_user_starts_active_unless_a_deny_may_be_missing() {
    let (stored, listing) = (Stored::default(), teams([&[0], &[], &[1], &[]]));
    let active = |plan: &Plan<'_>| [0, 1].map(|at| plan.starts_active(at));
    let mut plan = Plan::new(&stored, &listing, &Withheld::default());
    assert_eq!(active(&plan), [true, true]);
    let x = plan.groups.iter().position(|group| group.name() == "x");
    plan.mark_denied(|at| Some(at) == x);
    assert_eq!(active(&plan), [true, false]);
    assert!(plan.needs(Step::Enable, 1));
    plan.fail(Step::CreateGroup, &[0]);
    assert_eq!(active(&plan), [false, false]);
    let withheld = Withheld { activations: true, ..Withheld::default() };
    assert_eq!(active(&Plan::new(&stored, &listing, &withheld)), [false, false]);
}

#[test]
fn a_user_counts_as_deleted_only_if_the_source_is_known_to_be_the_same() {
    let stored = imported(&company(10));
    // Only `u0` is selected.
    for (existing, accepted, deleted) in [
        (0..10, "scope", 0),
        (0..1, "scope", 8),
        (1..2, "scope", 7),
        (10..20, "scope", 0),
        (0..6, "other", 3),
        (0..5, "other", 0),
        (0..6, "", 0),
    ] {
        let mut accounts = Accounts::default();
        existing.clone().for_each(|n| accounts.add(Some(format!("{n:03}")), ""));
        accounts.add(None, "U9");
        let mut listing = Listing { expected: Expected::new(&stored.users, "scope", accepted), ..company(1) };
        listing.find_deleted(&accounts);
        assert_eq!(listing.leaver_ids().len(), deleted, "{existing:?} {accepted}");
        assert_eq!(listing.warnings.len(), usize::from(deleted > 5));

        accounts.add(None, "");
        listing.deleted.clear();
        listing.find_deleted(&accounts);
        assert!(listing.leaver_ids().is_empty(), "an account without ID and name may be anybody's");
    }
}

#[test]
fn nesting_passes_through_cycles_and_unselected_groups() {
    let mut listing = company(3);
    listing.groups = vec![
        Group { groups: vec![0, 1], ..group("a", "outer", &[0]) },
        Group { groups: vec![0], selected: false, ..group("b", "inner", &[2]) },
    ];
    let stored = imported(&listing);
    assert_eq!(stored.groups.len(), 1);
    assert_eq!(stored.groups[0].members, [0, 2]);
}

#[test]
fn users_can_swap_names_and_a_namesake_inherits_nothing() {
    let listing = Listing { users: vec![user("000", "u1"), user("001", "u0"), user("new", "U2")], ..company(2) };
    let stored = applied(&imported(&company(3)), &listing, usize::MAX);
    let users: Vec<_> = stored.users.iter().map(|user| (user.name.as_str(), user.active)).collect();
    assert_eq!(users, [("u1", true), ("u0", true), ("u2 (former 1-3)", false), ("U2", true)]);
    assert_eq!(stored.groups[0].members, [0, 1, 2]);
}

#[test]
fn an_ambiguous_group_name_stays_with_its_holder_or_goes_to_nobody() {
    let mut listing = company(1);
    listing.groups.push(group("a", "Staff", &[]));
    let names = |stored: Stored| -> Vec<String> { stored.groups.into_iter().map(|group| group.name).collect() };
    assert_eq!(names(imported(&listing)), ["Staff (a)", "staff (s)"]);
    assert_eq!(names(applied(&imported(&company(1)), &listing, usize::MAX)), ["staff", "Staff (a)"]);
}

#[test]
fn nothing_is_adopted_by_name() {
    let mut stored = imported(&company(1));
    stored.users[0].external_id.clear();
    stored.groups[0].external_id.clear();
    let expected =
        ["create group `staff (s)`", "create user `u1`", "add `u1` to group `staff (s)`", "enable user `u1`"];
    assert_eq!(changes(&stored, &company(2), &Withheld::default()), expected);
    assert_eq!(Plan::new(&stored, &company(2), &Withheld::default()).warnings.len(), 2);
}

#[test]
fn a_failed_addition_cancels_only_its_users_activations() {
    let stored = imported(&company(2));
    let listing = Listing { groups: vec![group("s", "staff", &[]), group("d", "denied", &[0, 2])], ..company(4) };
    let mut plan = Plan::new(&stored, &listing, &Withheld::default());
    plan.fail(Step::CreateGroup, &[1]);
    let rest: Vec<_> = plan.changes(&[Step::AddMembers, Step::Enable]).collect();
    assert_eq!(rest, ["enable user `u3`"]);
}

#[test]
fn a_quarantined_user_is_not_written_until_their_groups_are_correct() {
    let mut stored = imported(&company(1));
    stored.users[0].revision.meta.quarantined = true;
    let listing = Listing { users: vec![user("000", "ann")], ..company(0) };
    assert_eq!(
        changes(&stored, &listing, &Withheld::default()),
        ["remove `ann` from group `staff`", "enable user `ann`"]
    );
    assert!(changes(&stored, &listing, &Withheld { removals: true, ..Withheld::default() }).is_empty());
}

#[test]
fn removing_more_than_five_and_more_than_a_tenth_is_held() {
    for (before, after, is_held) in [(6, 1, false), (7, 1, true), (60, 54, false), (59, 53, true)] {
        let stored = imported(&company(before));
        for listing in [company(after), Listing { users: company(before).users, ..company(after) }] {
            assert_eq!(hold(&stored, &listing, "scope").is_some(), is_held, "{before} to {after}");
            assert!(changes(&stored, &listing, &Withheld { removals: true, ..Withheld::default() }).is_empty());
        }
    }
}

#[test]
fn a_doubtful_listing_is_held_however_little_it_removes() {
    let stored = imported(&company(2));
    let with_groups = |groups| Listing { groups, ..company(2) };
    assert_eq!(hold(&stored, &company(0), "scope"), Some(Hold::Empty("users")));
    assert_eq!(hold(&stored, &with_groups(Vec::new()), "scope"), Some(Hold::Empty("groups")));
    assert_eq!(hold(&stored, &with_groups(company(0).groups), "scope"), Some(Hold::Empty("memberships")));
    assert_eq!(hold(&stored, &company(3), "other"), Some(Hold::Scope));
    assert_eq!(hold(&stored, &company(1), ""), Some(Hold::FirstRun));
    assert_eq!(hold(&stored, &company(3), ""), None);
}

#[test]
fn disabled_accounts_are_never_held_even_outside_the_selection() {
    let stored = imported(&company(20));
    let listing = Listing { disabled: company(20).users.into_iter().map(|user| user.id).collect(), ..company(1) };
    assert_eq!(hold(&stored, &listing, "scope"), None);
    assert_eq!(
        Plan::new(&stored, &listing, &Withheld { removals: true, ..Withheld::default() }).targets(Step::Disable).len(),
        20
    );
}

#[test]
fn a_confirmation_covers_the_scope_and_the_removals_but_survives_a_joiner() {
    let stored = imported(&company(9));
    let of = |listing: &Listing, scope: &str| digest(&Plan::new(&stored, listing, &Withheld::default()), scope, None);
    let mut listing = company(2);
    let confirmed = of(&listing, "scope");
    listing.users.push(user("new", "ann"));
    assert_eq!(of(&listing, "scope"), confirmed);
    assert_ne!(of(&listing, "other"), confirmed);
    assert_ne!(of(&company(1), "scope"), confirmed);
    listing.groups[0].users.pop();
    assert_ne!(of(&listing, "scope"), confirmed);
}

#[test]
fn a_held_group_neither_delays_a_deleted_user_nor_needs_another_confirmation() {
    let stored = imported(&company(9));
    let listings = [9, 8].map(|size| Listing {
        users: company(size).users,
        groups: vec![group("s", "staff", &[0, size - 1, 7])],
        ..Listing::default()
    });
    let held = held(&stored, &listings[1], None).unwrap();
    assert_eq!(
        changes(&stored, &listings[1], held.proceeds_without().unwrap()),
        ["disable user `u8` (no longer listed)"]
    );
    let [before, after] =
        listings.each_ref().map(|it| digest(&Plan::new(&stored, it, &Withheld::default()), "scope", Some(&held)));
    assert_eq!(before, after);
}

#[test]
fn a_user_joins_denied_groups_first_and_leaves_them_last_and_gains_nothing_after_a_failure() {
    let stored = imported_teams([&[0], &[], &[0], &[]]);
    let mut listing = teams([&[], &[0], &[], &[0]]);
    listing.users[0].attributes.push(("title".into(), "lead".into()));
    let expected = [
        "add `u0` to group `y`",
        "update user `u0`",
        "add `u0` to group `b`",
        "remove `u0` from group `a`",
        "remove `u0` from group `x`",
    ];
    assert_eq!(changes(&stored, &listing, &Withheld::default()), expected);
    for step in [Step::AddDeniedMembers, Step::UpdateUser, Step::AddMembers] {
        let mut plan = Plan::new(&stored, &listing, &Withheld::default());
        plan.fail(step, &plan.targets(step));
        let later: Vec<_> = Step::ORDER.into_iter().skip_while(|it| *it != step).skip(1).collect();
        assert_eq!(Vec::from_iter(plan.changes(&later)), ["remove `u0` from group `a`"], "{step:?}");
    }
}

#[test]
fn a_failed_rename_keeps_the_groups_joiners_inactive() {
    let stored = imported(&company(1));
    let listing = Listing { groups: vec![group("s", "denied", &[0, 1])], ..company(2) };
    let mut plan = Plan::new(&stored, &listing, &Withheld::default());
    plan.fail(Step::RenameGroup, &[0]);
    assert_eq!(plan.changes(&[Step::AddMembers, Step::Enable]).count(), 0);
}

#[test]
fn the_members_of_a_group_that_cannot_be_created_only_lose_access() {
    let mut stored = imported_teams([&[0], &[], &[0], &[]]);
    for name in ["temps", "temps (t)"] {
        stored.groups.push(StoredGroup { name: name.into(), external_id: String::new(), ..stored.groups[1].clone() });
    }
    let mut listing = teams([&[], &[0, 1], &[], &[0]]);
    listing.groups.push(group("t", "temps", &[0]));
    let expected = ["add `u0` to group `y`", "add `u1` to group `b`", "remove `u0` from group `a`"];
    assert_eq!(changes(&stored, &listing, &Withheld::default()), expected);
}

#[test]
fn a_missing_member_holds_only_the_removals_from_its_denied_groups() {
    let stored = imported_teams([&[0], &[], &[0], &[1]]);
    let mut listing = teams([&[]; 4]);
    listing.groups[1].missing_member = Some("cn=old".into());
    assert_eq!(hold(&stored, &listing, "scope"), None);
    listing.groups[3].groups.push(1);
    let held = held(&stored, &listing, None).unwrap();
    assert_eq!(held.reasons, [Hold::MissingMember { group: "x".into(), member: "cn=old".into() }]);
    assert_eq!(
        changes(&stored, &listing, held.proceeds_without().unwrap()),
        ["remove `u0` from group `a`", "remove `u1` from group `y`"]
    );
    let plan = Plan::new(&stored, &listing, &Withheld::default());
    assert_eq!(Vec::from_iter(held.pending(&plan)), ["remove `u0` from group `x`"]);
    let with_other_scope = Held::of(&plan, &listing, "scope", "other", &Effects::new()).unwrap();
    assert_eq!(Vec::from_iter(with_other_scope.warnings()), [held.message()]);
    let of = |stored: &Stored| digest(&Plan::new(stored, &listing, &Withheld::default()), "scope", Some(&held));
    assert_eq!(of(&stored), of(&imported_teams([&[], &[], &[0], &[]])), "the next run holds the same plan");
    assert_ne!(of(&stored), of(&imported_teams([&[], &[], &[0, 1], &[]])));
    listing.users[0].active = false;
    assert_eq!(hold(&stored, &listing, "scope").as_ref(), held.reasons.first());
}

#[test]
fn a_vanished_group_is_held_if_that_may_give_access() {
    let stored = imported_teams([&[0], &[1], &[0], &[]]);
    let mut listing = teams([&[], &[1], &[0], &[]]);
    listing.groups.retain(|group| group.name != "x");
    listing.users.push(user("new", "cat"));
    for effect in [Some(Effect::Gain), Some(Effect::Nothing), None] {
        let held = held(&stored, &listing, effect).unwrap();
        assert_eq!(held.reasons, [Hold::VanishedGroup("x".into())]);
        let expected = ["create user `cat`", "remove `u0` from group `a`"];
        assert_eq!(changes(&stored, &listing, held.proceeds_without().unwrap()), expected);
    }
    let mut listing = teams([&[0], &[1], &[0], &[]]);
    listing.groups.retain(|group| group.name != "b");
    assert!(held(&stored, &listing, Some(Effect::Loss)).is_none() && held(&stored, &listing, None).is_none());
}

#[test]
fn a_vanished_attribute_is_held_if_that_may_give_access() {
    let titled = |users: usize| {
        let mut listing = company(2);
        listing.users.iter_mut().take(users).for_each(|user| user.attributes.push(("title".into(), "temp".into())));
        listing
    };
    let stored = imported(&titled(2));
    assert!(held(&stored, &titled(1), Some(Effect::Gain)).is_none(), "one user's change is no mistake");
    assert!(held(&stored, &titled(0), Some(Effect::Loss)).is_none());
    let held = held(&stored, &company(3), Some(Effect::Gain)).unwrap();
    assert_eq!(held.reasons, [Hold::VanishedAttribute("title")]);
    assert_eq!(
        changes(&stored, &company(3), held.proceeds_without().unwrap()),
        ["create user `u2`", "add `u2` to group `staff`"]
    );
}

#[test]
fn a_large_loss_is_held_for_its_group_alone_and_only_if_it_has_an_effect() {
    let listing = |members: [&[u32]; 2]| Listing {
        groups: vec![group("a", "a", members[0]), group("b", "b", members[1])],
        ..company(6)
    };
    let (stored, listing) = (imported(&listing([&[0, 1, 2, 3, 4, 5], &[0, 1]])), listing([&[], &[0]]));
    assert!(held(&stored, &listing, Some(Effect::Nothing)).is_none());
    let held = held(&stored, &listing, Some(Effect::Loss)).unwrap();
    assert_eq!(changes(&stored, &listing, held.proceeds_without().unwrap()), ["remove `u1` from group `b`"]);
}

#[test]
fn an_unreadable_group_keeps_its_members_and_delays_no_other_loss() {
    let stored = imported_teams([&[0], &[0], &[0], &[]]);
    for (unreadable, gains) in [(1, &["add `u1` to group `b`"][..]), (3, &[])] {
        let mut listing = teams([&[0], &[1], &[0], &[]]);
        listing.groups[unreadable] =
            Group { users: Vec::new(), unreadable: Some("403".into()), ..listing.groups[unreadable].clone() };
        assert_eq!(changes(&stored, &listing, &Withheld::default()), [gains, &["remove `u0` from group `b`"]].concat());
    }
}

/// Listings with repeated IDs, contested names and cycles.
fn listings() -> impl Strategy<Value = Listing> {
    let names = || proptest::sample::select(vec!["a", "A", "b", "c", "d", "\u{e9}", "e\u{301}", "", "x\ny"]);
    let indices = || proptest::collection::vec(0..4_u32, 0..3);
    let users =
        (0..6_u8, names(), any::<bool>()).prop_map(|(id, name, active)| User { active, ..user(&id.to_string(), name) });
    let groups = (0..6_u8, names(), indices(), indices())
        .prop_map(|(id, name, users, groups)| Group { groups, ..group(&id.to_string(), name, &users) });
    (proptest::collection::vec(users, 4..7), proptest::collection::vec(groups, 4..6))
        .prop_map(|(users, groups)| Listing { users, groups, ..Listing::default() })
}

proptest! {
    #[test]
    fn one_run_repairs_an_interrupted_one(first in listings(), second in listings(), last in listings(), writes in 0..20_usize) {
        let interrupted = applied(&imported(&first), &second, writes);
        let stored = applied(&interrupted, &last, usize::MAX);
        assert_eq!(changes(&stored, &last, &Withheld::default()), Vec::<String>::new());
        for user in &stored.users {
            let entries = last.users.iter().filter(|it| it.id == user.external_id);
            assert_eq!(user.active, entries.map(|it| it.active).min() == Some(true), "{user:?}");
        }
    }
}
