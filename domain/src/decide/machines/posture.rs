//! Posture profiles, and reports about devices.

use crate::command::{ActorKind, Rejected, RejectedCode};
use crate::decide::{Draft, check_name, invalid, not_found};
use crate::event::Event;
use crate::limits::{
    DEVICE_SOURCES_MAX, FACT_CHARS_MAX, FACTS_MAX, POSTURE_AGE_S_MAX, POSTURE_AGE_S_MIN, POSTURES_MAX, REPORT_AHEAD_MS,
    REPORTER_SOURCES_MAX,
};
use crate::permission::Permission;
use crate::policy;
use crate::posture::{CLIENT_FACTS, CLIENT_FLAGS};
use crate::rows::{self, BrokerRole, Device, DeviceFacts, Token};
use crate::spec::{self, CLIENT};
use crate::state::Table;

/// Takes a report. It replaces what the same source has reported before.
pub(crate) fn report(draft: &mut Draft, report: &DeviceFacts) -> Result<(), Rejected> {
    let is_own = report.source == CLIENT && draft.actor.kind == ActorKind::Broker;
    if is_own {
        // The broker has checked the device's signature.
        draft.need_broker()?;
        draft.need_broker_role(BrokerRole::Edge)?;
    } else {
        draft.need(Permission::Report)?;
        check_source(&report.source)?;
        take_source(draft, &report.source.to_ascii_lowercase())?;
    }
    let device = draft.state.by_id::<Device>(report.device).filter(|device| !device.revoked);
    device.ok_or_else(|| not_found("device", report.device))?;
    check_facts(report)?;
    let now_ms = draft.now_ms();
    if report.at_ms > now_ms + REPORT_AHEAD_MS {
        return Err(invalid("the report's timestamp is in the future: check the clocks"));
    }
    let row = DeviceFacts {
        source: report.source.to_ascii_lowercase(),
        at_ms: if report.at_ms == 0 { now_ms } else { report.at_ms.min(now_ms) },
        ..report.clone()
    };
    let before = draft.state.facts_about(report.device);
    let old = before.iter().find(|old| old.source == row.source);
    if old.is_none() && before.len() >= DEVICE_SOURCES_MAX {
        let message = format!("a device can have at most {DEVICE_SOURCES_MAX} sources");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    let is_outdated = |old: &&DeviceFacts| if is_own { old.number >= row.number } else { old.at_ms > row.at_ms };
    if old.is_some_and(|old| is_outdated(&old)) {
        return Err(Rejected::new(RejectedCode::Conflict, "there is a newer report from this source"));
    }
    let is_same = old.is_some_and(|old| old.facts == row.facts);
    let after: Vec<_> = before.iter().filter(|old| old.source != row.source).chain([&row]).cloned().collect();
    let standing = |reports: &[DeviceFacts]| {
        let posture = draft.state.posture_by(reports, now_ms);
        (posture.profiles, posture.attested, posture.unknown)
    };
    if is_same && standing(&before) == standing(&after) {
        // It only confirms what is known.
        draft.put_quiet(&row);
    } else {
        draft.emit(Event::DeviceFactsPut(row));
    }
    Ok(())
}

/// Checks that a reporter may speak for a source. A source belongs to the tokens that were made for it, or else to the
/// first that uses it, for as long as they are valid.
fn take_source(draft: &mut Draft, source: &String) -> Result<(), Rejected> {
    if draft.need(Permission::Manage).is_ok() {
        return Ok(());
    }
    let refused = |message: String| Err(Rejected::new(RejectedCode::Forbidden, message));
    let own = draft.author().1.and_then(|id| draft.state.by_id::<Token>(id));
    // Tokens from before rules version 3 may have shared a source, and keep what they use.
    let is_old = |token: &Token| token.maker.is_none();
    let is_given =
        || draft.state.rows::<Token>().any(|other| other.sources.contains(source) && draft.state.is_valid(&other));
    match &own {
        Some(own) if own.sources.contains(source) => return Ok(()),
        Some(own) if own.used_sources.contains(source) && (is_old(own) || !is_given()) => return Ok(()),
        Some(own) if !own.sources.is_empty() => {
            return refused(format!("this token reports only for `{}`", own.sources.join("`, `")));
        }
        _ => {}
    }
    let had_it = |other: &Token| other.sources.contains(source) || other.used_sources.contains(source);
    let has_it = |other: &Token| {
        had_it(other)
            && Some(other) != own.as_ref()
            && !(is_old(other) && own.as_ref().is_some_and(is_old))
            && draft.state.is_valid(other)
    };
    if let Some(other) = draft.state.rows::<Token>().find(has_it) {
        return refused(format!(
            "source `{source}` belongs to token `{}`: use a token created with `--source {source}`",
            other.name
        ));
    }
    if let Some(mut own) = own {
        let is_inherited = || draft.state.rows::<Token>().any(|other| had_it(&other));
        if !is_old(&own) && !is_inherited() && draft.state.rows::<DeviceFacts>().any(|row| row.source == *source) {
            return refused(format!(
                "source `{source}` belongs to another reporter: use a token created with `--source {source}`"
            ));
        }
        own.used_sources.push(source.clone());
        check_sources(&own.used_sources)?;
        draft.emit(Event::TokenPut(own));
    }
    Ok(())
}

pub(crate) fn check_sources(sources: &[String]) -> Result<(), Rejected> {
    if sources.len() > REPORTER_SOURCES_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("a token can report for at most {REPORTER_SOURCES_MAX} sources"),
        ));
    }
    sources.iter().try_for_each(|source| check_source(source))
}

