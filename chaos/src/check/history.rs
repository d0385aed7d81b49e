//! The observations of a cluster, and the checks that can be made on each of them immediately.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use selvedge_domain::{Envelope, Event, Id};

/// Outcome of one attempt to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Applied, at this position.
    Done(Id),
    /// Unknown: it may have been applied.
    Maybe,
    /// Definitely not applied.
    Never,
    /// Refused because the register has changed. No broker had applied more than this position when the answer arrived.
    Refused(Id),
}

/// The condition of a write: the register has not changed since a client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Precondition {
    /// Position of the state that the client saw.
    pub position: Id,
    /// The register's version there.
    pub version: u64,
}

/// A write of a unique value.
#[derive(Clone, Debug)]
pub struct Write {
    /// The register.
    pub key: usize,
    /// The value.
    pub value: String,
    /// Position and moment of its acknowledgement.
    pub acknowledged: Option<(Id, u64)>,
    /// Set if the write is conditional.
    pub precondition: Option<Precondition>,
    /// Position and moment of its first refusal; see [`Attempt::Refused`].
    pub refused: Option<(Id, u64)>,
    /// An attempt got no answer, or one that leaves the outcome unknown.
    pub unknown: bool,
    /// The broker at which an attempt is pending.
    pub open_at: Option<u64>,
}

impl Write {
    /// Returns true if every attempt was answered as not applied.
    pub fn never(&self) -> bool {
        self.acknowledged.is_none() && !self.unknown && self.open_at.is_none()
    }
}

/// An answered read.
#[derive(Clone, Debug)]
pub struct Read {
    /// The register.
    pub key: usize,
    /// What was read; empty before the first write.
    pub value: String,
    /// Position of the state that was read.
    pub position: Id,
    /// When the read was invoked.
    pub invoked: u64,
    /// When the answer arrived.
    pub returned: u64,
}

/// An event as received by a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Hash of its content.
    pub content: u64,
    /// The register that it wrote, and the value.
    pub written: Option<(usize, String)>,
    /// The name of the token that it created.
    pub token: Option<String>,
}

impl Seen {
    /// Extracts what the checks need from an event.
    pub fn of(event: &Envelope, content: u64) -> Self {
        let (mut written, mut token) = (None, None);
        match &event.event {
            Some(Event::UserPut(user)) if !user.display_name.is_empty() => {
                let key = user.user_name.strip_prefix("key-").and_then(|key| key.parse().ok());
                written = key.map(|key| (key, user.display_name.clone()));
            }
            Some(Event::TokenPut(put)) => token = Some(put.name.clone()),
            _ => {}
        }
        Self { content, written, token }
    }
}

/// Hashes of state and journal after a log entry.
pub type Hashes = ([u8; 32], Vec<u8>);

/// The observations of a cluster. Moments are numbered in chronological order.
#[derive(Default)]
pub struct History {
    moment: u64,
    /// Violations found immediately.
    pub violations: Vec<String>,
    /// Writes, acknowledged or not.
    pub writes: Vec<Write>,
    orphans: VecDeque<usize>,
    /// Answered reads.
    pub reads: Vec<Read>,
    /// Events received by followers, by sequence number.
    pub journal: BTreeMap<u64, Seen>,
    /// Tokens in the journal, by name.
    pub tokens: BTreeMap<String, u64>,
    /// Acknowledged tokens, and the positions at which they were created.
    pub tokens_made: Vec<(String, Id)>,
    tokens_asked: u64,
    followers: BTreeMap<u64, u64>,
    hashes: BTreeMap<u64, Hashes>,
    /// The newest position that a client was told is enforced everywhere.
    pub enforced: Id,
    served: BTreeMap<u64, Id>,
    terms: BTreeMap<(u64, u64), u64>,
    /// All faults have ended.
    pub healed: bool,
    /// Clients send no more requests.
    pub quiet: bool,
    /// Brokers that have served a write and a read since the faults ended.
    pub served_again: BTreeSet<u64>,
}

impl History {
    /// Numbers a new moment.
    pub fn tick(&mut self) -> u64 {
        self.moment += 1;
        self.moment
    }

    /// Adds a write to a register and returns its index.
    pub fn new_write(&mut self, key: usize) -> usize {
        let value = format!("write-{}", self.writes.len() + 1);
        self.writes.push(Write {
            key,
            value,
            acknowledged: None,
            precondition: None,
            refused: None,
            unknown: false,
            open_at: None,
        });
        self.writes.len() - 1
    }

    /// Starts an attempt; returns the register and the value to write.
    pub fn invoke(&mut self, op: usize, node: u64) -> (usize, String) {
        self.tick();
        let write = &mut self.writes[op];
        write.open_at = Some(node);
        (write.key, write.value.clone())
    }

