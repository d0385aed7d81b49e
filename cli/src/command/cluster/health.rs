//! `selvedge health`: what every broker knows about problems, in one list.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::cluster::{BrokerView, ClusterView};
use selvedge_api::health::{Finding, FindingKind, Health, Subject};
use serde_json::json;

use crate::api::Client;
use crate::args::Global;
use crate::{NO, output};

/// Findings of one kind that are printed, so that thousands do not hide the others.
const PRINTED_MAX: usize = 20;

pub(crate) async fn run(global: &Global) -> anyhow::Result<ExitCode> {
    let (findings, notes) = collect(&crate::command::client(global)?).await?;
    if output::is_json() {
        output::json(&json!({ "healthy": findings.is_empty(), "findings": findings, "notes": notes }))?;
    } else if findings.is_empty() {
        output::line("healthy")?;
    } else {
        let kinds = findings.chunk_by(|one, next| one.kind == next.kind);
        let hidden: usize = kinds.clone().map(|kind| kind.len().saturating_sub(PRINTED_MAX)).sum();
        for finding in kinds.flat_map(|kind| kind.iter().take(PRINTED_MAX)) {
            let [message, next] = [&finding.message, &finding.next].map(|text| text.replace('\n', " "));
            let since = finding.since_ms.map(|ms| format!(" (since {})", output::moment(ms)));
            let line = format!("{message}{}: {next}", since.unwrap_or_default());
            output::line(output::clean(&line))?;
        }
        if hidden > 0 {
            output::line(format_args!("and {hidden} more of these kinds; --json lists all"))?;
        }
    }
    for note in notes.iter().take(if output::is_json() { 0 } else { PRINTED_MAX }) {
        output::line(output::clean(&format!("note: {note}")))?;
    }
    Ok(if findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// The findings and notes of all brokers.
pub(crate) async fn collect(client: &Client) -> anyhow::Result<(Vec<Verbatim<Finding>>, BTreeSet<String>)> {
    let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
    // Brokers with the role `web` report for those without.
    let has_web = |row: &&BrokerView| row.roles.iter().any(|role| role == "web");
    let brokers = view.brokers.iter().filter(|row| !row.removed).filter(has_web);
    let brokers = brokers.filter_map(|row| Some((row.name.as_str(), client.at(&row.web)?)));
    let asked = brokers.map(|(name, one)| async move {
        let answer = one.read::<Verbatim<Health>>("/api/v1/health", &[]).await;
        (name, one.name(), answer)
    });
    let (mut findings, mut failed, mut answered) = (BTreeMap::new(), Vec::new(), false);
    let mut notes = BTreeSet::new();
    let mut answers = futures::future::join_all(asked).await;
    // The context may have an address that works, where the advertised ones do not.
    if answers.iter().all(|(.., answer)| answer.is_err())
        && let Ok(answer) = client.read("/api/v1/health", &[]).await
    {
        answers.push(("", client.name(), Ok(answer)));
    }
    for (name, endpoint, answer) in answers {
        match answer {
            Ok(mut answer) => {
                answered = true;
                notes.extend(answer.notes.iter().map(output::cell));
                for finding in answer.take_rows() {
                    findings.entry(finding.key()).or_insert(finding);
                }
            }
            Err(error) => failed.push((name, endpoint, output::chain(&error.into()))),
        }
    }
    if !answered {
        let why: Vec<String> = failed.into_iter().map(|(.., why)| why).collect();
        anyhow::bail!("no broker reported its health\n{}", why.join("\n"));
    }
    for (name, endpoint, why) in failed {
        let message = format!("broker `{name}` did not report its health: {why}");
        let next = format!("make sure that it runs, and that {endpoint} can be reached from here");
        let finding = Verbatim::new(Finding::new(FindingKind::BrokerSilent, Subject::Broker(name), message, next));
        // Unless the other brokers cannot reach it either.
        findings.entry(finding.key()).or_insert(finding);
    }
    // A broker that is cut off runs, although the others say that it does not answer.
    let cut_off: Vec<_> =
        findings.values().filter(|one| one.is(FindingKind::BrokerCutOff)).map(|one| one.subject.clone()).collect();
    let is_known = |one: &Finding| one.is(FindingKind::BrokerSilent) && cut_off.contains(&one.subject);
    let findings: Vec<_> = findings.into_values().filter(|one| !is_known(one)).collect();
    Ok((findings, notes))
}