fn check_source(source: &str) -> Result<(), Rejected> {
    check_name(source)?;
    if source.eq_ignore_ascii_case(CLIENT) {
        return Err(invalid(
            "the source `client` is reserved for facts that devices report themselves: use another name",
        ));
    }
    Ok(())
}

fn check_facts(report: &DeviceFacts) -> Result<(), Rejected> {
    if report.facts.len() > FACTS_MAX {
        return Err(Rejected::new(RejectedCode::Limit, format!("a report can have at most {FACTS_MAX} facts")));
    }
    let is_long = |text: &String| text.chars().count() > FACT_CHARS_MAX;
    if let Some((name, _)) =
        report.facts.iter().find(|(name, value)| name.is_empty() || is_long(name) || is_long(value))
    {
        let name: String = name.chars().take(40).collect();
        return Err(invalid(format!("fact `{name}`: name and value can have at most {FACT_CHARS_MAX} characters")));
    }
    Ok(())
}

/// Creates or replaces a profile.
pub(crate) fn put(draft: &mut Draft, profile: &spec::Posture) -> Result<(), Rejected> {
    check(profile)?;
    let before = draft.state.count(Table::Posture);
    let row = |id| rows::Posture { id: Some(id), profile: profile.clone() };
    crate::decide::policy::apply::put_row(draft, &profile.name, row, Event::PosturePut, rows::Posture::id);
    if draft.state.count(Table::Posture) > before.max(POSTURES_MAX) {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("limit reached: at most {POSTURES_MAX} posture checks"),
        ));
    }
    Ok(())
}

/// Rejects deleting profiles that a policy still asks for: it would keep everybody out.
pub(crate) fn check_unused<'a>(draft: &Draft, deleted: impl Iterator<Item = &'a spec::Key>) -> Result<(), Rejected> {
    let deleted: Vec<_> = deleted.collect();
    if deleted.is_empty() {
        return Ok(());
    }
    for policy in draft.state.rows::<rows::Policy>() {
        let asked = policy::profiles(&policy);
        if let Some(key) = deleted.iter().find(|key| asked.iter().any(|name| name.eq_ignore_ascii_case(&key.name))) {
            let message = format!("policy `{}` uses posture check `{}`, which is being deleted", policy.name, key.name);
            return Err(Rejected::new(RejectedCode::InUse, message));
        }
    }
    Ok(())
}

