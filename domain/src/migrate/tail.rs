//! Converts a state of a release before 0.6.0, with the *tail* of its log: the commands that its stored rows lack.
//!
//! Those commands were decided by rules that no longer exist. An ID is an event's number, and machines hold signed hashes
//! of the journal, so the events that were stored for them must stay as they are.
//!
//! **Invariant:** a command whose events are stored creates the same IDs as before, or the conversion fails.
//! **Invariant:** whatever else today's rules and the migration want to say follows the stored events.

use std::collections::{BTreeSet, VecDeque};

use prost::Message as _;

use super::raise;
use crate::decide::{Draft, VERSION, VERSION_MIN};
use crate::history::Cause;
use crate::rows::{Cluster, Positions};
use crate::spec::Object;
use crate::state::Table;
use crate::{Actor, Body, Changes, Command, Envelope, Event, Id, JournalRow, Outcome, Rejected, RowChange, State};

/// A conversion in progress.
pub struct Tail {
    state: State,
    changes: Changes,
    /// For each remaining command that had events: those, decoded and as stored.
    stored: VecDeque<Vec<(Envelope, Vec<u8>)>>,
    /// Events whose rows are written, but which have no place in the journal yet.
    withheld: Vec<Envelope>,
    /// The position of the last stored event.
    stored_upto: Id,
}

/// Today's rules do not lead to the event that the earlier release stored at this position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this release decides differently than the one that stored event {0}")]
pub struct Mismatch(pub Id);

impl State {
    /// Returns true if a release before 0.6.0 stored this state.
    pub fn needs_conversion(&self) -> bool {
        self.is_initialised() && self.version() < VERSION_MIN
    }

    /// Returns true if a conversion has written the event with this position again, because a crash had lost it. Its bytes
    /// may differ from those that machines have seen signed.
    pub fn was_decided_again(&self, position: Id) -> bool {
        let positions = self.cluster().and_then(|cluster| cluster.decided_again);
        positions.is_some_and(|positions| positions.after < position && position <= positions.upto)
    }

    /// [`State::needs_conversion`] for the state that has this row in [`Table::Cluster`].
    pub fn needs_conversion_with(cluster: &[u8]) -> bool {
        Cluster::decode(cluster).is_ok_and(|cluster| cluster.version < VERSION_MIN)
    }

    /// Takes the rows to the newest version, and keeps the position. Returns the events that would say so.
    pub(super) fn migrate_quietly(&mut self, changes: &mut Changes) -> Vec<Envelope> {
        let Some(cluster) = self.cluster().filter(|cluster| cluster.version < VERSION) else { return Vec::new() };
        let mut draft = Draft::by(self, changes, 0, 0, Actor::BROKER);
        raise(&mut draft, cluster, VERSION);
        let events = draft.withhold_events();
        draft.finish(Cause::Admin);
        events
    }
}

impl Tail {
    /// Migrates the rows, if they need it. `journal` has the stored events after the state's position.
    pub fn begin(mut state: State, journal: Vec<JournalRow>) -> Self {
        let stored = whole_commands(state.position(), journal);
        let last = stored.back().and_then(|events| events.last()?.0.id);
        let stored_upto = last.unwrap_or(state.position());
        let mut changes = Changes::default();
        let withheld = if state.needs_conversion() { state.migrate_quietly(&mut changes) } else { Vec::new() };
        state.close_record(&mut changes, 0);
        Self { state, changes, stored, withheld, stored_upto }
    }

    /// Decides the next command of the log by today's rules. After an error or a panic, the conversion must be dropped.
    ///
    /// Returns a refusal unless stored events show that the earlier release refused the command too.
    pub fn replay(&mut self, time_ms: u64, command: &Command) -> Result<Option<Rejected>, Mismatch> {
        self.state.replays_tail = true;
        let outcome = self.decide_again(time_ms, &as_meant(command.clone()));
        self.state.replays_tail = false;
        outcome
    }

