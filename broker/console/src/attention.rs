//! Who cannot work, and who was denied by mistake: groups of audit records.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_api::explain::Explained;
use selvedge_api::record::{About, Denied, Initiator, Party, Record};
use selvedge_broker_web::ask::Answers;
use selvedge_domain::name::Host;
use selvedge_domain::policy::Reason;
use selvedge_domain::rows::{Broker, Transport, User};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::words;

use super::frame::{When, count, link, sentence};
use super::outages::{Failure, Outage};
use super::visitor::Visitor;

pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// Earlier days with which an hour is compared.
const DAYS_COMPARED: u64 = 7;
/// Refusals that look like mistakes, most people first.
const MISTAKES_SHOWN: usize = 5;
/// People whose groups are compared.
const PEOPLE_COMPARED: usize = 10;
/// So many refusals of one person look like a mistake.
const ATTEMPTS_OF_ONE: usize = 3;
/// Failures for which the audit log is searched for a later success, most people first.
const SEARCHES_MAX: usize = 10;

/// Something that somebody should look at.
pub(super) struct Need {
    pub title: String,
    pub detail: String,
    pub link: String,
    /// Text of the link.
    pub action: &'static str,
}

/// An attempt that was refused, or that did not reach its application.
struct Attempt {
    party: Party,
    host: String,
    port: u16,
    transport: String,
    at_ms: u64,
    /// Why it was refused, or why its session ended.
    reason: String,
    /// ID of the refusal; none for a session.
    denial: Option<String>,
}

impl Attempt {
    fn of(line: &AuditLine) -> Option<Self> {
        let at_ms = line.time_ms;
        match line.typed()? {
            // That has a finding of its own, and says nothing about the application or its policy.
            Record::SessionDenied(denied) if denied.reason == Denied::NO_QUORUM => None,
            Record::SessionDenied(denied) => {
                let Denied { party, host, port, transport, reason, denial, .. } = *denied;
                Some(Self { party, host, port, transport, at_ms, reason, denial: Some(denial) })
            }
            Record::SessionClose(close) => {
                let About { party, host, port, transport, .. } = close.about?;
                Some(Self { party, host, port, transport, at_ms, reason: close.why, denial: None })
            }
            _ => None,
        }
    }

    fn failure<'a>(&'a self, region: &'a str) -> Option<Failure<'a>> {
        let transport = if self.transport == "udp" { Transport::Udp } else { Transport::Tcp };
        let endpoint = Endpoint { host: Host::parse(&self.host).ok()?, port: self.port, transport };
        Some(Failure { endpoint, region, reason: &self.reason, at_ms: self.at_ms })
    }

    /// Returns true if the same caller has since been admitted to the same host and port.
    async fn was_admitted_later(&self, visitor: &Visitor) -> bool {
        let since = self.at_ms.to_string();
        let query = [
            ("user", self.party.principal.as_str()),
            ("application", &self.host),
            ("kind", "session.open"),
            ("since_ms", &since),
        ];
        let Ok(found) = visitor.ask.search(&|_| link("/api/v1/audit/search", &query)).await else { return false };
        found.rows().any(|(_, line)| {
            line.time_ms > self.at_ms
                && matches!(line.typed(), Some(Record::SessionOpen(open)) if open.about.port == self.port)
        })
    }

    fn application(&self) -> String {
        let udp = if self.transport == "udp" { "/udp" } else { "" };
        format!("{}:{}{udp}", self.host, self.port)
    }
}

/// Attempts of the same kind.
#[derive(Default)]
struct Attempts {
    people: BTreeSet<String>,
    lines: Vec<Attempt>,
}

impl Attempts {
    fn add(&mut self, attempt: Attempt) {
        self.people.insert(attempt.party.name.clone());
        self.lines.push(attempt);
    }

    fn last(&self) -> Option<&Attempt> {
        self.lines.iter().max_by_key(|attempt| attempt.at_ms)
    }

    fn who(&self) -> String {
        let names: Vec<String> = self.people.iter().cloned().collect();
        words::some_of(&names)
    }
}

