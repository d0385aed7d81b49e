//! Runs once or at intervals, while holding the lease and reporting to the brokers.

use std::convert::Infallible;
use std::time::Duration;

use selvedge_api::sync::{LEASE_MS, SyncOutcome, SyncReport, SyncRun, SyncState};
use selvedge_proto::cause::describe;
use selvedge_types::printable;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::Error;
use crate::config::Config;
use crate::run::run;
use crate::scim::{self, Client};

const RENEWAL_INTERVAL: Duration = Duration::from_millis(LEASE_MS / 3);
/// A lease that cannot be released in this time is left to expire.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes one run, and reports it to the cluster. The run may be held or have failed: see its outcome.
///
/// **Errors** if the cluster cannot be reached, rejects the token, or has given the lease to another instance.
pub async fn run_once(config: &Config) -> Result<SyncRun, Error> {
    let mut instance = Instance::new(config)?;
    let result = instance.run().await;
    instance.report.release = true;
    match &result {
        // Only the report makes the cluster accept the scope and use up a confirmation.
        Ok(run) if run.outcome != SyncOutcome::Failed => {
            instance.send_report().await?;
        }
        Ok(_) | Err(Error::Standby { .. }) => instance.release().await,
        Err(_) => {}
    }
    result
}

/// Starts a run every interval until `stop` completes. Stands by while another instance has the lease.
///
/// **Errors** if the token or the CA cannot be read at the start. Later failures are logged and retried.
pub async fn serve(config: &Config, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let mut instance = Instance::new(config)?;
    tokio::select! {
        never = instance.repeat() => match never {},
        () = stop => {}
    }
    instance.release().await;
    Ok(())
}

struct Instance<'a> {
    config: &'a Config,
    client: Client,
    report: SyncReport,
    runs: u64,
    logged: Option<SyncRun>,
}

impl<'a> Instance<'a> {
    fn new(config: &'a Config) -> Result<Self, Error> {
        let report = SyncReport {
            instance: instance_id(),
            host: hostname::get().map_or_else(|_| "unknown".to_owned(), |name| name.to_string_lossy().into_owned()),
            source: config.source.kind().to_owned(),
            scope: config.source.scope(),
            interval_s: config.interval_s,
            last_run: None,
            release: false,
        };
        Ok(Self { config, client: Client::new(config)?, report, runs: 0, logged: None })
    }

    async fn repeat(&mut self) -> Infallible {
        let interval = Duration::from_secs(self.config.interval_s.into());
        let mut last_error = None;
        loop {
            let due = Instant::now() + interval;
            let result = self.run_and_report().await;
            if matches!(result, Err(Error::Standby { .. })) {
                // After a takeover, brokers would take this run for the latest.
                self.report.last_run = None;
            }
            let error = result.err().map(|error| describe(&error));
            if let Some(reason) = &error {
                if error != last_error {
                    tracing::warn!(%reason, "directory sync cannot run; retrying");
                }
                sleep(interval.min(RENEWAL_INTERVAL)).await;
            } else {
                // If the lease is lost, the next attempt says so.
                let _ = timeout_at(due, self.keep_lease()).await;
            }
            last_error = error;
        }
    }

    async fn run_and_report(&mut self) -> Result<(), Error> {
        // Picks up a replaced token or CA.
        self.client = Client::new(self.config)?;
        let run = self.run().await?;
        log(&run, self.logged.as_ref());
        let has_failed = run.outcome == SyncOutcome::Failed;
        self.logged = Some(run);
        if has_failed {
            // Queues again as a new instance, behind any standby, which may be able to reach the source.
            self.release().await;
            self.report = SyncReport { instance: instance_id(), last_run: None, release: false, ..self.report.clone() };
        }
        self.send_report().await?;
        Ok(())
    }

    async fn run(&mut self) -> Result<SyncRun, Error> {
        let state = self.take_lease().await?;
        self.runs += 1;
        let finished = tokio::select! {
            finished = Box::pin(run(&self.client, self.config, &state, self.runs)) => finished,
            lost = self.keep_lease() => return Err(lost),
        };
        self.report.last_run = Some(finished.clone());
        Ok(finished)
    }

    async fn release(&mut self) {
        self.report.release = true;
        if !matches!(timeout(RELEASE_TIMEOUT, self.send_report()).await, Ok(Ok(_))) {
            tracing::info!(expires_in_ms = LEASE_MS, "could not release the lease");
        }
    }

    /// Renews the lease until another instance has it.
    async fn keep_lease(&self) -> Error {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            match self.take_lease().await {
                Ok(_) => {}
                Err(lost @ Error::Standby { .. }) => return lost,
                Err(error) => tracing::debug!(%error, "cannot renew the lease"),
            }
        }
    }

    async fn take_lease(&self) -> Result<SyncState, Error> {
        let state = self.send_report().await?;
        match &state.holder {
            Some(host) => Err(Error::Standby { host: printable::line(host) }),
            None => Ok(state),
        }
    }

    async fn send_report(&self) -> Result<SyncState, scim::Error> {
        self.client.post("Sync", &json!(self.report)).await
    }
}

fn instance_id() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

/// Logs a run, unless it only repeats the previous one.
fn log(run: &SyncRun, previous: Option<&SyncRun>) {
    for warning in run.warnings.iter().filter(|it| previous.is_none_or(|previous| !previous.warnings.contains(it))) {
        tracing::warn!(%warning, "directory sync found a problem");
    }
    if run.changed == 0 && previous.is_some_and(|previous| previous.message == run.message) {
        return;
    }
    let SyncRun { users, groups, changed, duration_ms, .. } = *run;
    match run.outcome {
        SyncOutcome::Applied => tracing::info!(users, groups, changed, duration_ms, "synchronised the directory"),
        SyncOutcome::Held => {
            tracing::warn!(reason = %run.message, changed, "changes wait for `selvedge directory confirm`")
        }
        SyncOutcome::Failed => tracing::warn!(reason = %run.message, changed, "directory sync failed; retrying"),
    }
}
