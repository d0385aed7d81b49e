//! Health findings about the CA and its root key.

use std::path::Path;
use std::time::Duration;

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::State;
use selvedge_domain::rows::{CaAuthority, CaPhase};
use selvedge_types::span;

use super::report;
use crate::JobsContext;

const DAY_MS: u64 = 86_400_000;
/// Time to find the root key, or to replace it by hand on every machine.
const WARNING_MS: u64 = 180 * DAY_MS;
/// Shorter, because organisations often sign for only a year.
const IMPORT_WARNING_MS: u64 = 90 * DAY_MS;
/// A phase that lasts longer is stuck or forgotten.
const PHASE_MS_MAX: u64 = DAY_MS;
/// A younger root key is a remaining step of the setup: a note, not a finding.
const ROOT_KEY_GRACE: Duration = Duration::from_secs(4 * 3_600);

/// Reports an expiring CA and an unfinished rotation.
pub(crate) fn findings(context: &JobsContext, state: &State, now_ms: u64) -> Vec<Finding> {
    let Some(ca) = report::row(context, state) else { return Vec::new() };
    let mut findings = Vec::from_iter(ca.trusted().filter_map(|authority| expiry(authority, now_ms)));
    if ca.phase() != CaPhase::Idle && now_ms.saturating_sub(ca.phase_since_ms) > PHASE_MS_MAX {
        let progress = report::examine(context, state).map_or_else(|problem| problem.detail, |it| it.progress());
        let message = format!("a CA rotation is unfinished, so two CAs are trusted ({progress})");
        let next = "run `selvedge ca status`, which shows the next step";
        findings.push(
            Finding::new(FindingKind::CaRotationUnfinished, Subject::Cluster, message, next)
                .since(Some(ca.phase_since_ms)),
        );
    }
    findings
}

/// Reports a root key that has been on this broker for hours.
pub(crate) fn root_key_finding(context: &JobsContext, broker: &str) -> Option<Finding> {
    root_key(context, broker).and_then(|(finding, is_new)| (!is_new).then_some(finding))
}

/// Mentions a root key that was written recently.
pub(crate) fn root_key_note(context: &JobsContext, broker: &str) -> Option<String> {
    root_key(context, broker).and_then(|(it, is_new)| is_new.then(|| format!("{}: {}", it.message, it.next)))
}

/// Looks where the setup leaves the key. Also returns whether the file is within its grace period.
fn root_key(context: &JobsContext, broker: &str) -> Option<(Finding, bool)> {
    let data_dir = context.audit.journal().root().parent()?.to_owned();
    let paths = [Path::new("/etc/selvedge"), Path::new("/var/lib/selvedge"), &data_dir, &data_dir.join("node")]
        .map(|dir| dir.join("root.key"));
    let (path, file) = paths.iter().find_map(|path| Some((path, path.metadata().ok()?)))?;
    let is_new = file.modified().is_ok_and(|time| time.elapsed().is_ok_and(|age| age < ROOT_KEY_GRACE));
    let message =
        format!("the CA's root key is on broker `{broker}`, where an intruder could use it to replace the CA");
    let next = format!("move `{}` to offline storage", path.display());
    Some((Finding::new(FindingKind::RootKeyOnBroker, Subject::Broker(broker), message, next), is_new))
}

pub(super) fn expiry(authority: &CaAuthority, now_ms: u64) -> Option<Finding> {
    let expires_ms = authority.expires_ms();
    let (warning_ms, cure) = if expires_ms < authority.own_expires_ms {
        (IMPORT_WARNING_MS, "have your own CA sign it again, with `selvedge ca csr` and `selvedge ca import`")
    } else {
        (WARNING_MS, "run `selvedge ca renew --root-key FILE`")
    };
    let finding = |kind: FindingKind, what: &str| {
        let message = format!("the certificate authority (CA) {what} (SE0426)");
        Finding::new(kind, Subject::Named(&authority.fingerprint), message, cure)
    };
    match expires_ms.saturating_sub(now_ms) {
        0 => {
            Some(finding(FindingKind::CaExpired, "has expired, so its machines cannot connect").since(Some(expires_ms)))
        }
        left_ms if left_ms < warning_ms => {
            Some(finding(FindingKind::CaExpiring, &format!("expires in {}", span(left_ms))))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::rows::CaImported;

    use super::*;

    #[test]
    fn the_first_expiry_is_reported_months_ahead_with_its_cure() {
        for (imported_until, day, expected) in [
            (None, 820, None),
            (None, 821, Some(("ca_expiring", "ca renew"))),
            (None, 1_000, Some(("ca_expired", "ca renew"))),
            (Some(365), 275, None),
            (Some(365), 276, Some(("ca_expiring", "ca import"))),
            (Some(365), 367, Some(("ca_expired", "ca import"))),
            (Some(2_000), 900, Some(("ca_expiring", "ca renew"))),
        ] {
            let imported = imported_until.map(|day: u64| CaImported { expires_ms: day * DAY_MS, ..Default::default() });
            let authority = CaAuthority { own_expires_ms: 1_000 * DAY_MS, imported, ..Default::default() };
            let found = expiry(&authority, day * DAY_MS);
            assert_eq!(
                found.as_ref().map(|it| it.kind.to_string()).as_deref(),
                expected.map(|(kind, _)| kind),
                "day {day}"
            );
            assert!(found.zip(expected).is_none_or(|(it, (_, cure))| it.next.contains(cure)), "day {day}");
        }
    }
}
