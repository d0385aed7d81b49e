//! `selvedge audit activity`: the figures behind the console's charts.

use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::activity::{Activity, Step, Top, Traffic};

use crate::api::Client;
use crate::command::warn;
use crate::{NO, output};

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag().help("Print JSON, including intervals without activity"))]
pub struct Args {
    /// Only this application, by name, URL or HOST:PORT
    #[arg(long, group = "subject")]
    app: Option<String>,
    /// Only this connector, by name or ID
    #[arg(long, group = "subject")]
    connector: Option<String>,
    /// Only this user, by name or ID
    #[arg(long, group = "subject")]
    user: Option<String>,
    /// Only this workload, by name or ID
    #[arg(long, group = "subject")]
    workload: Option<String>,
    /// List the users and applications with the most traffic instead
    #[arg(long, group = "subject")]
    top: bool,
    /// How far to look back
    #[arg(long, value_parser = ["day", "week", "month"], default_value = "week")]
    period: String,
}

pub(crate) async fn run(client: &Client, args: Args) -> anyhow::Result<ExitCode> {
    let Args { app, connector, user, workload, top, period } = args;
    if top {
        return print_top(client, period).await;
    }
    let given = [
        ("application", crate::command::policy::app::target::name(client, app).await?),
        ("connector", connector),
        ("user", user),
        ("workload", workload),
        ("period", Some(period)),
    ];
    let query: Vec<_> = given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    let activity: Verbatim<Activity> = client.read("/api/v1/activity", &query).await?;
    if output::is_json() { output::json(&activity) } else { print(&activity) }?;
    Ok(exit_code(&activity.missing))
}

async fn print_top(client: &Client, period: String) -> anyhow::Result<ExitCode> {
    let top: Verbatim<Top> = client.read("/api/v1/activity/top", &[("period", period)]).await?;
    if output::is_json() {
        output::json(&top)?;
        return Ok(exit_code(&top.missing));
    }
    output::line(format_args!("sessions that have ended since {}", output::moment(top.from_ms)))?;
    let row = |it: &Traffic| output::cells![it.name.as_ref().unwrap_or(&it.id), selvedge_domain::words::size(it.bytes)];
    for (header, rows) in [("user", &top.users), ("application", &top.applications)] {
        output::line("")?;
        output::table(&[header, "traffic"], rows.iter().map(row))?;
    }
    Ok(exit_code(&top.missing))
}

fn exit_code(missing: &[String]) -> ExitCode {
    if missing.is_empty() {
        return ExitCode::SUCCESS;
    }
    warn(format_args!("incomplete: the counts of {} are missing", missing.join(", ")));
    ExitCode::from(NO)
}

fn print(activity: &Activity) -> anyhow::Result<()> {
    let row = |from: String, it: &Step| {
        let [p50, p95] = [it.setup_p50_us, it.setup_p95_us].map(|us| us.map(|us| format!("{:.1} ms", us as f64 / 1e3)));
        output::cells![
            from,
            it.sessions,
            it.denials,
            it.failures,
            p50,
            p95,
            if it.synthetic { "synthetic" } else { "" }
        ]
    };
    let steps = activity.steps.iter().filter(|it| it.sessions + it.denials + it.failures > 0);
    let rows = steps.map(|it| row(output::moment(it.from_ms), it)).chain([row("total".to_owned(), &activity.total)]);
    output::table(&["from", "sessions", "denials", "failures", "set-up p50", "set-up p95", ""], rows)?;
    if activity.marks.is_empty() {
        return Ok(());
    }
    output::line("")?;
    let marks = activity
        .marks
        .iter()
        .map(|it| output::cells![output::moment(it.at_ms), if it.incident { "incident" } else { "change" }, it.text]);
    output::table(&["time", "kind", "what"], marks)
}
