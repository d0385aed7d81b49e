use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cedar_policy::pst::{Expr, Var};
use cedar_policy::{ExpressionConstructionError, RestrictedExpression};
use serde::{Deserialize, Serialize};

use super::Fact;
use super::cautious::{POSSIBLE_POSTURE, UNKNOWN};
use super::evaluate::clocks_uid;
use super::expression::Expression as _;
use super::reads::Tags;
use super::tree::Tree;
use crate::id::Id;
use crate::segment::{Endpoint, Matched, transport_name};

/// The circumstances of a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Context {
    /// The time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Region of the deciding broker.
    pub broker_region: String,
    /// When the person logged in, in milliseconds since the Unix epoch.
    pub auth_time_ms: Option<u64>,
    /// The device that the principal uses. Access is denied if it is revoked or unknown.
    pub device: Option<Id>,
    /// Source address of the control stream.
    pub source: Option<IpAddr>,
    /// Country of that address, as an ISO 3166 code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub country: Option<String>,
    /// How the principal connects: [`CLIENT_TYPES`]; empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub client_type: String,
    /// What the device signed about itself.
    pub attested: Option<Attested>,
    /// Names of the posture profiles that the device satisfies.
    #[serde(default)]
    pub posture: Vec<String>,
    /// What the identity provider said about the person at the login, or the issuer about a workload that has joined.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, Vec<String>>,
    /// Claims that the provider left out: those with too many values, and the time of the login.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omitted: Vec<String>,
    /// What the client claims.
    pub claimed: Option<Claimed>,
    /// Approvals of requests for access that are in force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvals: Vec<Approval>,
    /// How the user proved who they are (`amr`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub auth_methods: Vec<String>,
    /// Levels of the login (`acr`, or SAML's context class).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub auth_levels: Vec<String>,
    /// The address that the requested name resolves to, once a connector has resolved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved: Option<IpAddr>,
    /// Facts that are unknown, not absent.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unknown: BTreeSet<Fact>,
    /// The client says that the connection comes from a container, a virtual machine or another machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forwarded: bool,
    /// The connector group that the client has chosen as its exit, if the request is to go through that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Id>,
    /// The account on the server, which makes the action `assume`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<super::Account>,
}

/// An approval of a user's request for access to a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The segment.
    pub segment: Id,
    /// When it was approved, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// When it ends.
    pub until_ms: u64,
    /// The host that was requested; empty if the approval is for every host of the segment.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
}

/// What a device signed about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attested {
    /// Name of the operating system.
    pub os: Option<String>,
    /// Its version.
    pub os_version: Option<String>,
    /// The disk is encrypted.
    pub disk_encrypted: Option<bool>,
    /// A firewall is on.
    pub firewall: Option<bool>,
    /// The screen locks automatically.
    pub screen_lock: Option<bool>,
}

/// What a client claims without proof.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimed {
    /// Name of the program that connects.
    pub program: Option<String>,
    /// Operating system that the client runs on: [`PLATFORMS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
}

/// How principals can connect: with the client on a device, in a browser, as a workload, or with WireGuard on a phone.
pub const CLIENT_TYPES: [&str; 4] = ["client", "browser", "workload", crate::phone::CLIENT_TYPE];
/// Operating systems that clients report.
pub const PLATFORMS: [&str; 7] = ["linux", "macos", "windows", "ios", "android", "freebsd", "openbsd"];
/// The country of callers in questions about access, such as `who-can`: none that a policy names.
pub const ELSEWHERE: &str = "ZZ";

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// How much of the context a policy can read. Preparing all of it takes longer than evaluating most policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reads {
    Nothing,
    NoRecords,
    All,
}

impl Reads {
    /// Errs on the side of more: an attribute counts whatever its owner is.
    pub fn of(policy: &Tree) -> Self {
        let is_record = |name: &str| ["observed", "clock", "attested", "claimed"].contains(&name);
        let read_by = |node: &Expr| match node {
            Expr::Var(Var::Context) => Self::NoRecords,
            Expr::Record(fields) if fields.keys().any(|name| is_record(name)) => Self::All,
            _ if node.attribute_names().into_iter().any(is_record) => Self::All,
            _ => Self::Nothing,
        };
        policy.nodes().map(read_by).fold(Self::Nothing, Self::max)
    }
}

