//! A directory that never retries: without a quorum, it deactivates each laptop's leaver once, during their ssh session.
//!
//! The leavers keep dialling meanwhile, in [`super::directory::revoke_repeatedly`].

use std::time::Duration;

use anyhow::Context as _;
use futures::future::{join_all, try_join_all};
use reqwest::Method;
use tokio::time::{sleep, timeout};

use super::directory::access_change;
use super::transfer::{Transfer, WAIT_LIMIT};
use crate::lab::api::send;
use crate::observed::{Deactivation, seconds};
use crate::run::{Run, say, until};

const ECHO_INTERVAL: Duration = Duration::from_millis(100);
/// Time for leavers to try the healed cluster.
const PROBE_TIME: Duration = Duration::from_secs(10);

/// The leavers' ssh sessions with the first application, and when their users are deactivated.
pub(crate) struct Offboarding {
    at: Duration,
    sessions: Vec<Transfer>,
}

impl Offboarding {
    /// **Errors** ssh does not work even before the faults.
    pub(crate) async fn prepare(run: &Run, at: Duration) -> anyhow::Result<Self> {
        let openssh = run.openssh.as_ref().context("the scenario has no `ssh`")?;
        let opening = run.directory.leavers.keys().map(|laptop| Transfer::open(run, openssh, *laptop, true, 0));
        let opened = async { timeout(WAIT_LIMIT, try_join_all(opening)).await? };
        let sessions = opened.await.context("even without a fault, ssh does not work (see ssh.log)")?;
        Ok(Self { at, sessions })
    }

    /// Runs `faults`, and deactivates the leavers meanwhile. Afterwards, has their access given back.
    pub(crate) async fn during(self, run: &Run, faults: impl Future<Output = ()>) {
        let Self { at, sessions } = self;
        let deactivations = async {
            sleep(at).await;
            join_all(sessions.into_iter().map(|ssh| deactivate(run, ssh))).await;
        };
        tokio::join!(faults, run.aborted.run_until_cancelled(deactivations));
        if run.aborted.is_cancelled() {
            return;
        }
        sleep(PROBE_TIME).await;
        for (laptop, id) in &run.directory.leavers {
            let is_suspended = until(PROBE_TIME, async || is_suspended(run, id).await).await;
            if let Some(deactivation) = run.observed.lock().deactivations.get_mut(laptop) {
                deactivation.is_suspended = Some(is_suspended);
                deactivation.watched_until_ms = run.now_ms();
            }
        }
        // An ordinary revocation ends with `active: true` and a new sign-in, which recovery needs.
        run.revoke.send_replace(());
    }
}

async fn deactivate(run: &Run, mut ssh: Transfer) {
    let laptop = ssh.laptop;
    let name = format!("the ssh session of the offboarded user on {}", run.lab.deployment.name(laptop));
    // The end of a session that was already broken would prove nothing.
    if !matches!(timeout(WAIT_LIMIT, ssh.echo()).await, Ok(Ok(()))) {
        run.observed.lock().failed_transfers.push(format!("{name} failed before the deactivation"));
        return;
    }
    let (resource, operation) = access_change(run, laptop, false);
    let web = run.lab.web(spared_broker(run));
    let request = run.directory.scim.patch(web, &resource, &operation, &format!("deactivate-{laptop}"));
    let asked_ms = run.now_ms();
    let ended = async {
        while ssh.echo().await.is_ok() {
            sleep(ECHO_INTERVAL).await;
        }
        let ended_ms = run.now_ms();
        say(&format!("{name} ended {} after the deactivation", seconds(ended_ms - asked_ms)));
        ended_ms
    };
    let (response, ended) = tokio::join!(request.timeout(WAIT_LIMIT).send(), timeout(WAIT_LIMIT, ended));
    let deactivation = Deactivation {
        asked_ms,
        status: response.ok().map(|response| response.status().as_u16()),
        ssh_ended_ms: ended.ok(),
        is_suspended: None,
        watched_until_ms: u64::MAX,
    };
    run.observed.lock().deactivations.insert(laptop, deactivation);
}

/// The first broker without a fault, or else the first of all.
fn spared_broker(run: &Run) -> usize {
    let observed = run.observed.lock();
    let has_fault =
        |broker: usize| observed.faults.iter().any(|fault| fault.end_ms == u64::MAX && fault.hit.contains(&broker));
    (0..run.lab.disks.len()).find(|broker| !has_fault(*broker)).unwrap_or(0)
}

async fn is_suspended(run: &Run, id: &str) -> bool {
    let request = run.directory.owner.request(Method::GET, run.lab.web(0), &format!("/api/v1/users/{id}"));
    send(request).await.is_ok_and(|answer| answer.body["suspended"] == true)
}