fn check(profile: &spec::Posture) -> Result<(), Rejected> {
    let wrong = |message: String| Err(invalid(format!("posture `{}`: {message}", profile.name)));
    let is_own = profile.source() == CLIENT;
    if !is_own {
        check_source(&profile.source)?;
    }
    if profile.facts.is_empty() && profile.files.is_empty() && profile.certificate.is_none() {
        return wrong("`facts`, `files` or `certificate` is required".to_owned());
    }
    if profile.facts.len() + profile.files.len() > FACTS_MAX / 4 {
        return wrong(format!("at most {} facts and files", FACTS_MAX / 4));
    }
    for (name, accepted) in &profile.facts {
        if is_own && !CLIENT_FACTS.contains(&name.as_str()) {
            let known = CLIENT_FACTS.join("`, `");
            return wrong(format!("devices do not report `{name}` themselves: use `{known}`, or set `source`"));
        }
        if accepted.any.is_empty() || name.is_empty() {
            return wrong(format!("fact `{name}` has no accepted value"));
        }
        for value in &accepted.any {
            let is_flag = is_own && CLIENT_FLAGS.contains(&name.as_str());
            if is_flag && !matches!(value.as_str(), "true" | "false") {
                return wrong(format!("fact `{name}` is `true` or `false`, not `{value}`"));
            }
            let is_version = |text: &str| {
                text.starts_with(|c: char| c.is_ascii_digit())
                    && !text.contains(|c: char| c.is_whitespace() || c == ',')
            };
            let least = value.strip_prefix(">=").map(|least| is_version(least.trim()));
            if least == Some(false) || (least.is_none() && value.starts_with(['<', '>', '=', '!', '~', '^'])) {
                return wrong(format!("fact `{name}`: `{value}` is not supported; write a minimum version as `>=12`"));
            }
        }
    }
    if !is_own && (!profile.files.is_empty() || profile.certificate.is_some()) {
        return wrong("`files` and `certificate` are checked by the device itself: remove `source`".to_owned());
    }
    let certificate = profile.certificate.iter().flat_map(|certificate| [&certificate.path, &certificate.key]);
    let mut paths = profile.files.iter().map(|file| &file.path).chain(certificate);
    let is_absolute =
        |path: &str| matches!(path.as_bytes(), [b'/', ..] | [b'A'..=b'Z' | b'a'..=b'z', b':', b'\\' | b'/', ..]);
    if let Some(path) = paths.find(|path| !is_absolute(path) || path.chars().count() > PATH_CHARS_MAX) {
        return wrong(format!("`{path}` must be an absolute path of at most {PATH_CHARS_MAX} characters"));
    }
    if profile.certificate.as_ref().is_some_and(|one| !one.authority.contains("-----BEGIN CERTIFICATE-----")) {
        return wrong("`authority` must be a certificate in PEM format, not a file path".to_owned());
    }
    let is_sha256 = |text: &str| text.len() == 64 && text.chars().all(|c| c.is_ascii_hexdigit());
    if let Some(file) = profile.files.iter().find(|file| !file.sha256.is_empty() && !is_sha256(&file.sha256)) {
        return wrong(format!("`{}` is not a SHA-256 hash of 64 hexadecimal digits", file.sha256));
    }
    let max_age_s = profile.max_age_s;
    if max_age_s != 0 && !(POSTURE_AGE_S_MIN..=POSTURE_AGE_S_MAX).contains(&max_age_s) {
        return wrong(format!("`max_age_s` must be between {POSTURE_AGE_S_MIN} and {POSTURE_AGE_S_MAX}"));
    }
    if profile.help.chars().count() > HELP_CHARS_MAX {
        return wrong(format!("`help` can have at most {HELP_CHARS_MAX} characters"));
    }
    Ok(())
}

/// Longest path in a profile. Leaves room for a hash in the name of the file's fact.
const PATH_CHARS_MAX: usize = 256;
/// Longest advice to users.
const HELP_CHARS_MAX: usize = 500;
