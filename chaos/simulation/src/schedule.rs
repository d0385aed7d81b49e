//! What goes wrong in a run, and when: drawn from the seed before the run starts.

use std::collections::BTreeSet;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use selvedge_storage::engine::mem::Fault;

use super::bottleneck::Limit;
use super::clock::{Now, SimClock};
use super::{Bug, SAFETY_MS};

/// Within 5 % of true time, as the lease assumes for every machine.
const RATE_PPM: std::ops::RangeInclusive<u64> = 950_000..=1_050_000;
const OFFSET_MS_MAX: i64 = 5_000;
/// Further off than a leader's clock may be.
const OFFSET_MS_FAR: i64 = 90_000;
const FAULTS: std::ops::Range<usize> = 5..12;
const SLOW_FAULTS: std::ops::Range<usize> = 1..4;
/// One-way latencies at which a round trip takes about as long as Raft's own lease on the leader lasts, 300 ms.
const DISTANT_MS: std::ops::Range<u64> = 90..220;
/// One seed in this many follows each script.
const SCRIPTED_EVERY: u64 = 50;

/// Fixed faults for three brokers, in place of random ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Script {
    DamagedFollower,
    HangingLeader,
    DistantLeader,
    ReturningLeader,
}

impl Script {
    /// The script that a run follows, if any.
    pub(super) fn of(seed: u64, bug: Bug) -> Option<Self> {
        match (bug, seed % SCRIPTED_EVERY) {
            (Bug::FollowersSkipWhatDiffers, _) | (Bug::None, 10) => Some(Self::DamagedFollower),
            (Bug::HangingLeaderStays, _) | (Bug::None, 20) => Some(Self::HangingLeader),
            (Bug::NoBarrierAfterRefusedWrite, _) | (Bug::None, 30) => Some(Self::DistantLeader),
            (Bug::HeadOutlivesLeadership, _) | (Bug::None, 40) => Some(Self::ReturningLeader),
            _ => None,
        }
    }

    pub(super) fn plan(self, rng: &mut StdRng) -> Vec<Planned> {
        // By then every broker has written its state.
        let at_ms = rng.random_range(1_200..2_000);
        match self {
            // With the third broker down, no majority can report that the damaged one differs.
            Self::DamagedFollower => vec![
                (at_ms, Trouble::Damage { down_ms: 400 }),
                (at_ms + 400, Trouble::Crash { whom: Target::Follower, loss: Loss::Process, down_ms: 8_000 }),
                (at_ms + 400, Trouble::Revoke { through: Target::Leader }),
            ],
            Self::HangingLeader => vec![(at_ms, Trouble::Hang), (at_ms, Trouble::Revoke { through: Target::Follower })],
            Self::DistantLeader => (0..3).map(|round| (at_ms + round * 3_500, distant(rng))).collect(),
            Self::ReturningLeader => (0..4).map(|round| (at_ms + round * 2_500, transfer_and_back(rng))).collect(),
        }
    }
}

/// A machine, by number or by its role when the fault occurs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Node(u64),
    Leader,
    /// The first one that runs, does not lead and is not damaged.
    Follower,
}

/// What a crash leaves on the disks.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    /// The process dies; everything that it wrote is kept.
    Process,
    /// Power is lost: this percentage of the unsynced writes is kept.
    Power(usize),
}

