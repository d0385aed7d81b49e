//! Applies commands: `decide` determines the events, and `evolve` (in `Draft::emit`) writes them to the state.
//!
//! Pure and total over the state, the entry's time and the command. Only the leader decides, so a rule may change in any
//! release. A new kind of command waits for `RaiseMinVersion`, which confirms that every broker can apply its result.

pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod machines;
pub(crate) mod people;
pub(crate) mod policy;
pub(crate) mod register;
#[cfg(test)]
pub(crate) mod tests;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;

use crate::command::{Actor, ActorKind, Body, Command, Rejected, RejectedCode, Subject};
use crate::event::{Envelope, Event};
use crate::history::{Cause, OldRow, Step};
use crate::id::Id;
use crate::limits::{Limit, MEMBERS_ROW_MAX};
use crate::permission::Permission;
use crate::rows::{self, Members, Row};
use crate::state::{Changes, IndexKey, Meta, RowChange, State, Table};
use audit::alert;
pub(crate) use cluster::epoch::begin_epoch;
pub use cluster::epoch::{BeginEpoch, Beyond};
pub(crate) use cluster::remember::Memory;
use cluster::remember::forget_all;
use cluster::{ca, checkpoint, epoch, forget, rewind, secret, theft, web_certificate};
use machines::{
    agent, availability, delete, device_approval, enrol, ephemeral, offline, phone, posture, readmission, retire,
    session, sighting, update,
};
pub use people::login::REFRESH_TOKEN;
use people::{
    access, account, bar, end_date, group, invitation_mail, invitations, leaver, local, login, maker, passkey,
    password, portal_token, provider_logout, provisioning, sign_out, suspension, sync, user,
};
pub use policy::publish::Publication;
use policy::{address, apply, approval, portal, publish};
pub use register::restore::Holding;

/// The newest cluster version that this build supports.
pub const VERSION: u32 = if cfg!(feature = "next") { 7 } else { 6 };
/// The oldest cluster version that this build runs. [`crate::migrate`] converts what earlier ones stored.
pub const VERSION_MIN: u32 = 6;

/// A state in which a command is being decided. Each event is written at once, so that later checks of the same command
/// see it; if the command is rejected, all of them are rolled back.
pub(crate) struct Draft<'a> {
    pub state: &'a mut State,
    pub ids: Vec<Id>,
    time_ms: u64,
    proposer: u64,
    actor: Actor,
    /// Follows what earlier commands changed.
    changes: &'a mut Changes,
    begun: Begun,
    /// Read for its limits on first use: no command reads a limit after changing one.
    limits: OnceCell<rows::Cluster>,
    /// Set if the actor is a directory, and the administrator who created its token has left.
    departed_maker: Option<rows::Maker>,
    /// Set while a lead changes the configuration.
    scope: Option<crate::scope::Scope>,
    /// See [`crate::command::Apply::picks_living`].
    picks_living: bool,
    /// See [`crate::command::Apply::loosens`].
    loosens: bool,
    /// The places among this command's row changes of those that belong to no revision.
    unrevised: BTreeSet<usize>,
}

/// What to restore if the command is rejected.
struct Begun {
    rows: usize,
    /// Row changes of this command that a revision of the configuration already covers.
    revised: usize,
    events: usize,
    compact_journal_upto: Option<u64>,
    counters: Meta,
}

impl<'a> Draft<'a> {
    pub fn new(state: &'a mut State, changes: &'a mut Changes, time_ms: u64, command: &Command) -> Self {
        Self::by(state, changes, time_ms, command.proposer, command.actor.clone())
    }

    /// A draft for a request of `actor`, proposed by the broker `proposer`.
    pub fn by(state: &'a mut State, changes: &'a mut Changes, time_ms: u64, proposer: u64, actor: Actor) -> Self {
        state.meta.time_ms = state.meta.time_ms.max(time_ms);
        let begun = Begun {
            rows: changes.rows.len(),
            revised: 0,
            events: changes.events.len(),
            compact_journal_upto: changes.compact_journal_upto,
            counters: state.meta.counters(),
        };
        let (ids, limits) = (Vec::new(), OnceCell::new());
        Self {
            time_ms: state.meta.time_ms,
            state,
            ids,
            proposer,
            actor,
            changes,
            begun,
            limits,
            departed_maker: None,
            scope: None,
            picks_living: false,
            loosens: false,
            unrevised: BTreeSet::new(),
        }
    }

