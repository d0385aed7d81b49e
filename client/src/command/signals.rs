//! How signals end a running client. SIGHUP does not: it is sent when a terminal closes, and by `systemctl reload`.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::os::{Signal, Signals};
use crate::terminal::shutdown::EXIT_CODE;

/// What signals have asked for.
pub struct Stop {
    /// Accept no new connections.
    pub accepting: CancellationToken,
    /// End the open sessions too.
    pub sessions: CancellationToken,
}

/// For long-running clients: SIGTERM gives open sessions the time `grace` to finish; SIGINT, or a second SIGTERM, ends
/// them at once. A further signal ends the process immediately.
pub fn with_grace(grace: Duration) -> anyhow::Result<Stop> {
    let mut signals = Signals::all()?;
    let stop = Stop { accepting: CancellationToken::new(), sessions: CancellationToken::new() };
    let (accepting, sessions) = (stop.accepting.clone(), stop.sessions.clone());
    selvedge_proto::spawn(async move {
        let mut deadline = None;
        loop {
            let over = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => pending().await,
                }
            };
            let is_gentle = tokio::select! {
                () = over => false,
                signal = signals.next() => match signal {
                    Signal::Interrupt => false,
                    Signal::Terminate => deadline.is_none(),
                    Signal::Hangup => continue,
                },
            };
            if sessions.is_cancelled() {
                std::process::exit(EXIT_CODE);
            }
            accepting.cancel();
            if is_gentle {
                deadline = Some(Instant::now() + grace);
            } else {
                sessions.cancel();
                deadline = None;
            }
        }
    });
    Ok(stop)
}

/// For `nc`: the first signal ends the session in order. ssh sends SIGHUP to its ProxyCommand when it has finished.
pub fn hangup() -> anyhow::Result<CancellationToken> {
    let mut signals = Signals::all()?;
    let hangup = CancellationToken::new();
    let ended = hangup.clone();
    selvedge_proto::spawn(async move {
        loop {
            let by_user = signals.next().await != Signal::Hangup;
            if by_user && ended.is_cancelled() {
                std::process::exit(EXIT_CODE);
            }
            ended.cancel();
        }
    });
    Ok(hangup)
}
