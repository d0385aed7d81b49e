//! `selvedge policy simulate`: what a change would have meant for recorded sessions and denials.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde_json::{Value, json};

use super::apply::{self, all};
use super::{bulk, warn};
use crate::args::{Files, Global};
use crate::{NO, output};

/// Changed verdicts in the table; `--json` has all.
const SHOWN_MAX: usize = 50;

pub async fn run(
    files: &Files,
    raise_version: bool,
    prune: bool,
    since_ms: u64,
    as_json: bool,
    global: &Global,
) -> anyhow::Result<ExitCode> {
    let contents = if files.files.is_empty() { Default::default() } else { apply::read(files)? };
    let client = super::client(global)?;
    let mut change = json!({ "objects": contents.objects, "prune": prune });
    if !bulk::fits(&contents.objects)? {
        let before = all(&client, &[]).await?;
        let deletes = if prune { bulk::pruned(&before.objects, &contents.objects, true)? } else { Vec::new() };
        let parts = bulk::parts(&before.objects, &contents.objects, deletes)?;
        anyhow::ensure!(parts.len() == 1, "{}: `simulate` is limited to one transaction", bulk::SEVERAL);
        change = parts[0].request(true);
    }
    let mut body = json!({ "change": change, "since_ms": since_ms });
    // Earlier brokers do not know the field.
    if raise_version {
        body["raise_version"] = true.into();
    }
    let mut total = Total::default();
    // Each broker has its own records.
    for broker in client.brokers().await? {
        match broker.ask("/api/v1/simulate", &body).await {
            Ok(answer) => total.add(&answer),
            Err(error @ crate::api::Error::Unreachable(_)) => {
                warn(format_args!("the records of a broker are missing: {error}"))
            }
            Err(error) => return Err(apply::explained(error, &contents)),
        }
    }
    total.show(as_json)?;
    Ok(if total.changes.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// The results of all brokers.
#[derive(Default)]
struct Total {
    counts: BTreeMap<&'static str, u64>,
    changes: BTreeMap<(String, String, bool), Value>,
    more: bool,
}

impl Total {
    fn add(&mut self, answer: &Value) {
        for name in ["unchanged", "newly_allowed", "newly_denied", "unknown"] {
            *self.counts.entry(name).or_default() += answer[name].as_u64().unwrap_or_default();
        }
        self.more |= answer["more"] == true;
        for change in answer["changes"].as_array().into_iter().flatten() {
            let text = |field: &str| output::cell(change.get(field));
            let known = self
                .changes
                .entry((text("user"), text("application"), change["allowed"] == true))
                .or_insert_with(|| json!({ "count": 0, "last_ms": 0 }));
            let number = |value: &Value, field: &str| value[field].as_u64().unwrap_or_default();
            let (count, last_ms) = (number(known, "count"), number(known, "last_ms"));
            *known = change.clone();
            known["count"] = (count + number(change, "count")).into();
            known["last_ms"] = last_ms.max(number(change, "last_ms")).into();
        }
    }

    fn show(&self, as_json: bool) -> anyhow::Result<()> {
        let mut changes: Vec<&Value> = self.changes.values().collect();
        changes.sort_by_key(|change| std::cmp::Reverse(change["count"].as_u64()));
        if as_json {
            let mut answer = json!({ "changes": changes, "more": self.more });
            self.counts.iter().for_each(|(name, count)| answer[*name] = (*count).into());
            return output::json(&answer);
        }
        let count = |name| self.counts.get(name).copied().unwrap_or_default();
        output::line(format_args!(
            "{} newly allowed, {} newly denied, {} unchanged",
            count("newly_allowed"),
            count("newly_denied"),
            count("unchanged")
        ))?;
        if !changes.is_empty() {
            let row = |change: &&Value| {
                let text = |field: &str| output::cell(change.get(field));
                let verdict = if change["allowed"] == true { "allowed" } else { "denied" };
                let last = change["last_ms"].as_u64().map(output::moment).unwrap_or_default();
                vec![verdict.to_owned(), text("user"), text("application"), text("count"), last, text("why")]
            };
            let headers = ["would be", "user", "application", "times", "last", "why"];
            output::table(&headers, changes.iter().take(SHOWN_MAX).map(row))?;
        }
        if changes.len() > SHOWN_MAX {
            output::line(format_args!("and {} more; `--json` lists them", changes.len() - SHOWN_MAX))?;
        }
        if count("unknown") > 0 {
            warn(format_args!(
                "{} cannot be evaluated: what they were based on is no longer recorded",
                count("unknown")
            ));
        }
        if self.more {
            warn("there are too many records: older ones were left out");
        }
        Ok(())
    }
}
