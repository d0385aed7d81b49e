//! Brokers whose clocks, disks and randomness belong to the test.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_cluster::{Blocking, Clock, Cluster, Enforcer, LogLimits, NothingToEnforce, Options, Preset};
use selvedge_storage::DataDir;
use selvedge_storage::engine::mem::Disk;
use selvedge_storage::log::Driver;
use tempfile::TempDir;
use tokio::runtime::{Builder, RngSeed};
use tokio::time::Instant;

pub use crate::common::*;
use crate::monotonic;
use crate::network::Network;

/// Duration of a write to the log. Time passes only while all tasks wait, so this also paces continuous writers.
const SYNC_TIME: Duration = Duration::from_millis(20);
/// A test that runs for longer than this hangs.
const TEST_TIME_MAX: Duration = Duration::from_secs(600);
/// The wall clock at boot.
const BOOT_WALL_MS: u64 = 1_800_000_000_000;
/// Time since boot when a test begins.
const UPTIME_MS: u64 = 3_600_000;

/// Runs a test in virtual time, with a fixed seed for the runtime's choices.
pub fn simulate(test: impl Future<Output = ()>) {
    init_logging();
    let _stopped = monotonic::Stopped::now();
    let seed = RngSeed::from_bytes(b"selvedge");
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).rng_seed(seed).build().unwrap();
    runtime.block_on(async { tokio::time::timeout(TEST_TIME_MAX, test).await.expect("the test ends") });
}

pub struct Setup {
    pub cluster_id: [u8; 16],
    pub preset: Preset,
    pub log_limits: LogLimits,
    pub enforcer: Arc<dyn Enforcer>,
    pub rules: Arc<dyn selvedge_cluster::Rules>,
    pub network: Network,
    pub clock: Arc<VirtualClock>,
    /// Where the brokers started from now on look for others that have moved.
    pub look_at: Vec<String>,
    pub disks: RefCell<BTreeMap<u64, Disks>>,
}

/// The disks that outlive a broker.
#[derive(Clone)]
pub struct Disks {
    pub log: Disk,
    pub state: Disk,
    sync_time: Arc<Mutex<Duration>>,
}

impl Setup {
    pub fn new() -> Self {
        Self {
            cluster_id: CLUSTER_ID,
            preset: Preset::Test,
            log_limits: LogLimits::default(),
            enforcer: Arc::new(NothingToEnforce),
            rules: Arc::new(crate::common::padded::Padded),
            network: Network::default(),
            clock: Arc::new(VirtualClock {
                begun: Instant::now(),
                ahead_ms: AtomicU64::new(UPTIME_MS),
                cpu: Mutex::default(),
            }),
            look_at: Vec::new(),
            disks: RefCell::default(),
        }
    }

    /// Starts a new broker.
    pub async fn start(&self, dir: TempDir) -> Broker {
        self.start_at(dir, format!("192.0.2.{}:7000", self.next_node())).await
    }

    /// Starts a broker at an address, on everything that it wrote before.
    pub async fn start_at(&self, dir: TempDir, address: String) -> Broker {
        let data = retry(|| DataDir::open_as(dir.path(), || self.next_node())).await;
        let node = data.node_id();
        let Disks { log, state, sync_time } = self.disks(node);
        let options = Options {
            seed: Some((node << 32) | data.boot()),
            dir: Arc::new(data),
            cluster_id: self.cluster_id,
            preset: self.preset,
            transport: self.network.attach(node, &address),
            clock: self.clock.clone(),
            rules: self.rules.clone(),
            is_on_trial: false,
            blocking: Blocking::Inline(Arc::new(move |driver| {
                drop(tokio::spawn(write_log(driver, sync_time.clone())))
            })),
            enforcer: self.enforcer.clone(),
            seeds: BTreeMap::new(),
            look_at: self.look_at.clone(),
            dial: None,
            services: None,
            log_limits: self.log_limits,
            runtime: None,
        };
        let log = Arc::new(retry(|| log.open()).await);
        let state = Arc::new(retry(|| state.open()).await);
        let cluster = Cluster::start_on(options, log, state).await.unwrap();
        Broker { cluster, address, node, dir }
    }

    pub fn disks(&self, node: u64) -> Disks {
        let empty = || Disks { log: Disk::new(), state: Disk::new(), sync_time: Arc::new(Mutex::new(SYNC_TIME)) };
        self.disks.borrow_mut().entry(node).or_insert_with(empty).clone()
    }

    /// Sets the duration of a broker's next writes to its log.
    pub fn set_sync_time(&self, node: u64, time: Duration) {
        *self.disks(node).sync_time.lock() = time;
    }

    /// Lower node IDs are left for brokers that tests only enrol.
    fn next_node(&self) -> u64 {
        101 + self.disks.borrow().len() as u64
    }
}

async fn write_log(driver: Driver, sync_time: Arc<Mutex<Duration>>) {
    while driver.wanted().await {
        let time = *sync_time.lock();
        tokio::time::sleep(time).await;
        driver.write_waiting();
    }
    driver.write_waiting();
}

impl Broker {
    /// Stops it at once, and restarts it on its existing data.
    pub async fn restart(self, setup: &Setup) -> Broker {
        let Broker { cluster, address, dir, .. } = self;
        cluster.stop().await;
        drop(cluster);
        setup.start_at(dir, address).await
    }
}

/// Clocks that follow the runtime's virtual time.
pub struct VirtualClock {
    begun: Instant,
    ahead_ms: AtomicU64,
    /// The CPU time used so far, and between two readings.
    cpu: Mutex<(Duration, Duration)>,
}

impl VirtualClock {
    pub fn set_cpu_per_reading(&self, time: Duration) {
        self.cpu.lock().1 = time;
    }

    /// Moves both clocks forward at once, without firing any timer.
    pub fn advance(&self, by_ms: u64) {
        self.ahead_ms.fetch_add(by_ms, Ordering::Relaxed);
    }
}

impl Clock for VirtualClock {
    fn thread_cpu_time(&self) -> Duration {
        let (used, step) = &mut *self.cpu.lock();
        *used += *step;
        *used
    }

    fn wall_ms(&self) -> u64 {
        BOOT_WALL_MS + self.boottime_ms()
    }

    fn boottime_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64 + self.ahead_ms.load(Ordering::Relaxed)
    }
}
