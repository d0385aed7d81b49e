//! Tells systemd how the service is doing. Does nothing unless `NOTIFY_SOCKET` is set.
//!
//! **Source** sd_notify(3).

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// How often to look while systemd waits for the start to finish.
const STARTING_INTERVAL: Duration = Duration::from_millis(50);
/// How often to update the text in `systemctl status` afterwards.
const INTERVAL: Duration = Duration::from_secs(1);

/// Ends the start once there is no trouble, or after `start_wait`; and keeps the status up to date. Never returns.
pub(crate) async fn report(trouble: impl Fn() -> Option<String>, start_wait: Duration) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return std::future::pending().await;
    }
    let deadline = Instant::now() + start_wait;
    let mut has_started = false;
    let mut shown = String::new();
    loop {
        let trouble = trouble();
        let status = status(trouble.as_deref());
        if status != shown {
            notify(NotifyState::Status(&status));
            shown = status;
        }
        if !has_started && (trouble.is_none() || deadline <= Instant::now()) {
            notify(NotifyState::Ready);
            has_started = true;
        }
        sleep(if has_started { INTERVAL } else { STARTING_INTERVAL }).await;
    }
}

pub(crate) fn stopping() {
    notify(NotifyState::Stopping);
}

/// Connects to `NOTIFY_SOCKET`, if that is set. The crate `sd_notify` would take an abstract address (`@name`) for a path.
pub(super) fn connect() -> io::Result<Option<UnixDatagram>> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(None) };
    let address = match name.as_encoded_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    Ok(Some(socket))
}

pub(super) fn send(lines: &str) -> io::Result<()> {
    connect()?.map_or(Ok(()), |socket| socket.send(lines.as_bytes()).map(drop))
}

/// One line: the reason may come from a broker, and a second line would be a command to systemd.
fn status(trouble: Option<&str>) -> String {
    trouble.map_or_else(|| "ready".to_owned(), |why| format!("not ready: {}", why.replace(char::is_control, " ")))
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = send(&format!("{state}\n")) {
        warn!(%error, "cannot notify systemd");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_reason_cannot_add_a_line() {
        assert_eq!(super::status(Some("gone\nMAINPID=1")), "not ready: gone MAINPID=1");
    }
}