/// A fault, or a change by an administrator.
#[derive(Clone, Debug)]
pub(super) enum Trouble {
    Crash {
        whom: Target,
        loss: Loss,
        down_ms: u64,
    },
    CrashAll {
        loss: Loss,
        down_ms: u64,
    },
    /// Power is lost before one of the next writes, or the disk fails at it.
    Disk {
        whom: Target,
        log: bool,
        nth: u64,
        fault: Fault,
    },
    /// Nothing passes between these machines and the others.
    Split {
        side: BTreeSet<u64>,
        for_ms: u64,
    },
    Isolate {
        whom: Target,
        for_ms: u64,
    },
    /// Nothing passes from one machine to another; the opposite direction works.
    OneWay {
        from: u64,
        to: u64,
        for_ms: u64,
    },
    Deaf {
        whom: Target,
        for_ms: u64,
    },
    Slow {
        a: u64,
        b: u64,
        latency_ms: u64,
        for_ms: u64,
    },
    /// All links of the leader are long. Raft refuses writes whenever its own lease has lapsed, and accepts later ones.
    Distant {
        latency_ms: u64,
        for_ms: u64,
    },
    /// The link to one other machine, or to all.
    Limited {
        whom: Target,
        to: Option<u64>,
        limit: Limit,
        for_ms: u64,
    },
    /// The log's disk of one machine, or of all.
    SlowSyncs {
        whom: Option<Target>,
        sync_ms: u64,
        for_ms: u64,
    },
    WallClock {
        whom: u64,
        by_ms: i64,
    },
    /// The leader hands over, and may ask for the leadership back.
    Transfer {
        back_after_ms: Option<u64>,
    },
    /// A follower loses power, and restarts with a damaged state.
    Damage {
        down_ms: u64,
    },
    /// The leader never finishes deciding its next commands.
    Hang,
    /// An administrator deletes a user, and waits until that is enforced everywhere.
    Revoke {
        through: Target,
    },
    /// An administrator adds the next waiting machine.
    Add {
        voter: bool,
    },
    /// An administrator removes a voter for good.
    Remove {
        whom: Target,
    },
}

impl Trouble {
    /// The name under which it is counted.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Crash { loss: Loss::Process, .. } => "process killed",
            Self::Crash { .. } => "power lost",
            Self::CrashAll { .. } => "all down at once",
            Self::Disk { .. } => "disk failed",
            Self::Split { .. } => "two sides",
            Self::Isolate { .. } => "one isolated",
            Self::OneWay { .. } => "one way cut",
            Self::Deaf { .. } => "one deaf",
            Self::Slow { .. } => "slow link",
            Self::Limited { limit: Limit::BytesPerSecond(_), .. } => "thin link",
            Self::Limited { .. } => "large packets dropped",
            Self::SlowSyncs { .. } => "slow syncs",
            Self::WallClock { .. } => "wall clock stepped",
            Self::Distant { .. } => "distant leader",
            Self::Damage { .. } => "state damaged",
            Self::Hang => "leader hangs",
            Self::Transfer { .. } | Self::Revoke { .. } | Self::Add { .. } | Self::Remove { .. } => "change requested",
        }
    }
}

/// A fault and its time, in milliseconds after all brokers have become voters.
pub(super) type Planned = (u64, Trouble);

/// The clocks of a machine.
pub(super) fn clock(rng: &mut StdRng, now: &Now, bug: Bug, node: u64) -> SimClock {
    let (rate_ppm, offset_ms) = (rng.random_range(RATE_PPM), rng.random_range(-OFFSET_MS_MAX..=OFFSET_MS_MAX));
    let slow = bug == Bug::ClockTooSlow && node == 1;
    SimClock::new(now.clone(), if slow { 400_000 } else { rate_ppm }, offset_ms)
}

/// Plans the faults of a run with this many brokers.
pub(super) fn plan(rng: &mut StdRng, brokers: u64, bug: Bug) -> Vec<Planned> {
    let mut planned: Vec<Planned> =
        (0..rng.random_range(FAULTS)).map(|_| (rng.random_range(0..SAFETY_MS), fault(rng, brokers))).collect();
    if bug == Bug::ClockTooSlow {
        planned.push((1_000, Trouble::Isolate { whom: Target::Node(1), for_ms: 9_000 }));
    } else {
        planned.extend(changes(rng, brokers));
        planned.extend(
            (0..rng.random_range(SLOW_FAULTS)).map(|_| (rng.random_range(0..SAFETY_MS), slow_fault(rng, brokers))),
        );
    }
    planned.sort_by_key(|(at_ms, _)| *at_ms);
    planned
}

