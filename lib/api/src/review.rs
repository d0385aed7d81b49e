//! Access reviews, and their form as a table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What to review.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReviewSubject {
    /// Everybody who can reach the application of this name.
    Application(String),
    /// When the user with this name or ID was offboarded, and when they last had access. The user may have been
    /// deleted.
    User(String),
}

/// Asks for a review of an earlier time or period.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PastReview {
    /// What to review.
    pub subject: ReviewSubject,
    /// The time, or the end of the period: RFC 3339, or a day for its end in UTC. By default now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// For an application: the start of the period. A day stands for its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

/// A review as a broker has signed it, which `selvedge audit verify` checks.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SignedReview {
    /// What was signed. Spaces and the order of fields do not matter.
    pub review: Review,
    /// The broker's certificate: DER in base64.
    pub signer: String,
    /// The CA certificate that signed the broker's certificate: DER in base64.
    pub authority: String,
    /// ECDSA P-256 with SHA-256: DER in base64.
    pub signature: String,
}

/// An access review.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Review {
    /// What was reviewed.
    pub subject: ReviewSubject,
    /// When: cluster time in milliseconds.
    pub time_ms: u64,
    /// The policy revision at that time.
    pub revision: u64,
    /// For a review of the past: the time that it is about, or the end of its period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// For a review of a period: its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// The parts of the period about which the history is incomplete, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<String>,
    /// For each broker that answered: the time of the oldest record that counts.
    pub records_since_ms: BTreeMap<String, u64>,
    /// Brokers whose records are missing or not up to date.
    pub missing: Vec<String>,
    /// Other reasons why the review may be incomplete.
    pub caveats: Vec<String>,
    /// For an application: who can reach it, by name.
    pub entitled: Vec<Entitled>,
    /// For a user: everybody who has or had that name.
    pub leavers: Vec<Leaver>,
    /// `offline_for` of the applications in this review that have it, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub offline_for: BTreeMap<String, String>,
    /// After a planned CA rotation: the certificates that lead to older cluster fingerprints, each DER in base64.
    // Not beside the signature, where older CLIs refuse unknown fields.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ca_chain: Vec<String>,
}

/// A user or workload with access to an application.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Entitled {
    /// `user/1-42`, `workload/1-43`.
    pub id: String,
    /// Their name.
    pub name: String,
    /// Name of a user's directory.
    pub directory: Option<String>,
    /// Access depends on the circumstances, or is to a part of the application only.
    pub conditional: bool,
    /// Policies that permit it.
    pub policies: Vec<String>,
    /// Policies that deny it in some circumstances.
    pub limited_by: Vec<String>,
    /// The accounts that it can have on an application with `credential`; not known for a period.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accounts: Vec<String>,
    /// When they last had a session: cluster time in milliseconds.
    pub last_used_ms: Option<u64>,
    /// When an end date takes this access away: cluster time in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// In a review of a period, which lists them once for each time that they had access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<AccessPeriod>,
}

/// An uninterrupted time of access.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessPeriod {
    /// Its start: cluster time in milliseconds.
    pub from_ms: u64,
    /// Its end.
    pub until_ms: u64,
    /// The change that began it; none if it began before the review's period.
    pub granted_by: Option<PeriodChange>,
    /// The change that ended it; none if it lasted to the end of the review's period.
    pub ended_by: Option<PeriodChange>,
}

/// A change that gave or took access.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PeriodChange {
    /// `policy`, `directory`, `end_date`, `admin` or `restore`.
    pub cause: String,
    /// `token/1-5`, `user/1-42`, `directory/1-7`; empty for an end date.
    pub actor: String,
    /// Their name at the time.
    pub actor_name: String,
    /// Its position in the event log, as in the audit record.
    pub position: Option<String>,
}

impl AccessPeriod {
    /// Its start, the change that began it, its end, and the change that ended it.
    pub fn cells(&self) -> [String; 4] {
        let by = |change: &Option<PeriodChange>, otherwise: &str| match change {
            None => otherwise.to_owned(),
            Some(PeriodChange { cause, position: None, .. }) => cause.replace('_', " "),
            Some(PeriodChange { cause, actor, actor_name, position: Some(position) }) => {
                let kind = actor.split('/').next().unwrap_or_default();
                format!("{} ({}, {position})", format!("{kind} {actor_name}").trim_end(), cause.replace('_', " "))
            }
        };
        [time(self.from_ms), by(&self.granted_by, "(earlier)"), time(self.until_ms), by(&self.ended_by, "(not ended)")]
    }
}

