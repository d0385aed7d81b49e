//! What the client tells the session library about this machine and its programs.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::LazyLock;

use selvedge_session::Platform;
use tokio::sync::Semaphore;

use crate::os;

pub(crate) const PLATFORM: Platform = Platform { facts: || Box::pin(os::facts()), sign_in_command };

/// Shared by all front ends of this process, because it caches the last program found.
pub(crate) static PROGRAMS: LazyLock<os::Programs> = LazyLock::new(os::Programs::default);

/// Searches are bound by the CPU: a thread for each connection of a burst would starve the rest of the client.
static SEARCHES: Semaphore = Semaphore::const_new(4);

/// Name of the program that has a local connection open, from its end to ours.
pub(crate) async fn program_at(from: SocketAddr, to: SocketAddr) -> Option<String> {
    if let Some(program) = PROGRAMS.again(from, to) {
        return Some(program);
    }
    let _turn = SEARCHES.acquire().await.ok()?;
    tokio::task::spawn_blocking(move || PROGRAMS.at(from, to)).await.ok()?
}

fn sign_in_command(dir: &Path, web: &str, needs_code: bool) -> String {
    if needs_code {
        format!("{} enrol --web {web} --state {} --code CODE", os::PROGRAM, os::argument(dir))
    } else if dir == os::service_state() {
        os::service_login(web)
    } else {
        format!("{} login --state {}", os::PROGRAM, os::argument(dir))
    }
}