/// Plans an administrator's changes to the membership.
fn changes(rng: &mut StdRng, brokers: u64) -> Vec<Planned> {
    let whom = if rng.random_bool(0.4) { Target::Leader } else { Target::Node(rng.random_range(1..=brokers)) };
    let (add, remove) = (|voter| Trouble::Add { voter }, Trouble::Remove { whom });
    let changes = match rng.random_range(0..100) {
        0..20 => vec![],
        20..35 => vec![add(false)],
        35..50 => vec![add(true)],
        50..70 => vec![remove],
        70..85 => vec![add(true), remove],
        _ => vec![remove, add(true)],
    };
    let mut at_ms = rng.random_range(0..SAFETY_MS / 2);
    let mut planned = Vec::new();
    for change in changes {
        planned.push((at_ms, change));
        at_ms += rng.random_range(0..SAFETY_MS / 4);
    }
    planned
}

fn fault(rng: &mut StdRng, brokers: u64) -> Trouble {
    let node = |rng: &mut StdRng| rng.random_range(1..=brokers);
    let whom = |rng: &mut StdRng| if rng.random_bool(0.5) { Target::Leader } else { Target::Node(node(rng)) };
    let for_ms = |rng: &mut StdRng| rng.random_range(200..6_000);
    match rng.random_range(0..116) {
        0..22 => Trouble::Crash { whom: whom(rng), loss: loss(rng), down_ms: rng.random_range(10..3_000) },
        22..29 => Trouble::CrashAll { loss: loss(rng), down_ms: rng.random_range(10..1_500) },
        29..37 => Trouble::Disk {
            whom: whom(rng),
            log: rng.random_bool(0.7),
            nth: rng.random_range(1..20),
            fault: if rng.random_bool(0.7) { Fault::PowerLoss } else { Fault::Io },
        },
        37..48 => {
            let mut all: Vec<u64> = (1..=brokers).collect();
            all.shuffle(rng);
            let side = all.into_iter().take(rng.random_range(1..=brokers as usize / 2)).collect();
            Trouble::Split { side, for_ms: for_ms(rng) }
        }
        48..62 => Trouble::Isolate { whom: whom(rng), for_ms: for_ms(rng) },
        62..70 => {
            let (from, to) = (node(rng), node(rng));
            Trouble::OneWay { from, to, for_ms: for_ms(rng) }
        }
        70..78 => Trouble::Deaf { whom: whom(rng), for_ms: for_ms(rng) },
        78..86 => {
            let (a, b) = (node(rng), node(rng));
            Trouble::Slow { a, b, latency_ms: rng.random_range(15..400), for_ms: for_ms(rng) }
        }
        86..94 => {
            let by_ms = if rng.random_bool(0.3) { OFFSET_MS_FAR } else { rng.random_range(500..4_000) };
            Trouble::WallClock { whom: node(rng), by_ms: if rng.random_bool(0.5) { by_ms } else { -by_ms } }
        }
        94..100 => Trouble::Transfer { back_after_ms: None },
        100..108 => transfer_and_back(rng),
        _ => distant(rng),
    }
}

fn transfer_and_back(rng: &mut StdRng) -> Trouble {
    Trouble::Transfer { back_after_ms: Some(rng.random_range(50..1_000)) }
}

fn distant(rng: &mut StdRng) -> Trouble {
    Trouble::Distant { latency_ms: rng.random_range(DISTANT_MS), for_ms: rng.random_range(1_500..3_000) }
}

/// A fault that leaves a link or a disk working, but slowly.
fn slow_fault(rng: &mut StdRng, brokers: u64) -> Trouble {
    let whom = if rng.random_bool(0.5) { Target::Leader } else { Target::Node(rng.random_range(1..=brokers)) };
    let is_single = rng.random_bool(0.6);
    let to = is_single.then(|| rng.random_range(1..=brokers));
    let for_ms = rng.random_range(1_000..9_000);
    match rng.random_range(0..3) {
        0 => Trouble::Limited { whom, to, limit: Limit::BytesPerSecond(rng.random_range(8_000..125_000)), for_ms },
        1 => Trouble::Limited { whom, to, limit: Limit::PacketBytes(1_400), for_ms },
        _ => {
            let sync_ms = if rng.random_bool(0.6) { rng.random_range(100..700) } else { for_ms };
            Trouble::SlowSyncs { whom: is_single.then_some(whom), sync_ms, for_ms }
        }
    }
}

fn loss(rng: &mut StdRng) -> Loss {
    if rng.random_bool(0.4) { Loss::Process } else { Loss::Power(rng.random_range(0..=100)) }
}
