//! The accounts that a principal may use on a server: the action `assume`.
//!
//! **Invariant:** only an `allow` rule that lists an account grants it, and only where `connect` is allowed too.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::loaded::Loaded;
use super::subject::Subject;
use super::{Context, PolicyIndex, Principal, Request, Verdict, decide};
use crate::rows::Segment;
use crate::segment::SegmentIndex;
use crate::spec::ServerKind;
use crate::{Id, State};

/// How long a credential is valid at most.
pub const CREDENTIAL_LIFE_MS: u64 = 5 * 60_000;
/// How far a server's clock may be behind or ahead.
pub const CLOCK_SKEW_MS: u64 = 90_000;
/// Accounts in one rule.
pub(super) const ACCOUNTS_MAX: usize = 32;
/// PostgreSQL cuts off longer names.
const NAME_BYTES_MAX: usize = 63;

/// An account on a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Account {
    /// A login name, a database role, or a Kubernetes group.
    pub name: String,
    /// With SSH forwarding. Whoever has that also has the account without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forwarding: bool,
}

/// What a principal may do at an application with `credential`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounts {
    /// The kind of credential.
    pub kind: ServerKind,
    /// The verdict about `connect`, which is valid for as long as the accounts are.
    pub verdict: Verdict,
    /// May be empty.
    pub granted: BTreeSet<Account>,
    /// Those that a rule for the principal lists, but that a condition, a deny or an end date withholds.
    pub withheld: BTreeSet<Account>,
    /// Names of the policies that grant them.
    pub policies: BTreeSet<String>,
}

impl Account {
    /// Returns true for a name that no server can read as a list, an option or a pattern.
    pub fn is_valid_name(name: &str) -> bool {
        name.len() <= NAME_BYTES_MAX
            && name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
    }
}

impl std::fmt::Display for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.name, if self.forwarding { " with forwarding" } else { "" })
    }
}

impl Accounts {
    /// Evaluates every account that a rule lists. `None` if `connect` is denied, or the application has no `credential`.
    pub fn of(state: &State, segments: &SegmentIndex, policies: &PolicyIndex, request: &Request) -> Option<Self> {
        let mut verdict = decide(state, segments, policies, request);
        let kind = server_kind(state, verdict.segment.filter(|_| verdict.allowed)?)?;
        let subject = Subject::standing(state, request.principal, &request.context).ok()?;
        let listed = listed(kind, subject.candidates(policies, &verdict).into_iter().map(AsRef::as_ref));
        let (mut granted, mut names) = (BTreeSet::new(), BTreeSet::new());
        for account in listed.iter().cloned() {
            let context = Context { account: Some(account.clone()), ..request.context.clone() };
            let own = decide(state, segments, policies, &Request { context, ..request.clone() });
            verdict.good_until_ms = verdict.good_until_ms.min(own.good_until_ms);
            if own.allowed {
                granted.insert(account);
                names.extend(own.deciding.into_iter().map(|policy| policy.name));
            }
        }
        Some(Self { kind, verdict, withheld: &listed - &granted, granted, policies: names })
    }

    /// The accounts in words, each once.
    pub fn describe(granted: &BTreeSet<Account>) -> Vec<String> {
        let is_widest =
            |it: &&Account| it.forwarding || !granted.contains(&Account { forwarding: true, ..(*it).clone() });
        granted.iter().filter(is_widest).map(ToString::to_string).collect()
    }
}

/// The last time, up to `limit_ms` and to the second, at which something that holds now still holds.
pub fn holds_until_ms(now_ms: u64, limit_ms: u64, holds_at: impl Fn(u64) -> bool) -> u64 {
    if limit_ms <= now_ms || holds_at(limit_ms) {
        return limit_ms;
    }
    let (mut good_ms, mut bad_ms) = (now_ms, limit_ms);
    while bad_ms - good_ms > 1_000 {
        let middle_ms = good_ms.midpoint(bad_ms);
        *(if holds_at(middle_ms) { &mut good_ms } else { &mut bad_ms }) = middle_ms;
    }
    good_ms
}

/// The name by which servers know a principal: `user:NAME` or `workload:NAME`.
pub fn name_for_servers(state: &State, principal: Principal) -> String {
    let (name, directory) = super::period::name_of(state, principal);
    match principal {
        Principal::User(id) => {
            format!("user:{}", unique(id, &name, directory.as_deref(), |name| state.user_id_named(name).ok()))
        }
        _ => format!("workload:{}", escaped(&name)),
    }
}

/// The names by which Kubernetes knows the enabled groups of a principal: `group:NAME`.
pub fn groups_for_servers(state: &State, principal: Principal, now_ms: u64) -> BTreeSet<String> {
    let groups = Subject::find_at(state, principal, now_ms).map(|(subject, _)| subject.groups).unwrap_or_default();
    let name = |id: Id| {
        let group = state.group_without_users(id)?;
        let directory = group.directory.and_then(|id| state.directory_label(id)).map(|it| it.name);
        let directory = directory.as_deref().or(Some("local"));
        Some(format!("group:{}", unique(id, &group.display_name, directory, |name| state.group_id_named(name).ok())))
    };
    groups.into_iter().filter_map(name).collect()
}

/// The kind of credential that an application has, if any.
pub fn server_kind(state: &State, segment: Id) -> Option<ServerKind> {
    state.by_id::<Segment>(segment).map(|row| row.credential()).filter(|kind| *kind != ServerKind::None)
}

/// The accounts that these policies could grant.
pub(super) fn listed<'a>(kind: ServerKind, policies: impl Iterator<Item = &'a Loaded>) -> BTreeSet<Account> {
    let mut all = BTreeSet::new();
    for rule in policies.filter(|it| !it.is_simulated()).filter_map(|it| it.row.allow.as_ref()) {
        for forwarding in [false, rule.forwarding && kind == ServerKind::Ssh] {
            all.extend(rule.accounts.iter().map(|name| Account { name: name.clone(), forwarding }));
        }
    }
    all
}

/// Returns true if a permit lists an account.
pub(super) fn lists(policy: &Loaded, account: &Account) -> bool {
    let rule = policy.row.allow.as_ref();
    rule.is_some_and(|rule| rule.accounts.contains(&account.name) && (rule.forwarding || !account.forwarding))
}

/// The shortest name that stands for this object alone, so that a namesake in another directory gains nothing.
fn unique(id: Id, name: &str, directory: Option<&str>, find: impl Fn(&str) -> Option<Id>) -> String {
    let qualified = directory.map(|directory| format!("{directory}/{name}"));
    let found = std::iter::once(name.to_owned()).chain(qualified).find(|it| find(it) == Some(id));
    found.map_or_else(|| format!("#{id}"), |name| escaped(&name))
}

/// Percent-encodes whatever a server might read as a separator, or trim.
fn escaped(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"@._-/".contains(&byte);
    name.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}
