//! Greedy users, quiet users and leavers. Each kind has a process of its own, so that none delays another's client.

use std::ops::Range;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_benches::load::crowd::{Application, Process};
use selvedge_benches::load::generator::{Order, Share, now_ms};
use selvedge_benches::load::offer::{Offered, Stage, sleep_until_ms};
use selvedge_benches::load::organisation::{Organisation, Size};
use selvedge_benches::machine::p99;

const GREEDY: Range<usize> = 0..10;
const QUIET: Range<usize> = 10..110;
const LEAVERS: Range<usize> = 110..310;
pub const SIZE: Size =
    Size { users: LEAVERS.end, policies: 300, segments: 30, clients: LEAVERS.end, connectors: 4, agents: 0 };
/// In overload, this is a third of the capacity.
const QUIET_SHARE: f64 = 1.0 / 9.0;
/// All leavers take a minute.
const REVOKE_INTERVAL_MS: f64 = 295.0;
/// How long a leaver sends frames before being disabled.
const SENDING: Duration = Duration::from_millis(50);

/// Everybody has one idle session.
pub struct Users {
    pub callers: Callers,
    pub leavers: Leavers,
    connectors: Process,
}

/// The users who open new sessions.
pub struct Callers {
    greedy: Process,
    quiet: Process,
    quiet_share: f64,
}

pub struct Leavers {
    process: Process,
    application: Application,
    /// Sessions that had ended before their user was disabled.
    lost: f64,
}

pub struct Revocations {
    /// From a SCIM request to its response.
    pub response_p99_ms: f64,
    /// From that response to the user's last frame.
    pub cut_p99_ms: f64,
}

impl Users {
    pub async fn start(organisation: &Organisation, application: &Application, is_even: bool) -> anyhow::Result<Self> {
        let share = Share {
            size: SIZE,
            states: organisation.states(),
            port: application.port,
            connectors: 0..0,
            clients: 0..0,
        };
        let connectors = Process::start(Share { connectors: 0..SIZE.connectors, ..share.clone() }).await?;
        let (greedy, quiet, process) =
            tokio::try_join!(attach(&share, GREEDY), attach(&share, QUIET), attach(&share, LEAVERS))?;
        let quiet_share = if is_even { QUIET.len() as f64 / QUIET.end as f64 } else { QUIET_SHARE };
        let leavers = Leavers { process, application: application.clone(), lost: 0.0 };
        Ok(Self { callers: Callers { greedy, quiet, quiet_share }, leavers, connectors })
    }

    /// Counts the idle sessions that no longer work.
    pub async fn sessions_lost(&mut self) -> anyhow::Result<f64> {
        let mut lost = self.leavers.lost;
        for process in self.processes() {
            lost += process.ask(&Order::Lost).await?.iter().sum::<f64>();
        }
        Ok(lost)
    }

    pub fn processes(&mut self) -> [&mut Process; 4] {
        [&mut self.callers.greedy, &mut self.callers.quiet, &mut self.leavers.process, &mut self.connectors]
    }
}

impl Callers {
    /// Returns the sessions of the greedy users, and those of the quiet ones.
    pub async fn offer(&mut self, stages: &[Stage]) -> anyhow::Result<(Vec<Offered>, Vec<Offered>)> {
        let order =
            |share: f64| Order::Offer(stages.iter().map(|it| Stage { rate: share * it.rate, ..it.clone() }).collect());
        let [greedy, quiet] = [1.0 - self.quiet_share, self.quiet_share].map(order);
        tokio::try_join!(self.greedy.ask_for(&greedy), self.quiet.ask_for(&quiet))
    }
}

impl Leavers {
    /// Disables one user after another for as long as a stage lasts, by turns at `broker` and at a follower.
    pub async fn revoke(
        &mut self,
        organisation: &Organisation,
        broker: usize,
        stage: &Stage,
    ) -> anyhow::Result<Revocations> {
        let mut answered = Vec::new();
        let mut responses = Vec::new();
        for (client, user) in LEAVERS.enumerate() {
            sleep_until_ms(stage.during_ms.start + client as f64 * REVOKE_INTERVAL_MS).await;
            if now_ms() >= stage.during_ms.end {
                break;
            }
            if self.process.ask(&Order::SendOnHeld { client }).await?.is_empty() {
                self.lost += 1.0;
                continue;
            }
            tokio::time::sleep(SENDING).await;
            let asked_ms = now_ms();
            organisation
                .patch(broker + client % 2, user, "active", false.into())
                .await
                .context("a revocation has failed")?;
            responses.push(now_ms() - asked_ms);
            answered.push((user, now_ms()));
        }
        println!("{} revocations", responses.len());
        let mut times = Vec::new();
        for ((user, answered_ms), last_ms) in answered.into_iter().zip(self.process.ask(&Order::LastFrames).await?) {
            let last_ms = self.application.last_ms(user).context("the application has seen no frame")?.max(last_ms);
            times.push((last_ms - answered_ms).max(0.0));
        }
        Ok(Revocations { response_p99_ms: p99(&responses), cut_p99_ms: p99(&times) })
    }
}

async fn attach(share: &Share, clients: Range<usize>) -> anyhow::Result<Process> {
    let hold = Order::Hold { clients: 0..clients.len(), each: 1 };
    let mut process = Process::start(Share { clients, ..share.clone() }).await?;
    process.ask(&hold).await?;
    Ok(process)
}
