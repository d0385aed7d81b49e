//! Accounts of users whom a directory has provisioned.

use super::*;
use crate::command::{InviteUsers, ReplaceUser, Resend};
use crate::rows::Sealed;

fn first_invitation(user: Id, is_owner: Option<bool>) -> Body {
    let resent = vec![Resend { user, invite: invite("first", is_owner) }];
    Body::InviteUsers(InviteUsers { new: Vec::new(), resent })
}

fn with_passkey(replica: &mut Replica, name: &str) -> LocalUser {
    let id = replica.user(name);
    replica.done(replica.owner(), first_invitation(id, None));
    replica.done(Actor::BROKER, accept("first"));
    LocalUser { id, generation: 1 }
}

fn has_passkey(replica: &Replica, user: LocalUser) -> bool {
    !replica.state.by_id::<Account>(user.id).unwrap().passkeys.is_empty()
}

fn provider(name: &str) -> Body {
    testing::apply(testing::objects(&format!(
        "{{kind: Directory, name: {name}, issuer: 'https://id.test', client_id: a, domains: [x.test], create_users: true}}"
    )))
}

#[test]
fn a_provisioned_user_gets_a_passkey_but_no_password_mail_or_owners_role() {
    let mut replica = Replica::new();
    let id = replica.user("ann");
    assert!(!replica.state.may_mail_invitation(&replica.state.user_named("ann").unwrap()));
    assert_eq!(replica.refused(replica.directory(), first_invitation(id, None)), RejectedCode::Forbidden);
    assert_eq!(replica.refused(replica.owner(), first_invitation(id, Some(true))), RejectedCode::Conflict);
    replica.done(replica.owner(), first_invitation(id, None));
    let secret_sha256 = invite("first", None).secret_sha256;
    let password = AcceptInvitation { secret_sha256, password: Some(Sealed::default()), ..Default::default() };
    let refused = replica.apply(testing::NODE, Actor::BROKER, Body::AcceptInvitation(password));
    assert!(matches!(refused, Outcome::Refused(why) if why.message.contains("needs a passkey")));
    replica.done(Actor::BROKER, accept("first"));
    let ann = LocalUser { id, generation: 1 };
    log_in(&mut replica, ann);
    let reset = |is_owner| change(ann, UserChange::Reset(invite("second", is_owner)));
    for body in [first_invitation(id, None), reset(Some(true)), change(ann, UserChange::Delete(()))] {
        assert_eq!(replica.refused(replica.owner(), body), RejectedCode::Conflict);
    }
    replica.done(replica.owner(), reset(None));
    assert!(!has_passkey(&replica, ann) && replica.state.local_directory().is_none());
}

#[test]
fn a_passkey_follows_the_permanent_id_and_works_only_while_the_user_is_active() {
    let mut replica = Replica::new();
    let ann = with_passkey(&mut replica, "ann");
    let push = |replica: &mut Replica, external_id: &str, active| {
        let fields = UserFields { external_id: external_id.to_owned(), active, ..testing::user("lee") };
        replica.done(
            replica.directory(),
            Body::ReplaceUser(ReplaceUser { id: ann.id, version: None, keeps_active: false, fields }),
        );
    };
    push(&mut replica, "1", true);
    log_in(&mut replica, ann);
    push(&mut replica, "1", false);
    let later = LocalUser { generation: 2, ..ann };
    assert!(replica.state.local_user(later).is_err());
    push(&mut replica, "1", true);
    log_in(&mut replica, later);
    assert!(has_passkey(&replica, ann));
    push(&mut replica, "2", true);
    assert!(!has_passkey(&replica, ann) && replica.state.local_user(later).is_err());
    assert!(replica.state.logins_of(ann.id).is_empty());
}

#[test]
fn a_provider_ends_the_accounts_of_its_own_directory_and_claims_none_by_address() {
    let mut replica = Replica::new();
    let ann = with_passkey(&mut replica, "ann@x.test");
    let bob = member(&mut replica, "bob", &[], false);
    replica.done(replica.owner(), provider("local"));
    assert!(has_passkey(&replica, ann) && !has_passkey(&replica, bob));
    log_in(&mut replica, ann);
    replica.done(replica.owner(), provider("demo"));
    assert!(!has_passkey(&replica, ann) && replica.state.logins_of(ann.id).is_empty());
    assert_eq!(replica.refused(replica.owner(), first_invitation(ann.id, None)), RejectedCode::Conflict);
    let namesake = LogIn {
        directory: replica.directory().id.unwrap(),
        subject: "1".to_owned(),
        fields: Some(testing::user("ann@x.test")),
        ..login(&replica, None)
    };
    assert_eq!(replica.refused(Actor::BROKER, Body::LogIn(namesake)), RejectedCode::Conflict);
}
