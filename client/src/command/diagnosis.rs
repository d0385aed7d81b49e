//! `client status`, `why`, `ping` and `diag`: about the user's own client, or about the machine's.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use flate2::Compression;
use flate2::write::GzEncoder;
use selvedge_link::state::{self, State};
use selvedge_session::credential::{CredentialRequest, Issuance};

use super::{READY_WITHIN, Seat, host_and_port, start, state_dir};
use crate::terminal::{NO, output};
use crate::up::{self, Running};
use crate::{Client, Error, Plea, Status, Step};

/// The client that a question is about.
pub enum Subject {
    Own(Client),
    /// `client up`, which may belong to another user.
    Machine(Box<Running>),
}

impl Subject {
    /// `client up` if it runs with the chosen identity, or if the user has none; else the user's own client.
    pub async fn find(seat: Seat) -> anyhow::Result<Self> {
        let own = State::load(&state_dir(seat.state.clone(), &seat.profile.name)?);
        let is_meant = |running: &Running| match &own {
            Ok(own) => own.spiffe.to_string() == running.status.id,
            Err(state::Error::NotEnrolled(_)) => seat.state.is_none(),
            Err(_) => false,
        };
        let running = Running::of(&seat.profile.name).await;
        if running.is_none() && up::exit::is_blocking() {
            super::report(up::exit::still_blocked());
        }
        match running.filter(is_meant) {
            Some(running) => Ok(Self::Machine(Box::new(running))),
            None if seat.state.is_none() && matches!(own, Err(state::Error::NotEnrolled(_))) => {
                let program = crate::os::PROGRAM;
                let flag = seat.profile.name.flag();
                let hint = seat.profile.name.hint();
                let advice = format!(
                    "`client up{flag}` is not running (if no name resolves, start it or run `{program} restore`){hint}"
                );
                start(seat).await.map(Self::Own).context(advice)
            }
            None => start(seat).await.map(Self::Own),
        }
    }

    pub async fn status(&self) -> Result<Status, Error> {
        match self {
            Self::Own(client) => {
                // Ignored: the status itself shows that no broker is connected.
                let _ = client.ready(READY_WITHIN).await;
                client.status().await
            }
            Self::Machine(running) => Ok(running.status.clone()),
        }
    }

    pub async fn why(&self, host: &str, port: Option<u16>, plea: Option<Plea>) -> Result<String, Error> {
        match self {
            Self::Own(client) => {
                client.ready(READY_WITHIN).await?;
                client.why(host, port, plea).await
            }
            Self::Machine(running) => running.why(host, port, plea).await,
        }
    }

    /// Waits this long for a broker.
    pub async fn credential(&self, request: &CredentialRequest, wait: Duration) -> Result<Issuance, Error> {
        match self {
            Self::Own(client) => {
                client.ready(wait).await?;
                client.credential(request).await
            }
            Self::Machine(running) => running.credential(request).await,
        }
    }

    pub async fn stop(&self) {
        if let Self::Own(client) = self {
            client.stop().await;
        }
    }

    pub async fn ping(&self, target: &str) -> anyhow::Result<Vec<Step>> {
        let (host, port) = host_and_port(target)?;
        match self {
            Self::Own(client) => Ok(client.ping(&host, port).await),
            Self::Machine(running) => Ok(running.ping(&host, port).await?),
        }
    }
}

/// The status of the user's client or the machine's; `None` if there is neither.
pub async fn current_status(seat: Seat) -> anyhow::Result<Option<Status>> {
    if seat.state.is_none()
        && matches!(State::load(&state_dir(None, &seat.profile.name)?), Err(state::Error::NotEnrolled(_)))
    {
        return Ok(Running::of(&seat.profile.name).await.map(|running| running.status));
    }
    let client = Subject::find(seat).await?;
    let status = client.status().await;
    client.stop().await;
    Ok(Some(status?))
}

