//! `selvedge audit`: journals read from the brokers through the API, or from a directory on this machine.

pub(super) mod activity;
pub mod channel;
pub mod events;
pub mod flows;
pub mod lines;
pub(super) mod query;
pub mod receiver;
pub(super) mod review;
pub(super) mod signers;
#[cfg(feature = "broker")]
pub mod verify;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::audit::{AuditLine, StreamList};
use selvedge_domain::words::sentence;
use selvedge_proto::identity::Pin;
use serde_json::json;
use signers::Signers;
use tokio::sync::mpsc;

use crate::api::{Client, Error, Lines};
use crate::args::Global;
use crate::{output, shutdown};

/// Records queued for printing.
const QUEUED_MAX: usize = 256;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the latest records of every broker
    #[command(arg = output::json_flag().help("Print one JSON object per line"))]
    Tail {
        /// Keep printing new records as they become durable
        #[arg(long, short)]
        follow: bool,
        /// Number of existing records to show from each broker
        #[arg(long, short = 'n', default_value_t = 20)]
        lines: u64,
    },
    /// Show all records of every broker since it last started, sorted by time
    #[command(arg = output::json_flag().help("Print one JSON object per line"))]
    Show {
        /// Show only this stream, which may be from before the last start (see `--streams`)
        #[arg(long)]
        stream: Option<String>,
        /// Sequence number to start at
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// List the streams instead of records
        #[arg(long, conflicts_with = "stream")]
        streams: bool,
    },
    /// Search the audit log by user, application, verdict and time
    #[command(aliases = ["list", "ls"])]
    Query(query::Query),
    /// Show sessions, denials, failures and set-up time over a day, a week or a month
    Activity(activity::Args),
    /// Review who can reach an application, or when an offboarded user last had access; exits with 1 if a broker's records are missing
    Review(review::Args),
    /// Verify the audit log on disk, a SIEM export or a signed review; exits with 1 if it was damaged or changed
    Verify(Verify),
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Tail { follow, lines } => tail(&super::client(global)?, follow, lines).await,
        Command::Show { streams: true, .. } => streams(&super::client(global)?).await,
        Command::Show { stream, from, .. } => show(&super::client(global)?, stream, from).await,
        Command::Query(query) => query::run(&super::client(global)?, query).await,
        Command::Verify(Verify { lines: Some(file), pin, authorities, in_order, .. }) => {
            lines::run(&file, &Signers::new(pin, authorities.as_deref(), global)?, in_order)
        }
        Command::Activity(args) => activity::run(&super::client(global)?, args).await,
        Command::Review(args) => review::run(&super::client(global)?, args).await,
        Command::Verify(Verify { dir: Some(file), pin, authorities, .. })
            if file.is_file() || pin.is_some() || authorities.is_some() =>
        {
            review::verify(&file, pin, authorities.as_deref(), global)
        }
        #[cfg(feature = "broker")]
        Command::Verify(Verify { dir: Some(dir), .. }) => verify::run(dir).await,
        #[cfg(feature = "broker")]
        Command::Verify(Verify { .. }) => verify::run(verify::installed_journal()?).await,
        #[cfg(not(feature = "broker"))]
        Command::Verify(_) => anyhow::bail!("this build can only verify `--lines` and signed reviews"),
    }
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").args(["dir", "lines"]))]
#[command(arg = output::json_flag())]
pub struct Verify {
    /// The `audit` directory in a broker's data directory, or a copy of it: checks every byte. Or a signed access review
    /// (default: the audit log of this machine's broker)
    #[arg(value_name = "DIR|REVIEW")]
    dir: Option<PathBuf>,
    /// Records that a log receiver stored in the format `json` or `ocsf`, exported as text, JSON or CSV: checks them
    /// against the signed seals among them
    #[arg(long, value_name = "FILE")]
    lines: Option<PathBuf>,
    /// Fingerprint of the cluster that sent the lines or signed the review (default: that of the current context)
    #[arg(long)]
    pin: Option<Pin>,
    /// Output of `selvedge ca export --history`, for signatures from before a CA rotation (default: ask the cluster)
    #[arg(long, value_name = "FILE", requires = "what")]
    authorities: Option<PathBuf>,
    /// Also report records that are out of order, for a file in order of arrival
    #[arg(long, requires = "lines")]
    in_order: bool,
}

async fn tail(client: &Client, follow: bool, lines: u64) -> anyhow::Result<ExitCode> {
    let stop = shutdown::on_signal()?;
    let (sender, mut receiver) = mpsc::channel(QUEUED_MAX);
    let brokers = client.brokers().await?;
    let (mut recent, mut open, mut failed) = (BTreeMap::new(), brokers.len(), 0);
    for one in brokers {
        let sender = sender.clone();
        selvedge_proto::spawn(async move {
            let result = follow_one(&one, follow, lines, &sender).await;
            // The receiver may have stopped printing.
            let _ = sender.send(Err((one.name(), result))).await;
        });
    }
    drop(sender);
    loop {
        let next = tokio::select! {
            next = receiver.recv() => next,
            () = stop.cancelled() => break,
        };
        match next {
            Some(Ok(record)) if follow => say(&record)?,
            Some(Ok(record)) => drop(recent.insert(order(&record), record)),
            Some(Err((name, result))) => {
                open -= 1;
                if let Err(error) = result {
                    failed += 1;
                    warn(&name, &error);
                }
            }
            None => break,
        }
        if open == 0 && receiver.is_empty() {
            break;
        }
    }
    for record in recent.values() {
        say(record)?;
    }
    missed(failed)
}

