//! Sequences that have violated a property before.

use selvedge_domain::rows::AdminRole::{Admin, Owner};
use selvedge_domain::spec::Kind::Directory;

use crate::steps::Object::*;
use crate::steps::Place::*;
use crate::steps::Step::{self, *};
use crate::steps::Target::*;
use crate::world::World;

/// Counting the refused steps keeps a case from passing because nothing happened.
#[track_caller]
fn holds(refused: usize, steps: &[Step]) {
    let world = World::after(steps);
    assert!(world.violations.is_empty(), "{:?}", world.violations);
    assert_eq!(world.refused.len(), refused, "refused: {:?}", world.refused);
}

#[test]
fn a_deny_covers_a_renamed_user_and_whoever_takes_the_name() {
    holds(
        0,
        &[
            AddUser("ann", "", false),
            AddUser("bob", "", false),
            Apply(Deny("one", User("ann"))),
            RenameUser("local/ann", "lee"),
            RenameUser("local/bob", "ann"),
            Apply(Deny("one", User("ann"))),
            RenameUser("local/ann", "bob"),
            Apply(Provider("local", "one", true, 3_600)),
            SignIn("local/ann", Laptop, "sales"),
        ],
    );
}

#[test]
fn a_deny_that_loses_its_directory_covers_every_directory() {
    let start = [Apply(Provider("demo", "one", true, 3_600)), PushUser("demo/ann")];
    let [qualified, ann, bob] = ["demo/ann", "ann", "Bob"].map(|name| Apply(Deny("two", UserInCedar(name))));
    let (rename, delete) = (ReplaceUser("demo/ann", "Bob", false), DeletePushedUser);
    let cases: [&[Step]; 3] = [
        &[rename, bob, delete("demo/bob"), AddUser("Bob", "Temps", false)],
        &[rename, delete("demo/bob"), bob, AddUser("Bob", "Temps", false)],
        &[delete("demo/ann"), ann, AddUser("ann", "Temps", false)],
    ];
    for steps in cases {
        holds(0, &[&start[..], &[qualified], steps].concat());
    }
}

#[test]
fn a_restore_lists_the_deletion_of_the_group_that_overrides_a_denied_claim() {
    let start = [Apply(Provider("demo", "one", true, 3_600)), PushUser("demo/ann"), Apply(Deny("one", Claim("temps")))];
    holds(0, &[&start[..], &[PushGroup("demo/sales", false), DeletePushedGroup("demo/sales")]].concat());
}

#[test]
fn disabling_a_group_lifts_no_deny_on_the_attribute() {
    let disable = |disabled| DisableObject(selvedge_domain::spec::Kind::Group, "temps", disabled);
    let start = [Apply(Provider("demo", "one", true, 3_600)), AddUser("ann", "temps", false), Accept(0)];
    let denied = [SignIn("local/ann", Portal, "sales"), Apply(Deny("one", Claim("temps")))];
    holds(0, &[&start[..], &denied, &[disable(true), disable(false)]].concat());
}

#[test]
fn only_an_owner_rotates_the_ca_and_no_verdict_changes() {
    let signed_in = [Apply(Provider("demo", "one", true, 3_600)), SignIn("demo/bob", Laptop, "sales")];
    holds(0, &[&signed_in[..], &[RotateCa(true), RotateCa(false), RotateCa(true)]].concat());
    holds(1, &[NewToken(Admin), ActAs(0), RotateCa(true)]);
}

#[test]
fn a_user_who_is_disabled_or_signs_in_with_sso_is_not_renamed() {
    for obstacle in [Disable("local/ann", true), Apply(Provider("local", "one", true, 3_600))] {
        holds(1, &[AddUser("ann", "", false), obstacle, RenameUser("local/ann", "lee")]);
    }
}

#[test]
fn a_local_group_does_not_replace_the_providers_claim() {
    holds(
        0,
        &[
            AddUser("bob", "", false),
            Apply(Provider("local", "one", true, 3_600)),
            Apply(Deny("one", Claim("temps"))),
            SignIn("local/ann", Laptop, "temps"),
            Regroup("local/bob", "sales", true),
        ],
    );
}

#[test]
fn a_deny_covers_a_group_that_is_pushed_after_a_local_namesake() {
    holds(
        0,
        &[
            Apply(Deny("one", Group("temps"))),
            AddUser("ann", "temps", false),
            PushUser("demo/bob"),
            PushGroup("demo/temps", true),
            RenameGroup("demo/temps", "sales"),
        ],
    );
}

#[test]
fn a_deny_covers_users_who_are_invited_into_a_group_from_a_file() {
    holds(
        0,
        &[
            Apply(List("Temps", "nobody")),
            Apply(Deny("one", Group("Temps"))),
            AddUser("ann", "local/Temps", false),
            AddUser("bob", "Temps", false),
        ],
    );
}