/// A user's offboarding status.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Leaver {
    /// `user/1-42`.
    pub id: String,
    /// Their name.
    pub name: String,
    /// `active`, `disabled` or `deleted`.
    pub status: String,
    /// When the user was deactivated, if recorded: cluster time in milliseconds.
    pub left_ms: Option<u64>,
    /// Time of last access: the latest of `uses`.
    pub last_byte_ms: Option<u64>,
    /// Oldest first.
    pub changes: Vec<StatusChange>,
    /// By name of the application.
    pub uses: BTreeMap<String, LastUse>,
    /// The applications that an active user can reach, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub applications: BTreeMap<String, Entitled>,
    /// Assigned administrator roles, such as `owner` or `admin through ops`. They apply only while the user is active.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
}

/// A directory or an administrator has disabled, enabled or deleted a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct StatusChange {
    /// Cluster time in milliseconds.
    pub at_ms: u64,
    /// `user/1-42`.
    pub user: String,
    /// The user's name at the time.
    pub name: String,
    /// `disabled`, `enabled` or `deleted`.
    pub change: String,
    /// Who did it: `directory`, `user` or `token`.
    pub actor: String,
    /// Their name at the time.
    pub actor_name: String,
}

/// The latest session of a user or workload with an application.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct LastUse {
    /// When its end was recorded, or it was last known to be open: cluster time in milliseconds.
    pub at_ms: u64,
    /// Why it ended, as in `session.close`; `lost` if its broker crashed; `open` if no end is recorded.
    pub end: String,
}

impl Review {
    /// The result in one sentence.
    pub fn finding(&self) -> String {
        if let (ReviewSubject::Application(name), Some(until_ms)) = (&self.subject, self.until_ms) {
            let count = std::collections::BTreeSet::from_iter(self.entitled.iter().map(|it| &it.id)).len();
            let when = self.since_ms.map_or_else(|| "at".to_owned(), |it| format!("between {} and", time(it)));
            let doubt = if self.gaps.is_empty() { "" } else { ", as far as the history shows" };
            return format!("{count} could reach {name} {when} {}{doubt}", time(until_ms));
        }
        match (&self.subject, self.entitled.len()) {
            (ReviewSubject::Application(name), 0) if !self.caveats.is_empty() => {
                format!("No users or workloads found with access to {name}, but the review may be incomplete")
            }
            (ReviewSubject::Application(name), 0) => format!("Nobody can reach {name}"),
            (ReviewSubject::Application(name), all) => {
                let used = self.entitled.iter().filter(|it| it.last_used_ms.is_some()).count();
                format!("{all} can reach {name}, and {used} {} used it", if used == 1 { "has" } else { "have" })
            }
            (ReviewSubject::User(name), _) => match &self.leavers[..] {
                [one] if self.missing.is_empty() && !self.caveats.is_empty() && one.left_ms.is_some() => {
                    one.finding(true) + ", as far as the remaining records show"
                }
                [one] => one.finding(self.missing.is_empty()),
                all => format!("{} users have had the name {name}", all.len()),
            },
        }
    }

    /// What a reader has to know about its completeness, in sentences.
    pub fn notes(&self) -> Vec<String> {
        let since: Vec<String> =
            self.records_since_ms.iter().map(|(name, ms)| format!("{:.10} at {name}", time(*ms))).collect();
        let mut made = format!("As of {}, policy revision {}.", time(self.as_of_ms()), self.revision);
        if self.since_ms.is_none() {
            made += &format!(" Records since {}.", since.join(", "));
        }
        let missing = self.missing.iter().map(|name| format!("Incomplete: records of broker {name} are missing."));
        let offline = self.offline_for.iter().map(|(name, period)| {
            format!("{name} has offline access: without a quorum, a revocation can take up to {period}.")
        });
        let gaps = self.gaps.iter().map(|gap| format!("Incomplete: {gap}."));
        [made].into_iter().chain(missing).chain(gaps).chain(self.caveats.clone()).chain(offline).collect()
    }

    /// The time that the review is about.
    pub fn as_of_ms(&self) -> u64 {
        self.until_ms.unwrap_or(self.time_ms)
    }

