//! Keeps the connections to other brokers open, measures them, and notices when a leader has lost its majority.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_proto::peer as wire;
use tokio::time::Instant;

use crate::core::Core;
use crate::peers::detour;
use crate::peers::dial::Purpose;
use crate::peers::links::{PeerLink, Way};
use crate::peers::watched::SILENCE_MAX;

const PING_INTERVAL: Duration = Duration::from_secs(1);
const STALL_MIN: Duration = Duration::from_secs(2);

/// Keeps Raft's connections to the other voters open, also between two followers: after the leader dies, an election
/// takes less time than connecting. Looks for a detour to any that does not answer, and as leader to learners too.
pub(crate) async fn keep_connected(core: Arc<Core>) {
    // A ping on the log's connection waits behind entries, so there is only one at a time.
    let waiting = Arc::new(Mutex::new(BTreeSet::new()));
    while core.next_round(PING_INTERVAL).await {
        let voters = core.voters();
        let leads = core.leads();
        let is_needed = |peer: &u64| leads || voters.contains(peer) || core.dialer.detours().to(*peer).is_some();
        for peer in core.members().into_iter().filter(|peer| *peer != core.node && is_needed(peer)) {
            core.tasks.spawn(check_heartbeats(core.clone(), peer));
            if waiting.lock().insert(peer) {
                core.tasks.spawn(check_log(core.clone(), peer, waiting.clone()));
            }
        }
    }
}

async fn check_heartbeats(core: Arc<Core>, peer: u64) {
    let link = core.dialer.links().to(peer);
    let measure = async {
        let begun = Instant::now();
        if let Ok(Some(Ok(()))) = tokio::time::timeout(SILENCE_MAX, ping(&core, peer, Purpose::Raft)).await {
            link.note_round_trip(begun.elapsed());
            return true;
        }
        false
    };
    tokio::pin!(measure);
    match tokio::time::timeout(PING_INTERVAL, &mut measure).await {
        Ok(true) => {}
        // The link is long or busy, not broken.
        Err(_) if link.answered(PING_INTERVAL) => _ = measure.await,
        Ok(false) | Err(_) => detour::search(core.clone(), peer).await,
    }
}

/// A link that drops large packets passes heartbeats, but neither entries nor a new connection's certificates.
async fn check_log(core: Arc<Core>, peer: u64, waiting: Arc<Mutex<BTreeSet<u64>>>) {
    let begun = Instant::now();
    let answer = ping(&core, peer, Purpose::Log).await;
    waiting.lock().remove(&peer);
    let link = core.dialer.links().to(peer);
    match answer {
        Some(Ok(())) => link.note_log_answered(),
        // A broker that is stopped or restarting refuses at once; only a timeout takes this long.
        Some(Err(_)) if begun.elapsed() >= STALL_MIN && link.answered_on(Way::Direct, STALL_MIN) => {
            link.note_stall(begun);
            detour::search(core, peer).await;
        }
        _ => {}
    }
}

/// Returns `None` if this broker stops first.
async fn ping(core: &Core, peer: u64, purpose: Purpose) -> Option<Result<(), tonic::Status>> {
    let mut client = core.peer_client(peer, purpose);
    core.stop.run_until_cancelled(client.clock(wire::ClockRequest {})).await.map(|answer| answer.map(drop))
}

/// Updates [`crate::peers::links::Links::is_cut_off`]. Raft's own check counts from when a heartbeat was sent, and so would
/// silence a leader whose followers are merely far away.
pub(crate) fn check_majority(core: &Core) {
    let links = core.dialer.links();
    // By then a follower that hears nothing has begun an election.
    let within = Duration::from_millis(2 * core.preset.election_ms().1);
    // Heartbeats alone would renew every lease, while no revocation can be committed.
    let works = |link: Arc<PeerLink>| link.answered(within) && link.carries_log();
    let answers = |node: &&u64| **node == core.node || works(links.to(**node));
    let lacks_majority = |voters: &BTreeSet<u64>| voters.iter().filter(answers).count() * 2 <= voters.len();
    let membership = core.metrics().membership_config;
    links.set_cut_off(core.leads() && membership.membership().get_joint_config().iter().any(lacks_majority));
}
