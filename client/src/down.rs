//! `selvedge client down`: stops `client up`, and keeps the sign-in.
//!
//! **Invariant:** the client's socket only identifies its process. The operating system or the service manager decides
//! whether the caller may stop it, so this command gives nobody a new privilege.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use selvedge_link::state::State;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::Profile;
use crate::os::{self, ELEVATE, PROGRAM, machine_socket};
use crate::up::{self, Running};

/// Time limit for the client to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for reading its status; a suspended client never responds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Stops a profile's `client up`, in the foreground or as a service, and restores DNS settings and routes. Returns
/// the line to print. A profile has at most one, so `state_dir` only serves to say how to start it again.
///
/// **Errors**: if the caller may not stop it, or it does not stop in time.
pub async fn down(profile: &Profile, state_dir: &Path) -> anyhow::Result<String> {
    up::machine_of(profile)?;
    let stopping = profile.clone();
    // First, because the service manager would restart a process that merely exits.
    let service = spawn_blocking(move || os::stop_service(&stopping)).await??;
    let foreground = stop_process(profile, state_dir).await?;
    let restart = service.map(|command| {
        let at_boot = if profile.is_default() && os::has_service() { " (the service also starts at boot)" } else { "" };
        format!("{command}{at_boot}")
    });
    let restart = restart.or(foreground);
    let deadline = Instant::now() + STOP_TIMEOUT;
    while profile.has_device() || machine_socket::connect(profile).await.is_ok() {
        ensure!(restart.is_some(), "`client up` is running, but cannot be reached: stop it where it was started");
        ensure!(
            Instant::now() < deadline,
            "`client up` is still running: if a supervisor restarts it, stop it with that supervisor"
        );
        sleep(POLL_INTERVAL).await;
    }
    // A client that was killed has left its DNS settings behind.
    let restored = up::restore(profile).await;
    restored.with_context(|| format!("cannot restore the DNS settings (if permission is denied, {ELEVATE})"))?;
    let was_blocking = up::exit::unblock(profile)?;
    Ok(match restart {
        None if was_blocking => "the internet is no longer blocked".to_owned(),
        Some(command) => format!("disconnected without signing out; to reconnect, run {command}"),
        None => format!("`client up{}` is not running{}", profile.flag(), profile.hint()),
    })
}

/// Tells the process behind the machine's socket to stop. Returns how to start it again; `None` if there is none.
async fn stop_process(profile: &Profile, state_dir: &Path) -> anyhow::Result<Option<String>> {
    let running = timeout(STATUS_TIMEOUT, Running::of(profile)).await.ok().flatten();
    let Ok(connection) = machine_socket::connect(profile).await else { return Ok(None) };
    match machine_socket::terminate_server(&connection) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            bail!("no permission to stop `client up`: {ELEVATE}")
        }
        result => result.context("cannot stop `client up`")?,
    }
    let state = match (running, State::load(state_dir)) {
        (Some(running), Ok(state)) if running.status.id == state.spiffe.to_string() => {
            format!(" --state {}", os::argument(state_dir))
        }
        _ => String::new(),
    };
    Ok(Some(format!("`{PROGRAM} up{}{state}` as {}", profile.flag(), os::ADMINISTRATOR)))
}
