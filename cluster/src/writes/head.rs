//! The *head*: the leader's state after every entry that it has submitted, committed or not.
//!
//! **Invariant:** nothing of the head is published or answered before it is committed. It is dropped with
//! the leadership, or after a void entry.

use selvedge_domain::entry::{self, Name};
use selvedge_domain::{Changes, Command, Outcome, State};
use tokio::sync::oneshot;

use super::own_entries::OwnEntry;
use super::queue::{Answer, Pending};
use super::rules::{Rules, Unfit, catching, entry_bytes_max};
use crate::published::Published;
use crate::raft::types::LeaderId;

pub(super) struct Head {
    leader: LeaderId,
    /// How many void entries this broker had seen when the head began.
    void_entries: u64,
    /// Of the last entry that was decided.
    serial: u64,
    state: State,
    /// The state before that entry.
    before: State,
}

pub(super) enum Decided {
    /// An entry, and the answers that are due once it is applied.
    Entry { entry: Vec<u8>, answers: Vec<(oneshot::Sender<Answer>, Outcome)> },
    /// One of the commands panics, or together they change too much. The head is unchanged.
    OneByOne(Vec<Pending>),
}

impl Head {
    /// Begins with the published state, which must include the leader's whole log.
    pub fn begin(leader: LeaderId, published: &Published) -> Self {
        let state = State::clone(&published.state());
        // A head may begin several times in one term.
        let serial = state.meta().entry.map_or(0, |name| name.serial);
        Self { leader, void_entries: published.void_entries(), serial, before: state.clone(), state }
    }

    /// Decides commands. Blocks.
    pub fn decide(&mut self, rules: &dyn Rules, published: &Published, time_ms: u64, batch: Vec<Pending>) -> Decided {
        self.before = self.state.clone();
        self.serial += 1;
        let (commands, proposals): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|pending| (*pending.command, pending.proposal)).unzip();
        let (entry, changes, outcomes) = match (self.attempt(rules, time_ms, &commands), &commands[..]) {
            (Ok(decided), _) => decided,
            (Err(unfit), [command]) => {
                self.take_back();
                let mut changes = Changes::default();
                let outcome = self.state.refuse(time_ms, command, unfit.refuse(&command.body, published), &mut changes);
                (self.encode(&mut changes), changes, vec![outcome])
            }
            (Err(_), _) => {
                self.take_back();
                let rejoin = |(command, proposal)| Pending { command: Box::new(command), proposal };
                return Decided::OneByOne(commands.into_iter().zip(proposals).map(rejoin).collect());
            }
        };
        published.own_entries.add(OwnEntry::new(entry.clone(), &self.before, self.state.clone(), changes));
        Decided::Entry { entry, answers: proposals.into_iter().map(|proposal| proposal.answer).zip(outcomes).collect() }
    }

    fn attempt(
        &mut self,
        rules: &dyn Rules,
        time_ms: u64,
        commands: &[Command],
    ) -> Result<(Vec<u8>, Changes, Vec<Outcome>), Unfit> {
        let decide = || {
            let mut changes = Changes::default();
            let outcomes = rules.decide(&mut self.state, time_ms, commands, &mut changes);
            (entry_bytes_max(commands, &self.state, &changes), self.encode(&mut changes), changes, outcomes)
        };
        let (bytes_max, entry, changes, outcomes) = catching(decide).map_err(Unfit::Panicked)?;
        if entry.len() > bytes_max {
            Err(Unfit::TooLarge { bytes: entry.len(), bytes_max })
        } else {
            Ok((entry, changes, outcomes))
        }
    }

    fn encode(&mut self, changes: &mut Changes) -> Vec<u8> {
        let name = Name { term: self.leader.term, node: self.leader.node_id, serial: self.serial };
        entry::encode(&self.before, &mut self.state, changes, name)
    }

    /// Forgets the last entry, which did not enter the log.
    pub fn take_back(&mut self) {
        self.state = self.before.clone();
    }

    /// For a planted bug: passes the head on to another term.
    pub fn plant_leader(&mut self, leader: LeaderId) {
        self.leader = leader;
    }

    pub fn is_of(&self, leader: LeaderId, void_entries: u64) -> bool {
        (self.leader, self.void_entries) == (leader, void_entries)
    }

    pub fn leader(&self) -> LeaderId {
        self.leader
    }

    pub fn time_ms(&self) -> u64 {
        self.state.time_ms()
    }
}
