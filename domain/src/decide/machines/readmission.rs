//! Readmits machines whose certificate is newer than a restored backup, or expired long ago.
//!
//! **Invariant:** an administrator readmits one key, never a name. Nothing that is known to be revoked, deleted or
//! disabled is readmitted.

use std::net::IpAddr;

use super::enrol;
use crate::command::{CertificateIssued, Readmit, Rejected, RejectedCode, RequestReadmission, Subject};
use crate::decide::people::access;
use crate::decide::register;
use crate::decide::{Draft, check_name, check_sha256, invalid, not_found};
use crate::enrolled::Enrolled;
use crate::event::Event;
use crate::id::Id;
use crate::permission::Permission;
use crate::rows::{Agent, Certificate, Connector, Device, Gateway, HolderKind, LostIds, Portal, Readmission, Workload};
use crate::state::{IndexKey, State, Table};

/// Most requests in the state: a leaked CA key can make any number.
const REQUESTS_MAX: usize = 30_000;
/// Requests that any network can use up. The rest are reserved for networks with few requests.
const UNRESERVED_MAX: usize = 20_000;
/// A network with this many requests gets none of the reserved ones.
const NETWORK_REQUESTS_MAX: usize = 10;

impl State {
    /// The requests that an administrator can answer.
    pub fn readmissions(&self) -> Vec<Readmission> {
        let is_open = |row: &Readmission| self.can_readmit(&row.request.certificate);
        self.rows::<Readmission>().filter(is_open).collect()
    }

    /// Returns true if nothing is known against a certificate, its key or its subject.
    pub fn can_readmit(&self, certificate: &CertificateIssued) -> bool {
        let Some(subject) = certificate.of else { return false };
        let is_valid = match self.enrolled(subject) {
            Some(row) => {
                !row.revoked && self.by_id::<Device>(row.id).is_none_or(|it| !it.disabled && it.phone.is_none())
            }
            None => subject.id().is_some_and(|id| {
                lost_range(self, id).is_some_and(|range| certificate.not_after_ms >= range.not_after_ms_min)
            }),
        };
        // A forged certificate must not take over the row of another with the same serial number.
        let is_same = |it: &Certificate| it.subject == certificate.subject && it.key_sha256 == certificate.key_sha256;
        // What an administrator has seen under a request's ID must not change.
        let is_unchanged = |row: &Readmission| row.request.certificate == *certificate;
        is_valid
            && self.row::<Certificate>(certificate.serial.as_bytes()).is_none_or(|row| !row.revoked && is_same(&row))
            && self.row::<Readmission>(&certificate.key_sha256).is_none_or(|row| !row.rejected && is_unchanged(&row))
    }
}

pub(crate) fn request(draft: &mut Draft, request: &RequestReadmission) -> Result<(), Rejected> {
    draft.need_broker()?;
    check_sha256(&request.certificate.key_sha256)?;
    check_can_readmit(draft.state, &request.certificate)?;
    let earlier = draft.state.row::<Readmission>(&request.certificate.key_sha256);
    if earlier.is_none_or(|row| network(&row.request.address) != network(&request.address)) {
        let addresses = draft.state.rows::<Readmission>().map(|row| row.request.address);
        check_room(draft.state.count(Table::Readmission), addresses, &request.address)?;
    }
    let asked_ms = draft.now_ms();
    draft.put_quiet(&Readmission { request: request.clone(), asked_ms, rejected: false });
    Ok(())
}

/// Checks that a request from `address` fits beside `count` others, which came from `addresses`.
fn check_room(count: usize, addresses: impl Iterator<Item = String>, address: &str) -> Result<(), Rejected> {
    let own = network(address);
    let mut neighbours = addresses.filter(|other| network(other) == own);
    if count < UNRESERVED_MAX || (count < REQUESTS_MAX && neighbours.nth(NETWORK_REQUESTS_MAX - 1).is_none()) {
        return Ok(());
    }
    let message = "too many requests for readmission: an administrator must answer those from this network with \
         `selvedge cluster readmit`, or create a new join token for this machine";
    Err(Rejected::new(RejectedCode::Limit, message))
}

/// The /24 or /48 prefix of an address.
fn network(address: &str) -> Option<Vec<u8>> {
    Some(match address.parse::<IpAddr>().ok()? {
        IpAddr::V4(v4) => v4.octets()[..3].to_vec(),
        IpAddr::V6(v6) => v6.octets()[..6].to_vec(),
    })
}