    /// The headings of [`Self::rows`].
    pub fn columns(&self) -> &'static [&'static str] {
        match self.subject {
            ReviewSubject::Application(_) if self.since_ms.is_some() => {
                &["Name", "Directory", "ID", "Access", "Policies", "From", "Granted by", "Until", "Ended by"]
            }
            ReviewSubject::Application(_) => {
                &["Name", "Directory", "ID", "Access", "Policies", "Limited by", "Last used"]
            }
            ReviewSubject::User(_) => &["Time", "Name", "ID", "Event", "Detail"],
        }
    }

    /// The review as a table.
    pub fn rows(&self) -> Vec<Vec<String>> {
        let entitled = self.entitled.iter().map(|it| {
            let mut row = vec![
                it.name.clone(),
                it.directory.clone().unwrap_or_default(),
                it.id.clone(),
                format!(
                    "{}{}{}",
                    if it.conditional { "conditional" } else { "always" },
                    it.until(),
                    it.with_accounts()
                ),
                it.policies.join(", "),
            ];
            match &it.period {
                Some(period) => row.extend(period.cells()),
                None => row.extend([it.limited_by.join(", "), it.last_used_ms.map(time).unwrap_or_default()]),
            }
            row
        });
        let leavers = self.leavers.iter().flat_map(|it| {
            let now = (self.as_of_ms(), "status".to_owned(), it.status.clone());
            let row = |(at_ms, event, detail)| vec![time(at_ms), it.name.clone(), it.id.clone(), event, detail];
            let access = it.applications.iter().map(|(name, access)| {
                (self.as_of_ms(), "can reach".to_owned(), format!("{name}: {}", access.summary()))
            });
            let roles = it.roles.iter().map(|role| (self.as_of_ms(), "role".to_owned(), role.clone()));
            it.events().into_iter().chain([now]).chain(roles).chain(access).map(row)
        });
        entitled.chain(leavers).collect()
    }

    /// The table as CSV that spreadsheets read as UTF-8, and in which they find no formula. The first row has the notes.
    pub fn csv(&self) -> String {
        let mut notes = self.notes().join(" ");
        let mut text = format!("\u{feff}{},Notes\r\n", self.columns().join(","));
        let mut rows = self.rows();
        if rows.is_empty() && self.notes().len() > 1 {
            rows.push(vec![String::new(); self.columns().len()]);
        }
        for row in rows {
            text += &crate::csv::line(row.into_iter().chain([std::mem::take(&mut notes)]));
        }
        text
    }
}

impl Entitled {
    /// The kind of access and its policies in one line.
    pub fn summary(&self) -> String {
        let access = if self.conditional { "conditional" } else { "always" };
        let limited = if self.limited_by.is_empty() { "" } else { "; limited by " };
        format!(
            "{access}{}{}; allowed by {}{limited}{}",
            self.until(),
            self.with_accounts(),
            self.policies.join(", "),
            self.limited_by.join(", ")
        )
    }

    /// `; accounts: NAMES` if it can have any.
    pub fn with_accounts(&self) -> String {
        if self.accounts.is_empty() { String::new() } else { format!("; accounts: {}", self.accounts.join(", ")) }
    }

    /// `, until TIME` if the access has an end date.
    pub fn until(&self) -> String {
        self.expires_ms.map_or_else(String::new, |at_ms| format!(", until {}", selvedge_domain::end_date::text(at_ms)))
    }
}

impl Leaver {
    /// Time, name and detail of each change and last session, oldest first.
    pub fn events(&self) -> Vec<(u64, String, String)> {
        let changes =
            self.changes.iter().map(|it| (it.at_ms, it.change.clone(), format!("by {} {}", it.actor, it.actor_name)));
        let uses = self.uses.iter().map(|(application, it)| {
            let (event, detail) = match it.end.as_str() {
                "open" => ("session open", "no end is recorded".to_owned()),
                "lost" => ("last byte", "the broker had crashed before this time".to_owned()),
                "ended" => ("last byte", "the session ended".to_owned()),
                why => ("last byte", format!("the session ended ({})", why.replace('_', " "))),
            };
            (it.at_ms, event.to_owned(), format!("{application}: {detail}"))
        });
        let mut events: Vec<_> = changes.chain(uses).collect();
        events.sort();
        events
    }

    fn finding(&self, is_complete: bool) -> String {
        let Self { name, status, .. } = self;
        let is_settled = is_complete && self.uses.values().all(|it| it.end != "open");
        match (self.left_ms, self.last_byte_ms) {
            (None, _) if status == "active" => format!("{name} is active"),
            (None, _) => format!("{name} is {status}; the date is not recorded"),
            _ if !is_settled => format!("{name} is {status}; the time of their last access is unknown"),
            (Some(_), None) => format!("{name} is {status}, and has no recorded session"),
            (Some(left_ms), Some(last_ms)) if last_ms <= left_ms => {
                format!("{name} is {status}, and has had no access since")
            }
            (Some(left_ms), Some(last_ms)) => {
                let later = jiff::SignedDuration::from_millis((last_ms - left_ms) as i64);
                format!("{name} is {status}, and their access ended within {later:#}")
            }
        }
    }
}

/// `2026-01-31T08:00:00.123Z`.
pub fn time(at_ms: u64) -> String {
    jiff::Timestamp::from_millisecond(at_ms as i64).map_or_else(|_| at_ms.to_string(), |at| format!("{at:.3}"))
}
