//! Who gains and who loses access by a change.

use selvedge_domain::end_date;
use selvedge_domain::policy::effects::{Cause, Certainty, Direction};
use selvedge_domain::words::some_of;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::explain::PrincipalView;

/// Names that a sentence lists.
const NAMES_SHOWN: usize = 10;

/// The effects of a change on access.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessEffects {
    /// False if the comparison ran out of time or memory, so that effects may be missing.
    pub complete: bool,
    /// Everybody who gains or may gain anything.
    pub gaining: Headcount,
    /// Everybody who loses or may lose anything.
    pub losing: Headcount,
    /// The effects, gains first; at most 1,000.
    pub changes: Vec<AccessChange>,
    /// Number of further effects.
    pub omitted: usize,
}

/// Principals by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Headcount {
    /// Number of users.
    pub users: usize,
    /// Number of workloads.
    pub workloads: usize,
    /// Number of web applications whose open paths are concerned.
    pub anonymous: usize,
}

/// One gain or loss, for everybody who has it for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessChange {
    /// Whether it is gained or lost.
    pub direction: Direction,
    /// `application`, `egress` (an application on the internet), `account`, `role`, `delegation`, `talk` (a policy about programs),
    /// or who can have an identity: `join_rule`, `workload` or `directory`.
    pub kind: String,
    /// Name of the role or object.
    pub name: String,
    /// In which circumstances.
    pub certainty: Certainty,
    /// The end date from which it applies, in milliseconds since the Unix epoch; absent if it applies at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_ms: Option<u64>,
    /// Why.
    pub cause: Cause,
    /// How many it concerns.
    pub count: Headcount,
    /// Whom it concerns. Once a response has listed 10,000, each further list has only the first 10.
    pub principals: Vec<PrincipalView>,
}

impl AccessEffects {
    /// Returns true unless it is known that nobody gains anything.
    pub fn may_gain(&self) -> bool {
        !self.complete || self.changes.iter().any(|it| it.direction == Direction::Gain)
    }

    /// What the list of changes leaves out, if anything.
    pub fn caveat(&self) -> Option<String> {
        match (self.complete, self.omitted) {
            (false, _) => Some("the comparison of access was cut short: others may gain or lose access too".to_owned()),
            (true, 0) => None,
            (true, omitted) => Some(format!("and {omitted} more changes of access")),
        }
    }
}

impl Headcount {
    /// The sum of all kinds.
    pub fn total(self) -> usize {
        self.users + self.workloads + self.anonymous
    }
}

/// `400 users and 1 workload`.
impl std::fmt::Display for Headcount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let counted = |count: usize, noun: &str| {
            (count > 0).then(|| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
        };
        let anonymous = (self.anonymous > 0).then(|| "anonymous callers".to_owned());
        let parts = [counted(self.users, "user"), counted(self.workloads, "workload"), anonymous];
        f.write_str(&Vec::from_iter(parts.into_iter().flatten()).join(" and "))
    }
}

impl AccessChange {
    /// `400 users gain ledger`.
    pub fn headline(&self) -> String {
        let name = &self.name;
        let what = match self.kind.as_str() {
            "role" => format!("the role {name}"),
            "delegation" => format!("the team lead's role for {name}"),
            "account" => format!("the account {name}"),
            "egress" => format!("egress to {name}"),
            "talk" => format!("connections by policy `{name}`"),
            "join_rule" => format!("the identity that join rule `{name}` gives"),
            "workload" => format!("the identity of workload `{name}`"),
            "directory" => format!("the identities of directory `{name}`"),
            _ => name.clone(),
        };
        let who = match self.kind.as_str() {
            _ if self.count.total() > 0 => self.count.to_string(),
            "talk" => "programs".to_owned(),
            "directory" => "accounts at an identity provider".to_owned(),
            _ => "machines".to_owned(),
        };
        let verb = if self.direction == Direction::Gain { "gain" } else { "lose" };
        let ending = if self.count.users + self.count.workloads == 1 && self.count.anonymous == 0 { "s" } else { "" };
        let from = self.from_ms.map(|at_ms| format!(" from {}", end_date::text(at_ms))).unwrap_or_default();
        match self.certainty {
            Certainty::Always => format!("{who} {verb}{ending} {what}{from}"),
            Certainty::Conditional => format!("{who} {verb}{ending} conditional access to {what}{from}"),
            Certainty::Possible if self.count.total() == 0 => format!("{who} may {verb} {what}"),
            Certainty::Possible => format!("{who} may {verb} {what} in some circumstances{from}"),
        }
    }

    /// The policies, groups and other causes, in words.
    pub fn reason(&self) -> String {
        let Cause { permits, denies, groups, destination, status } = &self.cause;
        let is_gain = self.direction == Direction::Gain;
        let named = |label: &str, names: &std::collections::BTreeSet<String>| {
            (!names.is_empty())
                .then(|| format!("{label} {}", some_of(&Vec::from_iter(names.iter().map(|it| format!("`{it}`"))))))
        };
        let parts = [
            status.then(|| if is_gain { "newly active" } else { "no longer active" }.to_owned()),
            named("policy", permits),
            named(if is_gain { "no longer denied by" } else { "denied by" }, denies),
            named("group", groups),
            destination.as_ref().map(|it| format!("changed destination {it}")),
            (self.kind == "delegation" && self.certainty == Certainty::Possible)
                .then(|| "changed allotment".to_owned()),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join("; ")
    }

    /// The first names, and the number of the others.
    pub fn names(&self) -> String {
        let shown = Vec::from_iter(self.principals.iter().take(NAMES_SHOWN).map(|it| it.name.as_str()));
        match self.count.total().saturating_sub(shown.len()) {
            0 => shown.join(", "),
            more => format!("{} and {more} more", shown.join(", ")),
        }
    }
}
