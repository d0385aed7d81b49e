//! Faults that hit the whole cluster, each followed by the cure that its runbook gives.
//!
//! Leavers are revoked after the backup or disk snapshot, so the cluster forgets that. They keep dialling, and their
//! revocations count as in force until the administrator releases them.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::{join_all, try_join_all};
use selvedge_domain::Id;
use selvedge_domain::rolled_back::CURE;
use tokio::time::{sleep, timeout};

use crate::lab::Epoch;
use crate::load::{directory, watch};
use crate::plan::{Disaster, Kind};
use crate::run::{Run, until};

/// Time limit for a disaster and its cure, without the time that the scenario gives it.
const CURE_LIMIT: Duration = Duration::from_secs(600);
/// Time limit for connectors to return, which retry after up to a minute.
const RETURN_LIMIT: Duration = Duration::from_secs(150);
/// Time for leavers to try a cluster whose connectors have returned.
const PROBE_TIME: Duration = Duration::from_secs(10);
/// Changes that are older at the loss of all brokers must be restored.
const LOSS_MAX: Duration = Duration::from_secs(60);
/// More than cluster time may step, and less than a sign-in lasts.
const CLOCK_AHEAD: &str = "+2h";

/// Returns the proof of the fault after its cure.
pub(crate) async fn inject(run: &Run, disaster: Disaster, lasts: Duration) -> anyhow::Result<String> {
    let cured = async {
        note_identities(run).await?;
        match disaster {
            Disaster::Restore { is_renewed } => restore(run, is_renewed, lasts).await,
            Disaster::RestoreFromS3 => restore_from_s3(run, lasts).await,
            Disaster::RollBack => roll_back(run, lasts).await,
            Disaster::ClockAhead => clock_ahead(run, lasts).await,
        }
    };
    timeout(CURE_LIMIT + lasts, cured).await.context("the cure timed out")?
}

async fn restore(run: &Run, is_renewed: bool, lasts: Duration) -> anyhow::Result<String> {
    let lab = &run.lab;
    let saved = position(run).await?;
    lab.back_up().await?;
    revoke_leavers(run).await;
    if is_renewed {
        try_join_all(lab.deployment.of_kind(Kind::Connector).into_iter().map(|connector| lab.renew(connector))).await?;
    }
    watch::events(run, 0).await?;
    lab.kill_brokers().await?;
    sleep(lasts).await;
    let epoch = lab.restore().await?;
    resume(run, saved, &epoch).await?;
    let renewed = if is_renewed { ", after which every connector had renewed" } else { "" };
    Ok(format!("all data was deleted, and restored from the backup at {}{renewed}", epoch.from))
}

async fn restore_from_s3(run: &Run, lasts: Duration) -> anyhow::Result<String> {
    let lab = &run.lab;
    let _service = lab.back_up_to_s3().await?;
    let backed_up = position(run).await?;
    revoke_leavers(run).await;
    let saved = position(run).await?;
    // Any broker may store changes up to its last moment, and the judges must know them.
    let followers = (0..lab.disks.len()).map(|broker| watch::follow_events(run, broker, LOSS_MAX + RETURN_LIMIT));
    let loss = async {
        sleep(LOSS_MAX).await;
        let lost = position(run).await?;
        lab.kill_brokers().await.map(|()| lost)
    };
    let (_, lost) = tokio::try_join!(try_join_all(followers), loss)?;
    sleep(lasts).await;
    let epoch = lab.restore_from_s3().await?;
    ensure!(epoch.from >= saved, "the restore reached {}, but {saved} was a minute old", epoch.from);
    // The judges check everything that the restore claims to have.
    resume(run, epoch.from, &epoch).await?;
    join_all(run.directory.leavers.keys().map(|laptop| directory::restore(run, *laptop))).await;
    Ok(format!("all data was deleted at {lost}, and restored from the backup at {backed_up} up to {}", epoch.from))
}

async fn roll_back(run: &Run, lasts: Duration) -> anyhow::Result<String> {
    let lab = &run.lab;
    let saved = position(run).await?;
    lab.snapshot_disks().await?;
    revoke_leavers(run).await;
    let revoked = position(run).await?;
    let has_checkpoints = until(RETURN_LIMIT, async || {
        lab.deployment.of_kind(Kind::Connector).into_iter().all(|connector| lab.checkpoint(connector) >= Some(revoked))
    })
    .await;
    ensure!(has_checkpoints, "a connector got no checkpoint of the revocations");
    lab.revert_disks().await?;
    let is_reported = until(RETURN_LIMIT, async || {
        lab.cli.run(["health", "--json"], b"").await.is_ok_and(|ran| ran.text().contains(CURE))
    })
    .await;
    sleep(lasts).await;
    watch::events(run, 0).await?;
    lab.kill_brokers().await?;
    let epoch = lab.recover().await?;
    resume(run, saved, &epoch).await?;
    ensure!(is_reported, "`health` did not report the rollback");
    Ok("`health` reported the rollback and its cure".to_owned())
}

async fn clock_ahead(run: &Run, lasts: Duration) -> anyhow::Result<String> {
    let lab = &run.lab;
    revoke_leavers(run).await;
    lab.restart_brokers(Some(CLOCK_AHEAD)).await?;
    sleep(lasts).await;
    lab.restart_brokers(None).await?;
    let output = lab.rewind_time().await?;
    probe(run).await?;
    join_all(run.directory.leavers.keys().map(|laptop| directory::restore(run, *laptop))).await;
    ensure!(output.contains("back by"), "cluster time was not ahead: {}", output.trim());
    Ok(output.trim().to_owned())
}

/// Brings a new epoch into service. It must have every change before `saved`.
async fn resume(run: &Run, saved: Id, epoch: &Epoch) -> anyhow::Result<()> {
    let lab = &run.lab;
    run.observed.lock().forget_lost(saved, epoch.from);
    lab.start_epoch(epoch, &run.directory).await?;
    probe(run).await?;
    lab.release_users(epoch).await
}

/// Gives leavers their chance once connectors are back. Afterwards, they may be given access again.
async fn probe(run: &Run) -> anyhow::Result<()> {
    let are_back = async || run.lab.list("connector").await.is_ok_and(|all| all.iter().all(|it| it.up));
    // If they stay away, the judges say so.
    until(RETURN_LIMIT, are_back).await;
    sleep(PROBE_TIME).await;
    note_identities(run).await?;
    run.observed.lock().revocations.iter_mut().for_each(|revocation| revocation.is_in_force = false);
    Ok(())
}

async fn revoke_leavers(run: &Run) {
    // The warm-up has just seen their sessions work.
    join_all(run.directory.leavers.keys().map(|laptop| directory::revoke(run, *laptop, true))).await;
}

pub(crate) async fn note_identities(run: &Run) -> anyhow::Result<()> {
    let connectors = run.lab.list("connector").await?;
    let devices = run.lab.list("device").await?;
    let identities = connectors.into_iter().chain(devices).map(|it| (it.name, it.id)).collect();
    run.observed.lock().identities.push(identities);
    Ok(())
}

async fn position(run: &Run) -> anyhow::Result<Id> {
    Ok(watch::status(run, 0).await.context("the first broker does not respond")?.position)
}