impl Context {
    /// Seconds since the login.
    pub fn auth_age_s(&self) -> Option<u64> {
        self.auth_time_ms.map(|at_ms| self.now_ms.saturating_sub(at_ms) / 1_000)
    }

    /// The approval that counts for an endpoint: only that of the most specific segment, whose owners gave it.
    pub(super) fn approval(&self, endpoint: &Endpoint, matched: &[Matched]) -> Option<&Approval> {
        let segment = matched.first()?.segment;
        let own =
            self.approvals.iter().filter(|approval| approval.segment == segment && approval.until_ms > self.now_ms);
        own.filter(|approval| approval.host.is_empty() || approval.host == endpoint.host.to_string())
            .max_by_key(|approval| approval.at_ms)
    }

    /// These circumstances if the user had just logged in, and an owner of this segment had just approved access.
    pub fn with_approval(&self, segment: Id) -> Self {
        let approval = Approval { segment, at_ms: self.now_ms, until_ms: u64::MAX, host: String::new() };
        Self { approvals: vec![approval], ..self.with_new_login() }
    }

    /// Returns true if only the time differs.
    pub fn is_same_but_later(&self, later: &Self) -> bool {
        let Self {
            now_ms: _,
            broker_region,
            auth_time_ms,
            device,
            source,
            country,
            client_type,
            attested,
            posture,
            claims,
            omitted,
            claimed,
            approvals,
            auth_methods,
            auth_levels,
            resolved,
            unknown,
            forwarded,
            exit,
            account,
        } = self;
        (auth_time_ms, device, source) == (&later.auth_time_ms, &later.device, &later.source)
            && (broker_region, country, client_type) == (&later.broker_region, &later.country, &later.client_type)
            && (attested, posture, claimed) == (&later.attested, &later.posture, &later.claimed)
            && (claims, omitted, approvals) == (&later.claims, &later.omitted, &later.approvals)
            && *account == later.account
            && (auth_methods, auth_levels) == (&later.auth_methods, &later.auth_levels)
            && (resolved, unknown, forwarded, exit) == (&later.resolved, &later.unknown, &later.forwarded, &later.exit)
    }

    /// End of the current hour, in milliseconds since the Unix epoch.
    pub(super) fn hour_end_ms(&self) -> u64 {
        (self.now_ms / HOUR_MS + 1) * HOUR_MS
    }

