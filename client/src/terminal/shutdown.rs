//! Shutdown on SIGINT and SIGTERM.

use selvedge_link::service;
use tokio_util::sync::CancellationToken;

use crate::os::{Signal, Signals};

/// Returns a token that the first SIGINT or SIGTERM cancels. The second one ends the process immediately.
pub fn on_signal() -> anyhow::Result<CancellationToken> {
    let (first, second) = on_signals()?;
    selvedge_proto::spawn(async move {
        second.cancelled().await;
        std::process::exit(EXIT_CODE);
    });
    Ok(first)
}

/// Returns tokens that the first and the second SIGINT or SIGTERM cancel. The third one ends the process immediately.
pub fn on_signals() -> anyhow::Result<(CancellationToken, CancellationToken)> {
    let mut signals = Signals::ending()?;
    let tokens = (CancellationToken::new(), CancellationToken::new());
    let (first, second) = tokens.clone();
    selvedge_proto::spawn(async move {
        loop {
            signals.next().await;
            if second.is_cancelled() {
                std::process::exit(EXIT_CODE);
            } else if first.is_cancelled() {
                second.cancel();
            } else {
                first.cancel();
            }
        }
    });
    Ok(tokens)
}

/// For services: SIGHUP reloads the configuration, SIGTERM lets sessions finish, and SIGINT or a second SIGTERM ends them.
pub fn for_service() -> anyhow::Result<service::Signals> {
    let mut signals = Signals::all()?;
    let of_service = service::Signals::default();
    let told = of_service.clone();
    selvedge_proto::spawn(async move {
        loop {
            let ends = match signals.next().await {
                Signal::Hangup => {
                    told.reload.notify_one();
                    continue;
                }
                Signal::Interrupt => true,
                Signal::Terminate => told.drain.is_cancelled(),
            };
            if told.stop.is_cancelled() {
                std::process::exit(EXIT_CODE);
            }
            told.drain.cancel();
            if ends {
                told.stop.cancel();
            }
        }
    });
    Ok(of_service)
}

/// The exit code that shells report for a process ended by SIGINT.
pub const EXIT_CODE: i32 = 130;
