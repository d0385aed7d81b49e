//! Join rules, and the ephemeral identities that have joined by them.

use std::collections::BTreeMap;

use super::{ClaimValues, Connector, EnrolKind, Maker, Row, by_id};
use crate::agent::is_like;
use crate::command::Subject;
use crate::id::Id;
use crate::limits::EPHEMERAL_OFFLINE_MS;
use crate::spec;
use crate::state::{IndexKey, Shared, State, Table};

/// Claims that say who or what a job or pod is. Session records have these, and those that the rule names.
const NOTABLE: [&str; 10] =
    ["sub", "repository", "branch", "ref", "environment", "run_id", "job_id", "namespace", "service_account", "pod"];

/// A join rule.
#[derive(Clone, PartialEq, prost::Message)]
pub struct JoinRule {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// As it was written.
    #[prost(message, required, tag = "2")]
    pub spec: spec::JoinRule,
    /// Its workload, connector group or portal group.
    #[prost(message, required, tag = "3")]
    pub target: Id,
    /// The segment groups of what it publishes.
    #[prost(message, repeated, tag = "4")]
    pub segment_groups: Vec<Id>,
    /// Who changed it last.
    #[prost(message, optional, tag = "5")]
    pub maker: Option<Maker>,
    /// Last epoch in which somebody applied it, if that is not the epoch of its ID.
    #[prost(uint32, tag = "6")]
    pub vouched_epoch: u32,
}
by_id!(JoinRule, Table::JoinRule, |r| vec![IndexKey::name(&r.spec.name)]);

/// What a token says whose signature and times a broker has checked. It cannot be turned back into the token.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Proof {
    /// Its `iss`.
    #[prost(string, tag = "1")]
    pub issuer: String,
    /// The audience that it was accepted for.
    #[prost(string, tag = "2")]
    pub audience: String,
    /// If it was checked with one of a rule's own keys: that key's modulus or x coordinate, as written there.
    #[prost(string, tag = "3")]
    pub key: String,
    /// Its other claims.
    #[prost(btree_map = "string, message", tag = "4")]
    pub claims: BTreeMap<String, ClaimValues>,
}

impl Proof {
    /// The values of a claim; none if it is missing.
    pub fn values(&self, name: &str) -> &[String] {
        self.claims.get(name).map_or(&[], |claim| &claim.values)
    }
}

impl JoinRule {
    /// What a match becomes.
    pub fn kind(&self) -> EnrolKind {
        self.spec.target().map_or(EnrolKind::Unspecified, |(kind, _)| kind)
    }

    /// Returns true if nobody has applied it since the cluster was restored. It may have been deleted after the backup.
    pub fn is_void(&self, state: &State) -> bool {
        self.id().epoch.max(self.vouched_epoch) < state.position().epoch
    }

    /// Returns true if the rule trusts whoever signed a token, and the token matches.
    pub fn admits(&self, proof: &Proof) -> bool {
        let spec::JoinRule { issuer, audience, keys, .. } = &self.spec;
        let has_key = proof.key.is_empty() == keys.is_empty() && keys.contains(&proof.key);
        (issuer, audience) == (&proof.issuer, &proof.audience) && has_key && self.unmet(proof).is_none()
    }

    /// The name of the first claim for which a token has no accepted value.
    pub fn unmet(&self, proof: &Proof) -> Option<&str> {
        let is_met = |name: &str, patterns: &[String]| {
            proof.values(name).iter().any(|value| patterns.iter().any(|pattern| is_like(pattern, value)))
        };
        self.spec.claims.iter().find(|(name, accepted)| !is_met(name, &accepted.any)).map(|(name, _)| name.as_str())
    }
}

