//! `selvedge session`: each broker knows only the sessions that it carries, so every broker is asked.

use std::process::ExitCode;

use reqwest::Method;
use serde_json::{Value, json};

use crate::api::{Client, Error, Wait};
use crate::args::Global;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List live sessions
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Close a session, or all sessions of a user; to prevent new ones, revoke the device or change the policies
    #[command(group = clap::ArgGroup::new("which").required(true).args(["session", "user"]))]
    Cut {
        /// ID of the session, from `selvedge session list`
        session: Option<String>,
        /// Close all sessions of this user (`userName` or `directory/userName`)
        #[arg(long)]
        user: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = super::client(global)?;
    match command {
        Command::List { json } => list(&client, json).await,
        Command::Cut { session, user, json } => cut(&client, session, user, json).await,
    }
}

async fn list(client: &Client, as_json: bool) -> anyhow::Result<ExitCode> {
    let (mut sessions, mut failed) = (Vec::new(), Vec::new());
    for one in client.brokers().await? {
        take(&one, one.read("/api/v1/sessions", &[]).await, &mut sessions, &mut failed);
    }
    show(&sessions, as_json)?;
    complete(&failed)
}

async fn cut(
    client: &Client,
    session: Option<String>,
    user: Option<String>,
    as_json: bool,
) -> anyhow::Result<ExitCode> {
    let body = json!({ "session": session, "user": user });
    let (mut sessions, mut failed) = (Vec::new(), Vec::new());
    for one in client.brokers().await? {
        let answer = one.change(Method::POST, "/api/v1/sessions/cut", &body, Wait::Committed).await;
        if let Err(Error::Refused { status: 403 | 404 | 422, .. }) = &answer {
            return Err(answer.expect_err("matched above").into());
        }
        take(&one, answer, &mut sessions, &mut failed);
        if session.is_some() && !sessions.is_empty() {
            // Each session is on one broker only.
            failed.clear();
            break;
        }
    }
    if let (Some(session), true, true) = (&session, sessions.is_empty(), failed.is_empty()) {
        anyhow::bail!("session `{}` not found: it may have ended", output::clean(session));
    }
    if as_json {
        show(&sessions, true)?;
    } else {
        for session in &sessions {
            let text = |name: &str| output::cell(session.get(name));
            let (id, user) = (text("session"), named(session, "principal"));
            let line = format!("closed {id} of {user} to {}:{}", text("host"), text("port"));
            output::line(output::clean(&line))?;
        }
        if sessions.is_empty() && failed.is_empty() {
            output::line("no sessions")?;
        }
    }
    complete(&failed)
}

/// Adds the sessions in a broker's answer, or why there is none.
fn take(broker: &Client, answer: Result<Value, Error>, sessions: &mut Vec<Value>, failed: &mut Vec<String>) {
    match answer {
        Ok(mut answer) => {
            let Value::Array(found) = answer["sessions"].take() else { return };
            sessions.extend(found.into_iter().map(|mut session| {
                session["endpoint"] = broker.name().into();
                session
            }));
        }
        Err(error) => failed.push(output::chain(&error.into())),
    }
}

fn show(sessions: &[Value], as_json: bool) -> anyhow::Result<()> {
    if as_json {
        return output::json(&json!({ "sessions": sessions }));
    }
    let headers = [
        "session",
        "user",
        "device",
        "target",
        "segment",
        "connector",
        "since",
        "bytes up",
        "bytes down",
        "broker",
        "state",
    ];
    let row = |session: &Value| {
        let text = |name: &str| output::cell(session.get(name));
        vec![
            text("session"),
            named(session, "principal"),
            named(session, "presenter"),
            format!("{}:{}/{}", text("host"), text("port"), text("transport")),
            named(session, "segment"),
            named(session, "connector"),
            session["started_ms"].as_u64().map(output::moment).unwrap_or_default(),
            text("up_bytes"),
            text("down_bytes"),
            text("endpoint"),
            if session["paused"] == true { "paused" } else { "open" }.to_owned(),
        ]
    };
    output::table(&headers, sessions.iter().map(row))
}

/// The name of what a field refers to, or its ID: brokers of earlier builds do not send names.
fn named(session: &Value, field: &str) -> String {
    let name = session.get(format!("{field}_name")).filter(|name| name.is_string());
    output::cell(name.or_else(|| session.get(field)))
}

fn complete(failed: &[String]) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(failed.is_empty(), "incomplete: some brokers did not respond\n{}", failed.join("\n"));
    Ok(ExitCode::SUCCESS)
}