/// Applications that people could not reach in the last hour and that have not recovered, by the region of their broker.
pub(super) async fn unreachable(visitor: &Visitor, failed: &Answers<FoundList>, now_ms: u64) -> Vec<Need> {
    let mut groups = Vec::from_iter(by_region(visitor, failed));
    groups.sort_by_key(|(_, attempts)| std::cmp::Reverse(attempts.people.len()));
    let mut ongoing = Vec::new();
    let mut searches = Vec::new();
    for ((application, region), attempts) in &groups {
        let Some(failure) = attempts.last().and_then(|last| last.failure(region)) else { continue };
        match failure.outage(&visitor.ask, now_ms) {
            Outage::Over => {}
            Outage::Ongoing(why) => ongoing.push((application, region, attempts, sentence(&why))),
            Outage::Unverified => {
                let may_search = searches.len() < SEARCHES_MAX;
                searches.push(async move {
                    let is_over = may_search && failure.is_followed_by_success(&visitor.ask, now_ms).await;
                    let why = format!("Last error: {}", failure.reason.replace('_', " "));
                    (!is_over).then_some((application, region, attempts, why))
                });
            }
        }
    }
    ongoing.extend(join_all(searches).await.into_iter().flatten());
    if ongoing.is_empty() {
        return Vec::new();
    }
    let usual = usual(visitor, now_ms).await;
    let mut needs = Vec::new();
    for (application, region, attempts, why) in ongoing {
        let key = (application.clone(), region.clone());
        let usually = match usual.as_ref().map(|usual| usual.get(&key).map_or(0, |all| all.div_ceil(DAYS_COMPARED))) {
            None => "earlier days could not be searched".to_owned(),
            Some(0) => "none at this hour in the last week".to_owned(),
            Some(often) => format!("usually {often} at this hour"),
        };
        let need = Need {
            title: format!("{application} is unreachable from {region}"),
            detail: format!(
                "{} had {} in the last hour ({usually}). {why}.",
                attempts.who(),
                count(attempts.lines.len(), "failed attempt")
            ),
            link: link("/console/applications", &[("find", application.rsplit_once(':').map_or("", |(host, _)| host))]),
            action: "View connectors",
        };
        needs.push(need);
    }
    needs
}

/// Attempts by application and the region of the broker that recorded them.
fn by_region(visitor: &Visitor, failed: &Answers<FoundList>) -> BTreeMap<(String, String), Attempts> {
    let state = visitor.ask.context.cluster.state();
    let regions: BTreeMap<String, String> = state.rows::<Broker>().map(|broker| (broker.name, broker.region)).collect();
    let mut groups = BTreeMap::<_, Attempts>::new();
    for (broker, line) in failed.rows() {
        let region = regions.get(broker).cloned().unwrap_or_default();
        let Some(attempt) = Attempt::of(line) else { continue };
        groups.entry((attempt.application(), region)).or_default().add(attempt);
    }
    groups
}

/// How many attempts failed at this hour of the previous days, all together; `None` if a search failed.
async fn usual(visitor: &Visitor, now_ms: u64) -> Option<BTreeMap<(String, String), u64>> {
    let days = (1..=DAYS_COMPARED).map(|day| async move {
        let until_ms = now_ms.saturating_sub(day * DAY_MS);
        let (since, until) = (until_ms.saturating_sub(HOUR_MS).to_string(), until_ms.to_string());
        let parameters = [("verdict", "failed"), ("since_ms", &since), ("until_ms", &until), ("limit", "1000")];
        visitor.ask.search(&|_| link("/api/v1/audit/search", &parameters)).await.ok()
    });
    let mut counts = BTreeMap::new();
    for day in join_all(days).await {
        for (key, attempts) in by_region(visitor, &day?) {
            *counts.entry(key).or_default() += attempts.lines.len() as u64;
        }
    }
    Some(counts)
}

