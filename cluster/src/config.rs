//! Startup options of a broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;
use selvedge_domain::limits::LEASE_MS_MIN;
use selvedge_storage::DataDir;
use selvedge_storage::room::BALLAST_BYTES;
use serde::{Deserialize, Serialize};
use tonic::service::Routes;

use crate::blocking::Blocking;
use crate::lease::enforce::Enforcer;
use crate::peers::dial::DialOverride;
use crate::peers::transport::Transport;
use crate::time::clock::Clock;
use crate::writes::rules::Rules;

/// How far apart the brokers are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Preset {
    /// In one region.
    Lan,
    /// In several regions, with a round trip of up to 600 ms.
    #[default]
    Wan,
    /// Tests and demonstrations, on machines that are slow at times.
    Test,
    /// Like `Test`, with election timeouts that a starved machine does not reach: for tests that lose no leader.
    #[serde(rename = "test-slow")]
    TestSlow,
}

impl Preset {
    /// Heartbeat interval, milliseconds.
    pub fn heartbeat_ms(self) -> u64 {
        match self {
            Self::Lan => 50,
            Self::Wan => 250,
            Self::Test => 200,
            Self::TestSlow => 1_000,
        }
    }

    /// Shortest and longest election timeout, milliseconds.
    pub fn election_ms(self) -> (u64, u64) {
        match self {
            Self::Lan => (150, 300),
            Self::Wan => (600, 900),
            Self::Test => (500, 1_000),
            Self::TestSlow => (4_000, 5_000),
        }
    }

    /// Shortest freshness lease that may be set, milliseconds: long enough to outlast the election of another leader.
    pub fn lease_ms_min(self) -> u64 {
        match self {
            Self::Lan | Self::Wan => 4 * self.election_ms().1 + 1_500,
            // Tests cannot wait any longer for a lease to end; the price is that an election holds flows.
            Self::Test | Self::TestSlow => LEASE_MS_MIN,
        }
    }

    /// An event watcher that takes nothing for this long is disconnected.
    pub fn watch_stall(self) -> Duration {
        match self {
            Self::Lan | Self::Wan => Duration::from_secs(30),
            Self::Test | Self::TestSlow => Duration::from_secs(3),
        }
    }

    /// How long a removed broker that the others still count on waits for them to drop it.
    pub(crate) fn removed_wait(self) -> Duration {
        match self {
            Self::Lan | Self::Wan => Duration::from_secs(10),
            Self::Test | Self::TestSlow => Duration::from_secs(3),
        }
    }

    /// Bytes of ballast on each database disk.
    pub(crate) fn ballast_bytes(self) -> u64 {
        match self {
            Self::Lan | Self::Wan => BALLAST_BYTES,
            // Many brokers share one small disk.
            Self::Test | Self::TestSlow => 1 << 20,
        }
    }

    pub(crate) fn raft(self, cluster: &str) -> openraft::Config {
        let (election_timeout_min, election_timeout_max) = self.election_ms();
        openraft::Config {
            cluster_name: cluster.to_owned(),
            heartbeat_interval: self.heartbeat_ms(),
            // An append that was just answered replaces a periodic heartbeat. Reads still send their own.
            heartbeat_min_interval: Some(self.heartbeat_ms() / 2),
            election_timeout_min,
            election_timeout_max,
            install_snapshot_timeout: 10 * 60_000,
            max_payload_entries: 256,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        }
    }
}

/// When old log entries are purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// A snapshot is made when the log has grown by this many bytes.
    pub snapshot_bytes: u64,
    /// Entries kept from before the last snapshot, for followers that are slightly behind.
    pub keep_entries: u64,
    /// Upper limit on the bytes of such entries; if they are larger, fewer are kept.
    pub keep_bytes: u64,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { snapshot_bytes: 256 << 20, keep_entries: 100_000, keep_bytes: 256 << 20 }
    }
}

/// Startup options of a broker.
pub struct Options {
    /// The data directory; provides the node ID and the boot number, and stays locked.
    pub dir: Arc<DataDir>,
    /// The cluster's ID.
    pub cluster_id: [u8; 16],
    /// How far apart the brokers are.
    pub preset: Preset,
    /// Connects the brokers: [`crate::Tls`].
    pub transport: Arc<dyn Transport>,
    /// This machine's clocks.
    pub clock: Arc<dyn Clock>,
    /// Seed for election timeouts; random if there is none.
    pub seed: Option<u64>,
    /// Where blocking work runs: [`Blocking::Threads`].
    pub blocking: Blocking,
    /// Decides commands: [`crate::OwnRules`].
    pub rules: Arc<dyn Rules>,
    /// True while an update is tried, and the previous release must still be able to start on this directory.
    pub is_on_trial: bool,
    /// Re-evaluates sessions that a change affects.
    pub enforcer: Arc<dyn Enforcer>,
    /// Addresses of brokers that are not in the state yet.
    pub seeds: BTreeMap<u64, String>,
    /// `host:port` at which brokers may listen that are not found at their advertised addresses; a host can have several
    /// addresses.
    pub look_at: Vec<String>,
    /// Overrides the advertised address, for links that pass through a proxy.
    pub dial: Option<DialOverride>,
    /// Further services on the peer listener; [`crate::Caller::of`] identifies the caller.
    pub services: Option<Routes>,
    /// When old log entries are purged.
    pub log_limits: LogLimits,
    /// The runtime for Raft, its network and the lease; the caller's if there is none.
    pub runtime: Option<tokio::runtime::Handle>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_neither_purges_the_log_nor_leads_by_itself_after_a_restart() {
        for preset in [Preset::Lan, Preset::Wan, Preset::Test] {
            let raft = preset.raft("x");
            assert_eq!(
                raft.max_in_snapshot_log_to_keep,
                u64::MAX,
                "this crate purges, and only what the state has synced"
            );
            assert_eq!((raft.enable_leader_restore, raft.enable_pre_vote), (Some(false), Some(true)));
            assert!(raft.heartbeat_interval * 2 < raft.election_timeout_min);
        }
    }
}
