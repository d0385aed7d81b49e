//! `selvedge request`: requests for access that somebody has to approve.

use std::process::ExitCode;
use std::time::Duration;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::requests::{AnswerRequest, RequestList, RequestView};

use crate::api::Wait;
use crate::args::Global;
use crate::{duration, output};

#[derive(Debug, clap::Subcommand)]
pub enum Request {
    /// List requests for access, newest first
    List {
        /// Only requests that wait for an answer
        #[arg(long)]
        open: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Approve a request; access ends on its own
    Approve {
        /// ID of the request
        id: String,
        /// For how long, such as `8h` (default: as long as requested)
        #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
        life: Option<Duration>,
        #[command(flatten)]
        how: How,
    },
    /// Refuse a request, or end an approval
    Refuse {
        /// ID of the request
        id: String,
        #[command(flatten)]
        how: How,
    },
}

#[derive(Debug, clap::Args)]
pub struct How {
    /// Why, for the user
    #[arg(long, value_name = "TEXT", default_value = "")]
    comment: String,
    /// Return when the change is committed, or when every broker enforces it
    #[arg(long, value_enum, default_value_t)]
    wait: Wait,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(command: Request, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Request::List { open, json } => {
            let mut answer: Verbatim<RequestList> = super::client(global)?.read("/api/v1/requests", &[]).await?;
            answer.retain(|request| !open || request.answer == "open");
            if json {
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
            output::table(&["id", "user", "application", "reason", "for", "answer", "by", "until"], requests.map(row))?;
            Ok(ExitCode::SUCCESS)
        }
        Request::Approve { id, life, how } => answer(&id, true, life.unwrap_or_default(), how, global).await,
        Request::Refuse { id, how } => answer(&id, false, Duration::ZERO, how, global).await,
    }
}

async fn answer(id: &str, approved: bool, life: Duration, how: How, global: &Global) -> anyhow::Result<ExitCode> {
    let life_ms = u64::try_from(life.as_millis())?;
    let body = AnswerRequest { request: id.to_owned(), approved, life_ms, comment: how.comment };
    let answer = super::client(global)?.change(Method::POST, "/api/v1/requests/answer", &body, how.wait).await?;
    super::changed(&answer, if approved { "approved" } else { "refused" }, how.json)
}
