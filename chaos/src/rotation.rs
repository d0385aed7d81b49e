//! Replaces the certificate authority (CA) and its root, as an operator who retries commands during other faults.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use crate::disaster::note_identities;
use crate::run::Run;

/// Time limit for each step, including the faults that delay it.
const STEP_LIMIT: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Starts a rotation, and drops the old CA no earlier than after `lasts`. Returns the proof.
pub(crate) async fn inject(run: &Run, lasts: Duration) -> anyhow::Result<String> {
    let cli = &run.lab.cli;
    let root = run.lab.path(0, "root.key");
    let new_root = run.lab.path(0, "new-root.key");
    retry(|| note_identities(run)).await?;
    let old = retry(|| status(run, "fingerprint")).await?;
    retry(|| async {
        // A command that failed may still have taken effect.
        if status(run, "phase").await? == "idle" {
            cli.ok(&["ca", "rotate", "--root-key", root.as_str(), "--new-root", new_root.as_str(), "--no-wait"])
                .await?;
        }
        Ok(())
    })
    .await?;
    sleep(lasts).await;
    let new = retry(|| async {
        if status(run, "phase").await? != "idle" {
            cli.ok(&["ca", "rotate", "--finish", "--timeout", "30s"]).await?;
        }
        let new = status(run, "fingerprint").await?;
        ensure!(new != old, "the cluster's fingerprint has not changed");
        Ok(new)
    })
    .await?;
    std::fs::rename(new_root, root)?;
    retry(|| note_identities(run)).await?;
    Ok(format!("the CA {old:.12} was replaced by {new:.12}"))
}

async fn status(run: &Run, field: &str) -> anyhow::Result<String> {
    let status = run.lab.cli.json(&["ca", "status", "--json"]).await?;
    status[field].as_str().map(str::to_owned).with_context(|| format!("`ca status` printed no `{field}`"))
}

async fn retry<T, F: Future<Output = anyhow::Result<T>>>(step: impl Fn() -> F) -> anyhow::Result<T> {
    let deadline = Instant::now() + STEP_LIMIT;
    loop {
        match step().await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}