    /// Rolls back everything that the command changed, except that cluster time has advanced.
    pub fn undo(&mut self) {
        let changed = self.changes.rows.split_off(self.begun.rows);
        for (change, old) in changed.iter().zip(std::mem::take(&mut self.changes.before)).rev() {
            if let Some(table) = Table::from_number(change.table) {
                self.state.put_stored(table, &change.key, old);
            }
        }
        self.changes.events.truncate(self.begun.events);
        self.changes.compact_journal_upto = self.begun.compact_journal_upto;
        // Keep the hashes: they match the restored rows and events.
        let Meta { state_hash, journal_hash, history, .. } = std::mem::take(&mut self.state.meta);
        self.state.meta = Meta { state_hash, journal_hash, history, ..self.begun.counters.counters() };
        self.ids.clear();
    }

    /// Cluster time of the entry, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.time_ms
    }

    /// The ID of the next event, and of the object that it creates.
    pub fn next_id(&self) -> Id {
        let position = self.state.position();
        Id::new(position.epoch, position.seq + 1)
    }

    /// Kind and ID of the actor; for a login, its user.
    fn author(&self) -> (&'static str, Option<Id>) {
        let kind = match self.actor.kind {
            ActorKind::Broker => "broker",
            ActorKind::Token => "token",
            ActorKind::Directory => "directory",
            ActorKind::Bootstrap => "bootstrap",
            ActorKind::Enrolment => "enrolment",
            ActorKind::Login => "user",
        };
        let login = self.actor.id.filter(|_| self.actor.kind == ActorKind::Login);
        let user = login.and_then(|id| self.state.by_id::<rows::Login>(id)).and_then(|login| login.user);
        (kind, user.or(self.actor.id))
    }

    /// Records an event and applies it to the state.
    pub fn emit(&mut self, mut event: Event) {
        let id = self.next_id();
        // Read before the event, which may delete the login.
        let (actor, actor_id) = self.author();
        register::former_members::follow(self, &event);
        let first_change = self.changes.before.len();
        self.evolve(&event);
        // A deletion removes the rows that depend on the object first.
        let mut replaced = self.changes.before[first_change..].iter();
        let own = if matches!(event, Event::Deleted(_)) { replaced.next_back() } else { replaced.next() };
        let own = own.filter(|_| crate::audit::is_listed(&event, actor));
        let mut before = own.map(|row| row.as_deref().map_or_else(Vec::new, <[u8]>::to_vec));
        // The list of an invited group can be very long, and each membership has an event of its own.
        if let Event::GroupPut(group) = &mut event
            && group.is_local
            && group.is_kept
        {
            group.users = Vec::new();
            before = before.map(|row| crate::state::without_lists(&row));
        }
        self.state.meta.position = Some(id);
        self.changes.events.push(Envelope {
            id: Some(id),
            time_ms: self.time_ms,
            proposer: self.proposer,
            actor: actor.to_owned(),
            actor_id,
            last: false,
            before,
            event: Some(event),
        });
    }

    /// Takes the command's events back, but not their rows.
    pub fn withhold_events(&mut self) -> Vec<Envelope> {
        self.state.meta.position = self.begun.counters.position;
        self.changes.events.split_off(self.begun.events)
    }

    /// Records an event that was withheld.
    pub fn announce(&mut self, envelope: Envelope) {
        let id = Some(self.next_id());
        self.state.meta.position = id;
        let (time_ms, proposer) = (self.time_ms, self.proposer);
        self.changes.events.push(Envelope { id, time_ms, proposer, last: false, ..envelope });
    }

    /// Rows that the command has changed since the last revision of the configuration, with their previous values.
    fn since_revision(&self) -> impl Iterator<Item = (&RowChange, &Option<Arc<[u8]>>)> {
        let (first, covered) = (self.begun.rows, self.begun.revised);
        let changes = self.changes.rows[first..].iter().zip(&self.changes.before).enumerate().skip(covered);
        changes.filter(|(at, _)| !self.unrevised.contains(at)).map(|(_, change)| change)
    }

    fn mark_revision(&mut self) {
        self.begun.revised = self.changes.before.len();
    }

    /// Writes a row that is not recorded in the journal (outcomes, cursors).
    pub fn put_quiet<R: Row>(&mut self, row: &R) {
        self.put(row);
    }

    /// Writes an object without an event or a revision, for a change that `get` does not show.
    pub fn put_unrevised<R: Row>(&mut self, row: &R) {
        self.unrevised.insert(self.changes.before.len());
        self.put(row);
    }

    /// Deletes a row that is not recorded in the journal.
    pub fn delete_quiet(&mut self, table: Table, key: Vec<u8>) {
        self.delete(table, key);
    }

    /// Allows the journal to delete rows up to `upto_seq`.
    pub fn compact_journal(&mut self, upto_seq: u64) {
        self.state.meta.journal_compacted = upto_seq;
        self.changes.compact_journal_upto = Some(upto_seq);
    }

    /// Sets cluster time.
    pub fn set_time(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
        self.state.meta.time_ms = time_ms;
    }

    /// Starts another epoch; event sequence numbers continue.
    pub fn enter_epoch(&mut self, epoch: u32) {
        self.state.meta.position = Some(Id::new(epoch, self.state.position().seq));
    }

    /// Adds the old values of the changed rows to the history.
    fn add_step(&mut self, cause: Cause) {
        let changed = self.changes.rows[self.begun.rows..].iter().zip(&self.changes.before);
        let rows = Vec::from_iter(changed.filter_map(|(change, old)| OldRow::of(change, old.as_ref())));
        // Earlier records may be dated in the future.
        let has_rewound = self.time_ms < self.begun.counters.time_ms;
        if rows.is_empty() && !has_rewound {
            return;
        }
        // The command may have deleted the actor's login.
        let first = self.changes.events.get(self.begun.events);
        let (actor, actor_id) = first.map_or_else(|| self.author(), |it| (&it.actor, it.actor_id));
        let (actor, before) = (actor.to_owned(), self.begun.counters.position.unwrap_or_default());
        let position = self.state.position();
        self.changes.steps.push(Step { before, position, actor, actor_id, cause: cause as i32, rows });
    }

    /// Writes the command's events to the journal, and its changes to the history.
    pub fn finish(mut self, cause: Cause) {
        self.add_step(cause);
        self.changes.before.clear();
        if let Some(last) = self.changes.events[self.begun.events..].last_mut() {
            last.last = true;
        }
        for at in self.begun.events..self.changes.events.len() {
            let envelope = &self.changes.events[at];
            self.state.chain_event(envelope.id.unwrap_or_default().seq, envelope.encode_to_vec(), self.changes);
        }
    }

    /// The only place where an event becomes rows.
    fn evolve(&mut self, event: &Event) {
        match event {
            Event::ClusterPut(row) => self.put(row),
            Event::BrokerPut(row) => {
                self.put(row);
                if row.removed {
                    // No other broker sends its streams.
                    self.delete_cursors(|cursor| cursor.broker == row.node);
                }
            }
            Event::RegionPut(row) => self.put(row),
            Event::ZonePut(row) => self.put(row),
            Event::ConnectorGroupPut(row) => self.put(row),
            Event::SegmentGroupPut(row) => self.put(row),
            Event::SegmentPut(row) => self.put(row),
            Event::PolicyPut(row) => self.put(row),
            Event::ReceiverPut(row) => self.put(row),
            Event::TokenPut(row) => self.put(row),
            Event::DirectoryPut(row) => {
                self.put(row);
                if row.login.is_none() {
                    self.delete_secrets(Table::Directory, row.id());
                }
            }
            Event::UserPut(row) => self.put(row),
            Event::GroupPut(row) => self.put(row),
            Event::MembersChanged(change) => self.evolve_members(change),
            Event::EnrolKeyPut(row) => self.put(row),
            Event::Enrolled(row) => self.put(row),
            Event::DevicePut(row) => self.put(row),
            Event::WorkloadPut(row) => self.put(row),
            Event::ConnectorPut(row) => self.put(row),
            Event::CertificatePut(row) => self.put(row),
            Event::AvailabilityPut(row) => self.put(row),
            Event::ClientPut(row) => self.put(row),
            Event::SecretKeyPut(row) => self.put(row),
            Event::SecretKeyGone(gone) => {
                self.delete(Table::SecretKey, rows::SecretKey::key_of(gone.scope, gone.number))
            }
            Event::SecretPut(row) => self.put(row),
            Event::LoginPut(row) => self.put(row),
            Event::PosturePut(row) => self.put(row),
            Event::DeviceFactsPut(row) => self.put(row),
            Event::AccessRequestPut(row) => self.put(row),
            Event::AddressPut(row) => self.put(row),
            Event::SitePut(row) => self.put(row),
            Event::PlacementPut(row) => self.put(row),
            Event::GatewayPut(row) => self.put(row),
            Event::SoftwarePut(row) => self.put(row),
            Event::AgentPut(row) => self.put(row),
            Event::EnforcementPut(row) => self.put(row),
            Event::OrganisationPut(row) => self.put(row),
            Event::DelegationPut(row) => self.put(row),
            Event::PortalGroupPut(row) => self.put(row),
            Event::WebApplicationPut(row) => self.put(row),
            Event::PortalPut(row) => self.put(row),
            Event::AccountPut(row) => {
                self.put(row);
                if !row.has_password {
                    self.delete_secrets(Table::Account, row.id());
                }
            }
            Event::WebCertificatePut(row) => self.put(row),
            Event::ServerKeyPut(row) => self.put(row),
            Event::HolderPut(row) => self.put(row),
            Event::LocationPut(row) => self.put(row),
            Event::PortalTokenPut(row) => self.put(row),
            Event::JoinRulePut(row) => self.put(row),
            Event::ChannelPut(row) => {
                self.put(row);
                if row.spec.secret_field().is_none() {
                    self.delete_secrets(Table::Channel, row.id());
                }
            }
            Event::EphemeralPut(row) => self.put(row),
            Event::CaPut(row) => self.put(row),
            Event::UpdatePlanPut(row) => self.put(row),
            Event::PhoneAccessPut(row) => {
                self.put(row);
                if row.public_key.is_empty() {
                    self.delete_secrets(Table::PhoneAccess, row.group);
                }
            }
            Event::JournalCompacted(_) | Event::EpochBegan(_) | Event::TimeSet(_) => {}
            Event::Deleted(gone) => self.evolve_deleted(gone),
        }
    }

    fn evolve_deleted(&mut self, gone: &crate::event::Deleted) {
        let Some(table) = u8::try_from(gone.table).ok().and_then(Table::from_number) else { return };
        let id = gone.id.unwrap_or_default();
        if table == Table::Group
            && let Some(group) = self.state.by_id::<rows::Group>(id)
        {
            let chunks: Vec<_> =
                self.state.rows_under::<Members>(&group.number.to_be_bytes()).map(|chunk| chunk.key()).collect();
            for key in chunks {
                self.delete(Table::Members, key);
            }
        }
        if table == Table::User
            && let Some(user) = self.state.by_id::<rows::User>(id)
        {
            for group in &user.groups {
                self.change_members(*group, &BTreeMap::from([(user.number, false)]));
            }
            if self.state.stored(Table::Account, &id.key()).is_some() {
                self.delete_secrets(Table::Account, id);
                self.delete(Table::Account, id.key().to_vec());
            }
        }
        self.delete_secrets(table, id);
        if table == Table::Agent && self.state.stored(Table::Enforcement, &id.key()).is_some() {
            self.delete(Table::Enforcement, id.key().to_vec());
        }
        if table == Table::PortalGroup && self.state.phone_access(id).is_some() {
            self.delete_secrets(Table::PhoneAccess, id);
            self.delete(Table::PhoneAccess, id.key().to_vec());
        }
        if table == Table::Channel {
            alert::forget_channel(self, id);
        }
        if matches!(table, Table::ConnectorGroup | Table::PortalGroup | Table::Site) {
            update::forget_home(self, id);
        }
        if table == Table::Receiver {
            self.delete_cursors(|cursor| cursor.receiver == Some(id));
        }
        if table == Table::Connector {
            let reports: Vec<_> =
                self.state.rows_under::<rows::Availability>(&id.key()).map(|report| report.key()).collect();
            for key in reports {
                self.delete(Table::Availability, key);
            }
        }
        self.delete(table, id.key().to_vec());
    }

    fn delete_secrets(&mut self, table: Table, id: Id) {
        let secrets = rows::Secret::keys_of(table as u32, id);
        let secrets: Vec<_> = self.state.rows_under::<rows::Secret>(&secrets).map(|secret| secret.key()).collect();
        for key in secrets {
            self.delete(Table::Secret, key);
        }
    }

    fn delete_cursors(&mut self, of: impl Fn(&rows::Cursor) -> bool) {
        let gone: Vec<_> = self.state.rows::<rows::Cursor>().filter(of).map(|cursor| cursor.key()).collect();
        for key in gone {
            self.delete(Table::Cursor, key);
        }
    }

    fn evolve_members(&mut self, change: &crate::event::MembersChanged) {
        let Some(group) = change.group.and_then(|id| self.state.group_head(id)) else { return };
        let changes = change.added.iter().map(|n| (*n, true)).chain(change.removed.iter().map(|n| (*n, false)));
        let mut changed = BTreeMap::new();
        for (number, joined) in changes {
            let Some(mut user) = self.state.find::<rows::User>(IndexKey::Number(number)) else { continue };
            match (user.groups.binary_search(&group.number), joined) {
                (Err(at), true) => user.groups.insert(at, group.number),
                (Ok(at), false) => drop(user.groups.remove(at)),
                _ => continue,
            }
            self.put(&user);
            changed.insert(number, joined);
        }
        self.change_members(group.number, &changed);
    }

    /// Adds users to a group's member rows, or removes them; each row is written once.
    fn change_members(&mut self, group: u32, changes: &BTreeMap<u32, bool>) {
        let mut rest = changes.iter().peekable();
        while let Some(&(&number, _)) = rest.peek() {
            let key = Members::key_of(group, number);
            let row = self.state.row_upto::<Members>(&key).filter(|row| row.group == group);
            let mut row = row.unwrap_or(Members { group, from: 0, users: Vec::new() });
            let next = self.state.row_after::<Members>(&key).filter(|next| next.group == group);
            let was = row.users.clone();
            while let Some((&number, &joined)) =
                rest.next_if(|(number, _)| next.as_ref().is_none_or(|next| **number < next.from))
            {
                match (row.users.binary_search(&number), joined) {
                    (Err(at), true) => row.users.insert(at, number),
                    (Ok(at), false) => drop(row.users.remove(at)),
                    _ => {}
                }
            }
            if row.users.is_empty() && !was.is_empty() {
                self.delete(Table::Members, row.key());
            } else if row.users != was {
                self.put_members(row);
            }
        }
    }

    /// Writes a row of members, split into several if there are too many.
    fn put_members(&mut self, mut row: Members) {
        let rows = row.users.len().div_ceil(MEMBERS_ROW_MAX);
        let each = row.users.len().div_ceil(rows.max(1));
        while row.users.len() > each {
            let rest = row.users.split_off(each);
            self.put(&row);
            row = Members { group: row.group, from: rest[0], users: rest };
        }
        self.put(&row);
    }

    fn put<R: Row>(&mut self, row: &R) {
        let (change, old) = self.state.put(row);
        self.changes.before.push(old);
        self.changes.rows.push(change);
    }

    fn delete(&mut self, table: Table, key: Vec<u8>) {
        let (change, old) = self.state.delete(table, key);
        self.changes.before.push(old);
        self.changes.rows.push(change);
    }

    /// The value of a limit in the state that is decided on.
    fn limit(&self, limit: Limit) -> usize {
        let value = self.limits.get_or_init(|| self.state.cluster().unwrap_or_default()).limit(limit);
        usize::try_from(value).unwrap_or(usize::MAX)
    }

    /// Rejects a command that grew a table beyond its limit. Rows that exceeded it before can still be changed.
    fn check_count(&self, table: Table, before: usize, limit: Limit) -> Result<(), Rejected> {
        let (count, most) = (self.state.count(table), self.limit(limit));
        if count > before && count > most {
            return Err(Rejected::new(RejectedCode::Limit, format!("limit reached: at most {most} {}", limit.name())));
        }
        Ok(())
    }

    fn need(&self, permission: Permission) -> Result<(), Rejected> {
        // `leaver::guarded` has refused a suspended token.
        self.state.need_unsuspended(&self.actor, permission)
    }

    /// Checks that the actor has every permission of a role; `what` says what needs them.
    fn need_role(&self, role: rows::AdminRole, what: impl FnOnce() -> String) -> Result<(), Rejected> {
        if role.permissions().iter().all(|permission| self.need(*permission).is_ok()) {
            return Ok(());
        }
        Err(Rejected::new(RejectedCode::Forbidden, format!("{} requires the role `{}`", what(), role.name())))
    }

    /// Checks that the actor is a directory with a current token, and returns its ID.
    fn need_directory(&self) -> Result<Id, Rejected> {
        if self.actor.kind != ActorKind::Directory {
            return Err(forbidden());
        }
        let directory = self.actor.id.filter(|id| self.state.directory_generation(*id) == Some(self.actor.generation));
        directory.ok_or_else(|| {
            Rejected::new(RejectedCode::Unauthenticated, "the directory's SCIM token is no longer valid")
        })
    }

    /// Checks that the command comes from a broker of this cluster, acting on its own behalf.
    fn need_broker(&self) -> Result<(), Rejected> {
        let known = self.state.broker_standing(self.proposer).is_some_and(|broker| !broker.removed);
        if self.actor.kind == ActorKind::Broker && known { Ok(()) } else { Err(forbidden()) }
    }

    /// Checks that the proposing broker has a role.
    fn need_broker_role(&self, role: rows::BrokerRole) -> Result<(), Rejected> {
        let standing = self.state.broker_standing(self.proposer);
        let has = standing.is_some_and(|broker| !broker.removed && broker.has(role));
        if has { Ok(()) } else { Err(forbidden()) }
    }
}

