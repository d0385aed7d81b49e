//! Finds what the thief of a broker may have written to the log.
//!
//! **Invariant:** an event's proposer proves nothing, because the keys of the certificate authority (CA) can impersonate
//! every broker. Only the order of events counts: the thief may also have taken cluster time back.

use std::collections::BTreeSet;
use std::fmt;

use prost::Message as _;

use crate::command::{BrokerKey, Suspects};
use crate::rows::{Account, Broker, Certificate, JoinRule, Passkey};
use crate::state::decoded;
use crate::{Envelope, Event, Id, State};

/// Lifetimes of certificates before rules version 4, whose rows have no time of issue.
const MACHINE_LIFETIME_MS: u64 = 7 * 86_400_000;
const BROKER_LIFETIME_MS: u64 = 30 * 86_400_000;
/// A broker keeps a key for at least this long after it was certified.
const BROKER_KEY_MS_MIN: u64 = BROKER_LIFETIME_MS / 3 - 3_600_000;
/// A broker commits an emergency rotation within this time of reading its own key.
const PROPOSAL_MS_MAX: u64 = 300_000;

/// Reads the event journal from its first retained event.
pub struct Review {
    /// The result so far.
    pub suspects: Suspects,
    /// Position of the first event since the theft.
    pub first: Option<Id>,
    /// Brokers that joined since, or changed their name, addresses or roles.
    changed_brokers: BTreeSet<u64>,
}

impl Review {
    /// Starts a review of everything from `since_ms` on.
    pub fn new(since_ms: u64, confirmed: Vec<BrokerKey>) -> Self {
        let suspects = Suspects { since_ms, confirmed, is_incomplete: true, ..Suspects::default() };
        Self { suspects, first: None, changed_brokers: BTreeSet::new() }
    }

    /// Reads the next event. `state` includes all of them.
    pub fn read(&mut self, state: &State, envelope: &Envelope) {
        let time_ms = match &envelope.event {
            Some(Event::TimeSet(set)) => set.from_ms.max(set.to_ms),
            _ => envelope.time_ms,
        };
        let is_before = self.first.is_none() && time_ms < self.suspects.since_ms;
        if is_before || envelope.id.is_some_and(|id| id.seq == 1) {
            self.suspects.is_incomplete = false;
        }
        if is_before {
            return;
        }
        self.first = self.first.or(envelope.id);
        // Without the previous row, every field counts as changed.
        let before = envelope.before.as_deref().unwrap_or_default();
        match &envelope.event {
            Some(Event::CertificatePut(put)) => {
                let row = state.row::<Certificate>(put.serial.as_bytes());
                let missed = row.filter(|row| issued_ms(row) < self.suspects.since_ms);
                self.suspects.certificates.extend(missed.map(|row| row.serial));
            }
            Some(Event::AccountPut(new)) => {
                let old: Account = decoded(before);
                if new.passkeys.iter().any(|key| old.passkeys.iter().all(|had| had.public_key != key.public_key)) {
                    self.mark_changed(new.id());
                }
            }
            Some(Event::JoinRulePut(rule)) => self.mark_changed(rule.id()),
            Some(Event::BrokerPut(new)) => {
                let described = |row: Broker| (row.name, row.host, row.edge, row.web, row.peer, row.roles);
                if described(decoded(before)) != described(new.clone()) {
                    self.changed_brokers.insert(new.node);
                }
            }
            _ => {}
        }
    }

    /// The members that cannot be told from an impostor until the operator confirms their keys.
    pub fn unconfirmed_brokers(&self, state: &State) -> Vec<Broker> {
        let rows = broker_certificates(state);
        let is_unconfirmed = |broker: &Broker| {
            let own = || rows.iter().filter(|row| node_of(row) == Some(broker.node));
            let is_changed = self.suspects.is_incomplete || self.changed_brokers.contains(&broker.node);
            !own().any(|row| self.suspects.confirms(row) && !is_replaced(state, row))
                && (is_changed || own().any(|row| self.suspects.has_certificate(row)))
        };
        state.rows::<Broker>().filter(|broker| !broker.removed && is_unconfirmed(broker)).collect()
    }

    fn mark_changed(&mut self, id: Id) {
        if let Err(at) = self.suspects.changed.binary_search(&id) {
            self.suspects.changed.insert(at, id);
        }
    }
}

