//! Brings the stored rows in line with newer rules when an upgrade is finalised.

use crate::decide::people::{lifetime, local_group, portal_token};
use crate::decide::policy::{namesakes, reference, revision};
use crate::decide::{Draft, VERSION};
use crate::policy::CAUTIOUS_SINCE;
use crate::rows::{Account, Cluster, Directory, Group, Policy, PortalToken, User};
use crate::{Actor, Changes, Event, State};

pub(crate) fn raise(draft: &mut Draft, cluster: Cluster, version: u32) {
    let before = cluster.version;
    let reaches = |since: u32| before < since && since <= version;
    let version_1_until = if reaches(2) && reaches(4) { Some(draft.state.position()) } else { cluster.version_1_until };
    draft.emit(Event::ClusterPut(Cluster { version, version_1_until, ..cluster }));
    if reaches(2) {
        reference::mend(draft);
    }
    if reaches(4) {
        record_origins(draft);
        cover_namesakes(draft);
        bind_invitations(draft);
        crate::decide::people::invitation_mail::pin_names(draft);
        end_tokens_without_provider(draft);
        lifetime::shorten_logins(draft);
    }
    if reaches(5) {
        local_group::migrate(draft);
    }
    if reaches(CAUTIOUS_SINCE) || reaches(4) || reaches(5) {
        revision::raised(draft, before);
    }
}

impl State {
    /// This state as it would be after its rules were raised to the newest version.
    pub fn under_newest_rules(&self) -> Self {
        let mut state = self.clone();
        if let Some(cluster) = self.cluster() {
            raise(&mut Draft::by(&mut state, &mut Changes::default(), 0, 0, Actor::BROKER), cluster, VERSION);
        }
        state
    }
}

/// Earlier rules did not record who created a group of the local directory. With a SCIM token, any may have been pushed.
fn record_origins(draft: &mut Draft) {
    let Some(local) = draft.state.local_directory().filter(|local| local.token_sha256.is_empty()) else { return };
    for group in Vec::from_iter(draft.state.rows_of::<Group>(local.id(), 0)) {
        draft.emit(Event::GroupPut(Group { is_local: true, ..group }));
    }
}

fn cover_namesakes(draft: &mut Draft) {
    for old in Vec::from_iter(draft.state.rows::<Policy>()) {
        let mut policy = old.clone();
        namesakes::begin(draft.state, &mut policy);
        if policy != old {
            draft.emit(Event::PolicyPut(policy));
        }
    }
}

fn bind_invitations(draft: &mut Draft) {
    for mut account in Vec::from_iter(draft.state.rows::<Account>()) {
        let user = draft.state.by_id::<User>(account.id()).filter(User::is_enabled);
        if let Some((invitation, user)) = account.invitation.as_mut().zip(user) {
            invitation.generation = user.generation;
            draft.put_quiet(&account);
        }
    }
}

fn end_tokens_without_provider(draft: &mut Draft) {
    for token in Vec::from_iter(draft.state.rows::<PortalToken>()) {
        let directory =
            draft.state.by_id::<User>(token.owner).and_then(|user| draft.state.by_id::<Directory>(user.directory?));
        if directory.is_some_and(|directory| directory.login.is_none() && !directory.is_local) {
            portal_token::end(draft, &token);
        }
    }
}
