//! Injects one fault, proves that it is in force, and heals it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::future::join_all;
use rustix::process::Signal;
use selvedge_launcher::CpuCap;
use tokio::time::{sleep, timeout};

use crate::lab::{Lab, Rule, port};
use crate::load::{bulk, watch};
use crate::observed::Injected;
use crate::plan::{Action, Degradation, Kind, Machines};
use crate::report::describe;
use crate::run::{Run, say};
use crate::{disaster, overload, rotation};

/// Time limit for a process to stop, and for a broker to become ready again.
const RESTART_LIMIT: Duration = Duration::from_secs(40);
/// Time between two restarts, in which ends find the restarted machine.
const RESTART_PAUSE: Duration = Duration::from_secs(3);
/// After this long, a broker with a damaged file is replaced.
const DAMAGED_LIMIT: Duration = Duration::from_secs(5);

/// What this machine lacks for a fault, if anything.
pub(crate) fn lacks(lab: &Lab, action: Action) -> Option<&'static str> {
    match action {
        Action::Move | Action::Mute | Action::Degrade(_) if !lab.network.has_packets() => {
            Some("network namespaces, which require root")
        }
        Action::FillDisk | Action::StallDisk if !lab.disks.iter().all(|disk| disk.is_real()) => {
            Some("root, loop devices and `mkfs.ext4`")
        }
        Action::Overload if !CpuCap::is_available() => Some(CpuCap::NEEDS),
        _ => None,
    }
}

/// Returns when the fault has been healed. If it cannot be injected, records the cause and aborts the run.
pub(crate) async fn inject(run: &Run, action: Action, hit: Machines, from: Machines, lasts: Duration) {
    if matches!(action, Action::Restart | Action::Upgrade) {
        // Connectors with a leaver's session go first, so that its revocation meets their handover.
        let mut order = Vec::from_iter(hit);
        order.sort_by_cached_key(|machine| {
            let observed = run.observed.lock();
            !observed
                .sessions
                .iter()
                .any(|it| it.is_leaver && it.connector == Some(*machine) && it.at_laptop.ending.is_none())
        });
        for machine in order {
            let _alone = run.faulty[machine].lock().await;
            record(run, action, [machine].into(), Machines::new(), restart(&run.lab, machine, action)).await;
            run.aborted.run_until_cancelled(sleep(RESTART_PAUSE)).await;
        }
    } else if let Action::Disaster(kind) = action {
        record(run, action, hit, Machines::new(), Box::pin(disaster::inject(run, kind, lasts))).await;
    } else if action == Action::RotateCa {
        // It hits no machine, so it excuses no crash.
        record(run, action, Machines::new(), Machines::new(), Box::pin(rotation::inject(run, lasts))).await;
    } else if let Action::Apply(bytes) = action {
        record(run, action, Machines::new(), Machines::new(), bulk::apply(run, bytes)).await;
    } else if action.is_of_links() {
        // A machine that both lists name belongs to the shorter one, as in `block: brokers` with `from: leader`.
        let (hit, others) = match (from.is_subset(&hit), from == hit) {
            (_, true) => (hit, from),
            (true, false) => (&hit - &from, from),
            (false, false) => (hit.clone(), &from - &hit),
        };
        record(run, action, hit.clone(), others.clone(), on_links(&run.lab, action, &hit, &others, lasts)).await;
    } else {
        // A machine has one fault at a time.
        let mut alone = Vec::new();
        for machine in &hit {
            alone.push(run.faulty[*machine].lock().await);
        }
        let all = async {
            // If it fails on one machine, the others must still be healed.
            let proofs = join_all(hit.iter().map(|machine| on_machine(run, action, *machine, lasts))).await;
            proofs
                .into_iter()
                .reduce(|first, next| first.and_then(|proof| next.and(Ok(proof))))
                .context("no machine")?
        };
        record(run, action, hit.clone(), Machines::new(), all).await;
    }
}

