//! `selvedge user expire` and `expiring`

use std::process::ExitCode;
use std::time::Duration;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::end_dates::{EndDateList, EndDateSet, EndDateView, NewEndDate};

use super::identity::Which;
use crate::args::Global;
use crate::{duration, output};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Set or remove the end date of a user, or of their membership of a group
    Expire {
        /// The last day in UTC (2030-03-31), a time (2030-03-31T18:00:00+02:00), or `never`
        #[arg(long, value_name = "DATE")]
        at: String,
        /// End only the membership of this local group
        #[arg(long)]
        group: Option<String>,
        /// Also add the user to that group
        #[arg(long, requires = "group")]
        add: bool,
        /// Show the warnings, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        which: Which,
    },
    /// List the users, memberships and policies that expire soon
    #[command(arg = output::json_flag())]
    Expiring {
        /// How far to look ahead
        #[arg(long, value_parser = duration::parse, default_value = "30d")]
        within: Duration,
    },
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Command::Expire { at, group, add, dry_run, which } => {
            let body = NewEndDate { user: which.name, expires: at, group, add, dry_run };
            let answer: Verbatim<EndDateSet> =
                client.change(Method::POST, "/api/v1/users/end-date", &body, which.wait).await?;
            answer.warnings.iter().for_each(|warning| crate::command::warn(output::clean(warning)));
            let date = answer.expires_ms.map_or_else(|| "none".to_owned(), output::moment);
            match answer.changed() {
                Some(changed) => {
                    return crate::command::changed(&answer.map(|_| changed), &format!("end date: {date}"));
                }
                None if output::is_json() => output::json(&answer)?,
                None => output::line(format!("the end date would be: {date}"))?,
            }
        }
        Command::Expiring { within } => {
            let answer: Verbatim<EndDateList> =
                client.read("/api/v1/end-dates", &[("within_s", within.as_secs().to_string())]).await?;
            let row = |it: &EndDateView| {
                output::cells![output::moment(it.expires_ms), it.kind, it.name, it.group, it.lifts_deny]
            };
            output::list(&answer, &["expires", "kind", "name", "group", "lifts a deny"], row)?;
            if answer.more > 0 && !output::is_json() {
                output::line(format!("... and {} more", answer.more))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