    fn decide_again(&mut self, time_ms: u64, command: &Command) -> Result<Option<Rejected>, Mismatch> {
        let Some(next) = self.stored.front().and_then(|events| events.first()).map(|(envelope, _)| envelope) else {
            if matches!(command.body, Body::RaiseMinVersion(_)) {
                return Ok(None);
            }
            return Ok(match self.state.apply(time_ms, command, &mut self.changes) {
                Outcome::Done { .. } => None,
                Outcome::Refused(rejected) => Some(rejected),
            });
        };
        let mismatch = Mismatch(next.id.unwrap_or_default());
        if let Body::RaiseMinVersion(raise) = &command.body {
            // The migration has done its work, and more.
            let is_its = matches!(&next.event, Some(Event::ClusterPut(it)) if it.version == raise.version);
            if is_its && next.proposer == command.proposer && next.time_ms == time_ms.max(self.state.time_ms()) {
                self.keep_stored_events();
            }
            return Ok(None);
        }

        let before = self.state.clone();
        let mut decided = Changes::default();
        let stored_rows = rows_of(&before, &self.stored[0]);
        let next_id = |table: Table, after: Id| {
            let ids = created(stored_rows.as_ref()?, after, u64::MAX);
            ids.into_iter().find(|(_, own)| *own == table as u8).map(|(id, _)| id)
        };
        self.state.apply_aligned(time_ms, command, &mut decided, next_id);
        let mut events = std::mem::take(&mut decided.events);
        (decided.journal, decided.journal_marks) = Default::default();
        if let Some(first) = events.first() {
            let stored = &self.stored[0];
            let upto = self.state.position().seq.max(before.position().seq + stored.len() as u64);
            let created = |rows: &[RowChange]| created(rows, before.position(), upto);
            let (old, new) = (created(&stored_rows.ok_or(mismatch)?), created(&decided.rows));
            let is_old_id = |(id, _): &(Id, u8)| old.iter().any(|(old, _)| old == id);
            if author(first) != author(next) || !old.is_subset(&new) || !new.iter().all(is_old_id) {
                return Err(mismatch);
            }
            self.withheld.extend(events.drain(stored.len().min(events.len())..));
            let revisions = stored.iter().filter_map(|(envelope, _)| match &envelope.event {
                Some(Event::ClusterPut(cluster)) => Some(cluster.policy_revision),
                _ => None,
            });
            let revision = revisions.max().unwrap_or_default();
            self.state.meta.journal_hash.clone_from(&before.meta.journal_hash);
            self.keep_stored_events();
            self.state.skip_to_revision(revision, &mut decided);
        }
        self.changes.append(decided);
        Ok(None)
    }

    /// The number of events that have no place in the journal yet.
    pub fn withheld(&self) -> u64 {
        self.withheld.len() as u64
    }

    fn keep_stored_events(&mut self) {
        for (envelope, bytes) in self.stored.pop_front().into_iter().flatten() {
            self.state.meta.position = envelope.id;
            self.state.chain_event(self.state.position().seq, bytes, &mut self.changes);
            self.changes.events.push(envelope);
        }
    }

    /// Ends the conversion for a new epoch, whose consumers read the whole state again.
    pub fn end_quietly(self) -> Result<(State, Changes), Mismatch> {
        match self.stored.front().and_then(|events| events.first()) {
            Some((unclaimed, _)) => Err(Mismatch(unclaimed.id.unwrap_or_default())),
            None => Ok((self.state, self.changes)),
        }
    }

    /// Ends the conversion on the broker `node`, and emits the withheld events that are still true.
    pub fn end(mut self, node: u64) -> Result<(State, Changes), Mismatch> {
        let withheld = std::mem::take(&mut self.withheld);
        let after = self.stored_upto;
        let (mut state, mut changes) = self.end_quietly()?;
        if let Some(cluster) = state.cluster().filter(|_| state.position() > after) {
            let decided_again = Some(Positions { after, upto: state.position() });
            let mut draft = Draft::by(&mut state, &mut changes, 0, node, Actor::BROKER);
            draft.put_quiet(&Cluster { decided_again, ..cluster });
            draft.finish(Cause::Admin);
            state.close_record(&mut changes, 0);
        }
        let still_true = withheld.into_iter().filter_map(|mut envelope| {
            // Stored events have the old version.
            if let Some(Event::ClusterPut(cluster)) = &mut envelope.event {
                *cluster = state.cluster()?;
            }
            let mut after = state.clone();
            Draft::by(&mut after, &mut Changes::default(), 0, node, Actor::BROKER).emit(envelope.event.clone()?);
            (after.state_hash() == state.state_hash()).then_some(envelope)
        });
        let still_true = Vec::from_iter(still_true);
        let mut draft = Draft::by(&mut state, &mut changes, 0, node, Actor::BROKER);
        still_true.into_iter().for_each(|envelope| draft.announce(envelope));
        draft.finish(Cause::Admin);
        Ok((state, changes))
    }
}

/// Groups the events that continue a position by their commands. A crash may have cut the last command short.
fn whole_commands(after: Id, journal: Vec<JournalRow>) -> VecDeque<Vec<(Envelope, Vec<u8>)>> {
    let mut commands = VecDeque::new();
    let mut events = Vec::new();
    for (seq, row) in (after.seq + 1..).zip(journal) {
        let envelope = Envelope::decode(&*row.bytes).ok().filter(|it| it.id == Some(Id::new(after.epoch, seq)));
        let Some(envelope) = envelope else { break };
        let is_last = envelope.last;
        events.push((envelope, row.bytes));
        if is_last {
            commands.push_back(std::mem::take(&mut events));
        }
    }
    commands
}

/// Before version 6, a transaction removed the restrictions that it omitted, `codes: enrol` had another number, and TLS was off
/// by default.
fn as_meant(mut command: Command) -> Command {
    if let Body::Apply(change) = &mut command.body {
        change.loosens = true;
        for put in &mut change.puts {
            match &mut put.object {
                Some(Object::Directory(directory)) => directory.codes = directory.codes() as i32,
                Some(Object::Receiver(receiver)) => super::version_6::keep_plain(receiver),
                _ => {}
            }
        }
    }
    command
}