async fn record(
    run: &Run,
    action: Action,
    hit: Machines,
    from: Machines,
    fault: impl Future<Output = anyhow::Result<String>>,
) {
    if run.aborted.is_cancelled() {
        return;
    }
    // A connector's restart is over in less than a second.
    let is_brief = action == Action::Restart && hit.is_subset(&run.lab.deployment.of_kind(Kind::Connector));
    let injected = Injected {
        action,
        hit,
        from,
        begin_ms: run.now_ms(),
        end_ms: u64::MAX,
        proof: Err("the process did not exit".to_owned()),
    };
    say(&describe(&run.lab.deployment, &injected));
    let index = {
        let faults = &mut run.observed.lock().faults;
        faults.push(injected);
        faults.len() - 1
    };
    let revoke = async {
        sleep(if is_brief { Duration::ZERO } else { Duration::from_secs(1) }).await;
        // Disasters and overloads choose their own moment.
        if !action.is_disaster() && action != Action::Overload {
            run.revoke_during_fault();
        }
    };
    let ended = async {
        let proof = fault.await.map_err(|error| format!("{error:#}"));
        if proof.is_err() {
            run.aborted.cancel();
        }
        let injected = &mut run.observed.lock().faults[index];
        (injected.proof, injected.end_ms) = (proof, run.now_ms());
    };
    tokio::join!(revoke, ended);
}

fn rule(action: Action, hit: &Machines, others: &Machines) -> Arc<Rule> {
    let forth = hit.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)));
    let is_one_way =
        matches!(action, Action::Block | Action::Mute | Action::Degrade(Degradation { is_one_way: true, .. }));
    let back = forth.clone().map(|(one, other)| (other, one)).filter(|_| !is_one_way);
    let degradation = match action {
        Action::Degrade(degradation) => degradation,
        _ => Degradation { loss_percent: 100, ..Degradation::default() },
    };
    Arc::new(Rule::new(forth.chain(back).collect(), action == Action::Block, degradation))
}

async fn on_links(
    lab: &Lab,
    action: Action,
    hit: &Machines,
    others: &Machines,
    lasts: Duration,
) -> anyhow::Result<String> {
    let rule = rule(action, hit, others);
    let period = if let Action::Cut(Some(every)) = action { every } else { Duration::MAX };
    let switch = async {
        for is_in_force in [true, false].into_iter().cycle() {
            lab.network.set(&rule, is_in_force);
            sleep(period).await;
        }
    };
    // It never ends by itself.
    let _ = timeout(lasts, switch).await;
    lab.network.set(&rule, false);
    match (rule.hits.load(Ordering::Relaxed), rule.busiest_bytes()) {
        (0, _) => bail!("no traffic between these machines was affected"),
        (hits, Some(bytes)) => {
            Ok(format!("{hits} packets were affected, and the busiest link carried {} KB one way", bytes / 1_000))
        }
        (hits, None) if lab.network.has_packets() => Ok(format!("{hits} packets were affected")),
        _ => Ok("proxies stalled open connections".to_owned()),
    }
}