/// A record, or the name of a broker and how its stream ended.
type Followed = Result<Verbatim<AuditLine>, (String, anyhow::Result<()>)>;

async fn follow_one(one: &Client, follow: bool, lines: u64, sender: &mpsc::Sender<Followed>) -> anyhow::Result<()> {
    let mut query = Vec::new();
    if follow {
        // Start `lines` records before the end of the current stream.
        let streams: StreamList = one.read("/api/v1/audit/streams", &[]).await?;
        let own = streams.streams.iter().find(|stream| stream.current);
        let last = own.and_then(|stream| stream.durable_seq).unwrap_or_default();
        query.push(("from", (last + 1).saturating_sub(lines).max(1).to_string()));
        query.push(("follow", "true".to_owned()));
    } else {
        query.push(("limit", lines.to_string()));
    }
    let mut records = one.lines("/api/v1/audit", &query).await?;
    while let Some(record) = records.next().await? {
        if sender.send(Ok(record)).await.is_err() {
            return Ok(());
        }
    }
    anyhow::ensure!(!follow, "the broker closed the stream");
    Ok(())
}

async fn show(client: &Client, stream: Option<String>, from: u64) -> anyhow::Result<ExitCode> {
    let (mut journals, mut failed, mut answered) = (Vec::new(), 0, false);
    for one in client.brokers().await? {
        let name = one.name();
        match Journal::open(one, stream.clone(), from).await {
            Ok(journal) => {
                answered = true;
                journals.push(journal);
            }
            // Each stream exists on one broker only.
            Err(error) if stream.is_some() && error.is_not_found() => {}
            Err(error) => {
                failed += 1;
                warn(&name, &error.into());
            }
        }
    }
    if let (Some(stream), false, 0) = (&stream, answered, failed) {
        anyhow::bail!("stream `{stream}` not found on any broker");
    }
    // Records of each journal are in order, so only the next one of each is needed.
    while let Some(journal) = journals.iter_mut().filter(|journal| journal.next.is_some()).min_by_key(|one| one.order())
    {
        if let Some(record) = journal.next.take() {
            say(&record)?;
        }
        if let Err(error) = journal.advance().await {
            failed += 1;
            warn(&journal.broker.name(), &error.into());
        }
    }
    missed(failed)
}

/// The records of one broker, in order.
struct Journal {
    broker: Client,
    lines: Lines,
    next: Option<Verbatim<AuditLine>>,
    /// The stream of the last record, and the sequence number after it.
    place: Option<(String, u64)>,
}

impl Journal {
    async fn open(broker: Client, stream: Option<String>, from: u64) -> Result<Self, Error> {
        let lines = records(&broker, stream, from).await?;
        let mut journal = Self { broker, lines, next: None, place: None };
        journal.advance().await?;
        Ok(journal)
    }

    /// Reads the next record.
    async fn advance(&mut self) -> Result<(), Error> {
        self.next = match (self.lines.next().await, self.place.take()) {
            // A broker ends a response that is not read for a while, because the other brokers' records are older.
            (Err(_), Some((stream, from))) => {
                self.lines = records(&self.broker, Some(stream), from).await?;
                self.lines.next().await?
            }
            (next, _) => next?,
        };
        self.place = self.next.as_ref().map(|record| (record.stream.clone(), record.seq + 1));
        Ok(())
    }

    fn order(&self) -> Option<(u64, String, u64)> {
        self.next.as_deref().map(order)
    }
}

async fn records(broker: &Client, stream: Option<String>, from: u64) -> Result<Lines, Error> {
    let mut query = vec![("from", from.to_string())];
    query.extend(stream.map(|stream| ("stream", stream)));
    broker.lines("/api/v1/audit", &query).await
}

async fn streams(client: &Client) -> anyhow::Result<ExitCode> {
    let (mut rows, mut failed) = (Vec::new(), 0);
    for one in client.brokers().await? {
        match one.read::<Verbatim<StreamList>>("/api/v1/audit/streams", &[]).await {
            Ok(mut answer) => rows.extend(answer.take_rows().into_iter().map(|stream| (one.name(), stream))),
            Err(error) => {
                failed += 1;
                warn(&one.name(), &error.into());
            }
        }
    }
    if output::is_json() {
        let rows: Vec<_> = rows.iter().map(|(endpoint, stream)| stream.with("endpoint", endpoint)).collect();
        output::json(&json!({ "streams": rows }))?;
    } else {
        let rows = rows
            .iter()
            .map(|(endpoint, it)| output::cells![it.stream, it.current, it.durable_seq, endpoint, it.broken]);
        output::table(&["stream", "current", "durable", "endpoint", "damaged"], rows)?;
    }
    missed(failed)
}

/// Fails if the output lacks the records of some brokers.
fn missed(failed: usize) -> anyhow::Result<ExitCode> {
    if failed == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    anyhow::bail!("the output is incomplete: {failed} broker(s) did not respond in full")
}

fn warn(endpoint: &str, error: &anyhow::Error) {
    use std::io::Write as _;
    // Ignored: the terminal may be closed.
    let _ = writeln!(std::io::stderr(), "warning: {endpoint}: {}", output::chain(error));
}

pub(super) fn order(record: &AuditLine) -> (u64, String, u64) {
    (record.time_ms, record.stream.clone(), record.seq)
}

pub(super) fn say(record: &Verbatim<AuditLine>) -> anyhow::Result<()> {
    if output::is_json() {
        return output::json_line(&record.with("id", format!("{}/{}", output::cell(&record.stream), record.seq)));
    }
    let at = output::moment(record.time_ms);
    output::line(output::clean(&format!("{at:<24} {}", sentence(&record.record, &record.names))))
}
