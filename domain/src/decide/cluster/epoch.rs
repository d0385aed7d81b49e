//! A new epoch: an earlier state, from a backup or from what is left after losing a majority, starts another log.
//!
//! **Invariant:** tokens and enrolment secrets of earlier epochs are void, and identities that nobody vouches for are
//! held.

use std::collections::{BTreeMap, BTreeSet};

use super::secret;
use crate::command::{Disabled, PutBroker, Rejected, RejectedCode, Release, Subject};
use crate::decide::machines::readmission;
use crate::decide::people::{access, account, bar, suspension};
use crate::decide::{Draft, check_secret, cluster, forget_all, invalid};
use crate::enrolled::Enrolled;
use crate::event::{Deleted, EpochBegan, Event, MembersChanged};
use crate::evidence::destinations::{self, Destination};
use crate::id::Id;
use crate::permission::Permission;
use crate::rows::{
    AdminRole, Availability, Bar, Broker, Certificate, Client, Directory, EnrolKey, Group, Idempotency, LostIds,
    Portal, Row as _, Secret, Token, User,
};
use crate::state::{IndexKey, Table};

/// How a new epoch starts.
#[derive(Clone, Debug, PartialEq)]
pub struct BeginEpoch {
    /// The cluster that continues; must match the state.
    pub cluster_id: [u8; 16],
    /// The epoch: higher than any earlier one, including one that began from the same state and was abandoned.
    pub epoch: u32,
    /// The only broker that the epoch starts with. Its node ID must be new.
    pub broker: PutBroker,
    /// SHA-256 of the first owner's token in the new epoch.
    pub owner_sha256: [u8; 32],
    /// The state may lack the last changes before the loss: every identity in it is held until somebody vouches for it.
    pub holds: bool,
    /// What is known to have happened after the state was saved.
    pub beyond: Beyond,
    /// Public sealing key of an earlier broker whose key pair the new broker has; empty if it has none.
    pub sealing_key: Vec<u8>,
}

/// Changes that removed access after a state was saved. Identities that the state lacks can never be readmitted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Beyond {
    /// The state was rolled back, even if no machine has proved it.
    pub rolled_back: bool,
    /// Revoked devices, workloads and machines.
    pub revoked: Vec<Subject>,
    /// Users that their directory disabled or deleted.
    pub disabled: Vec<Id>,
    /// Users and devices that an administrator disabled.
    pub barred: Vec<Disabled>,
    /// Shut-outs that brokers still held.
    pub shut_outs: Vec<crate::shut_out::ShutOut>,
    /// Users whom the state lacks, and who were disabled or got an end date.
    pub bars: Vec<Bar>,
    /// The names that users and groups have had.
    pub holdings: Vec<crate::decide::Holding>,
    /// Groups and applications that an administrator disabled.
    pub disabled_objects: Vec<Id>,
    /// Phone access that was narrowed, or whose key was replaced.
    pub phones: Vec<crate::phone::Restriction>,
    /// Local users whose passkey or password was reset.
    pub reset: Vec<Id>,
    /// Groups, each with the users who left it.
    pub left: Vec<(Id, Vec<Id>)>,
    /// End dates that were set, changed or removed.
    pub end_dates: Vec<crate::end_date::Saved>,
    /// Log receivers and notification channels that differ, each with its replacement if it has one.
    pub destinations: Vec<(destinations::Name, Option<Destination>)>,
    /// Certificates issued to identities that are not held, so that they need not enrol again.
    pub certificates: Vec<Certificate>,
    /// Descriptions of the changes that are not replayed, each with its position: see [`crate::audit::lost`].
    pub lost: std::collections::BTreeSet<(Id, String)>,
}

