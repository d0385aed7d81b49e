//! How the leader sets cluster time: by the median of the voters' clocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use selvedge_domain::{Actor, Body, Command};
use selvedge_proto::peer as wire;
use tokio::time::Instant;
use tonic::Request;

use crate::core::Core;
use crate::membership;
use crate::metrics::CLOCK_OFFSET_MS;
use crate::peers::dial::Purpose;

/// With nothing else to write, a tick advances cluster time at this interval.
pub const TICK_INTERVAL_MS: u64 = 10_000;
/// A leader whose clock is further than this from the median does not stamp entries.
pub const CLOCK_OFFSET_MS_MAX: u64 = 30_000;
/// Largest forward step of cluster time within one boot.
pub const TIME_STEP_MS_MAX: u64 = 3_600_000;
const CLOCKS_INTERVAL: Duration = Duration::from_secs(2);
const CLOCKS_TIMEOUT: Duration = Duration::from_secs(1);
/// Older measurements of another clock do not count.
const CLOCK_AGE_MS_MAX: u64 = 30_000;

/// The time of the entry after one of `last_ms`; `None` if this broker's clock must not set it.
pub(crate) fn stamp(core: &Core, last_ms: u64) -> Option<u64> {
    let boottime_ms = core.clock.boottime_ms();
    let own_ms = difference(core.clock.wall_ms(), boottime_ms);
    let now_ms = core.published.now_ms();
    let median = core.clocks.lock().median(core.node, own_ms, &core.voters(), boottime_ms);
    let time_ms = match median {
        Some(median_ms) => {
            let offset_ms = median_ms.saturating_sub(own_ms);
            ::metrics::gauge!(CLOCK_OFFSET_MS).set(offset_ms as f64);
            if offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX {
                return None;
            }
            boottime_ms.saturating_add_signed(median_ms)
        }
        // Too few other clocks were read since this broker leads, and its own alone does not move time.
        None if core.published.time().is_of_this_boot() => now_ms,
        None => last_ms,
    };
    let time_ms = if core.published.time().is_of_this_boot() && time_ms > now_ms + TIME_STEP_MS_MAX {
        tracing::warn!(step_ms = time_ms - now_ms, "the voters' clocks stepped forward; cluster time does not follow");
        now_ms
    } else {
        time_ms
    };
    Some(time_ms.max(last_ms))
}

pub(crate) async fn hand_over(core: &Core) {
    tracing::warn!("this leader's wall clock is more than 30 s from the voters' median; transferring leadership");
    let boottime_ms = core.clock.boottime_ms();
    let own_ms = difference(core.clock.wall_ms(), boottime_ms);
    let right = core.clocks.lock().right(core.node, own_ms, &core.voters(), boottime_ms);
    let to = membership::most_of_the_log(core, &right);
    if let Err(error) = membership::transfer(core, to).await {
        tracing::warn!(%error, "cannot transfer leadership");
    }
}

/// The median of the voters' clocks, in milliseconds; `None` while fewer than a majority are known.
pub(crate) fn median_ms(core: &Core) -> Option<u64> {
    let boottime_ms = core.clock.boottime_ms();
    let own_ms = difference(core.clock.wall_ms(), boottime_ms);
    let median = core.clocks.lock().median(core.node, own_ms, &core.voters(), boottime_ms);
    median.map(|median_ms| boottime_ms.saturating_add_signed(median_ms))
}

/// A wall clock minus this machine's boot clock, milliseconds.
fn difference(wall_ms: u64, boottime_ms: u64) -> i64 {
    i64::try_from(i128::from(wall_ms) - i128::from(boottime_ms)).unwrap_or(i64::MAX)
}

/// Other voters' wall clocks minus this machine's boot clock: a step of its own wall clock does not affect them.
#[derive(Default)]
pub(crate) struct PeerClocks {
    /// Difference, and when it was measured by this machine's boot clock.
    offsets: BTreeMap<u64, (i64, u64)>,
}

impl PeerClocks {
    fn offset(&self, voter: u64, now_ms: u64) -> Option<i64> {
        let (offset_ms, at_ms) = self.offsets.get(&voter)?;
        (now_ms < at_ms + CLOCK_AGE_MS_MAX).then_some(*offset_ms)
    }