    /// Records the answer to an attempt.
    pub fn answer(&mut self, op: usize, attempt: Attempt) {
        let moment = self.tick();
        let write = &mut self.writes[op];
        write.open_at = None;
        match attempt {
            Attempt::Done(position) => {
                let again = write.acknowledged.replace((position, moment));
                if again.is_some_and(|(first, _)| first != position) {
                    let value = &write.value;
                    self.violations.push(format!("I2: `{value}` was acknowledged at two positions"));
                }
                write.acknowledged = again.or(write.acknowledged);
            }
            Attempt::Maybe => write.unknown = true,
            Attempt::Never => {}
            Attempt::Refused(position) => write.refused = write.refused.or(Some((position, moment))),
        }
    }

    /// Records that a process has ended: the outcome of its pending attempts is unknown.
    pub fn died(&mut self, node: u64) {
        for (op, write) in self.writes.iter_mut().enumerate() {
            if write.open_at == Some(node) {
                write.open_at = None;
                write.unknown = true;
                self.orphans.push_back(op);
            }
        }
    }

    /// Takes a write whose client has died, so that another client can retry it.
    pub fn adopt(&mut self) -> Option<usize> {
        self.orphans.pop_front()
    }

    /// Returns the name for a new token.
    pub fn new_token(&mut self) -> String {
        self.tokens_asked += 1;
        format!("token-{}", self.tokens_asked)
    }

    /// Records that a token was acknowledged.
    pub fn token_made(&mut self, name: String, position: Id) {
        self.tokens_made.push((name, position));
    }

    /// Records an answered read.
    pub fn read(&mut self, key: usize, value: String, position: Id, invoked: u64) {
        let returned = self.tick();
        self.reads.push(Read { key, value, position, invoked, returned });
    }

    /// Register writes in the journal: sequence number, register, value.
    pub fn written(&self) -> impl Iterator<Item = (u64, usize, &str)> {
        let mut last: BTreeMap<usize, &str> = BTreeMap::new();
        self.journal.iter().filter_map(move |(seq, seen)| {
            let (key, value) = seen.written.as_ref()?;
            // A row in which only other fields changed is not a new write of its value.
            (last.insert(*key, value) != Some(value)).then_some((*seq, *key, &**value))
        })
    }

    /// The sequence number of the first event after `position` that changed a register's version.
    pub fn first_change(&self, key: usize, position: Id) -> Option<u64> {
        let mut later = self.journal.range(position.seq + 1..);
        later.find(|(_, seen)| seen.written.as_ref().is_some_and(|(changed, _)| *changed == key)).map(|(seq, _)| *seq)
    }

    /// The sequence number at which the follower of a broker continues.
    pub fn follower_at(&self, node: u64) -> u64 {
        self.followers.get(&node).copied().unwrap_or(1)
    }

    /// Records that the follower of a broker has received all commands before `next` completely.
    pub fn followed(&mut self, node: u64, next: u64) {
        self.followers.insert(node, next);
    }

    /// I4: all followers receive the same event under the same ID.
    pub fn saw(&mut self, node: u64, id: Id, seen: Seen) {
        if let Some(name) = &seen.token {
            self.tokens.entry(name.clone()).or_insert(id.seq);
        }
        let first = self.journal.entry(id.seq).or_insert_with(|| seen.clone());
        if *first != seen {
            self.violations.push(format!("I4: the follower at b{node} was sent a different event {id}"));
        }
    }

    /// I5: after the same entry, all brokers have the same state and journal.
    pub fn applied(&mut self, node: u64, index: u64, hashes: Hashes) {
        let first = self.hashes.entry(index).or_insert_with(|| hashes.clone());
        if *first != hashes {
            self.violations.push(format!("I5: after entry {index}, b{node} has a different state or journal"));
        }
    }

    /// I6: within a process, the term never decreases.
    pub fn in_term(&mut self, node: u64, boot: u64, term: u64) {
        let known = self.terms.entry((node, boot)).or_default();
        if term < *known {
            self.violations.push(format!("I6: b{node} went back from term {known} to {term}"));
        }
        *known = term.max(*known);
    }

    /// I6: the position that a broker serves while it holds its lease never decreases, even across restarts.
    pub fn serves(&mut self, node: u64, position: Id) {
        let known = self.served.entry(node).or_default();
        if position < *known {
            self.violations.push(format!("I6: b{node} served {known}, and now serves {position}"));
        }
        *known = position.max(*known);
    }

    /// I8: no broker holds a lease for a state older than a change that is enforced everywhere.
    pub fn holds_lease(&mut self, node: u64, enforces: Id) {
        if enforces < self.enforced {
            let enforced = self.enforced;
            self.violations
                .push(format!("I8: b{node} holds a lease at {enforces}, but {enforced} is enforced everywhere"));
        }
    }

    /// I14: no entry is void.
    pub fn found_void(&mut self, node: u64, void_entries: u64) {
        if void_entries > 0 {
            self.violations.push(format!("I14: b{node} found a committed entry void"));
        }
    }

    /// Records that a client was told that a change is enforced everywhere.
    pub fn enforced_everywhere(&mut self, position: Id) {
        self.enforced = self.enforced.max(position);
    }
}
