//! `selvedge audit query`: each broker searches its own journal, so every broker is asked.

use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::audit::FoundList;
use selvedge_api::audit_export::{Export, PAGE_RECORDS};
use selvedge_api::cluster::ClusterView;

use super::{order, say};
use crate::api::Client;
use crate::{duration, output};

const RECORDS_DEFAULT: usize = 100;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag().help("Print one JSON object per line"))]
#[command(mut_arg("json", |json| json.default_value_if("output", "json", "true")))]
pub struct Query {
    /// User, workload, device or administrator, by name or ID
    #[arg(long)]
    user: Option<String>,
    /// Application: its name, URL or host
    #[arg(long)]
    app: Option<String>,
    /// ID of a session, denial or trace
    #[arg(long)]
    id: Option<String>,
    /// Kind of record, such as `session.denied` or `session.*`
    #[arg(long)]
    kind: Option<String>,
    /// Only sessions (`allowed`), denials (`denied`), or sessions that did not reach the application (`failed`)
    #[arg(long, value_parser = ["allowed", "denied", "failed"], hide_possible_values = true)]
    verdict: Option<String>,
    /// Start of the search: how long ago, such as `7d`, or a date or time, such as `2026-01-31` or `2026-01-31T08:00:00Z`
    #[arg(long, value_name = "WHEN", default_value = "30d", value_parser = duration::parse_past)]
    since: u64,
    /// End of the search, in the same form; now if omitted
    #[arg(long, value_name = "WHEN", value_parser = duration::parse_past)]
    until: Option<u64>,
    /// Maximum number of records: 100 by default and at most 1,000, but unlimited for `csv`
    #[arg(long, short = 'n')]
    limit: Option<usize>,
    /// Output format: `text`, `json`, or `csv` to export all matching records, newest first
    #[arg(short, long, value_name = "FORMAT")]
    #[arg(value_parser = ["text", "table", "json", "csv"], hide_possible_values = true)]
    output: Option<String>,
}

pub(crate) async fn run(client: &Client, query: Query) -> anyhow::Result<ExitCode> {
    let mut parameters = vec![("since_ms", query.since.to_string())];
    parameters.extend(query.until.map(|until| ("until_ms", until.to_string())));
    let given = [
        ("user", query.user),
        ("application", query.app.map(crate::command::policy::app::target::host)),
        ("id", query.id),
        ("kind", query.kind),
        ("verdict", query.verdict),
    ];
    parameters.extend(given.into_iter().filter_map(|(name, value)| Some((name, value?))));
    if query.output.as_deref() == Some("csv") {
        anyhow::ensure!(!output::is_json(), "`--json` cannot be combined with `-o csv`");
        anyhow::ensure!(!client.is_stale(), "`-o csv` needs every broker: with `--read stale`, use `--json`");
        return export(client, &parameters, query.limit.unwrap_or(usize::MAX)).await;
    }
    let brokers = client.brokers().await?;
    let limit = query.limit.unwrap_or(RECORDS_DEFAULT);
    parameters.push(("limit", limit.to_string()));
    let search = |one: Client| {
        let parameters = &parameters;
        async move { (one.name(), one.read::<Verbatim<FoundList>>("/api/v1/audit/search", parameters).await) }
    };
    let (mut records, mut more, mut silent) = (Vec::new(), false, Vec::new());
    for (name, found) in futures::future::join_all(brokers.into_iter().map(search)).await {
        match found {
            Ok(mut found) => {
                more |= found.more;
                for place in &found.damaged {
                    crate::command::warn(output::clean(&format!(
                        "warning: the audit log of {name} is damaged at record {place} (SE0202)"
                    )));
                }
                records.extend(found.take_rows());
            }
            Err(error) => silent.push(format!("  {name}: {}", output::chain(&error.into()))),
        }
    }
    records.sort_by_cached_key(|record| std::cmp::Reverse(order(record)));
    more |= records.len() > limit;
    records.truncate(limit);
    // Oldest first, as in every log.
    for record in records.iter().rev() {
        say(record)?;
    }
    if !output::is_json() {
        match (records.is_empty(), more) {
            (true, _) if silent.is_empty() => output::line("no records found")?,
            (_, true) => output::line("... and older ones: narrow the search, or raise `--limit`")?,
            _ => {}
        }
    }
    anyhow::ensure!(silent.is_empty(), "incomplete: these brokers did not respond\n{}", silent.join("\n"));
    Ok(ExitCode::SUCCESS)
}

async fn export(client: &Client, filter: &[(&'static str, String)], records_max: usize) -> anyhow::Result<ExitCode> {
    let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
    let (removed, brokers): (Vec<_>, Vec<_>) = view.brokers.iter().partition(|row| row.removed);
    let mut export = Export::new(brokers.iter().map(|row| row.name.clone()), records_max)
        .with_removed(removed.iter().map(|row| row.name.clone()));
    output::print(&Export::header())?;
    while let Some((index, before)) = export.wanted() {
        let mut parameters = filter.to_vec();
        parameters.push(("limit", PAGE_RECORDS.to_string()));
        parameters.extend(before.map(|before| ("before", before)));
        let page = match client.at(&brokers[index].web) {
            Some(broker) => broker
                .read::<FoundList>("/api/v1/audit/search", &parameters)
                .await
                .map_err(|error| output::chain(&error.into())),
            None => Err("this broker has no web listener".to_owned()),
        };
        output::print(&export.accept(index, page))?;
    }
    for note in export.notes() {
        crate::command::warn(output::clean(note));
    }
    anyhow::ensure!(export.gaps().is_empty(), "the export is incomplete\n  {}", export.gaps().join("\n  "));
    Ok(ExitCode::SUCCESS)
}
