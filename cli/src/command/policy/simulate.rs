//! `selvedge policy simulate`: what a change would have meant for recorded sessions and denials.

use std::collections::BTreeMap;
use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::config::{ApplyRequest, SimulateRequest, Simulated, VerdictChange};
use selvedge_api::effects::AccessEffects;
use serde_json::json;

use super::apply::{self, all};
use super::bulk;
use crate::args::{Files, Global};
use crate::command::warn;
use crate::{NO, output};

/// Changed verdicts in the table; `--json` has all.
const SHOWN_MAX: usize = 50;

pub(crate) async fn run(
    files: &Files,
    raise_version: bool,
    prune: bool,
    since_ms: u64,
    global: &Global,
) -> anyhow::Result<ExitCode> {
    let contents = if files.files.is_empty() { Default::default() } else { apply::read(files)? };
    let client = crate::command::client(global)?;
    let mut change = ApplyRequest { objects: contents.objects.clone(), prune, ..ApplyRequest::default() };
    if !bulk::fits(&contents.objects)? {
        let before = all(&client, &[]).await?;
        let deletes = if prune { bulk::pruned(&bulk::prunable(&before), &contents.objects, true)? } else { Vec::new() };
        let parts = bulk::parts(&before.objects, &contents.objects, deletes)?;
        anyhow::ensure!(parts.len() == 1, "{}: `simulate` is limited to one transaction", bulk::SEVERAL);
        change = parts[0].request(true);
    }
    let body = SimulateRequest { change, since_ms, raise_version };
    let mut total = Total::default();
    // Each broker has its own records.
    for broker in client.brokers().await? {
        match broker.ask("/api/v1/simulate", &body).await {
            Ok(answer) => total.add(answer),
            Err(error @ crate::api::Error::Unreachable(_)) => {
                warn(format_args!("the records of a broker are missing: {error}"))
            }
            Err(error) => return Err(apply::explained(error, &contents)),
        }
    }
    total.show()?;
    Ok(if total.changes.is_empty() && total.ended_credentials.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(NO)
    })
}

/// Who would gain and who would lose access if the upgrade were finalised.
pub(crate) async fn of_finalising(client: &crate::api::Client) -> anyhow::Result<Option<AccessEffects>> {
    let body = SimulateRequest { change: ApplyRequest::default(), since_ms: u64::MAX, raise_version: true };
    let answer: Verbatim<Simulated> = client.ask("/api/v1/simulate", &body).await?;
    Ok(answer.access.clone())
}

/// The results of all brokers.
#[derive(Default)]
struct Total {
    unchanged: u64,
    newly_allowed: u64,
    newly_denied: u64,
    unknown: u64,
    changes: BTreeMap<(String, String, bool), Verbatim<VerdictChange>>,
    more: bool,
    ended_credentials: Vec<String>,
    access: Option<AccessEffects>,
}

impl Total {
    fn add(&mut self, mut answer: Verbatim<Simulated>) {
        self.unchanged += answer.unchanged;
        self.newly_allowed += answer.newly_allowed;
        self.newly_denied += answer.newly_denied;
        self.unknown += answer.unknown;
        self.more |= answer.more;
        self.access = self.access.take().or_else(|| answer.access.clone());
        if self.ended_credentials.is_empty() {
            self.ended_credentials.clone_from(&answer.ended_credentials);
        }
        for mut change in answer.take_rows() {
            let key = (change.user.clone(), change.application.clone(), change.allowed);
            if let Some(known) = self.changes.get(&key) {
                change.update(|change| {
                    change.count += known.count;
                    change.last_ms = change.last_ms.max(known.last_ms);
                });
            }
            self.changes.insert(key, change);
        }
    }

    fn show(&self) -> anyhow::Result<()> {
        let mut changes: Vec<_> = self.changes.values().collect();
        changes.sort_by_key(|change| std::cmp::Reverse(change.count));
        if output::is_json() {
            return output::json(&json!({
                "changes": changes, "more": self.more, "newly_allowed": self.newly_allowed,
                "newly_denied": self.newly_denied, "unchanged": self.unchanged, "unknown": self.unknown,
                "ended_credentials": self.ended_credentials, "access": self.access,
            }));
        }
        output::line(format_args!(
            "{} newly allowed, {} newly denied, {} unchanged",
            self.newly_allowed, self.newly_denied, self.unchanged
        ))?;
        if !changes.is_empty() {
            let row = |change: &&Verbatim<VerdictChange>| {
                let verdict = if change.allowed { "allowed" } else { "denied" };
                let last = output::moment(change.last_ms);
                output::cells![verdict, change.user, change.application, change.count, last, change.why]
            };
            let headers = ["would be", "user", "application", "times", "last", "why"];
            output::table(&headers, changes.iter().take(SHOWN_MAX).map(row))?;
        }
        self.ended_credentials.iter().take(SHOWN_MAX).try_for_each(output::line)?;
        let hidden = changes.len().saturating_sub(SHOWN_MAX) + self.ended_credentials.len().saturating_sub(SHOWN_MAX);
        if hidden > 0 {
            output::line(format_args!("and {hidden} more; `--json` lists them"))?;
        }
        self.access.iter().try_for_each(super::effects::preview)?;
        if self.unknown > 0 {
            warn(format_args!(
                "{} cannot be evaluated: their inputs are no longer in the audit log, or their destinations are hidden",
                self.unknown
            ));
        }
        if self.more {
            warn("there are too many records: older ones were left out");
        }
        Ok(())
    }
}
