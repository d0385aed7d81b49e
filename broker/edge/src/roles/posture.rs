//! Devices report facts about themselves on their control streams, and are told what a policy requires of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_domain::posture::{ATTESTED_MS, CLIENT_FACTS, SERIAL};
use selvedge_domain::rows::DeviceFacts;
use selvedge_domain::spec::{self, CLIENT};
use selvedge_domain::{Body, Id, State};
use selvedge_proto::control::{Posture, PostureReport, SignedPosture, WantedCertificate, WantedFile};
use selvedge_proto::posture;

use crate::registry::ends::End;
use crate::verdict::first_report::own_profiles;
use crate::{Edge, metrics};

/// Minimum interval between two reports of one device.
pub(crate) const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// Longest value of a fact that devices report.
const VALUE_BYTES_MAX: usize = 100;

/// Takes a device's report about itself.
pub(crate) fn take(edge: &Arc<Edge>, end: &Arc<End>, signed: SignedPosture) {
    if !edge.reports.begin(end.subject, Instant::now()) {
        // The device repeats it.
        return metrics::limited("posture");
    }
    let report = match posture::verify(&signed, &end.peer) {
        Ok(report) => report,
        Err(error) => return tracing::warn!(end = %end.peer.id, %error, "rejected a posture report"),
    };
    let (edge, end) = (edge.clone(), end.clone());
    selvedge_proto::spawn(async move {
        let body = Body::ReportFacts(command(&edge.ground.state(), end.subject, report, edge.ground.now_ms()));
        if let Err(error) = edge.ground.propose(body).await {
            tracing::info!(end = %end.peer.id, error, "cannot record a posture report");
        }
        end.stale.notify_one();
    });
}

/// The facts of a report, with those that the broker checks itself.
fn command(state: &State, device: Id, report: PostureReport, now_ms: u64) -> DeviceFacts {
    let profiles: Vec<_> = own_profiles(state).collect();
    let files: BTreeSet<String> = profiles.iter().flat_map(|profile| &profile.files).map(|file| file.fact()).collect();
    let certificates = profiles.iter().filter_map(|profile| profile.certificate.as_ref());
    let certificates = certificates.map(|certificate| {
        let fact = certificate.fact();
        let mut proofs = report.certificates.iter().filter(|proof| proof.fact == fact);
        let is_proven = proofs.any(|proof| posture::is_proven(&report, proof, &certificate.authority, now_ms));
        (fact, is_proven.to_string())
    });
    // Nothing that nobody asked for: each change is kept in the journal.
    let is_wanted = |name: &String, value: &String| {
        value.len() <= VALUE_BYTES_MAX
            && (CLIENT_FACTS.contains(&name.as_str()) || name == SERIAL || files.contains(name))
    };
    let claimed = report.facts.iter().filter(|(name, value)| is_wanted(name, value));
    // A device keeps its first serial number, or it could get away from what a management system says about it.
    let last = state.row::<DeviceFacts>(&DeviceFacts::key_of(device, CLIENT)).unwrap_or_default();
    let serial = last.facts.into_iter().find(|(name, _)| name == SERIAL);
    let facts = claimed.map(|(name, value)| (name.clone(), value.clone())).chain(certificates).chain(serial).collect();
    DeviceFacts { device, source: CLIENT.to_owned(), number: report.number, at_ms: 0, facts }
}

/// What a device is told about its last report and the next one.
pub(crate) fn told(state: &State, device: Id, now_ms: u64) -> Posture {
    let last = state.row::<DeviceFacts>(&DeviceFacts::key_of(device, CLIENT)).unwrap_or_default();
    let mut told = Posture {
        number: last.number,
        facts: last.facts.into_iter().collect(),
        wants_serial: true,
        ..Posture::default()
    };
    let mut life_ms = ATTESTED_MS;
    for profile in own_profiles(state) {
        life_ms = life_ms.min(profile.max_age_ms());
        let file = |file: &spec::RequiredFile| WantedFile {
            fact: file.fact(),
            path: file.path.clone(),
            sha256: file.sha256.to_ascii_lowercase(),
        };
        told.files.extend(profile.files.iter().map(file));
        told.certificates.extend(profile.certificate.map(|certificate| WantedCertificate {
            fact: certificate.fact(),
            path: certificate.path,
            key: certificate.key,
        }));
    }
    told.confirm_in_ms = (last.at_ms + life_ms / 2).saturating_sub(now_ms);
    told
}
