//! Who depends on which certificate authority (CA), and who blocks the next step of a rotation.
//!
//! A machine acknowledges a new authority by renewing its certificate, so certificate rows answer both questions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::State;
use crate::command::Subject;
use crate::enrolled::Enrolled;
use crate::rows::{Broker, Ca, CaPhase, Certificate, EnrolKind, Ephemeral, Workload};

/// The kind in the SPIFFE ID of a broker.
const BROKER: &str = "broker";

/// A broker, machine, device or instance of a workload, with its newest certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Kind and ID; the instances of a workload share them.
    pub subject: Subject,
    /// Name.
    pub name: String,
    /// SHA-256 of its public key (SPKI).
    pub key_sha256: Vec<u8>,
    /// Serial of the authority that signed the certificate.
    pub authority: u64,
    /// Serial of the newest authority that it has acknowledged.
    pub knows: Option<u64>,
    /// Expiry time of the certificate.
    pub not_after_ms: u64,
}

impl Holder {
    fn new(subject: Subject, name: String, certificate: Certificate) -> Self {
        let Certificate { key_sha256, authority, knows, not_after_ms, .. } = certificate;
        Self { subject, name, key_sha256, authority, knows, not_after_ms }
    }

    /// Returns true if it has not shown that its build can learn a new authority. Every broker can.
    pub fn needs_upgrade(&self) -> bool {
        self.knows.is_none() && self.subject.kind() != EnrolKind::Broker
    }
}

impl Ca {
    /// Returns true if the rotation's next step must wait for a holder. An offline machine catches up when it returns,
    /// unless it needs an upgrade.
    pub fn is_blocked_by(&self, holder: &Holder, is_connected: bool) -> bool {
        let Some(next) = &self.next else { return false };
        let is_behind = match self.phase() {
            CaPhase::Idle => false,
            CaPhase::TrustBoth => holder.knows < Some(next.serial),
            CaPhase::SignNew => holder.authority != next.serial || holder.needs_upgrade(),
            CaPhase::RollingBack => holder.authority == next.serial,
        };
        is_behind && (is_connected || holder.needs_upgrade() || holder.subject.kind() == EnrolKind::Broker)
    }
}

impl State {
    /// Everything that has a certificate, however long it has been offline; brokers first. Slow: scans whole tables.
    pub fn certificate_holders(&self, now_ms: u64) -> Vec<Holder> {
        let mut holders: Vec<Holder> = self.broker_holders().into_iter().map(|(_, holder)| holder).collect();
        for (enrolled, mut rows) in self.machine_certificates() {
            // Instances of a workload disappear without notice, and renewals from before rules version 4 are not marked.
            let is_in_use = |row: &Certificate| !row.renewed && now_ms < row.not_after_ms;
            match self.by_id::<Workload>(enrolled.id).filter(|_| rows.iter().any(is_in_use)) {
                Some(workload) => {
                    rows.retain(is_in_use);
                    rows.truncate(usize::try_from(workload.instances.max(1)).unwrap_or(usize::MAX));
                }
                None => rows.truncate(1),
            }
            holders.extend(rows.into_iter().map(|row| Holder::new(enrolled.subject, enrolled.name.clone(), row)));
        }
        holders.extend(self.rows::<Ephemeral>().filter(|row| !row.has_ended(self, now_ms)).filter_map(|row| {
            let subject = self.enrolled(row.subject?).filter(|enrolled| !enrolled.revoked)?.subject;
            let Ephemeral { name, key_sha256, authority, knows, expires_ms, .. } = row;
            Some(Holder { subject, name, key_sha256, authority, knows, not_after_ms: expires_ms })
        }));
        holders
    }

    /// The identities that have lost every certificate, as in an emergency rotation. They count as holders of an
    /// expired one from `authority`, and block no rotation while they are offline. Slow: scans whole tables.
    pub fn quarantined_holders(&self, authority: u64) -> Vec<Holder> {
        let certified = self.machine_certificates().filter(|(_, rows)| !rows.is_empty()).map(|(it, _)| it.subject);
        let others: BTreeSet<Subject> =
            certified.chain(self.rows::<Ephemeral>().filter_map(|row| row.subject)).collect();
        let has_enrolled = |it: &Enrolled| self.by_id::<Workload>(it.id).is_none_or(|row| row.instances > 0);
        let lost = Certificate { authority, knows: Some(authority), ..Certificate::default() };
        let all = EnrolKind::WITH_ID.into_iter().flat_map(|kind| self.all_enrolled(kind));
        all.filter(|it| !it.revoked && !others.contains(&it.subject) && has_enrolled(it) && !self.is_phone(it.id))
            .map(|it| Holder::new(it.subject, it.name, lost.clone()))
            .collect()
    }