pub(crate) fn readmit(draft: &mut Draft, readmit: &Readmit) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let row = draft.state.row::<Readmission>(&readmit.key_sha256);
    let row = row.ok_or_else(|| not_found("request for readmission", hex::encode(&readmit.key_sha256)))?;
    if readmit.reject {
        draft.put_quiet(&Readmission { rejected: true, ..row });
        return Ok(());
    }
    let subject = check_can_readmit(draft.state, &row.request.certificate)?;
    if draft.state.enrolled(subject).is_none() {
        recreate(draft, subject, &row.request, &readmit.target)?;
    } else if !readmit.target.is_empty() {
        return Err(invalid(format!("`{subject}` is already assigned: leave out `--target`")));
    }
    let enrolled = draft.state.enrolled(subject).ok_or_else(|| access::unknown(subject))?;
    let generation = enrolled.generation;
    if draft.state.is_held(enrolled.id, enrolled.vouched_epoch) {
        let vouched_epoch = draft.state.position().epoch;
        access::update(draft, Enrolled { vouched_epoch, ..enrolled })?;
    }
    let certificate = row.request.certificate;
    // An expired certificate stays expired, but its time for renewal starts again.
    let not_after_ms = certificate.not_after_ms.max(draft.now_ms());
    draft.delete_quiet(Table::Readmission, certificate.key_sha256.clone());
    enrol::put_certificate(draft, CertificateIssued { not_after_ms, ..certificate }, generation);
    Ok(())
}

/// Takes an ID out of the lost ones, so that no machine can claim it.
pub(crate) fn mark_known(draft: &mut Draft, id: Id) {
    if let Some(range) = lost_range(draft.state, id) {
        let next = id.seq.checked_add(1).map_or(Id::new(id.epoch + 1, 0), |seq| Id::new(id.epoch, seq));
        draft.put_quiet(&LostIds { end: id, ..range });
        draft.put_quiet(&LostIds { start: next, ..range });
    }
}

pub(crate) fn lost_range(state: &State, id: Id) -> Option<LostIds> {
    state.row_upto::<LostIds>(&id.key()).filter(|range| id < range.end)
}

fn check_can_readmit(state: &State, certificate: &CertificateIssued) -> Result<Subject, Rejected> {
    let refusal = || Rejected::new(RejectedCode::Forbidden, "this identity was revoked, disabled or rejected");
    certificate.of.filter(|_| state.can_readmit(certificate)).ok_or_else(refusal)
}

/// Creates the row of an identity that was enrolled after the backup, under the ID in its certificate.
fn recreate(draft: &mut Draft, subject: Subject, request: &RequestReadmission, target: &str) -> Result<(), Rejected> {
    let id = subject.id().ok_or_else(|| access::unknown(subject))?;
    if target.is_empty() {
        return Err(invalid(format!(
            "`{subject}` enrolled after the backup: assign its group, site, user or workload name with `--target`"
        )));
    }
    let name = match check_name(&request.name) {
        Ok(()) => request.name.clone(),
        Err(_) => format!("{}-{id}", subject.kind().as_str()),
    };
    let home = || {
        let home = subject.kind().home().ok_or_else(|| access::unknown(subject))?;
        home.find(draft.state, target).ok_or_else(|| not_found(home.as_str(), target))
    };
    let key_sha256 = request.certificate.key_sha256.clone();
    let enrolled_ms = draft.now_ms();
    macro_rules! row {
        ($row:ident { $field:ident: $value:expr }) => {
            $row { id: Some(id), name, $field: $value, key_sha256, generation: 1, enrolled_ms, ..$row::default() }
        };
    }
    let event = match subject {
        Subject::Connector(_) => Event::ConnectorPut(row!(Connector { group: Some(home()?) })),
        Subject::Gateway(_) => Event::GatewayPut(row!(Gateway { site: home()? })),
        Subject::Agent(_) => Event::AgentPut(row!(Agent { site: home()? })),
        Subject::Portal(_) => Event::PortalPut(row!(Portal { group: home()? })),
        // Nobody is signed in on it.
        Subject::Device(_) => Event::DevicePut(Device {
            // It may never have been approved.
            unapproved: draft.state.approves_devices(),
            ..row!(Device { user: enrol::find_user(draft, target)?.id })
        }),
        Subject::Workload(_) => Event::WorkloadPut(workload(draft.state, id, target)?),
        Subject::Broker(_) => return Err(access::unknown(subject)),
    };
    draft.emit(event);
    if let Subject::Workload(_) = subject {
        register::arrive(draft, HolderKind::Workload, id, None);
    }
    mark_known(draft, id);
    Ok(())
}

