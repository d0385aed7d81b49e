//! Follows a rollout, also while the brokers restart.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_api::updates::{NewRollout, RolloutState, UpdateGroupView, UpdateStatus};
use tokio::time::{Instant, sleep};

use super::{PATH, status};
use crate::api::{self, Client};
use crate::command::warn;
use crate::{NO, output};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than a lone broker takes to try a build and switch back.
const OUTAGE_MAX: Duration = Duration::from_secs(600);
/// Longer than a server waits for its next attempt. The cause is then something like a broker that is down.
const STALL_MAX: Duration = Duration::from_secs(900);
/// Machines that the final report lists.
const REMAINING_MAX: usize = 20;

/// Why there is nothing more to follow, mildest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Done,
    Scheduled,
    Stopped,
    Failed,
}

pub(super) async fn follow(client: &Client, rollout: &NewRollout) -> anyhow::Result<ExitCode> {
    let mut printed = BTreeMap::<String, String>::new();
    let mut last_progress = Instant::now();
    loop {
        let mut status = poll(client, &rollout.groups).await?;
        let is_first = printed.is_empty();
        // Groups that are created later have no target.
        status.groups.retain(|group| is_first || printed.contains_key(&group.name));
        for group in &status.groups {
            let line = format!("{} ({} of {}) {}", group.name, group.current, group.machines, group.summary());
            let has_changed = printed.get(&group.name) != Some(&line);
            if has_changed && group.machines > 0 {
                output::line(output::clean(&line))?;
            }
            if has_changed || group.is(RolloutState::Updating) {
                last_progress = Instant::now();
            }
            printed.insert(group.name.clone(), line);
        }
        let stalled = (last_progress.elapsed() > STALL_MAX).then_some(Outcome::Stopped);
        if let Some(outcome) = outcome(&status.groups, &rollout.version).or(stalled) {
            return report(&status, outcome, &rollout.version);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll(client: &Client, groups: &[String]) -> anyhow::Result<UpdateStatus> {
    let deadline = Instant::now() + OUTAGE_MAX;
    let mut has_warned = false;
    loop {
        match client.read::<UpdateStatus>(PATH, &status::query(groups, REMAINING_MAX)).await {
            Err(api::Error::Unreachable(_) | api::Error::Answer(..)) if Instant::now() < deadline => {
                if !std::mem::replace(&mut has_warned, true) {
                    warn("waiting for a broker to respond");
                }
                sleep(POLL_INTERVAL).await;
            }
            result => return result.context("cannot follow the rollout; check it with `selvedge update`"),
        }
    }
}

/// `None` while any group makes progress.
fn outcome(groups: &[UpdateGroupView], version: &str) -> Option<Outcome> {
    groups.iter().filter(|group| group.machines > 0).try_fold(Outcome::Done, |worst, group| {
        let outcome = match group.state.known() {
            _ if group.target.as_deref() != Some(version) => Outcome::Stopped,
            Some(RolloutState::Updating | RolloutState::Waiting) | None => return None,
            Some(RolloutState::Done) => Outcome::Done,
            Some(RolloutState::Scheduled) => Outcome::Scheduled,
            Some(RolloutState::Off | RolloutState::Paused | RolloutState::Blocked) => Outcome::Stopped,
            Some(RolloutState::Failed) => Outcome::Failed,
        };
        Some(worst.max(outcome))
    })
}

fn report(status: &UpdateStatus, outcome: Outcome, version: &str) -> anyhow::Result<ExitCode> {
    output::result("groups", &status.groups);
    if !status.machines.is_empty() {
        output::line("\nnot updated:")?;
        status::print_machines(&status.machines)?;
        if status.next.is_some() {
            output::line("and more: see `selvedge update --outdated`")?;
        }
        output::line("")?;
    }
    let current: usize = status.groups.iter().map(|group| group.current).sum();
    let machines: usize = status.groups.iter().map(|group| group.machines).sum();
    match outcome {
        Outcome::Done => output::line(format_args!("machines on {version}: {current} of {machines}"))?,
        Outcome::Scheduled => output::line("the rollout continues later; `selvedge update` shows the progress")?,
        Outcome::Stopped => output::line(format_args!("the update to {version} is incomplete: see `selvedge update`"))?,
        Outcome::Failed => status::print_failure_advice(&status.groups)?,
    }
    Ok(if outcome <= Outcome::Scheduled { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn groups(states: &str) -> Vec<UpdateGroupView> {
        let group = |state: &str| {
            json!({
                "name": "g", "target": "2.0.0", "state": state, "machines": 1, "current": 0,
                "canaries": [], "canary_count": 0, "soak_s": 0,
            })
        };
        serde_json::from_value(states.split(' ').map(group).collect()).unwrap()
    }

    #[test]
    fn following_an_update_ends_when_no_group_makes_progress() {
        for (states, expected) in [
            ("done done", Some(Outcome::Done)),
            ("done waiting", None),
            ("failed updating", None),
            ("done added_in_a_later_release", None),
            ("done scheduled", Some(Outcome::Scheduled)),
            ("blocked scheduled", Some(Outcome::Stopped)),
            ("paused failed done", Some(Outcome::Failed)),
        ] {
            assert_eq!(outcome(&groups(states), "2.0.0"), expected, "{states}");
        }
        assert_eq!(outcome(&groups("updating"), "1.0.0"), Some(Outcome::Stopped), "the target was replaced");
    }
}