fn author(envelope: &Envelope) -> (u64, u64, &str, Option<Id>) {
    (envelope.time_ms, envelope.proposer, &envelope.actor, envelope.actor_id)
}

/// The rows that events write; `None` if one is of an unknown kind.
fn rows_of(state: &State, events: &[(Envelope, Vec<u8>)]) -> Option<Vec<RowChange>> {
    let (mut state, mut changes) = (state.clone(), Changes::default());
    let mut draft = Draft::by(&mut state, &mut changes, 0, 0, Actor::BROKER);
    for (envelope, _) in events {
        draft.emit(envelope.event.clone()?);
    }
    Some(changes.rows)
}

/// The ID and table of each row that is named after one of the events after `after`, up to the number `upto`.
fn created(rows: &[RowChange], after: Id, upto: u64) -> BTreeSet<(Id, u8)> {
    let written = rows.iter().filter(|row| row.value.is_some());
    let ids = written.filter_map(|row| Some((Id::from_key(&row.key)?, row.table)));
    ids.filter(|(id, _)| *id > after && *id <= Id::new(after.epoch, upto)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::User;
    use crate::testing::{NODE, Replica, apply, objects, user};

    /// What a crash of 0.5.0 left.
    struct Crash {
        stored: State,
        log: Vec<Command>,
        journal: Vec<JournalRow>,
        /// The state that was in memory.
        lost: State,
    }

    fn crash() -> Crash {
        let mut replica = Replica::new();
        let mut stored = replica.state.clone();
        stored.put(&Cluster { version: 5, ..stored.cluster().unwrap() });
        let create = |name| (replica.directory(), Body::CreateUser(user(name)));
        let groups = apply(objects("{kind: Group, name: a, users: [ann]}\n---\n{kind: Group, name: b, users: [bob]}"));
        // The second `ann` is refused, and a tick has no event.
        let log =
            [create("ann"), create("ann"), (Actor::BROKER, Body::Tick(())), create("bob"), (replica.owner(), groups)];
        let log = log.map(|(actor, body)| Command::new(actor, NODE, None, body)).to_vec();
        replica.changes = Changes::default();
        log.iter().for_each(|command| drop(replica.replicate(command)));
        Crash { stored, log, journal: replica.changes.journal, lost: replica.state }
    }

    impl Crash {
        fn convert(&self) -> Result<(State, Changes), Mismatch> {
            let mut tail = Tail::begin(self.stored.clone(), self.journal.clone());
            self.log.iter().try_for_each(|command| tail.replay(self.lost.time_ms(), command).map(drop))?;
            tail.end(NODE)
        }
    }

    #[test]
    fn stored_events_keep_their_bytes_and_the_migration_follows_them() {
        let mut crash = crash();
        // Field 2000, which today's rules would not write.
        crash.journal[0].bytes.extend([0x82, 0x7d, 0]);
        let (state, changes) = crash.convert().unwrap();
        assert_eq!(changes.journal[..crash.journal.len()], crash.journal);
        let [announced] = &changes.events[crash.journal.len()..] else { panic!("{:?}", changes.events) };
        assert!(announced.last && matches!(&announced.event, Some(Event::ClusterPut(it)) if it.version == VERSION));
        assert!(state.is_same(&crash.lost) && state.adds_up() && !state.was_decided_again(crash.lost.position()));
        let chain = |hash: Vec<u8>, row: &JournalRow| Envelope::chain(&hash, &row.bytes).to_vec();
        assert_eq!(changes.journal.iter().fold(crash.stored.meta.journal_hash, chain), state.meta.journal_hash);
    }

    #[test]
    fn a_journal_that_is_cut_anywhere_gives_the_same_ids() {
        let mut crash = crash();
        while crash.journal.pop().is_some() {
            let (state, changes) = crash.convert().unwrap();
            let mut expected = crash.lost.clone();
            expected
                .put(&Cluster { decided_again: state.cluster().unwrap().decided_again, ..expected.cluster().unwrap() });
            assert!(state.is_same(&expected), "{} events", crash.journal.len());
            let end = crash.lost.position();
            assert!(state.was_decided_again(end) && !state.was_decided_again(crash.stored.position()));
            assert!(!state.was_decided_again(state.position()));
            assert_eq!(changes.journal[..crash.journal.len()], crash.journal);
            assert_eq!(state.position().seq, crash.lost.position().seq + 1);
        }
    }

    #[test]
    fn a_command_that_is_now_refused_or_creates_something_else_fails_the_conversion() {
        let first = crash().lost.user_named("ann").unwrap().id();
        let mut refused = crash();
        let taken = refused.lost.by_id::<User>(first).unwrap();
        refused.stored.put(&User { id: Some(Id::new(1, 0)), number: 99, ..taken });
        assert!(refused.convert().is_err());

        let mut other = crash();
        other.log[0].body =
            Body::CreateGroup(crate::command::GroupFields { display_name: "x".into(), ..Default::default() });
        assert_eq!(other.convert().err(), Some(Mismatch(first)));

        let mut unclaimed = crash();
        unclaimed.log.pop();
        assert!(unclaimed.convert().is_err());
    }
}