    /// **Errors** only if this program has a bug.
    pub(super) fn to_cedar(
        &self,
        endpoint: &Endpoint,
        tags: &Tags,
        approval: Option<&Approval>,
        unknown: &BTreeSet<String>,
        account: Option<&str>,
        reads: Reads,
    ) -> Result<cedar_policy::Context, Box<dyn std::error::Error>> {
        if reads == Reads::Nothing {
            return Ok(cedar_policy::Context::empty());
        }
        let mut context = vec![
            ("posture".to_owned(), texts(&self.posture)),
            (POSSIBLE_POSTURE.to_owned(), texts(self.posture.iter().chain(self.unknown_profiles()))),
            (UNKNOWN.to_owned(), texts(unknown)),
            ("forwarded".to_owned(), RestrictedExpression::new_bool(self.forwarded)),
            ("auth_methods".to_owned(), texts(&self.auth_methods)),
            ("auth_levels".to_owned(), texts(&self.auth_levels)),
        ];
        context.extend(self.auth_age_s().map(|age_s| ("auth_age".to_owned(), number(age_s))));
        let approval_age_s = approval.map(|approval| self.now_ms.saturating_sub(approval.at_ms) / 1_000);
        context.extend(approval_age_s.map(|age_s| ("approval_age".to_owned(), number(age_s))));
        context.extend(account.map(|name| ("account".to_owned(), text(name))));
        if reads == Reads::NoRecords {
            return Ok(cedar_policy::Context::from_pairs(context)?);
        }

        let mut observed = vec![
            ("transport", text(transport_name(endpoint.transport))),
            ("host", text(&endpoint.host.to_string())),
            ("port", number(u64::from(endpoint.port))),
            ("broker_region", text(&self.broker_region)),
        ];
        observed.extend(self.device.map(|device| ("device", text(&device.to_string()))));
        observed.extend(self.source.map(|source| ("source", RestrictedExpression::new_ip(source.to_string()))));
        observed.extend(self.country.as_ref().map(|country| ("country", text(country))));
        observed.extend((!self.client_type.is_empty()).then(|| ("client_type", text(&self.client_type))));
        let mut clock = vec![
            ("hour", number(self.now_ms % DAY_MS / HOUR_MS)),
            ("weekday", number(weekday(self.now_ms))),
            ("local", RestrictedExpression::new_entity_uid(clocks_uid())),
        ];
        if tags.now {
            clock.push(("now", RestrictedExpression::new_datetime(datetime(self.now_ms))));
        }

        context.extend([("observed".to_owned(), record(observed)?), ("clock".to_owned(), record(clock)?)]);
        if let Some(attested) = &self.attested {
            context.push(("attested".to_owned(), record(attested.attributes())?));
        }
        if let Some(claimed) = &self.claimed {
            let claims = [("program", &claimed.program), ("platform", &claimed.platform)];
            let claims = claims.into_iter().filter_map(|(name, value)| Some((name, text(value.as_deref()?))));
            context.push(("claimed".to_owned(), record(claims)?));
        }
        Ok(cedar_policy::Context::from_pairs(context)?)
    }
}

impl Attested {
    pub(super) fn attributes(&self) -> impl Iterator<Item = (&'static str, RestrictedExpression)> {
        let texts = [("os", &self.os), ("os_version", &self.os_version)];
        let flags =
            [("disk_encrypted", self.disk_encrypted), ("firewall", self.firewall), ("screen_lock", self.screen_lock)];
        let texts = texts.into_iter().filter_map(|(name, value)| Some((name, text(value.as_deref()?))));
        let flags = flags.into_iter().filter_map(|(name, value)| Some((name, RestrictedExpression::new_bool(value?))));
        texts.chain(flags)
    }
}

fn text(value: &str) -> RestrictedExpression {
    RestrictedExpression::new_string(value.to_owned())
}

pub(super) fn texts<T: AsRef<str>>(values: impl IntoIterator<Item = T>) -> RestrictedExpression {
    RestrictedExpression::new_set(values.into_iter().map(|value| text(value.as_ref())))
}

fn number(value: u64) -> RestrictedExpression {
    RestrictedExpression::new_long(i64::try_from(value).unwrap_or(i64::MAX))
}

fn record(
    fields: impl IntoIterator<Item = (&'static str, RestrictedExpression)>,
) -> Result<RestrictedExpression, ExpressionConstructionError> {
    RestrictedExpression::new_record(fields.into_iter().map(|(name, value)| (name.to_owned(), value)))
}

/// Monday is 1. The epoch was a Thursday.
fn weekday(at_ms: u64) -> u64 {
    (at_ms / DAY_MS + 3) % 7 + 1
}

/// Formats a time as `2026-01-31T23:59:59.999Z`. Cedar supports only four-digit years.
///
/// **Source** Howard Hinnant, chrono-compatible low-level date algorithms (`civil_from_days`).
fn datetime(at_ms: u64) -> String {
    const LAST_MS: u64 = 253_402_300_799_999;
    let at_ms = at_ms.min(LAST_MS);
    let shifted = at_ms / DAY_MS + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    let (hour, minute, second) = (at_ms % DAY_MS / HOUR_MS, at_ms % HOUR_MS / 60_000, at_ms % 60_000 / 1_000);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", at_ms % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_as_cedar_expects() {
        for (at_ms, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_767_225_599_999, "2025-12-31T23:59:59.999Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(datetime(at_ms), expected);
        }
        assert_eq!(weekday(0), 4);
        assert_eq!(weekday(951_782_400_000), 2);
    }
}
