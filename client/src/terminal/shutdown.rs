//! Shutdown on SIGINT and SIGTERM.

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns a token that the first SIGINT or SIGTERM cancels. The second one ends the process immediately.
pub fn on_signal() -> anyhow::Result<CancellationToken> {
    let (first, second) = on_signals()?;
    tokio::spawn(async move {
        second.cancelled().await;
        std::process::exit(EXIT_CODE);
    });
    Ok(first)
}

/// Returns tokens that the first and the second SIGINT or SIGTERM cancel. The third one ends the process immediately.
pub fn on_signals() -> anyhow::Result<(CancellationToken, CancellationToken)> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let tokens = (CancellationToken::new(), CancellationToken::new());
    let (first, second) = tokens.clone();
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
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

/// The exit code that shells report for a process ended by SIGINT.
pub const EXIT_CODE: i32 = 130;