    /// Other voters whose clocks are close enough to the median to set the time.
    fn right(&self, own: u64, own_ms: i64, voters: &[u64], now_ms: u64) -> Vec<u64> {
        let Some(median_ms) = self.median(own, own_ms, voters, now_ms) else { return Vec::new() };
        let is_right = |offset_ms: i64| offset_ms.abs_diff(median_ms) <= CLOCK_OFFSET_MS_MAX;
        let others = voters.iter().copied().filter(|voter| *voter != own);
        others.filter(|voter| self.offset(*voter, now_ms).is_some_and(is_right)).collect()
    }

    /// The median of the voters' clocks, including this one's; `None` if fewer than a majority are known.
    fn median(&self, own: u64, own_ms: i64, voters: &[u64], now_ms: u64) -> Option<i64> {
        let offset = |voter: &u64| if *voter == own { Some(own_ms) } else { self.offset(*voter, now_ms) };
        let mut offsets: Vec<i64> = voters.iter().filter_map(offset).collect();
        if offsets.len() <= voters.len() / 2 {
            return None;
        }
        offsets.sort_unstable();
        offsets.get((offsets.len() - 1) / 2).copied()
    }
}

/// Reads the other voters' clocks while this broker leads, and advances time when nothing else does.
pub(crate) async fn keep_time(core: Arc<Core>) {
    let (mut last_time_ms, mut moved_ms) = (0, core.clock.boottime_ms());
    let mut read = None::<Instant>;
    while core.pause(Duration::from_millis(200)).await.is_ok() {
        if !core.leads() {
            read = None;
            continue;
        }
        if read.is_none_or(|at| at.elapsed() >= CLOCKS_INTERVAL) {
            read = Some(Instant::now());
            for voter in core.voters().into_iter().filter(|voter| *voter != core.node) {
                core.tasks.spawn(read_clock(core.clone(), voter));
            }
        }
        let (time_ms, now_ms) = (core.published.state().time_ms(), core.clock.boottime_ms());
        if time_ms != last_time_ms {
            (last_time_ms, moved_ms) = (time_ms, now_ms);
        } else if now_ms >= moved_ms + TICK_INTERVAL_MS && core.published.state().cluster().is_some() {
            moved_ms = now_ms;
            let command = Command::new(Actor::BROKER, core.node, None, Body::Tick(()));
            let core = core.clone();
            core.tasks.clone().spawn(async move {
                let answer = core.enqueue(command, None, 0).await;
                tracing::trace!(?answer, "tick");
            });
        }
    }
}

async fn read_clock(core: Arc<Core>, voter: u64) {
    let mut request = Request::new(wire::ClockRequest {});
    request.set_timeout(CLOCKS_TIMEOUT);
    let begun_ms = core.clock.boottime_ms();
    let mut client = core.peer_client(voter, Purpose::Control);
    let Ok(Ok(reply)) = tokio::time::timeout(CLOCKS_TIMEOUT, client.clock(request)).await else { return };
    let now_ms = core.clock.boottime_ms();
    let offset_ms = difference(reply.into_inner().wall_ms, begun_ms + (now_ms - begun_ms) / 2);
    core.clocks.lock().offsets.insert(voter, (offset_ms, now_ms));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_clock_that_jumps_does_not_move_the_median() {
        let mut clocks = PeerClocks::default();
        clocks.offsets.insert(2, (3_600_000, 1_000));
        clocks.offsets.insert(3, (-4, 1_000));
        let median = |clocks: &PeerClocks, own_ms| clocks.median(1, own_ms, &[1, 2, 3], 1_100);
        assert_eq!(median(&clocks, 0), Some(0));
        assert_eq!(clocks.median(1, 0, &[1, 2, 3], 1_000 + CLOCK_AGE_MS_MAX), None, "old readings do not count");
        clocks.offsets.insert(2, (7, 1_000));
        assert_eq!(median(&clocks, 3_600_000), Some(7), "the leader's own clock, which steps between two readings");
        assert_eq!(clocks.median(1, 5, &[1], 0), Some(5));
        // A voter that is as wrong in the other direction does not lead next.
        clocks.offsets.insert(2, (-3_600_000, 1_000));
        assert_eq!(clocks.right(1, 3_600_000, &[1, 2, 3], 1_100), [3]);
    }
}
