//! Machines that wait for an administrator to readmit them.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_api::machines::ReadmissionView;
use selvedge_broker_context::names::some_of;
use selvedge_broker_context::proof::request_id;
use selvedge_domain::State as Applied;
use selvedge_domain::rows::{AuthorityStanding, Readmission};
use selvedge_proto::renewal::LATE_MS_MAX;

/// Devices are left out: their users only have to sign in again.
pub(crate) fn finding(state: &Applied) -> Option<Finding> {
    let machines = views(state).into_iter().filter(|view| !view.subject.starts_with("device/"));
    let names: Vec<String> = machines.map(|view| if view.needs_target { view.subject } else { view.name }).collect();
    let message = format!(
        "waiting for readmission, with a certificate that expired long ago, is newer than a restored backup, or is \
         from a compromised CA: {}",
        some_of(&names, "machines")
    );
    let next = "list the requests with `selvedge cluster readmit`, then run `selvedge cluster readmit ID`";
    (!names.is_empty()).then(|| Finding::new(FindingKind::CertificateReadmission, Subject::Cluster, message, next))
}

/// All requests that wait.
pub fn views(state: &Applied) -> Vec<ReadmissionView> {
    state.readmissions().into_iter().filter_map(|row| view(state, row)).collect()
}

fn view(state: &Applied, Readmission { request, asked_ms, .. }: Readmission) -> Option<ReadmissionView> {
    let subject = request.certificate.of?;
    let enrolled = state.enrolled(subject);
    let is_compromised = state.authority_standing(request.certificate.authority) == AuthorityStanding::Compromised;
    let reason = match &enrolled {
        _ if is_compromised => "signed by a compromised CA: may be the thief's",
        None => "enrolled after the backup",
        Some(_) if request.certificate.not_after_ms.saturating_add(LATE_MS_MAX) < asked_ms => "certificate expired",
        Some(_) => "renewed after the backup, without proof",
    };
    Some(ReadmissionView {
        id: request_id(&request.certificate.key_sha256),
        key_sha256: hex::encode(&request.certificate.key_sha256),
        subject: subject.to_string(),
        needs_target: enrolled.is_none(),
        name: enrolled.map_or(request.name, |row| row.name),
        address: request.address,
        reason: reason.to_owned(),
    })
}