#[test]
fn a_deny_covers_a_user_of_the_same_name_in_another_directory() {
    holds(0, &[AddUser("bob", "", false), Apply(Deny("one", User("bob"))), PushUser("demo/bob")]);
}

#[test]
fn a_deleted_owners_token_cannot_invite_an_owner() {
    holds(
        1,
        &[
            AddUser("ann", "", true),
            Accept(0),
            SignIn("local/ann", Console, ""),
            ActAs(0),
            NewToken(Owner),
            ActAsFirstToken,
            DeleteLocalUser("local/ann"),
            ActAs(0),
            AddUser("bob", "", false),
            AddUser("ann", "", true),
        ],
    );
}

#[test]
fn portal_tokens_end_with_the_provider() {
    holds(
        0,
        &[
            Apply(Provider("demo", "one", false, 3_600)),
            SignIn("demo/ann", Portal, ""),
            NewPortalToken(0),
            Delete(Directory, "demo"),
        ],
    );
}

#[test]
fn portal_tokens_end_when_the_provider_refuses_a_login() {
    holds(
        0,
        &[
            Apply(Provider("demo", "one", false, 3_600)),
            SignIn("demo/ann", Portal, ""),
            NewPortalToken(0),
            ProviderRefuses(0),
        ],
    );
}

#[test]
fn records_show_who_became_an_administrator_and_who_no_longer_is_one() {
    holds(
        0,
        &[
            AddUser("ann", "sales", false),
            Role("sales", Admin),
            AddUser("bob", "", false),
            Regroup("local/bob", "sales", true),
            Regroup("local/bob", "sales", false),
        ],
    );
}

#[test]
fn enabling_a_user_does_not_revive_an_invitation() {
    holds(0, &[AddUser("ann", "", true), Disable("local/ann", true), Disable("local/ann", false)]);
}

#[test]
fn a_shorter_lifetime_applies_to_existing_logins() {
    holds(
        0,
        &[
            Apply(Provider("demo", "one", false, 3_600)),
            SignIn("demo/ann", Laptop, ""),
            Apply(Provider("demo", "one", false, 300)),
            Apply(Provider("demo", "one", false, 3_600)),
            Wait(301),
        ],
    );
}

#[test]
fn renaming_a_group_has_its_members_sessions_judged_again() {
    holds(
        0,
        &[
            PushUser("demo/ann"),
            PushGroup("demo/sales", true),
            Apply(Deny("one", Claim("temps"))),
            RenameGroup("demo/sales", "temps"),
        ],
    );
}

#[test]
fn adopting_a_leavers_token_does_not_revive_its_invitation() {
    holds(
        0,
        &[
            AddUser("ann", "", true),
            Accept(0),
            SignIn("local/ann", Console, ""),
            ActAs(0),
            NewToken(Owner),
            ActAs(0),
            AddUser("bob", "", true),
            ActAsFirstToken,
            DeleteLocalUser("local/ann"),
            Adopt(0),
        ],
    );
}

#[test]
fn a_phone_is_renewed_after_a_sign_out_but_not_after_a_revocation() {
    let start = [Apply(Provider("demo", "one", true, 3_600)), PushUser("demo/bob"), NewToken(Admin), ActAs(0)];
    let renew = SignIn("demo/bob", Phone, "sales");
    for (refused, step) in [
        (0, SignOut("demo/bob")),
        (0, Adopt(0)),
        (0, PhoneAccess("sales", Some("hr"))),
        (1, PhoneAccess("sales", None)),
        (1, RevokeMade(0)),
        (1, RevokePortal),
    ] {
        holds(refused, &[&start[..], &crate::phones::SETUP, &[renew, ActAsFirstToken, step, renew]].concat());
    }
}

#[test]
fn policy_tests_follow_a_renamed_user() {
    use selvedge_domain::command::{ChangeUser, UserChange, UserNames};
    use selvedge_domain::{Body, policy, testing};

    let mut replica = World::after(&[AddUser("ann", "", false)]).replica;
    let tested =
        "{kind: Policy, name: t, deny: {users: [ann]}, tests: [{user: ann, to: 'crm.test:443', allowed: false}]}";
    replica.done(replica.owner(), testing::apply(testing::objects(tested)));
    let user = replica.state.user_named("ann").unwrap().id();
    let change = Some(UserChange::Rename(UserNames { user_name: Some("lee".into()), display_name: None }));
    replica.done(replica.owner(), Body::ChangeUser(ChangeUser { user, change }));
    for _ in ["after the rename", "after the old file"] {
        let checked = policy::check_expected(&replica.state, replica.now_ms);
        assert_eq!((checked.met, checked.skipped), (1, Vec::new()));
        replica.done(replica.owner(), testing::apply(testing::objects(tested)));
    }
}