impl Suspects {
    /// Returns true if a certificate may be the thief's, and is not revoked already.
    pub fn has_certificate(&self, row: &Certificate) -> bool {
        self.is_suspect(row, self.certificates.contains(&row.serial))
    }

    /// Like [`Self::has_certificate`], for a caller that knows whether `certificates` lists the serial number.
    pub(crate) fn is_suspect(&self, row: &Certificate, is_listed: bool) -> bool {
        let is_recent = issued_ms(row) >= self.since_ms || is_listed;
        is_recent && !row.revoked && !self.confirms(row)
    }

    /// Returns true if the thief may be able to use an account. Brokers see passwords, and store the seeds of their codes.
    pub fn has_account(&self, row: &Account) -> bool {
        row.has_password || (!row.passkeys.is_empty() && self.has_changed(row.id()))
    }

    /// Returns true if the thief may have changed a join rule, or added a passkey to an account.
    pub fn has_changed(&self, id: Id) -> bool {
        self.is_incomplete || self.changed.binary_search(&id).is_ok()
    }

    /// A hash of the passkeys and join rules that a rotation keeps. It ignores suspects and sign-ins.
    pub fn kept_sha256(&self, state: &State) -> Vec<u8> {
        let keys_only = |row: Account| {
            let passkeys =
                row.passkeys.into_iter().map(|key| Passkey { public_key: key.public_key, ..Passkey::default() });
            Account { id: row.id, passkeys: passkeys.collect(), ..Account::default() }
        };
        let accounts = state.rows::<Account>().filter(|row| !row.passkeys.is_empty() && !self.has_account(row));
        let rules = state.rows::<JoinRule>().filter(|rule| !self.has_changed(rule.id()));
        let mut bytes = Vec::from_iter(accounts.flat_map(|row| keys_only(row).encode_length_delimited_to_vec()));
        bytes.extend(rules.flat_map(|rule| rule.encode_length_delimited_to_vec()));
        selvedge_types::sha256(&[bytes.as_slice()]).to_vec()
    }

    /// A member that may be using a suspect key, because it has renewed its certificate since the review.
    pub(crate) fn locked_out_broker(&self, state: &State, proposer: u64) -> Option<Broker> {
        let rows = broker_certificates(state);
        state.rows::<Broker>().filter(|broker| !broker.removed).find(|broker| {
            let own = || rows.iter().filter(|row| node_of(row) == Some(broker.node));
            // The proposer knows its own key, so a thief's earlier certificate in its name must not block it.
            let may_be_used = |row: &Certificate| {
                broker.node != proposer || state.time_ms().abs_diff(issued_ms(row)) < PROPOSAL_MS_MAX
            };
            own().any(|row| self.has_certificate(row) && may_be_used(row))
                && !own().any(|row| self.confirms(row) && !is_replaced(state, row))
        })
    }

    fn confirms(&self, row: &Certificate) -> bool {
        self.confirmed.iter().any(|key| key.key_sha256 == row.key_sha256 && node_of(row) == Some(key.node))
    }
}

impl BrokerKey {
    /// Parses the printed form.
    pub fn parse(text: &str) -> Option<Self> {
        let (node, hash) = text.trim().split_once(':')?;
        Some(Self { node: node.parse().ok()?, key_sha256: hex::decode(hash).ok().filter(|hash| hash.len() == 32)? })
    }
}

impl fmt::Display for BrokerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.node, hex::encode(&self.key_sha256))
    }
}

fn broker_certificates(state: &State) -> Vec<Certificate> {
    state.rows::<Certificate>().filter(|row| !row.revoked && node_of(row).is_some()).collect()
}

/// Returns true if a broker has replaced this key. `renewed` alone does not show that, because the thief can set it.
fn is_replaced(state: &State, row: &Certificate) -> bool {
    row.renewed && state.time_ms().saturating_sub(issued_ms(row)) >= BROKER_KEY_MS_MIN
}

fn issued_ms(row: &Certificate) -> u64 {
    match row.issued_ms {
        0 if node_of(row).is_some() => row.not_after_ms.saturating_sub(BROKER_LIFETIME_MS),
        0 => row.not_after_ms.saturating_sub(MACHINE_LIFETIME_MS),
        issued_ms => issued_ms,
    }
}

fn node_of(row: &Certificate) -> Option<u64> {
    row.subject.rsplit_once("/broker/")?.1.parse().ok()
}