fn workload(state: &State, id: Id, name: &str) -> Result<Workload, Rejected> {
    check_name(name)?;
    if state.find::<Workload>(IndexKey::name(name)).is_some() {
        let message = format!("another workload is named `{name}`: delete it first, or choose another name");
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    Ok(Workload { id: Some(id), name: name.to_owned(), instances: 1, generation: 1, ..Workload::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, Body, Outcome, Retire};
    use crate::decide::{BeginEpoch, Beyond};
    use crate::rows::Token;
    use crate::testing::{CLUSTER_ID, Replica, apply, broker_fields, group_objects};

    const NODE: u64 = 8;

    fn restored(revoked: Vec<Subject>) -> Replica {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(group_objects()));
        replica.user("ann");
        let begin = BeginEpoch {
            cluster_id: CLUSTER_ID,
            epoch: 2,
            broker: broker_fields(NODE),
            owner_sha256: [10; 32],
            holds: true,
            beyond: Beyond { revoked, ..Beyond::default() },
            sealing_key: Vec::new(),
        };
        replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).unwrap();
        replica
    }

    fn asks(replica: &mut Replica, subject: Subject, key: u8) -> bool {
        let certificate = CertificateIssued {
            serial: key.to_string(),
            key_sha256: vec![key; 32],
            of: Some(subject),
            ..CertificateIssued::default()
        };
        let body = Body::RequestReadmission(RequestReadmission { certificate, ..RequestReadmission::default() });
        matches!(replica.apply(NODE, Actor::BROKER, body), Outcome::Done { .. })
    }

    fn answers(replica: &mut Replica, key: u8, target: &str, reject: bool) -> bool {
        let token = replica.state.find::<Token>(IndexKey::secret(&[10; 32])).unwrap();
        let body = Body::Readmit(Readmit { key_sha256: vec![key; 32], target: target.to_owned(), reject });
        matches!(replica.apply(NODE, Actor::token(token.id(), token.generation), body), Outcome::Done { .. })
    }

    #[test]
    fn an_identity_newer_than_the_backup_needs_a_target() {
        let id = Id::new(1, 500);
        for (subject, target) in
            [(Subject::Connector(id), "g"), (Subject::Device(id), "ann"), (Subject::Workload(id), "billing")]
        {
            let mut replica = restored(Vec::new());
            assert!(asks(&mut replica, subject, 1));
            assert!(!asks(&mut replica, Subject::Connector(Id::new(1, 501)), 1), "the same key as another identity");
            assert!(!answers(&mut replica, 1, "", false));
            assert!(replica.state.enrolled(subject).is_none());
            assert!(answers(&mut replica, 1, target, false));
            assert!(!replica.state.is_held(id, replica.state.enrolled(subject).unwrap().vouched_epoch));
            assert!(replica.state.readmissions().is_empty());
        }
    }

    #[test]
    fn one_network_cannot_use_up_the_requests_of_others() {
        let fits = |count: usize, address: &str| {
            check_room(count, (0..count).map(|n| format!("2001:db8:1:{n:x}::1")), address).is_ok()
        };
        assert!(fits(UNRESERVED_MAX - 1, "2001:db8:1::2"));
        assert!(!fits(UNRESERVED_MAX, "2001:db8:1::2"));
        assert!(fits(UNRESERVED_MAX, "2001:db8:2::2") && fits(UNRESERVED_MAX, "192.0.2.1"));
        assert!(!fits(REQUESTS_MAX, "192.0.2.1"));
    }

    #[test]
    fn revoked_deleted_and_rejected_identities_cannot_ask() {
        let connector = |seq| Subject::Connector(Id::new(1, seq));
        let mut replica = restored(vec![connector(500)]);
        assert!(!asks(&mut replica, connector(500), 1), "revoked after the backup");
        assert!(!asks(&mut replica, connector(2), 1), "older than the backup, so deleted");
        assert!(asks(&mut replica, connector(499), 2) && answers(&mut replica, 2, "", true));
        assert!(!asks(&mut replica, connector(499), 2) && !answers(&mut replica, 2, "g", false));
        assert!(asks(&mut replica, connector(501), 3) && answers(&mut replica, 3, "g", false));
        let retire = Retire { serial: "3".to_owned(), subject: Some(connector(501)) };
        assert!(matches!(replica.apply(NODE, Actor::BROKER, Body::Retire(retire)), Outcome::Done { .. }));
        assert!(!asks(&mut replica, connector(501), 4), "deleted after its readmission");
    }
}