pub(crate) fn begin_epoch(draft: &mut Draft, begin: &BeginEpoch) -> Result<(), Rejected> {
    let row = draft.state.cluster().filter(|row| row.cluster_id == begin.cluster_id);
    let mut row = row.ok_or_else(|| Rejected::new(RejectedCode::Forbidden, "the state belongs to another cluster"))?;
    let after = draft.state.position();
    let epoch = begin.epoch;
    if epoch <= after.epoch {
        return Err(invalid(format!("the new epoch must be higher than {}, the epoch of the state", after.epoch)));
    }
    if draft.state.row::<Broker>(&begin.broker.node.to_be_bytes()).is_some() {
        return Err(Rejected::new(RejectedCode::Conflict, "this node ID was already used"));
    }
    let rolled_back = std::mem::take(&mut row.rolled_back_ms) != 0 || begin.beyond.rolled_back;
    let holds = rolled_back || begin.holds;
    draft.enter_epoch(epoch);
    draft.compact_journal(after.seq);
    draft.emit(Event::EpochBegan(EpochBegan { after: Some(after), holds }));
    if holds {
        row.held_before_epoch = epoch;
    }
    draft.emit(Event::ClusterPut(row));
    crate::decide::people::invitation_mail::remember_roles(draft);
    void_tokens(draft);
    crate::decide::policy::delegation::remove_leads(draft);
    account::void_grants(draft);
    let earlier = secret::node_with(draft.state, &begin.sealing_key);
    forget_brokers(draft);
    if begin.holds {
        draft.put_quiet(&LostIds {
            start: Id::new(after.epoch, after.seq + 1),
            end: Id::new(epoch, 0),
            not_after_ms_min: 0,
        });
        if rolled_back {
            super::checkpoint::mark_reused_ids_lost(draft, after);
        }
    }
    apply_beyond(draft, &begin.beyond);
    crate::decide::machines::update::pause_after_restore(draft);
    crate::decide::machines::offline::assume_renewed(draft);
    cluster::put_broker(draft, &begin.broker)?;
    secret::inherit(draft, begin.broker.node, &begin.sealing_key, earlier);
    crate::decide::machines::phone::discard_lost_keys(draft);

    check_secret(draft.state, &begin.owner_sha256, None)?;
    let id = draft.next_id();
    let free = |name: &String| draft.state.find::<Token>(IndexKey::name(name)).is_none();
    let mut names = std::iter::once("owner".to_owned()).chain((epoch..).map(|number| format!("owner-{number}")));
    let name = names.find(free).ok_or_else(|| invalid("no free name for the owner's token"))?;
    draft.emit(Event::TokenPut(Token {
        id: Some(id),
        name,
        secret_sha256: begin.owner_sha256.to_vec(),
        role: AdminRole::Owner as i32,
        generation: 1,
        revoked: false,
        expires_ms: 0,
        ..Default::default()
    }));
    draft.ids.push(id);
    Ok(())
}

/// Tokens of administrators and directories, roles of groups, and enrolment secrets: any of them may have been revoked
/// after the state was saved. Logins are void because they are of an earlier epoch.
pub(crate) fn void_tokens(draft: &mut Draft) {
    let tokens: Vec<Token> = draft.state.rows::<Token>().filter(|token| !token.revoked).collect();
    for token in tokens {
        draft.emit(Event::TokenPut(Token { revoked: true, generation: token.generation + 1, ..token }));
    }
    let directories: Vec<Directory> = draft.state.rows::<Directory>().collect();
    for directory in directories {
        let directory = crate::decide::people::sync::unconfirmed(directory);
        draft.emit(Event::DirectoryPut(directory.without_token()));
    }
    let groups: Vec<Group> = draft.state.rows::<Group>().filter(|group| group.role != 0).collect();
    for group in groups {
        draft.emit(Event::GroupPut(Group { role: 0, ..group }));
    }
    let keys: Vec<EnrolKey> = draft.state.rows::<EnrolKey>().filter(|key| !key.revoked).collect();
    for key in keys {
        draft.emit(Event::EnrolKeyPut(EnrolKey { revoked: true, ..key }));
    }
}

/// Removes the earlier epoch's brokers, their proposing clients and what they reported.
fn forget_brokers(draft: &mut Draft) {
    let brokers: Vec<Broker> = draft.state.rows::<Broker>().filter(|broker| !broker.removed).collect();
    for broker in brokers {
        draft.emit(Event::BrokerPut(Broker {
            removed: true,
            generation: broker.generation + 1,
            sealing_key: Vec::new(),
            ..broker
        }));
    }
    let clients: Vec<Client> = draft.state.rows::<Client>().collect();
    for client in clients {
        forget_all(draft, client.id());
        draft.delete_quiet(Table::Client, client.key());
    }
    let keys: Vec<_> = draft.state.rows::<Idempotency>().map(|row| row.key()).collect();
    for key in keys {
        draft.delete_quiet(Table::Idempotency, key);
    }
    let keys: Vec<_> = draft.state.rows::<Availability>().map(|row| row.key()).collect();
    for key in keys {
        draft.delete_quiet(Table::Availability, key);
    }
}

