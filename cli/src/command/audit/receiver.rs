//! `selvedge receiver`: each broker delivers its own audit records, so every broker is asked.

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::receivers::{ReceiverList, ReceiverView, RejectedRecords, TestRequest, Tested};
use selvedge_domain::spec::Kind;
use serde_json::json;

use crate::api::{Client, Wait};
use crate::args::Global;
use crate::command::policy::object;
use crate::lookup::Show;
use crate::{NO, output};

#[derive(Debug, clap::Subcommand)]
#[command(after_help = "To add a receiver, use the console or apply a `kind: Receiver` file.")]
pub enum Command {
    /// List receivers, with the backlog and last error at each broker
    #[command(arg = output::json_flag())]
    List,
    /// Show a receiver's settings
    Show(Show),
    /// Delete a receiver
    Delete(object::Delete),
    /// Send one record of each kind from every broker; exits with 1 if these or real records fail
    #[command(arg = output::json_flag())]
    Test {
        /// Name of the receiver
        name: String,
    },
    /// Send rejected records again; exits with 1 if some remain undelivered
    Resend(Rejected),
    /// Stop reporting rejected records; they can then no longer be resent
    Dismiss(Rejected),
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Rejected {
    /// Name of the receiver
    name: String,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Command::List => list(&client).await,
        Command::Show(show) => object::show(Kind::Receiver, show, global).await,
        Command::Delete(args) => args.run(Kind::Receiver, global).await,
        Command::Test { name } => test(&client, &name).await,
        Command::Resend(args) => clear(&client, args, "/api/v1/receivers/resend", "resent").await,
        Command::Dismiss(args) => clear(&client, args, "/api/v1/receivers/dismiss", "dismissed").await,
    }
}

async fn list(client: &Client) -> anyhow::Result<ExitCode> {
    let (mut rows, mut failed) = (Vec::new(), Vec::new());
    for one in client.brokers().await? {
        match one.read::<Verbatim<ReceiverList>>("/api/v1/receivers", &[]).await {
            Ok(mut answer) => rows.extend(answer.take_rows()),
            Err(error) => failed.push(format!("{}: {}", one.name(), output::chain(&error.into()))),
        }
    }
    rows.sort_by_key(|row| (row.name.clone(), row.broker.clone()));
    if output::is_json() {
        output::json(&json!({ "receivers": rows }))?;
    } else {
        let row = |receiver: &Verbatim<ReceiverView>| {
            let error = match (receiver.error.as_deref(), receiver.error_ms) {
                (Some(error), Some(at_ms)) => format!("{error} ({})", output::moment(at_ms)),
                _ => "-".to_owned(),
            };
            let since = receiver.waiting_since_ms.map(output::moment);
            output::cells![
                receiver.name,
                receiver.broker,
                receiver.protocol,
                receiver.address,
                receiver.waiting,
                since,
                receiver.set_aside.unwrap_or(receiver.rejected),
                error
            ]
        };
        let headers = ["receiver", "broker", "protocol", "address", "waiting", "since", "rejected", "last error"];
        output::table(&headers, rows.iter().map(row))?;
    }
    anyhow::ensure!(failed.is_empty(), "incomplete: some brokers did not respond\n{}", failed.join("\n"));
    Ok(ExitCode::SUCCESS)
}

async fn test(client: &Client, name: &str) -> anyhow::Result<ExitCode> {
    let (body, mut results, mut ok) = (TestRequest { name: name.to_owned() }, Vec::new(), true);
    for one in client.brokers().await? {
        let result: Verbatim<Tested> =
            one.change(Method::POST, "/api/v1/receivers/test", &body, Wait::Committed).await?;
        ok &= result.ok;
        results.push(result);
    }
    if output::is_json() {
        output::json(&json!({ "results": results }))?;
    } else {
        for result in &results {
            let broker = output::cell(&result.broker);
            let line = match result.error.as_deref() {
                None => format!("{broker}: accepted {}", output::cell(&result.kinds)),
                Some(error) => format!("{broker}: {error}"),
            };
            output::line(output::clean(&line))?;
            for warning in &result.warnings {
                output::line(output::clean(&format!("{broker}: warning: {warning}")))?;
            }
        }
    }
    Ok(if ok { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// Resends or dismisses the rejected records of every broker that responds.
async fn clear(client: &Client, args: Rejected, path: &str, verb: &str) -> anyhow::Result<ExitCode> {
    let body = TestRequest { name: args.name };
    let mut results: Vec<Verbatim<RejectedRecords>> = Vec::new();
    let mut failure = None;
    for one in client.brokers().await? {
        match one.change(Method::POST, path, &body, Wait::Committed).await {
            Ok(result) => results.push(result),
            Err(error) => failure = Some(error),
        }
    }
    if output::is_json() && !results.is_empty() {
        output::json(&json!({ "results": results }))?;
    } else {
        for result in &results {
            let outcome = match &result.error {
                Some(error) => format!("{verb} {} records; {error}", result.cleared),
                None if result.running => "resending in the background: see `selvedge receiver list`".to_owned(),
                None => format!("{verb} {} records", result.cleared),
            };
            output::line(output::clean(&format!("{}: {outcome}", result.broker)))?;
        }
    }
    failure.map_or(Ok(()), Err)?;
    Ok(if results.iter().all(|result| result.error.is_none()) { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}