/// An identity that has joined by a rule. It stands in for the rows of its certificates, which all have its key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ephemeral {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Its rule.
    #[prost(message, required, tag = "2")]
    pub rule: Id,
    /// SHA-256 of its public key (SPKI).
    #[prost(bytes = "vec", tag = "3")]
    pub key_sha256: Vec<u8>,
    /// The name that it gave itself.
    #[prost(string, tag = "4")]
    pub name: String,
    /// The workload that it is an instance of, or the connector or portal that it is.
    #[prost(oneof = "Subject", tags = "5, 6, 7, 8, 9, 10, 11")]
    pub subject: Option<Subject>,
    /// Generation of the subject when it joined.
    #[prost(uint64, tag = "12")]
    pub generation: u64,
    /// Its last token.
    #[prost(message, required, tag = "13")]
    pub proof: Proof,
    /// When it joined.
    #[prost(uint64, tag = "14")]
    pub joined_ms: u64,
    /// When it ends, unless it presents another token.
    #[prost(uint64, tag = "15")]
    pub expires_ms: u64,
    /// Serial of the authority that signs the certificate.
    #[prost(uint64, tag = "16")]
    pub authority: u64,
    /// Serial of the newest authority that the holder has stored; none if its build does not say.
    #[prost(uint64, optional, tag = "17")]
    pub knows: Option<u64>,
}
by_id!(Ephemeral, Table::Ephemeral, |r| vec![
    IndexKey::secret(&r.key_sha256),
    IndexKey::Shared(Shared::Owner(r.rule), r.id()),
    IndexKey::Listed(r.rule)
]);

impl Ephemeral {
    /// Returns true if it has expired, or is from before a restore.
    pub fn has_ended(&self, state: &State, now_ms: u64) -> bool {
        self.expires_ms <= now_ms || self.id().epoch < state.position().epoch
    }

    /// Its claims as policies see them.
    pub fn claims(self) -> BTreeMap<String, Vec<String>> {
        self.proof.claims.into_iter().map(|(name, claim)| (name, claim.values)).collect()
    }

    /// The claims that belong in lists and in the records of its sessions.
    pub fn notable_claims(&self, rule: &JoinRule) -> BTreeMap<String, String> {
        let is_notable = |name: &String| NOTABLE.contains(&name.as_str()) || rule.spec.claims.contains_key(name);
        let notable = self.proof.claims.iter().filter(|(name, _)| is_notable(name));
        notable.map(|(name, claim)| (name.clone(), claim.values.join(","))).collect()
    }
}

impl State {
    /// The ephemeral identity that has a public key.
    pub fn ephemeral(&self, key_sha256: &[u8]) -> Option<Ephemeral> {
        self.find(IndexKey::secret(key_sha256))
    }

    /// The identities that have joined by a rule.
    pub fn joined_by(&self, rule: Id) -> Vec<Ephemeral> {
        self.sharing(&Shared::Owner(rule))
    }

    /// Ephemeral identities that have ended. Slow: scans their table.
    pub fn ended_identities(&self, now_ms: u64) -> Vec<Id> {
        self.rows::<Ephemeral>().filter(|row| row.has_ended(self, now_ms)).map(|row| row.id()).collect()
    }

    /// Connectors of ephemeral keys that have been offline for too long. Slow: scans their table.
    pub fn abandoned_connectors(&self, now_ms: u64) -> Vec<Id> {
        self.rows::<Connector>().filter(|row| self.is_abandoned(row, now_ms)).map(|row| row.id()).collect()
    }

    pub(crate) fn is_abandoned(&self, connector: &Connector, now_ms: u64) -> bool {
        if !connector.ephemeral || connector.revoked || self.ephemeral(&connector.key_sha256).is_some() {
            return false;
        }
        let key = connector.id().key();
        // It may be cut off and serving offline, which receipts must be able to say.
        if self.rows_under::<super::OfflineGrant>(&key).any(|grant| grant.until_ms > now_ms) {
            return false;
        }
        let is_there = |node| self.broker_standing(node).is_some_and(|broker| !broker.removed);
        let seen = self.rows_under::<super::Availability>(&key);
        let last_ms = seen.map(|seen| if seen.up && is_there(seen.broker) { now_ms } else { seen.since_ms }).max();
        // A restore forgets who was online, and may hold the connector.
        let enrolled_ms = (connector.id().epoch == self.position().epoch).then_some(connector.enrolled_ms);
        last_ms.or(enrolled_ms).is_some_and(|last_ms| last_ms.saturating_add(EPHEMERAL_OFFLINE_MS) <= now_ms)
    }
}
