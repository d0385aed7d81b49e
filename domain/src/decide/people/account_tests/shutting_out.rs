//! Shutting somebody out is one command.

use super::*;
use crate::command::{AdoptMade, DeleteUser, ReplaceUser};

fn disable(user: Id, disabled: bool) -> Body {
    Body::Disable(Disable { subject: Some(Disabled::User(user)), disabled })
}

#[test]
fn a_leavers_tokens_are_suspended_until_somebody_adopts_them() {
    let mut replica = Replica::new();
    let olga = member(&mut replica, "olga", &[], true);
    let login = log_in(&mut replica, olga);
    let create = CreateToken {
        name: "ci".into(),
        role: AdminRole::Admin as i32,
        secret_sha256: vec![77; 32],
        ..Default::default()
    };
    let token = Actor::token(replica.done(login.clone(), Body::CreateToken(create))[0], 1);
    replica.done(replica.owner(), testing::apply(testing::group_objects()));
    replica.done(login, testing::key(EnrolKind::Connector, "g", 5));
    let enrolment = replica.enrolment();

    replica.done(replica.owner(), disable(olga.id, true));
    assert!(replica.state.need(&token, Permission::Read).unwrap_err().message.contains("suspended"));
    assert_eq!(replica.refused(token.clone(), add("eve", &[], false)), RejectedCode::Forbidden);
    assert_eq!(replica.refused(enrolment.clone(), testing::enrol(EnrolKind::Connector, 1)), RejectedCode::KeyVoid);

    replica.done(replica.owner(), Body::AdoptMade(AdoptMade { maker: olga.id }));
    replica.done(token, add("eve", &[], false));
    replica.done(enrolment, testing::enrol(EnrolKind::Connector, 1));
}

#[test]
fn helpdesk_cannot_enable_a_user_whom_the_owner_disabled() {
    let mut replica = Replica::new();
    let ann = replica.user("ann");
    let create = CreateToken {
        name: "desk".into(),
        role: AdminRole::Helpdesk as i32,
        secret_sha256: vec![77; 32],
        ..Default::default()
    };
    let helpdesk = Actor::token(replica.done(replica.owner(), Body::CreateToken(create))[0], 1);
    [true, false].into_iter().for_each(|disabled| drop(replica.done(helpdesk.clone(), disable(ann, disabled))));
    replica.done(replica.owner(), disable(ann, true));
    assert_eq!(replica.refused(helpdesk, disable(ann, false)), RejectedCode::Forbidden);
}

#[test]
fn a_local_twin_is_disabled_with_the_directorys_user_unless_it_is_an_owner() {
    type Way = fn(&Replica, Id) -> (Actor, Body);
    let ways: [Way; 3] = [
        |replica, id| (replica.owner(), disable(id, true)),
        |replica, id| (replica.directory(), Body::DeleteUser(DeleteUser { id, version: None })),
        |replica, id| {
            let fields = UserFields { active: false, ..testing::user("ann") };
            (replica.directory(), Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields }))
        },
    ];
    for (way, is_owner) in ways.into_iter().flat_map(|way| [(way, false), (way, true)]) {
        let mut replica = Replica::new();
        let local = member(&mut replica, "Ann", &[], is_owner);
        let pushed = replica.user("ann");
        let (actor, body) = way(&replica, pushed);
        replica.done(actor, body);
        assert_eq!(replica.state.by_id::<User>(local.id).unwrap().is_enabled(), is_owner);
    }
}
