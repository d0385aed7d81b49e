//! Takes over the site's traffic when the other gateway fails.
//!
//! Gateways share no state and either can carry any connection, so it does no harm if both take over.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::http_client::is_ready;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::Gateway;
use crate::metric_names::GATEWAY_TAKE_OVERS;

/// Pause between two looks at the other gateway.
const INTERVAL: Duration = Duration::from_millis(200);
/// How long the other gateway has to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);
/// Failures in a row after which it counts as down: at most 1.8 s.
const FAILURES: u32 = 3;
/// Time limit for the command, and how often it is repeated: the other gateway may have taken over unnoticed.
const COMMAND_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after the command has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time for the other gateway to reconnect after both have lost their brokers. A takeover would reset its connections.
const RECONNECT_GRACE: Duration = Duration::from_secs(5);

pub(super) async fn watch(gateway: Arc<Gateway>) {
    let (mut failures, mut due, mut has_taken_over) = (0, Instant::now(), false);
    loop {
        sleep(INTERVAL).await;
        let config = gateway.config();
        let Some(pair) = &config.pair else {
            failures = 0;
            continue;
        };
        if is_ready(pair.peer, ANSWER_TIMEOUT).await {
            if has_taken_over {
                info!(peer = %pair.peer, "the other gateway is ready again");
            }
            (failures, due, has_taken_over) = (0, Instant::now(), false);
            continue;
        }
        failures = FAILURES.min(failures + 1);
        // A firewall may only seem closed, as long as no packets of workloads come.
        if gateway.drain.is_cancelled() || gateway.client.is_attached().is_err() {
            due = Instant::now() + RECONNECT_GRACE;
            continue;
        }
        if failures < FAILURES || Instant::now() < due {
            continue;
        }
        let ran = take_over(&pair.take_over).await;
        metrics::counter!(GATEWAY_TAKE_OVERS, "outcome" => if ran.is_ok() { "done" } else { "failed" }).increment(1);
        due = Instant::now() + if ran.is_ok() { COMMAND_INTERVAL } else { RETRY_PAUSE };
        match ran {
            Ok(()) if has_taken_over => {}
            Ok(()) => {
                info!(peer = %pair.peer, "the other gateway is not ready; took over");
                has_taken_over = true;
            }
            Err(error) => warn!(error, "`take_over` failed; retrying"),
        }
    }
}

async fn take_over(words: &[String]) -> Result<(), String> {
    let mut command = Command::new(&words[0]);
    let ran =
        timeout(COMMAND_INTERVAL, command.args(&words[1..]).stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let ran = ran.map_err(|_| "timed out".to_owned())?.map_err(|error| format!("`{}`: {error}", words[0]))?;
    if ran.status.success() {
        Ok(())
    } else {
        Err(format!("{}: {}", ran.status, String::from_utf8_lossy(&ran.stderr).trim()))
    }
}
