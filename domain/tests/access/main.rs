//! Applies random sequences of every command, and compares the result of each with a small model of access.
//!
//! `steps` generates the sequences, `world` turns them into commands, `model` says what must hold, and `checks` compares.
//! A failure prints a minimal sequence, which can be pasted into `cases`. `SELVEDGE_ACCESS_S=1200` runs for that many
//! seconds, from the seed in `PROPTEST_RNG_SEED`.

mod accounts;
mod cases;
mod checks;
mod commands;
mod effects;
mod egress;
mod event_json;
mod evidence;
mod group_files;
mod history;
mod leads;
mod lifecycle;
mod loosening;
mod model;
mod names;
mod phones;
mod restores;
mod scopes;
mod steps;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use checks::Property;
use steps::Step;
use world::World;

/// Sequences in a run without a time: enough for every command about access to be accepted once.
const SEEDS: u64 = 28;

#[test]
fn random_sequences_of_every_command_agree_with_the_model() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let run_s = number("SELVEDGE_ACCESS_S");
    let first = run_s.and(number("PROPTEST_RNG_SEED")).unwrap_or(0);
    let begun = Instant::now();
    let mut failures = BTreeMap::new();
    let mut sent = BTreeSet::new();
    let mut accepted = BTreeSet::new();
    for seed in (first..).take_while(|seed| run_s.map_or(*seed < SEEDS, |run_s| begun.elapsed().as_secs() < run_s)) {
        let steps = steps::sequence(seed);
        let world = World::after(&steps);
        for property in world.violations.into_keys() {
            failures.entry(property).or_insert_with(|| format!("seed {seed}: {}", minimal(steps.clone(), property)));
        }
        sent.extend(world.sent);
        accepted.extend(world.accepted);
    }
    assert!(failures.is_empty(), "{}", Vec::from_iter(failures.into_values()).join("\n\n"));
    let unsent: Vec<_> = commands::OTHERS.iter().filter(|name| !sent.contains(*name)).collect();
    let unaccepted: Vec<_> = commands::ABOUT_ACCESS.iter().filter(|name| !accepted.contains(*name)).collect();
    assert!(unsent.is_empty() && unaccepted.is_empty(), "never sent: {unsent:?}; never accepted: {unaccepted:?}");
}

/// How many seeds a test with its own sequences tries.
fn seeds() -> u64 {
    if std::env::var_os("SELVEDGE_LONG").is_some() { 12 } else { 6 }
}

/// Removes the steps that a violation does not need, and describes it.
fn minimal(mut steps: Vec<Step>, property: Property) -> String {
    for size in [32, 8, 2, 1] {
        for start in (0..steps.len()).step_by(size).rev() {
            let mut fewer = steps.clone();
            fewer.drain(start..(start + size).min(steps.len()));
            if World::after(&fewer).violations.contains_key(&property) {
                steps = fewer;
            }
        }
    }
    format!("{property:?}: {}\n{steps:?}", World::after(&steps).violations[&property])
}