pub async fn applications(seat: Seat) -> anyhow::Result<ExitCode> {
    let profile = seat.profile.name.clone();
    let subject = Subject::find(seat).await?;
    let list = match &subject {
        Subject::Own(client) => {
            async {
                client.ready(READY_WITHIN).await?;
                client.applications().await
            }
            .await
        }
        Subject::Machine(_) => up::ThroughSocket(&profile).applications().await,
    };
    subject.stop().await;
    let list = list?;
    if output::is_json() {
        output::json(&serde_json::json!({ "applications": list.entries, "more": list.is_partial }))?;
        return Ok(ExitCode::SUCCESS);
    }
    let width = list.entries.iter().map(|app| app.name.chars().count()).max().unwrap_or(0);
    for app in &list.entries {
        let needs = if app.lacks.is_empty() { String::new() } else { format!("  (requires {})", app.lacks) };
        output::line(output::clean(&format!("{:<width$}  {}:{}{needs}", app.name, app.host, app.ports.join(","))))?;
    }
    if list.is_partial {
        output::line("results may be incomplete")?;
    } else if list.entries.is_empty() {
        output::line("no applications are available to you")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Requests approval, and exits with 1 unless the broker has created a request.
pub async fn request(target: &str, reason: String, life: Duration, seat: Seat) -> anyhow::Result<ExitCode> {
    let has_client =
        state_dir(seat.state.clone(), &seat.profile.name)?.exists() || Running::of(&seat.profile.name).await.is_some();
    anyhow::ensure!(has_client, "only users can request access: sign in with `selvedge client login URL`");
    let reply = why(target, Some(reason), life, seat).await?;
    output::line(reply.trim_end())?;
    // Brokers reply with text only, which begins with this word in every version.
    Ok(if reply.starts_with("requested") { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// Explains access to a target. With a reason, also requests approval for `life`.
pub async fn why(target: &str, reason: Option<String>, life: Duration, seat: Seat) -> anyhow::Result<String> {
    let (host, port) = host_and_port(target)?;
    anyhow::ensure!(reason.is_none() || port.is_some(), "an access request needs a port: write HOST:PORT or a URL");
    let life_ms = u64::try_from(life.as_millis())?;
    let client = Subject::find(seat).await?;
    let why = client.why(&host, port, reason.map(|reason| Plea { reason, life_ms })).await;
    client.stop().await;
    Ok(why?)
}

pub async fn ping(target: &str, seat: Seat) -> anyhow::Result<ExitCode> {
    let subject = Subject::find(seat).await?;
    let steps = subject.ping(target).await;
    subject.stop().await;
    let steps = steps?;
    if output::is_json() {
        output::json(&serde_json::json!({ "steps": steps }))?;
    } else {
        output::print(&lines(&steps))?;
        if let Some(missing) = selvedge_proto::congestion::MissingBbr::find() {
            output::line(format_args!("note  {missing}: {}", missing.remedy()))?;
        }
    }
    Ok(if steps.iter().all(|step| step.ok) { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// The files of the archive. They are made of what commands print; no file of the state directory is copied.
pub async fn files(subject: Result<&Subject, String>, targets: &[String]) -> Vec<(&'static str, String)> {
    let mut files = tokio::task::spawn_blocking(up::describe).await.unwrap_or_default();
    if let Some(missing) = selvedge_proto::congestion::MissingBbr::find() {
        files.push(("congestion.txt", format!("{missing} (SE0423): {}\n", missing.remedy())));
    }
    files.push(("version.txt", format!("selvedge {}\n", selvedge_types::version())));
    match subject {
        Ok(subject) => {
            let status = subject.status().await;
            files.push(("status.txt", status.map_or_else(|error| format!("{error}\n"), |status| status.to_string())));
            let mut tried = String::new();
            for target in targets {
                let steps = subject.ping(target).await.map_or_else(|error| format!("{error}\n"), |steps| lines(&steps));
                tried += &format!("{target}\n{steps}\n");
            }
            files.push(("ping.txt", tried));
        }
        // A client that cannot start is a reason to ask for help.
        Err(error) => files.push(("status.txt", format!("{error}\n"))),
    }
    files
}

pub async fn archive(targets: &[String], path: &Path, seat: Seat) -> anyhow::Result<ExitCode> {
    let subject = Subject::find(seat).await;
    let files = files(subject.as_ref().map_err(output::chain), targets).await;
    if let Ok(subject) = subject {
        subject.stop().await;
    }
    if path == Path::new("-") {
        write(std::io::stdout().lock(), &files).map_err(output::Unwritable::from)?;
        return Ok(ExitCode::SUCCESS);
    }
    let file = selvedge_proto::os::create_private_file(path);
    let failed = || format!("cannot create `{}` (choose another file with `--output`)", path.display());
    file.and_then(|file| write(file, &files)).with_context(failed)?;
    output::line(format_args!("wrote {}: it has names and addresses, but no keys or tokens", path.display()))?;
    Ok(ExitCode::SUCCESS)
}

fn lines(steps: &[Step]) -> String {
    steps.iter().map(|step| output::clean(&step.to_string()) + "\n").collect()
}

pub fn write(to: impl Write, files: &[(&str, String)]) -> std::io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(to, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        archive.append_data(&mut header, format!("selvedge-diag/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.flush()
}
