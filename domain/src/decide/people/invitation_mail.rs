//! Which invitations may be mailed, and what became of their mail.
//!
//! **Invariant:** a link is mailed only to the name that an administrator gave its user, so no directory redirects it.
//! **Invariant:** a mailed link never opens an account that has a role, because any `admin` can replace the mail server.

use super::leaver;
use crate::command::RecordMail;
use crate::decide::Draft;
use crate::rows::{Account, MailStatus, User};
use crate::state::IndexKey;
use crate::{Rejected, State};

impl State {
    /// Returns true if an invitation may be mailed to the user's name. The user need not exist yet.
    pub fn may_mail_invitation(&self, user: &User) -> bool {
        // Their address or roles may have changed after the backup was made.
        let is_quarantined = user.id.is_some_and(|id| self.is_held(id, user.vouched_epoch));
        let had_role = self.by_id::<Account>(user.id()).is_some_and(|account| account.had_role);
        !is_quarantined && !had_role && self.invited_as(user) == user.user_name && !leaver::has_role(self, user.id())
    }

    /// The value that [`Account::invited_as`] has, or will get.
    pub fn invited_as(&self, user: &User) -> String {
        match self.by_id::<Account>(user.id()) {
            Some(account) => account.invited_as,
            None if is_as_created(user) && self.is_local_user(user) => user.user_name.clone(),
            None => String::new(),
        }
    }
}

/// Skips invitations that were accepted or replaced in the meantime.
pub(crate) fn record(draft: &mut Draft, RecordMail { sent, undeliverable }: &RecordMail) -> Result<(), Rejected> {
    draft.need_broker()?;
    for (hashes, status) in [(sent, MailStatus::Sent), (undeliverable, MailStatus::Undeliverable)] {
        for hash in hashes {
            let Some(mut account) = draft.state.find::<Account>(IndexKey::secret(hash)) else { continue };
            if let Some(invitation) = account.invitation.as_mut().filter(|it| it.mail() == MailStatus::Unsent) {
                invitation.set_mail(status);
                draft.put_quiet(&account);
            }
        }
    }
    Ok(())
}

/// Sets [`Account::had_role`], before a restore removes all roles.
pub(crate) fn remember_roles(draft: &mut Draft) {
    for account in Vec::from_iter(draft.state.rows::<Account>()) {
        if leaver::has_role(draft.state, account.id()) {
            draft.put_quiet(&Account { had_role: true, ..account });
        }
    }
}

pub(crate) fn is_as_created(user: &User) -> bool {
    user.version <= 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{AddUser, Apply, ChangeUser, Invite, InviteUsers, SetGroupRole, UserChange};
    use crate::decide::{BeginEpoch, Beyond};
    use crate::rows::AdminRole;
    use crate::spec::{Edit, Kind};
    use crate::testing::{self, Replica, apply, group_objects, objects};
    use crate::{Actor, Body};

    fn invite(secret: u8) -> Invite {
        Invite { secret_sha256: vec![secret; 32], life_ms: 60_000, by_mail: true, ..Invite::default() }
    }

    fn add(name: &str, secret: u8) -> AddUser {
        let groups = vec!["team".to_owned()];
        AddUser { user_name: name.to_owned(), groups, invite: invite(secret), ..AddUser::default() }
    }

    fn reset(replica: &mut Replica, name: &str, secret: u8) {
        let user = replica.state.user_named(name).unwrap().id();
        let body = Body::ChangeUser(ChangeUser { user, change: Some(UserChange::Reset(invite(secret))) });
        replica.done(replica.owner(), body);
    }

    /// `None` if the invitation is void.
    fn status(replica: &Replica, secret: u8) -> Option<MailStatus> {
        let (_, account) = replica.state.invited(&[secret; 32], replica.state.time_ms()).ok()?;
        Some(account.invitation?.mail())
    }

    #[test]
    fn a_role_voids_a_mailed_invitation_and_later_ones_are_not_mailed() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), Body::AddUser(add("ann", 1)));
        assert_eq!(status(&replica, 1), Some(MailStatus::Unsent));
        let group = replica.state.group_named("team").unwrap().id();
        replica.done(replica.owner(), Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Admin as i32 }));
        assert_eq!(status(&replica, 1), None);
        reset(&mut replica, "ann", 2);
        replica.done(replica.owner(), Body::InviteUsers(InviteUsers { new: vec![add("bob", 3)], resent: Vec::new() }));
        assert_eq!([2, 3].map(|secret| status(&replica, secret)), [Some(MailStatus::NotMailed); 2]);
    }

    #[test]
    fn no_mailed_link_opens_a_leads_account_even_while_their_group_is_disabled() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), Body::AddUser(add("ann", 1)));
        replica.done(replica.owner(), apply(group_objects()));
        let delegation = "{kind: SegmentGroup, name: pay}\n---\n\
            {kind: Delegation, name: pay, segment_group: pay, groups: [team], networks: [10.1.0.0/24], \
            connector_groups: [g]}";
        replica.done(replica.owner(), apply(objects(delegation)));
        assert_eq!(status(&replica, 1), None);
        let edits = vec![Edit::disable(Kind::Group, "team", true)];
        replica.done(replica.owner(), Body::Apply(Apply { edits, ..Apply::default() }));
        assert_eq!(status(&replica, 1), None);
        reset(&mut replica, "ann", 2);
        assert_eq!(status(&replica, 2), Some(MailStatus::NotMailed));
    }

    #[test]
    fn after_a_restore_no_link_is_mailed_to_a_former_administrator_or_a_quarantined_user() {
        for holds in [false, true] {
            let mut replica = Replica::new();
            let add =
                |name, secret| AddUser { invite: Invite { by_mail: false, ..invite(secret) }, ..add(name, secret) };
            replica.done(replica.owner(), Body::AddUser(add("ann", 1)));
            replica.done(replica.owner(), Body::AddUser(AddUser { groups: Vec::new(), ..add("bob", 2) }));
            let group = replica.state.group_named("team").unwrap().id();
            replica.done(replica.owner(), Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Admin as i32 }));
            let begin = BeginEpoch {
                cluster_id: testing::CLUSTER_ID,
                epoch: 2,
                broker: testing::broker_fields(testing::NODE + 1),
                owner_sha256: [10; 32],
                holds,
                beyond: Beyond { reset: vec![replica.state.user_named("ann").unwrap().id()], ..Beyond::default() },
                sealing_key: Vec::new(),
            };
            replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).unwrap();
            let state = replica.state;
            let mailed = ["ann", "bob"].map(|name| state.may_mail_invitation(&state.user_named(name).unwrap()));
            assert_eq!(mailed, [false, !holds]);
            assert!(state.may_mail_invitation(&User { user_name: "new".to_owned(), ..User::default() }));
        }
    }

    #[test]
    fn an_invitation_is_unsent_until_its_own_mail_is_accepted() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), Body::AddUser(add("ann", 1)));
        reset(&mut replica, "ann", 2);
        for (secret, expected) in [(1, MailStatus::Unsent), (2, MailStatus::Sent)] {
            let mail = RecordMail { sent: vec![vec![secret; 32]], undeliverable: Vec::new() };
            replica.done(Actor::BROKER, Body::RecordMail(mail));
            assert_eq!(status(&replica, 2), Some(expected));
        }
    }
}