fn apply_beyond(draft: &mut Draft, beyond: &Beyond) {
    for subject in &beyond.revoked {
        if let Some(id) = subject.id() {
            readmission::mark_known(draft, id);
        }
        // This skips brokers, which are all removed anyway.
        let Some(old) = draft.state.enrolled(*subject).filter(|enrolled| !enrolled.revoked) else { continue };
        let portal = draft.state.by_id::<Portal>(old.id);
        // Neither can fail: the subject exists.
        if portal.is_some_and(|portal| draft.state.ephemeral(&portal.key_sha256).is_some()) {
            // It may only have stopped. If it was revoked, `phones` says that the key was replaced.
            let _ = access::update(draft, Enrolled { revoked: true, generation: old.generation + 1, ..old });
        } else {
            let _ = access::void(draft, *subject);
        }
    }
    for id in &beyond.disabled {
        if let Some(user) = draft.state.by_id::<User>(*id).filter(|user| user.active) {
            let modified_ms = draft.now_ms();
            let (generation, version) = (user.generation + 1, user.version + 1);
            draft.emit(Event::UserPut(User { active: false, generation, version, modified_ms, ..user }));
        }
    }
    // A reset often follows, or is the reason.
    let barred =
        beyond.barred.iter().filter_map(|subject| if let Disabled::User(id) = subject { Some(id) } else { None });
    for user in beyond.reset.iter().chain(&beyond.disabled).chain(barred) {
        account::void(draft, *user);
    }
    for subject in &beyond.barred {
        if let Disabled::Device(id) = subject {
            readmission::mark_known(draft, *id);
        }
        bar::disable_again(draft, *subject);
    }
    crate::decide::register::restore::replay(draft, &beyond.holdings);
    beyond.bars.iter().for_each(|later| bar::restore(draft, later));
    beyond.shut_outs.iter().for_each(|shut_out| suspension::restore(draft, shut_out));
    let mut left: BTreeMap<Id, BTreeSet<Id>> = BTreeMap::new();
    beyond.left.iter().for_each(|(group, users)| left.entry(*group).or_default().extend(users));
    let mut has_changed_list = false;
    for (group, users) in &left {
        if let Some(mut row) = draft.state.by_id::<Group>(*group) {
            // The next change of a list would add them again.
            if row.users.extract_if(.., |listed| listed.id.is_some_and(|id| users.contains(&id))).count() > 0 {
                draft.emit(Event::GroupPut(row.clone()));
                has_changed_list = true;
            }
            crate::decide::people::end_date::forget_members(draft, &row, &Vec::from_iter(users.iter().copied()));
            let users = users.iter().filter_map(|id| draft.state.by_id::<User>(*id));
            let mut removed: Vec<u32> =
                users.filter(|user| user.groups.contains(&row.number)).map(|user| user.number).collect();
            removed.sort_unstable();
            removed.dedup();
            if !removed.is_empty() {
                draft.emit(MembersChanged::event(draft.state, *group, Vec::new(), removed));
            }
            // Nothing says whether they were removed explicitly.
            if draft.state.denying(*group).is_some() {
                crate::decide::register::former_members::hold(
                    draft,
                    *group,
                    Vec::from_iter(left[group].iter().copied()),
                );
            }
        }
    }
    if has_changed_list {
        crate::decide::policy::revision::next(draft, "members who left after the backup");
    }
    crate::decide::people::end_date::restore(draft, &beyond.end_dates);
    crate::decide::machines::phone::restore(draft, &beyond.phones);
    crate::decide::policy::disabling::repeat(draft, &beyond.disabled_objects);
    replace_destinations(draft, &beyond.destinations);
    for certificate in &beyond.certificates {
        if draft.state.row::<Certificate>(certificate.serial.as_bytes()).is_none() {
            draft.emit(Event::CertificatePut(certificate.clone()));
        }
    }
}

fn replace_destinations(draft: &mut Draft, later: &[(destinations::Name, Option<Destination>)]) {
    if later.is_empty() {
        return;
    }
    let saved = Destination::all(draft.state);
    for (name, replacement) in later {
        if let Some((id, _)) = saved.get(name) {
            draft.emit(Event::Deleted(Deleted { table: name.0 as u32, id: Some(*id), name: name.1.clone() }));
        }
        if let Some(Destination { settings, secrets }) = replacement {
            let id = draft.next_id();
            draft.emit(settings.put_event(id));
            for secret in secrets {
                draft.emit(Event::SecretPut(Secret { object: id, ..secret.clone() }));
            }
        }
    }
    crate::decide::policy::revision::next(draft, "receivers and channels that changed after the backup");
}

/// Releases what is held.
pub(crate) fn release(draft: &mut Draft, release: &Release) -> Result<(), Rejected> {
    let epoch = draft.state.position().epoch;
    let Some(subject) = release.subject else {
        draft.need(Permission::Own)?;
        let mut row = draft.state.cluster().unwrap_or_default();
        if row.cluster_id != release.cluster_id {
            return Err(invalid("the cluster ID does not match this cluster"));
        }
        if row.held_before_epoch != 0 {
            row.held_before_epoch = 0;
            draft.emit(Event::ClusterPut(row));
        }
        return Ok(());
    };
    draft.need(Permission::Manage)?;
    if let Subject::Broker(_) = subject {
        return Err(invalid("brokers from before a restore are removed, not quarantined: join them again"));
    }
    let enrolled = draft.state.enrolled(subject).filter(|enrolled| !enrolled.revoked);
    let enrolled = enrolled.ok_or_else(|| access::unknown(subject))?;
    if draft.state.is_held(enrolled.id, enrolled.vouched_epoch) {
        access::update(draft, Enrolled { vouched_epoch: epoch, ..enrolled })?;
    }
    Ok(())
}
