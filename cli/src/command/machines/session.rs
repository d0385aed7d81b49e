//! `selvedge session`: each broker knows only the sessions that it carries, so every broker is asked.

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::sessions::{Cut, SessionList, SessionView};
use serde_json::json;

use crate::api::{Client, Error, Wait};
use crate::args::Global;
use crate::lookup::{self, Show, is_same};
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List active sessions
    #[command(arg = output::json_flag())]
    List {
        /// Only sessions of this user
        #[arg(long)]
        user: Option<String>,
        /// Only sessions to this application, by name, URL or host
        #[arg(long)]
        app: Option<String>,
    },
    /// Show a session
    #[command(mut_arg("name", |arg| arg.value_name("SESSION").help("ID of the session")))]
    Show(Show),
    /// Close a session, or all sessions of a user; to prevent new ones, disable the user or device, or change the policies
    #[command(group = clap::ArgGroup::new("which").required(true).args(["session", "user"]))]
    #[command(alias = "delete")]
    #[command(arg = output::json_flag())]
    Close {
        /// ID of the session, from `selvedge session list`
        session: Option<String>,
        /// Close all sessions of this user (NAME or DIRECTORY/NAME)
        #[arg(long)]
        user: Option<String>,
    },
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Command::List { user, app } => list(&client, user, app).await,
        Command::Show(Show { name }) => {
            let (sessions, failed) = fetch(&client).await?;
            let Some(found) = sessions.iter().find(|it| is_same(&it.view.session.session, &name)) else {
                complete(&failed)?;
                anyhow::bail!("session `{name}` not found; if it has ended, see `selvedge audit query --id {name}`");
            };
            output::details(&found.view.with("endpoint", &found.endpoint))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Close { session, user } => cut(&client, session, user).await,
    }
}

async fn list(client: &Client, user: Option<String>, app: Option<String>) -> anyhow::Result<ExitCode> {
    let (mut sessions, failed) = fetch(client).await?;
    if let Some(user) = user {
        match lookup::user(client, &user).await {
            Ok(found) => sessions.retain(|it| it.view.session.principal == format!("user/{}", found.id)),
            // Team leads cannot look up users, and sessions do not name directories.
            Err(error)
                if !user.contains('/') && error.downcast_ref::<Error>().is_some_and(|it| it.has_code("forbidden")) =>
            {
                sessions.retain(|it| {
                    let has_name = it.view.principal_name.as_ref().is_some_and(|name| is_same(name, &user));
                    it.view.session.principal.strip_prefix("user/").is_some_and(|id| has_name || id == user)
                });
            }
            Err(error) => return Err(error),
        }
    }
    if let Some(app) = app.map(crate::command::policy::app::target::host) {
        sessions
            .retain(|it| it.view.segment_name.iter().chain([&it.view.session.host]).any(|name| is_same(name, &app)));
    }
    show(&sessions)?;
    complete(&failed)?;
    Ok(ExitCode::SUCCESS)
}

/// The sessions of all brokers, and the errors of those that did not respond.
async fn fetch(client: &Client) -> anyhow::Result<(Vec<Listed>, Vec<String>)> {
    let (mut sessions, mut failed) = (Vec::new(), Vec::new());
    for one in client.brokers().await? {
        take(&one, one.read("/api/v1/sessions", &[]).await, &mut sessions, &mut failed);
    }
    Ok((sessions, failed))
}

async fn cut(client: &Client, session: Option<String>, user: Option<String>) -> anyhow::Result<ExitCode> {
    let body = Cut { session: session.clone(), user };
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
    if output::is_json() {
        show(&sessions)?;
    } else {
        for Listed { view, .. } in &sessions {
            let session = &view.session;
            let user = view.principal_name.as_ref().unwrap_or(&session.principal);
            let line = format!("closed {} of {user} to {}:{}", session.session, session.host, session.port);
            output::line(output::clean(&line))?;
        }
        if sessions.is_empty() && failed.is_empty() {
            output::line("no sessions")?;
        }
    }
    complete(&failed)?;
    Ok(ExitCode::SUCCESS)
}

/// A session, and the broker that carries it.
struct Listed {
    view: Verbatim<SessionView>,
    endpoint: String,
}

/// Adds the sessions in a broker's answer, or why there is none.
fn take(
    broker: &Client,
    answer: Result<Verbatim<SessionList>, Error>,
    sessions: &mut Vec<Listed>,
    failed: &mut Vec<String>,
) {
    match answer {
        Ok(mut answer) => {
            sessions.extend(answer.take_rows().into_iter().map(|view| Listed { view, endpoint: broker.name() }));
        }
        Err(error) => failed.push(output::chain(&error.into())),
    }
}

fn show(sessions: &[Listed]) -> anyhow::Result<()> {
    if output::is_json() {
        let sessions: Vec<_> = sessions.iter().map(|it| it.view.with("endpoint", &it.endpoint)).collect();
        return output::json(&json!({ "sessions": sessions }));
    }
    let headers = [
        "session",
        "user",
        "device",
        "target",
        "application",
        "connector",
        "since",
        "bytes up",
        "bytes down",
        "broker",
        "state",
    ];
    let row = |Listed { view, endpoint }: &Listed| {
        let session = &view.session;
        output::cells![
            session.session,
            view.principal_name.as_ref().unwrap_or(&session.principal),
            view.presenter_name.as_ref().unwrap_or(&session.presenter),
            format!("{}:{}/{}", session.host, session.port, session.transport),
            view.segment_name.as_ref().or(session.segment.as_ref()),
            view.connector_name.as_ref().or(session.connector.as_ref()),
            output::moment(session.started_ms),
            session.up_bytes,
            session.down_bytes,
            endpoint,
            match (session.paused, session.offline) {
                (true, _) => "paused",
                (false, true) => "offline",
                (false, false) => "open",
            }
        ]
    };
    output::table(&headers, sessions.iter().map(row))
}

fn complete(failed: &[String]) -> anyhow::Result<()> {
    anyhow::ensure!(failed.is_empty(), "incomplete: some brokers did not respond\n{}", failed.join("\n"));
    Ok(())
}