/// Refusals that look like mistakes, because several people or one persistent person met them, and that would happen
/// again.
pub(super) async fn mistakes(visitor: &Visitor, denied: &Answers<FoundList>, now_ms: u64) -> Vec<Need> {
    let state = visitor.ask.context.cluster.state();
    let mut groups = BTreeMap::<(String, String), Attempts>::new();
    for attempt in denied.rows().filter_map(|(_, line)| Attempt::of(line)) {
        let person = attempt.party.principal.strip_prefix("user/").and_then(|id| id.parse().ok());
        // Whoever has left is denied on purpose.
        let has_left = person.is_some_and(|id| !state.by_id::<User>(id).is_some_and(|user| user.is_enabled()));
        // Counted as unreachable.
        if attempt.reason != "unavailable" && !has_left {
            groups.entry((attempt.application(), attempt.reason.clone())).or_default().add(attempt);
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.retain(|attempts| attempts.people.len() > 1 || attempts.lines.len() >= ATTEMPTS_OF_ONE);
    groups.sort_by_key(|attempts| std::cmp::Reverse((attempts.people.len(), attempts.lines.len())));
    groups.truncate(MISTAKES_SHOWN);
    let is_all = denied.given.iter().all(|(_, answer)| !answer.more);
    let needs = groups.iter().map(|attempts| mistake(visitor, attempts, now_ms, is_all));
    join_all(needs).await.into_iter().flatten().collect()
}

async fn mistake(visitor: &Visitor, attempts: &Attempts, now_ms: u64, is_all: bool) -> Option<Need> {
    let last = attempts.last()?;
    // The latest attempt of each person.
    let mut by_person = BTreeMap::new();
    for attempt in &attempts.lines {
        let latest = by_person.entry(attempt.party.principal.as_str()).or_insert(attempt);
        if latest.at_ms < attempt.at_ms {
            *latest = attempt;
        }
    }
    let port = last.port.to_string();
    let asked = by_person.into_iter().take(PEOPLE_COMPARED).filter_map(|(principal, record)| {
        let principal = principal.split_once('/')?;
        let mut question = vec![principal, ("host", &last.host), ("port", &port), ("transport", &last.transport)];
        match (record.party.initiator == Initiator::Web, !record.party.token.is_empty()) {
            (true, true) => question.push(("token", "true")),
            (true, false) if principal.0 == "user" => question.push(("browser", "true")),
            _ => {}
        }
        question.push(("policy_only", "true"));
        let path = link("/api/v1/explain", &question);
        Some(async move {
            let answer = visitor.ask.own::<Explained>(&path).await.ok()?;
            let is_over = may_depend_on_circumstances(&answer) && record.was_admitted_later(visitor).await;
            (!is_over).then_some((record, answer))
        })
    });
    let answers = join_all(asked).await;
    // Whoever can reach it by now, or only has to log in, needs nobody's help.
    let still: Vec<_> = answers
        .into_iter()
        .flatten()
        .filter(|(_, answer)| !answer.explanation.allowed && answer.logged_in)
        .map(|(record, answer)| (record, answer.explanation))
        .collect();
    let (record, one) = still.first()?;
    let who: Vec<String> = still.iter().map(|(record, _)| record.party.name.clone()).collect();
    let groups = still.iter().map(|(_, why)| why.groups.iter().cloned().collect::<BTreeSet<_>>());
    let common = groups.reduce(|a, b| &a & &b).unwrap_or_default().into_iter().collect::<Vec<_>>();
    let common = match (common.is_empty(), who.len()) {
        (true, 1) => "Not in any group".to_owned(),
        (true, _) => "No common group".to_owned(),
        (_, 1) => format!("Member of {}", words::some_of(&common)),
        _ => format!("All are members of {}", words::some_of(&common)),
    };
    let change = one.change.as_deref().map(|change| format!(" {}.", sentence(change).trim_end_matches('.')));
    let when = When::new(last.at_ms, now_ms);
    Some(Need {
        title: format!("{} cannot reach {}", words::some_of(&who), last.application()),
        detail: format!(
            "{} in the last 24 hours, most recently {} ago. {common}.{}",
            if is_all {
                count(attempts.lines.len(), "attempt")
            } else {
                format!("At least {}", count(attempts.lines.len(), "attempt"))
            },
            when.ago,
            change.unwrap_or_default()
        ),
        link: link("/console/why", &[("id", record.denial.as_deref()?)]),
        action: "Review",
    })
}

/// Returns true if a real connection may be allowed despite this denial: it has an address and a program.
fn may_depend_on_circumstances(answer: &Explained) -> bool {
    let why = &answer.explanation;
    let mut unmet = why.policies.iter().filter_map(|policy| policy.unmet.as_ref());
    !why.allowed && (matches!(why.reason, Reason::Forbidden { .. }) || unmet.any(|it| it.text.contains("context")))
}
