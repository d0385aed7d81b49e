//! `selvedge request`: requests for access that somebody has to approve.

use std::process::ExitCode;
use std::time::Duration;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::requests::{AnswerRequest, NewRequest, RequestList, RequestView, RequestableList, Requested};
use selvedge_client::command::Seat;
use selvedge_domain::words::host_and_port;

use crate::api::Wait;
use crate::args::Global;
use crate::lookup::{self, Show};
use crate::{duration, output};

const AVAILABLE: &str = "/api/v1/requests/available";
const WHICH: &str = "ID of the request, or the name of a user who has only one";

#[derive(Debug, clap::Subcommand)]
pub enum Request {
    /// List access requests, newest first
    #[command(arg = output::json_flag())]
    List {
        /// Only pending requests
        #[arg(long)]
        open: bool,
    },
    /// As an administrator or team lead, list the applications that you can request; other users run `selvedge client apps`
    #[command(arg = output::json_flag())]
    Available,
    /// Show an access request
    #[command(mut_arg("name", |arg| arg.help(WHICH)))]
    Show(Show),
    /// Request temporary access to an application that requires approval
    Create(Create),
    /// Approve a request; the access expires automatically
    Approve {
        #[arg(value_name = "REQUEST", help = WHICH)]
        id: String,
        /// For how long, such as `8h` (default with an ID: as long as requested; required with a user's name)
        #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
        life: Option<Duration>,
        #[command(flatten)]
        how: How,
    },
    /// Deny a request, or revoke an approval
    Deny {
        #[arg(value_name = "REQUEST", help = WHICH)]
        id: String,
        #[command(flatten)]
        how: How,
    },
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct How {
    /// Comment for the requester
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    comment: String,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
}

#[derive(Debug, clap::Args)]
pub struct Create {
    /// Application: its URL or HOST:PORT; after `selvedge login`, also a name from `request available`
    target: String,
    /// Why you need access
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// How long you need access
    #[arg(long = "for", value_name = "DURATION", default_value = "8h", value_parser = duration::parse)]
    life: Duration,
    #[command(flatten)]
    seat: Seat,
}

pub(crate) async fn run(command: Request, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Request::List { open } => {
            let mut answer: Verbatim<RequestList> =
                crate::command::client(global)?.read("/api/v1/requests", &[]).await?;
            answer.retain(|request| !open || request.answer == "open");
            if output::is_json() {
                output::json(&answer)?;
                return Ok(ExitCode::SUCCESS);
            }
            let row = |request: &RequestView| {
                let minutes = request.life_ms / 60_000;
                let life =
                    if minutes.is_multiple_of(60) { format!("{}h", minutes / 60) } else { format!("{minutes}m") };
                let until = if request.until_ms > 0 { output::moment(request.until_ms) } else { String::new() };
                output::cells![
                    request.id,
                    request.user,
                    request.target,
                    request.reason,
                    life,
                    request.answer,
                    request.answered_by,
                    until
                ]
            };
            let requests = answer.requests.iter();
            output::table(&["id", "user", "application", "reason", "for", "status", "by", "until"], requests.map(row))?;
            Ok(ExitCode::SUCCESS)
        }
        Request::Approve { id, life, how } => {
            // A user can lengthen a request after the approver has read it; only its ID then changes.
            let is_bounded = life.is_some_and(|life| !life.is_zero()) || id.parse::<selvedge_domain::Id>().is_ok();
            anyhow::ensure!(
                is_bounded,
                "a user can still lengthen their request: add `--for DURATION`, or use the ID from `request list`"
            );
            answer(&id, true, life.unwrap_or_default(), how, global).await
        }
        Request::Available => {
            anyhow::ensure!(
                global.selected_context()?.is_some(),
                "this needs `selvedge login`; without a role, run `selvedge client apps`, which marks what you can request"
            );
            let answer: Verbatim<RequestableList> = crate::command::client(global)?.read(AVAILABLE, &[]).await?;
            if answer.applications.is_empty() && !output::is_json() {
                crate::command::warn("No policy lets you request access from here.");
                return Ok(ExitCode::SUCCESS);
            }
            output::list(&answer, &["application", "target"], |it| output::cells![it.segment, it.target])?;
            Ok(ExitCode::SUCCESS)
        }
        Request::Show(show) => show.run::<RequestView>(global).await,
        Request::Create(args) => create(args, global).await,
        Request::Deny { id, how } => answer(&id, false, Duration::ZERO, how, global).await,
    }
}

/// Requests as the user of `selvedge login`, or else as the user of this machine's client.
async fn create(Create { target, reason, life, seat }: Create, global: &Global) -> anyhow::Result<ExitCode> {
    if seat.state.is_some() || !global.selected_context()?.is_some_and(|context| context.token.is_login()) {
        return selvedge_client::command::request(&target, reason, life, seat).await;
    }
    let client = crate::command::client(global)?;
    let target = match host_and_port(&target) {
        Ok((host, Some(port))) => format!("{host}:{port}"),
        _ => {
            let available: RequestableList = client.read(AVAILABLE, &[]).await?;
            match &Vec::from_iter(available.applications.iter().filter(|it| it.segment.eq_ignore_ascii_case(&target)))[..]
            {
                [only] if !only.is_range => only.target.clone(),
                _ => anyhow::bail!(
                    "an access request needs a port: write HOST:PORT or a URL; `selvedge request available` lists them"
                ),
            }
        }
    };
    let body = NewRequest { target, reason, life_ms: life.as_millis().try_into()? };
    let made: Requested = client.change(Method::POST, "/api/v1/requests", &body, Wait::Committed).await?;
    output::result("request", &made.request);
    output::line(format_args!("request {} is waiting for approval", made.request))?;
    Ok(ExitCode::SUCCESS)
}

async fn answer(id: &str, approved: bool, life: Duration, how: How, global: &Global) -> anyhow::Result<ExitCode> {
    let life_ms = u64::try_from(life.as_millis())?;
    let client = crate::command::client(global)?;
    let request = lookup::id::<RequestView>(&client, id, &[]).await?;
    let body = AnswerRequest { request, approved, life_ms, comment: how.comment };
    let answer = client.change(Method::POST, "/api/v1/requests/answer", &body, how.wait).await?;
    crate::command::changed(&answer, if approved { "approved" } else { "denied" })
}