async fn on_machine(run: &Run, action: Action, machine: usize, lasts: Duration) -> anyhow::Result<String> {
    let lab = &run.lab;
    let (service, disk) = (&lab.services[machine], lab.disks.get(machine));
    let proof = match (action, disk) {
        (Action::Kill, _) => {
            stop(lab, machine).await?;
            sleep(lasts).await;
            start(lab, machine).await?;
            "the process was killed".to_owned()
        }
        (Action::PowerOff, _) => {
            let rule = rule(Action::Cut(None), &[machine].into(), &lab.deployment.with(|_| true));
            lab.network.set(&rule, true);
            if let Some(disk) = disk {
                // It must not react to the errors of a disk that is gone.
                service.lock().await.processes[0].stop()?;
                disk.power_off()?;
            }
            stop(lab, machine).await?;
            sleep(lasts).await;
            if let Some(disk) = disk {
                disk.power_on().await?;
            }
            lab.network.set(&rule, false);
            start(lab, machine).await?;
            let lost = if disk.is_some_and(|disk| disk.is_real()) { ", and its disk lost unsynced writes" } else { "" };
            format!("the machine stopped without closing its connections{lost}")
        }
        (Action::Freeze, _) => {
            service.lock().await.processes[0].stop()?;
            sleep(lasts).await;
            let process = &mut service.lock().await.processes[0];
            let status =
                std::fs::read_to_string(format!("/proc/{}/status", process.id().context("the process has exited")?))?;
            process.cont()?;
            ensure!(status.contains("(stopped)"), "the process was not stopped");
            "the kernel reported the process as stopped".to_owned()
        }
        (Action::FreezeApp | Action::DegradeApp(_), _) => run.applications.inject(machine, action, lasts).await?,
        (Action::Overload, _) => Box::pin(overload::inject(run, machine, lasts)).await?,
        (Action::Move, _) => {
            let address = lab.network.move_away(machine)?;
            sleep(lasts).await;
            format!("its only address became {address}")
        }
        (Action::FillDisk, Some(disk)) => {
            disk.fill()?;
            sleep(lasts).await;
            disk.free()?;
            "a write failed for lack of space".to_owned()
        }
        (Action::StallDisk, Some(disk)) => {
            let (stalled, ()) = tokio::join!(disk.stall(), sleep(lasts));
            disk.resume().await.and(stalled)?;
            "a write blocked".to_owned()
        }
        (Action::SlowDisk(delay), Some(disk)) => {
            format!("{} of the broker's syncs were delayed", lab.syncs.slow_down(&disk.data(), delay, lasts).await?)
        }
        (Action::Destroy, Some(_)) => {
            stop(lab, machine).await?;
            watch::journal(run, machine);
            sleep(lasts).await;
            lab.replace(machine).await.context("cannot replace the broker")?;
            "its data was deleted, and it joined as a new broker".to_owned()
        }
        (Action::Corrupt(part), Some(disk)) => {
            stop(lab, machine).await?;
            watch::journal(run, machine);
            let damage = disk.corrupt(part)?;
            start(lab, machine).await?;
            sleep(lasts).await;
            if lab.becomes_ready(machine, DAMAGED_LIMIT).await {
                return Ok(format!("{damage}; the broker kept working"));
            }
            lab.replace(machine).await.context("cannot replace the broker")?;
            format!("{damage}; the broker refused to start, and was replaced")
        }
        _ => bail!("`{}` does not work on `{}`", action.key(), lab.deployment.name(machine)),
    };
    Ok(proof)
}

async fn stop(lab: &Lab, machine: usize) -> anyhow::Result<()> {
    if machine == lab.deployment.receiver() {
        lab.receiver.lock().await.stop().await;
        return Ok(());
    }
    let mut service = lab.services[machine].lock().await;
    ensure!(service.processes[0].is_running(), "the process was not running");
    service.kill().await
}

async fn start(lab: &Lab, machine: usize) -> anyhow::Result<()> {
    if machine == lab.deployment.receiver() {
        let listener = lab.network.listen(machine, lab.network.address(machine, port::RECEIVER))?;
        lab.receiver.lock().await.listen(listener);
    }
    lab.services[machine].lock().await.start()
}

async fn restart(lab: &Lab, machine: usize, action: Action) -> anyhow::Result<String> {
    let service = &lab.services[machine];
    let proof = if action == Action::Upgrade {
        let released = lab.cli.of_program(service.lock().await.released.as_deref());
        // Different builds can report the same version.
        format!(
            "{} was replaced by {}",
            released.ok(&["--version"]).await?.trim(),
            lab.cli.ok(&["--version"]).await?.trim()
        )
    } else {
        "the process was restarted".to_owned()
    };
    {
        let mut service = service.lock().await;
        service.is_wanted = false;
        let signal = if service.hands_over() { Signal::USR2 } else { Signal::TERM };
        service.processes[0].signal(signal)?;
    }
    let ended = async {
        while service.lock().await.processes[0].is_running() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(RESTART_LIMIT, ended).await.context("the process did not stop")?;
    if action == Action::Upgrade {
        service.lock().await.released = None;
    }
    start(lab, machine).await?;
    let is_ready =
        lab.deployment.machines[machine].kind != Kind::Broker || lab.becomes_ready(machine, RESTART_LIMIT).await;
    // After a plain restart, the judges say so.
    if !is_ready && action == Action::Upgrade {
        bail!("this build did not become ready:\n{}", service.lock().await.processes[0].last_words());
    }
    Ok(proof)
}
