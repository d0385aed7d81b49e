//! One session under seeded faults in virtual time. See the README for what is real and what is modelled.

mod broker;
mod client;
mod connector;
mod world;

use rand::RngExt as _;
use selvedge_proto::frame::SessionCode;

use world::{Bug, Checked, HOLD_MS, Violation, World};

const SEEDS: u64 = 200;

#[test]
fn sessions_survive_faults_and_end_once_for_the_true_reason() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let all = 1..=number("SELVEDGE_SEEDS").unwrap_or(SEEDS);
    for seed in number("SELVEDGE_SEED").map_or(all, |seed| seed..=seed) {
        let replay = format!("SELVEDGE_SEED={seed} scripts/cargo test -p selvedge-simulation --test sessions");
        assert_eq!(run(seed, None), Ok(()), "{replay}");
    }
}

#[test]
fn each_check_finds_a_planted_bug() {
    for (bug, violation) in [
        (Bug::NoRetransmission, Violation::Bytes),
        (Bug::MoveIgnoresCut, Violation::PassedAfterCut),
        (Bug::AdoptionIgnoresCut, Violation::SecondRecord),
        (Bug::SilenceIsDeath, Violation::Reason(SessionCode::NotHeld)),
    ] {
        assert!((1..=5 * SEEDS).any(|seed| run(seed, Some(bug)) == Err(violation)), "{bug:?} was not found");
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Checked {
    let mut world = World::new(seed, bug);
    for _ in 0..6 {
        let pause_ms = world.net.rng.random_range(0..4_000);
        world.pass(pause_ms)?;
        inject(&mut world);
    }
    world.until("all faults are over", 30_000, |world| world.net.is_healed())?;
    world.resumes_within(6_000)?;
    world.pass(7_000)?;
    world.hand_over(8_000);
    world.pass(8_000)?;
    world.resumes_within(2_000)?;
    world.pass(2_000)?;
    end(&mut world)?;
    world.until("both ends have closed", 20_000, |world| world.client.is_over && world.connector.is_over())?;
    world.until("all faults are over", 30_000, |world| world.net.is_healed())?;
    world.pass(3_000)?;
    world.until("no broker lists the session", 10_000, |world| world.brokers.iter().all(broker::Broker::is_empty))
}

/// Injects a fault that the session must survive. Faults overlap.
fn inject(world: &mut World) {
    let net = &mut world.net;
    let lasts_ms: u64 = net.rng.random_range(100..15_000);
    let until_ms = net.now_ms + lasts_ms;
    let node = net.rng.random_range(0..world.brokers.len());
    match net.rng.random_range(0..7) {
        0 => net.hops.clear(),
        1 => net.client_back_ms = until_ms,
        2 => net.connector_back_ms = until_ms,
        3 => net.draining = (node as u64 + 1, until_ms),
        4 => net.new_address_ms = net.now_ms,
        5 => world.brokers[node].restart(net, lasts_ms),
        _ => world.hand_over(lasts_ms),
    }
}

/// Ends the session in one of the ways that it can end, and waits for the record.
fn end(world: &mut World) -> Checked {
    let now_ms = world.net.now_ms;
    let (code, within_ms) = match world.net.rng.random_range(0..7) {
        0 => {
            world.net.is_finishing = true;
            (SessionCode::Unspecified, 5_000)
        }
        1 => {
            world.kill_connector(15_000);
            (SessionCode::NotHeld, 10_000)
        }
        2 => {
            world.kill_connector(500);
            (SessionCode::NotHeld, 3_000)
        }
        3 => {
            world.net.connector_back_ms = now_ms + HOLD_MS + 10_000;
            (SessionCode::HoldOver, HOLD_MS + 8_000)
        }
        4 => {
            world.net.client_back_ms = now_ms + HOLD_MS + 10_000;
            (SessionCode::HoldOver, HOLD_MS + 8_000)
        }
        5 => {
            world.net.revoke();
            (SessionCode::Revoked, 3_000)
        }
        _ => {
            world.net.client_back_ms = now_ms + 15_000;
            world.net.connector_back_ms = now_ms + 15_000;
            let pause_ms = world.net.rng.random_range(0..8_000);
            world.pass(pause_ms)?;
            world.net.revoke();
            (SessionCode::Revoked, 5_000)
        }
    };
    world.reason = Some(code);
    world.until("the end is recorded", within_ms, |world| !world.net.records.is_empty())?;
    // The end must be final even if access comes back, and all brokers lose their memory.
    world.net.is_denied = false;
    if world.net.rng.random() {
        world.brokers.iter_mut().for_each(|broker| broker.restart(&mut world.net, 500));
    }
    Ok(())
}
