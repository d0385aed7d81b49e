//! `selvedge channel`: any broker may send notifications, so every broker is asked.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::channels::{ChannelList, ChannelView, TestChannel, TestedChannel};
use selvedge_client::terminal::prompt;
use selvedge_domain::spec::{Kind, Object};
use selvedge_proto::text_file;
use serde_json::json;

use crate::api::{Client, Wait};
use crate::args::Global;
use crate::command::policy::object;
use crate::lookup::Show;
use crate::{NO, output};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List channels, with the queued mail and last error at each broker
    #[command(arg = output::json_flag())]
    List,
    /// Show a channel's settings
    Show(Show),
    /// Add a mail server, a Slack or Teams channel, a webhook or a heartbeat URL
    Create(Box<Create>),
    /// Delete a channel
    Delete(object::Delete),
    /// Send a test message from every broker; exits with 1 if the channel does not accept it
    #[command(arg = output::json_flag())]
    Test {
        /// Name of the channel
        name: String,
    },
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Create {
    /// Name of the channel
    name: String,
    /// How notifications are sent
    #[arg(long = "type", value_name = "TYPE", value_parser = ["mail", "slack", "teams", "webhook", "heartbeat"])]
    channel_type: String,
    /// File with the URL, which is a secret; `-` reads standard input
    #[arg(long, value_name = "FILE", conflicts_with = "server")]
    url_file: Option<PathBuf>,
    /// SMTP server
    #[arg(long, value_name = "HOST:PORT", required_if_eq("channel_type", "mail"))]
    server: Option<String>,
    /// Sender of mail
    #[arg(long, value_name = "ADDRESS", required_if_eq("channel_type", "mail"))]
    from: Option<String>,
    /// Recipients of alerts, separated by commas
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    to: Vec<String>,
    /// SMTP user
    #[arg(long, requires = "password_file")]
    user: Option<String>,
    /// File with the SMTP password; `-` reads standard input
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// SMTP encryption: `auto` is implicit TLS on port 465, otherwise STARTTLS
    #[arg(long, value_name = "MODE", default_value = "auto", value_parser = ["auto", "starttls", "implicit", "none"])]
    tls: String,
    /// PEM certificate of the server's private certificate authority (CA)
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    #[command(flatten)]
    change: object::Change,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Command::List => list(&client).await,
        Command::Show(show) => object::show(Kind::Channel, show, global).await,
        Command::Create(args) => create(&client, *args).await,
        Command::Delete(args) => args.run(Kind::Channel, global).await,
        Command::Test { name } => test(&client, name).await,
    }
}

async fn list(client: &Client) -> anyhow::Result<ExitCode> {
    let mut rows = Vec::new();
    let mut failed = Vec::new();
    for one in client.brokers().await? {
        match one.read::<Verbatim<ChannelList>>("/api/v1/channels", &[]).await {
            Ok(mut answer) => rows.extend(answer.take_rows()),
            Err(error) => failed.push(format!("{}: {}", one.name(), output::chain(&error.into()))),
        }
    }
    rows.sort_by_key(|row| (row.name.clone(), row.broker.clone()));
    if output::is_json() {
        output::json(&json!({ "channels": rows }))?;
    } else {
        let row = |view: &Verbatim<ChannelView>| {
            output::cells![view.name, view.channel_type, view.broker, view.sent, view.waiting, view.error]
        };
        output::table(&["channel", "type", "broker", "sent", "waiting", "last error"], rows.iter().map(row))?;
    }
    ensure!(failed.is_empty(), "incomplete: some brokers did not respond\n{}", failed.join("\n"));
    Ok(ExitCode::SUCCESS)
}

async fn create(client: &Client, args: Create) -> anyhow::Result<ExitCode> {
    ensure!(
        args.channel_type == "mail" || args.url_file.is_some(),
        "`--type {}` needs `--url-file`",
        args.channel_type
    );
    let to: Vec<&str> = args.to.iter().map(|address| address.trim()).collect();
    let channel = json!({
        "name": args.name,
        "type": args.channel_type,
        "url": read("--url-file", args.url_file)?,
        "server": args.server.unwrap_or_default(),
        "from": args.from.unwrap_or_default(),
        "to": to,
        "user": args.user.unwrap_or_default(),
        "password": read("--password-file", args.password_file)?,
        "tls": args.tls,
        "tls_ca": read("--tls-ca", args.tls_ca)?.unwrap_or_default(),
    });
    object::create(client, Object::Channel(serde_json::from_value(channel)?), args.change).await
}

/// Errors name the option and not the path, in case somebody has passed the secret itself.
fn read(option: &str, path: Option<PathBuf>) -> anyhow::Result<Option<String>> {
    let Some(path) = path else { return Ok(None) };
    if path == Path::new("-") {
        return Ok(Some(prompt::secret("-")?.to_string()));
    }
    let text = text_file::read(&path).with_context(|| format!("cannot read the file given as `{option}`"))?;
    Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()))
}

async fn test(client: &Client, name: String) -> anyhow::Result<ExitCode> {
    let body = TestChannel { name };
    let mut results: Vec<Verbatim<TestedChannel>> = Vec::new();
    for one in client.brokers().await? {
        results.push(match one.change(Method::POST, "/api/v1/channels/test", &body, Wait::Committed).await {
            Ok(result) => result,
            Err(error @ crate::api::Error::Refused { status: 400..500, .. }) => return Err(error.into()),
            Err(error) => {
                let error = Some(output::chain(&error.into()));
                Verbatim::new(TestedChannel { ok: false, broker: one.name(), error })
            }
        });
    }
    if output::is_json() {
        output::json(&json!({ "results": results }))?;
    } else {
        for result in &results {
            let outcome = result.error.as_deref().unwrap_or("test message accepted");
            output::line(output::clean(&format!("{}: {outcome}", result.broker)))?;
        }
    }
    Ok(if results.iter().all(|result| result.ok) { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}
