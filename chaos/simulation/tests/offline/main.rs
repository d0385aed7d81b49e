//! Offline access under seeded partitions and clock faults. See the README for what is real and what is modelled.

mod machines;
mod shut_outs;
mod world;

use rand::RngExt as _;

use world::{Bug, Violation, World};

const SEEDS: u64 = 100;

#[test]
fn offline_access_stays_within_its_limits() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let all = 1..=number("SELVEDGE_SEEDS").unwrap_or(SEEDS);
    for seed in number("SELVEDGE_SEED").map_or(all, |seed| seed..=seed) {
        let replay = format!("SELVEDGE_SEED={seed} scripts/cargo test -p selvedge-simulation --test offline");
        assert_eq!(run(seed, None), Ok(()), "{replay}");
    }
}

#[test]
fn each_check_finds_a_planted_bug() {
    for (bug, violation) in [
        (Bug::ReceiptIgnoresConnectors, Violation::PassedAfterEnforced),
        (Bug::ConnectorIgnoresFloor, Violation::PassedAfterEnforced),
        (Bug::RestartRenewsGrant, Violation::PassedAfterDeadline),
        (Bug::WallClockOnly, Violation::PassedAfterDeadline),
        (Bug::ConnectorStaysOffline, Violation::PassedNextToLease),
    ] {
        assert!((1..=5 * SEEDS).any(|seed| run(seed, Some(bug)) == Err(violation)), "{bug:?} was not found");
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), Violation> {
    let mut world = World::new(seed, bug);
    world.pass(5_000)?;
    for _ in 0..40 {
        inject(&mut world);
        let pause_ms = world.rng.random_range(0..8_000);
        world.pass(pause_ms)?;
    }
    // Whatever has happened, the next loss of the quorum is survived.
    world.in_quorum = [true; 3];
    world.links = [[true; 3]; 2];
    world.set_offline_for(30_000);
    world.pass(10_000)?;
    world.in_quorum = [false; 3];
    world.pass(10_000)?;
    world.expect_offline_access()?;
    world.pass(30_000)
}

fn inject(world: &mut World) {
    let rng = &mut world.rng;
    let (broker, connector) = (rng.random_range(0..3), rng.random_range(0..2));
    let step_ms = rng.random_range(-60_000..60_000);
    match rng.random_range(0..14) {
        0..=2 => world.in_quorum = std::array::from_fn(|_| rng.random_bool(0.6)),
        3..=5 => world.links[connector] = std::array::from_fn(|_| rng.random()),
        6 => world.brokers[broker].clock.wall_step_ms += step_ms,
        7 => world.connectors[connector].clock.wall_step_ms += step_ms,
        8 => world.brokers[broker].restart(world.now_ms, rng.random_bool(0.2)),
        9 | 10 => world.connectors[connector].restart(world.now_ms, rng.random_bool(0.2), world.bug),
        11 => {
            let setting_ms = rng.random_range(0..4) * 10_000;
            world.set_offline_for(setting_ms);
        }
        _ => world.revoke_next_user(),
    }
}
