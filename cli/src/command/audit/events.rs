//! `selvedge events`

use std::process::ExitCode;
use std::time::Duration;

use selvedge_api::Verbatim;
use selvedge_api::events::LogLine;
use selvedge_domain::Id;

use crate::api::{Client, Error, Lines};
use crate::args::Global;
use crate::{output, shutdown};

/// Delay between attempts to resume the stream.
const PAUSE: Duration = Duration::from_secs(1);
/// Consecutive attempts without an event before giving up.
const ATTEMPTS_MAX: u32 = 30;

/// Show the event log.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag().help("Print one JSON object per line, including bookmarks"))]
pub struct Args {
    /// Keep printing events as they happen; switches to another endpoint if one fails
    #[arg(long, short)]
    follow: bool,
    /// First event to show: a sequence number or EPOCH-SEQ (default: the oldest kept)
    #[arg(long, value_name = "POS")]
    from: Option<String>,
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let stop = shutdown::on_signal()?;
    tokio::select! {
        result = show(&client, args) => result,
        () = stop.cancelled() => Ok(()),
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn show(client: &Client, args: Args) -> anyhow::Result<()> {
    let (mut from, mut failures) = (args.from.clone(), 0);
    loop {
        let mut lines = match open(client, &args, from.as_ref()).await {
            Ok(lines) => lines,
            Err(Error::Unreachable(_)) if args.follow && failures > 0 && failures < ATTEMPTS_MAX => {
                failures += 1;
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        let broke = loop {
            match lines.next::<Verbatim<LogLine>>().await {
                Ok(Some(event)) => {
                    failures = 0;
                    if let Some(id) = event.position() {
                        from = Some(Id::new(id.epoch, id.seq + 1).to_string());
                    }
                    say(&event)?;
                }
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        match broke {
            Some(error) if !args.follow || failures >= ATTEMPTS_MAX => return Err(error.into()),
            None if !args.follow => return Ok(()),
            _ => {
                failures += 1;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn open(client: &Client, args: &Args, from: Option<&String>) -> Result<Lines, Error> {
    let mut query = vec![("follow", args.follow.to_string())];
    query.extend(from.map(|from| ("from", from.clone())));
    client.lines("/api/v1/events", &query).await
}

fn say(line: &Verbatim<LogLine>) -> anyhow::Result<()> {
    if output::is_json() {
        return output::json_line(line);
    }
    let LogLine::Event(event) = &**line else { return Ok(()) };
    let at = output::moment(event.time_ms);
    output::line(output::clean(&format!(
        "{:<10} {at} {:<18} by {:<14} {}",
        output::cell(&event.id),
        output::cell(&event.event),
        output::cell(&output::with_names(&event.actor.as_str().into(), &event.names)),
        output::with_names(&event.row, &event.names),
    )))
}