    /// Node ID and key hash of each unrevoked certificate of a member. Slow: scans their table.
    pub fn broker_keys(&self) -> Vec<(u64, Vec<u8>)> {
        let members = self.broker_certificates().into_iter();
        members.flat_map(|(broker, rows)| rows.into_iter().map(move |row| (broker.node, row.key_sha256))).collect()
    }

    /// Returns true for the first renewal of an outdated certificate by a machine that `knows` the newest authority.
    /// Such a renewal is not rate limited, because all instances of a workload need one at the same time.
    pub fn is_renewal_prompted(&self, serial: &str, knows: Option<u64>) -> bool {
        let row = self.row::<Certificate>(serial.as_bytes());
        let Some((row, ca)) = row.zip(self.ca()) else { return false };
        // An enrolment, or an issuer that lags, can produce an outdated certificate after the change.
        let is_outdated = row.issued_ms < ca.changed_ms || row.knows != knows || row.authority != ca.signing().serial;
        is_outdated && !row.renewed && knows == Some(ca.newest_serial)
    }

    /// Every member. One without a certificate in the log counts as having acknowledged nothing.
    pub(crate) fn broker_holders(&self) -> Vec<(Broker, Holder)> {
        let with_holder = |(broker, rows): (Broker, Vec<Certificate>)| {
            let newest = rows.into_iter().next().unwrap_or_default();
            let holder = Holder::new(Subject::Broker(broker.node), broker.name.clone(), newest);
            (broker, holder)
        };
        self.broker_certificates().into_iter().map(with_holder).collect()
    }

    /// The row key of the newest certificate of each device, workload and machine that is not revoked.
    pub(crate) fn last_certificates(&self) -> BTreeSet<Vec<u8>> {
        self.machine_certificates().filter_map(|(_, rows)| Some(rows.into_iter().next()?.serial.into_bytes())).collect()
    }

    fn machine_certificates(&self) -> impl Iterator<Item = (Enrolled, Vec<Certificate>)> {
        self.certificates_by_id(|kind| kind != BROKER).into_iter().filter_map(move |(id, mut rows)| {
            let id = id.parse().ok()?;
            let enrolled = EnrolKind::WITH_ID.into_iter().find_map(|kind| self.enrolled(kind.subject(id)?))?;
            rows.retain(|row| row.generation == enrolled.generation);
            (!enrolled.revoked).then_some((enrolled, rows))
        })
    }

    fn broker_certificates(&self) -> Vec<(Broker, Vec<Certificate>)> {
        let mut by_node = self.certificates_by_id(|kind| kind == BROKER);
        let with_rows = |broker: Broker| {
            let mut rows = by_node.remove(&broker.node.to_string()).unwrap_or_default();
            rows.retain(|row| row.generation == broker.generation);
            (broker, rows)
        };
        self.rows::<Broker>().filter(|broker| !broker.removed).map(with_rows).collect()
    }

    /// Unrevoked certificates, newest first, by the last part of their SPIFFE ID.
    fn certificates_by_id(&self, is_wanted_kind: impl Fn(&str) -> bool) -> BTreeMap<String, Vec<Certificate>> {
        let mut by_id = BTreeMap::<String, Vec<Certificate>>::new();
        for row in self.rows::<Certificate>().filter(|row| !row.revoked) {
            let mut parts = row.subject.rsplit('/');
            let (Some(id), Some(kind)) = (parts.next(), parts.next()) else { continue };
            if is_wanted_kind(kind) {
                let id = id.to_owned();
                by_id.entry(id).or_default().push(row);
            }
        }
        for rows in by_id.values_mut() {
            rows.sort_by_key(|row| Reverse((row.issued_ms, !row.renewed, row.not_after_ms)));
        }
        by_id
    }
}