/// Decides a command: emits its events into the draft, or rejects it.
pub(crate) fn decide(draft: &mut Draft, command: &Command) -> Result<(), Rejected> {
    if let Body::InitCluster(init) = &command.body {
        return cluster::init(draft, init);
    }
    if !draft.state.is_initialised() {
        return Err(Rejected::new(RejectedCode::NotInitialised, "the cluster is not initialised"));
    }
    if let Body::Misnamed(()) = &command.body {
        return Err(invalid("the command's class does not match its kind"));
    }
    let needed = command.body.since_version();
    if needed > draft.state.version() {
        let message = format!(
            "this requires cluster version {needed}: upgrade all brokers, then run `selvedge cluster finalise`"
        );
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    // During bootstrap no broker is registered yet; each kind that allows it checks the conditions.
    if command.actor.kind != ActorKind::Bootstrap
        && let Some(role) = command.body.proposer_role()
    {
        draft.need_broker_role(role)?;
    }
    checkpoint::check_not_rolled_back(draft.state, command)?;
    leaver::guarded(draft, &command.body, dispatch)?;
    provisioning::note_write(draft, &command.body);
    Ok(())
}

fn dispatch(draft: &mut Draft, body: &Body) -> Result<(), Rejected> {
    match body {
        Body::InitCluster(_) | Body::Misnamed(()) => unreachable!("handled by `decide`"),
        Body::RaiseMinVersion(raise) => cluster::raise_min_version(draft, raise.version),
        Body::Tick(()) => Ok(()),
        Body::RegisterClient(client) => cluster::register_client(draft, client.boot),
        Body::PutBroker(put) => cluster::put_broker(draft, put),
        Body::RemoveBroker(remove) => cluster::remove_broker(draft, remove.node),
        Body::DrainBroker(drain) => cluster::drain_broker(draft, drain),
        Body::PutSettings(settings) => cluster::put_settings(draft, settings),
        Body::CompactJournal(compact) => cluster::compact_journal(draft, compact.upto_seq),
        Body::KeepJournal(keep) => cluster::keep_journal(draft, keep.keep_ms),
        Body::SetLimit(set) => cluster::set_limit(draft, set),
        Body::SetAutopilot(set) => cluster::set_autopilot(draft, set),
        Body::RecoverOwner(recover) => cluster::recover_owner(draft, &recover.secret_sha256),
        Body::RecoverFromTheft(recovery) => theft::recover(draft, recovery),
        Body::RewindTime(back) => rewind::rewind(draft, back),
        Body::SetTime(set) => cluster::set_time(draft, set.time_ms),
        Body::Forget(forget) => forget::forget(draft, &forget.rows),
        Body::Apply(change) => apply::apply(draft, change),
        Body::CreateToken(create) => access::create_token(draft, create),
        Body::RevokeToken(revoke) => access::revoke_token(draft, revoke.id),
        Body::PutDirectory(put) => access::put_directory(draft, put),
        Body::ChangeSync(change) => sync::change(draft, change),
        Body::ChangeDirectory(change) => provisioning::change(draft, change),
        Body::RecordProvisioning(record) => provisioning::record(draft, &record.reports),
        Body::Suspend(shut_out) => suspension::suspend(draft, shut_out),
        Body::Revoke(revoke) => access::revoke(draft, revoke),
        Body::MoveConnector(change) => access::move_connector(draft, change),
        Body::DeleteConnector(delete) => delete::delete(draft, Some(Subject::Connector(delete.connector))),
        Body::DeleteRevoked(delete) => delete::delete(draft, delete.subject),
        Body::RequestReadmission(request) => readmission::request(draft, request),
        Body::Readmit(answer) => readmission::readmit(draft, answer),
        Body::Retire(request) => retire::retire(draft, request),
        Body::Release(release) => epoch::release(draft, release),
        Body::CreateUser(fields) => user::create(draft, fields),
        Body::ReplaceUser(replace) => user::replace(draft, replace),
        Body::DeleteUser(delete) => user::delete(draft, delete.id, delete.version),
        Body::CreateGroup(fields) => group::create(draft, fields),
        Body::ChangeGroup(change) => group::change(draft, change),
        Body::DeleteGroup(delete) => group::delete(draft, delete.id, delete.version),
        Body::CreateEnrolKey(create) => enrol::create_key(draft, create),
        Body::RevokeEnrolKey(revoke) => enrol::revoke_key(draft, revoke.id),
        Body::Enrol(enrol) => enrol::enrol(draft, enrol),
        Body::CertificateIssued(issued) => enrol::certificate_issued(draft, issued),
        Body::Availability(availability) => availability::change(draft, &availability.changes),
        Body::MoveCursors(cursors) => availability::move_cursors(draft, &cursors.moves),
        Body::PutSealingKey(put) => secret::put_sealing_key(draft, &put.public_key),
        Body::PutCheckpointKey(put) => checkpoint::put_key(draft, &put.public_key),
        Body::ReportRollback(report) => checkpoint::report_rollback(draft, report.signer),
        Body::AddSecretKey(add) => secret::add_key(draft, add),
        Body::ShareSecretKey(share) => secret::share_key(draft, share),
        Body::ResealSecrets(reseal) => secret::reseal(draft, &reseal.secrets),
        Body::LogIn(log_in) => login::log_in(draft, log_in),
        Body::LogOut(log_out) => login::log_out(draft, log_out),
        Body::ProviderLogout(logout) => provider_logout::log_out(draft, logout),
        Body::SignOutUser(sign_out) => sign_out::everywhere(draft, sign_out.user),
        Body::SetEndDate(set) => end_date::set(draft, set),
        Body::Expire(expire) => end_date::expire(draft, expire.id),
        Body::AdoptMade(adopt) => maker::adopt_made(draft, adopt.maker),
        Body::ConfirmLogins(confirm) => login::confirm(draft, confirm),
        Body::AskLoginCode(ask) => login::ask_code(draft, ask),
        Body::AnswerLoginCode(answer) => login::answer_code(draft, answer),
        Body::SetGroupRole(set) => login::set_group_role(draft, set),
        Body::Disable(disable) => bar::disable(draft, disable),
        Body::RevokeMade(revoke) => maker::revoke_made(draft, revoke.maker),
        Body::AddUser(add) => local::add(draft, add),
        Body::InviteUsers(users) => invitations::invite(draft, users),
        Body::ChangeUser(change) => local::change(draft, change),
        Body::AcceptInvitation(accept) => account::accept(draft, accept),
        Body::RecordAlerts(alerts) => alert::record(draft, alerts),
        Body::RecordSightings(seen) => sighting::record(draft, seen),
        Body::MarkAudited(number) => {
            draft.need_broker()?;
            draft.state.meta.history_audited = draft.state.history().number.min(*number);
            Ok(())
        }
        Body::GrantOffline(grant) => offline::grant(draft, &grant.connectors),
        Body::CutSessions(cut) => session::cut(draft, cut),
        Body::ChangePasskeys(change) => passkey::change(draft, change),
        Body::ChangePassword(change) => password::change(draft, change),
        Body::ApproveDevice(id) => device_approval::approve(draft, *id),
        Body::AddServerKey(add) => cluster::server_key::add(draft, add),
        Body::SwitchServerKey(id) => cluster::server_key::switch(draft, *id),
        Body::DropServerKey(id) => cluster::server_key::drop_key(draft, *id),
        Body::SettleNames(settle) => register::settle::settle(draft, settle),
        Body::Locate(locate) => policy::location::locate(draft, locate),
        Body::UseAccount(used) => account::record_use(draft, used),
        Body::RecordMail(mail) => invitation_mail::record(draft, mail),
        Body::ChangeCa(change) => ca::change(draft, change),
        Body::ChangeUpdates(change) => update::change(draft, change),
        Body::AdvanceUpdate(step) => update::advance(draft, step),
        Body::SetPhoneAccess(set) => phone::set_access(draft, set),
        Body::SetPhoneKey(set) => phone::set_key(draft, set),
        Body::AddPhone(add) => phone::add(draft, add),
        Body::OrderCertificate(order) => web_certificate::order(draft, order),
        Body::ReportFacts(report) => posture::report(draft, report),
        Body::RequestAccess(ask) => approval::request(draft, ask),
        Body::AnswerAccess(given) => approval::answer(draft, given),
        Body::AssignAddress(ask) => address::assign(draft, ask),
        Body::ReportInventory(inventory) => agent::report(draft, inventory),
        Body::SetMode(set) => agent::set_mode(draft, set),
        Body::ConfirmMode(confirm) => agent::confirm_mode(draft, confirm),
        Body::PublishSigningKey(publish) => portal::publish_key(draft, publish),
        Body::LogOutBrowser(out) => login::log_out_browser(draft, out.login),
        Body::ShareChallenge(share) => portal::share_challenge(draft, share),
        Body::CreatePortalToken(create) => portal_token::create(draft, create),
        Body::RevokePortalToken(revoke) => portal_token::revoke(draft, revoke),
        Body::Join(join) => ephemeral::join(draft, join),
        Body::Leave(leave) => ephemeral::leave(draft, leave.id),
        Body::RemoveEnded(remove) => ephemeral::remove_ended(draft, &remove.ids),
        Body::Publish(services) => publish::publish(draft, services),
        #[cfg(feature = "next")]
        Body::RenameToken(rename) => access::rename_token(draft, rename.id, &rename.name),
    }
}

fn forbidden() -> Rejected {
    Rejected::new(RejectedCode::Forbidden, "permission denied")
}

fn invalid(message: impl Into<String>) -> Rejected {
    Rejected::new(RejectedCode::Invalid, message)
}

fn not_found(what: &str, name: impl std::fmt::Display) -> Rejected {
    Rejected::new(RejectedCode::NotFound, format!("{what} `{name}` not found"))
}

fn check_name(name: &str) -> Result<(), Rejected> {
    crate::name::check_object(name).map_err(|error| invalid(error.to_string()))
}

fn check_device_name(name: &str) -> Result<(), Rejected> {
    crate::name::check_device(name).map_err(|error| invalid(error.to_string()))
}

/// A caller is identified only by the hash of its secret, so no two tokens, logins, directories or enrolments can share
/// one.
fn check_secret(state: &State, sha256: &[u8], own: Option<Id>) -> Result<(), Rejected> {
    check_sha256(sha256)?;
    let secret = || IndexKey::secret(sha256);
    let taken = state.is_taken::<rows::Token>(secret(), own)
        || state.is_taken::<rows::Directory>(secret(), own)
        || state.is_taken::<rows::EnrolKey>(secret(), own)
        || state.is_taken::<rows::Login>(secret(), own);
    if taken { Err(Rejected::new(RejectedCode::Conflict, "the secret is already in use")) } else { Ok(()) }
}

fn check_sha256(bytes: &[u8]) -> Result<(), Rejected> {
    if bytes.len() == 32 { Ok(()) } else { Err(invalid("a SHA-256 hash must have 32 bytes")) }
}

fn check_version(expected: Option<u64>, is: u64) -> Result<(), Rejected> {
    match expected {
        Some(version) if version != is => Err(Rejected::new(
            RejectedCode::VersionMismatch,
            format!("the current version is {is}, not {version}: reload and try again"),
        )),
        _ => Ok(()),
    }
}
