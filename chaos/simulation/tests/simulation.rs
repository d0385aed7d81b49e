//! Seeds of the whole cluster in virtual time. README.md explains how to replay one.

use std::sync::atomic::{AtomicU64, Ordering};

use selvedge_simulation::{self as sim, Bug, Counts};

const SEEDS: u64 = 1;
const SEEDS_LONG: u64 = 500;
/// Number of seeds in which to look for a planted bug.
const SEEDS_PER_BUG: u64 = 20;

/// The seeds to run: `SELVEDGE_SEED` selects one, `SELVEDGE_SEEDS` how many, `SELVEDGE_LONG` more.
fn seeds() -> Vec<u64> {
    if let Ok(seed) = std::env::var("SELVEDGE_SEED") {
        return vec![seed.parse().expect("SELVEDGE_SEED is a number")];
    }
    let usual = if std::env::var_os("SELVEDGE_LONG").is_some() { SEEDS_LONG } else { SEEDS };
    (1..=std::env::var("SELVEDGE_SEEDS").map_or(usual, |count| count.parse().expect("SELVEDGE_SEEDS is a number")))
        .collect()
}

/// Runs a function for each seed, on every core.
fn each<R: Send>(seeds: &[u64], run: impl Fn(u64) -> R + Sync) -> Vec<R> {
    let next = AtomicU64::new(0);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut results: Vec<(u64, R)> = std::thread::scope(|scope| {
        let worker = || {
            let mut results = Vec::new();
            loop {
                let at = next.fetch_add(1, Ordering::Relaxed);
                let Some(seed) = seeds.get(at as usize) else { return results };
                results.push((at, run(*seed)));
            }
        };
        let workers: Vec<_> = (0..cores.min(seeds.len())).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a run does not panic")).collect()
    });
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

fn replay(seed: u64) -> String {
    format!(
        "SELVEDGE_SEED={seed} scripts/cargo test -p selvedge-simulation --test simulation every_seed -- --nocapture"
    )
}

/// Shows where two traces diverge.
fn parting(first: &str, second: &str) -> Option<String> {
    if first == second {
        return None;
    }
    let line = first.lines().zip(second.lines()).position(|(a, b)| a != b);
    let line = line.unwrap_or_else(|| first.lines().count().min(second.lines().count()));
    let show = |trace: &str| trace.lines().skip(line.saturating_sub(3)).take(6).collect::<Vec<_>>().join("\n  ");
    Some(format!("they diverge at line {}:\n  {}\nand\n  {}", line + 1, show(first), show(second)))
}

/// Writes a trace to a file for inspection, and returns the path.
fn keep(seed: u64, part: &str, trace: &str) -> String {
    let path = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("seed-{seed}{part}.trace"));
    match std::fs::write(&path, trace) {
        Ok(()) => path.display().to_string(),
        Err(error) => format!("not written: {error}"),
    }
}

#[test]
fn every_seed_keeps_every_invariant_and_runs_the_same_way_twice() {
    let seeds = seeds();
    let alone = std::env::var_os("SELVEDGE_SEED").is_some();
    let results = each(&seeds, |seed| {
        let (first, second) = (sim::run(seed, Bug::None), sim::run(seed, Bug::None));
        if alone {
            println!("{} {:?}", keep(seed, "", &first.trace), first.counts);
        }
        let mut wrong = first.violations.clone();
        if let Some(parting) = parting(&first.trace, &second.trace) {
            wrong.push(format!("two runs differ: {parting}"));
            keep(seed, "-again", &second.trace);
        }
        if wrong.is_empty() {
            return Ok((first.counts, first.trace.len()));
        }
        let trace = keep(seed, "", &first.trace);
        Err(format!("seed {seed}:\n{}\ntrace: {trace}\nreplay: {}\n", wrong.join("\n"), replay(seed)))
    });
    let mut sum = Counts::default();
    let mut bytes = 0;
    let mut wrong = Vec::new();
    for result in results {
        match result {
            Ok((counts, length)) => {
                sum = add(sum, &counts);
                bytes += length;
            }
            Err(what) => wrong.push(what),
        }
    }
    println!("{} seeds, {bytes} bytes of traces compared: {sum:?}", seeds.len());
    assert!(wrong.is_empty(), "{} of {} seeds fail\n{}", wrong.len(), seeds.len(), wrong.join("\n"));
    if !alone {
        // A run in which nothing happens proves nothing.
        let each = |count: usize, of: usize| assert!(count >= of * seeds.len(), "{sum:?}");
        each(sum.writes, 30);
        each(sum.reads, 10);
        each(sum.crashes, 1);
        each(sum.cuts, 1);
        // Some kinds of faults are rare.
        for kind in sim::KINDS.into_iter().filter(|_| seeds.len() as u64 >= SEEDS_LONG) {
            assert!(sum.happened.contains_key(kind), "did not occur in any run: {kind}; {sum:?}");
        }
    }
}

fn add(mut a: Counts, b: &Counts) -> Counts {
    for (what, times) in &b.happened {
        *a.happened.entry(what).or_default() += times;
    }
    Counts {
        writes: a.writes + b.writes,
        reads: a.reads + b.reads,
        unknown: a.unknown + b.unknown,
        crashes: a.crashes + b.crashes,
        cuts: a.cuts + b.cuts,
        term: a.term.max(b.term),
        virtual_ms: a.virtual_ms + b.virtual_ms,
        happened: a.happened,
    }
}

/// Finds a seed that reports a planted bug as a violation of `invariant`, starting with one that is known to. Any change
/// to the brokers' messages changes all runs, so the other seeds follow. `SELVEDGE_SEED` starts with another one: in some
/// runs a planted bug trips one of Raft's assertions first, which aborts the test.
fn find(bug: Bug, invariant: &str, known_seed: u64, faults_ms: u64) {
    let known_seed = if std::env::var_os("SELVEDGE_SEED").is_some() { seeds()[0] } else { known_seed };
    for seed in (known_seed..=SEEDS_PER_BUG).chain(1..known_seed) {
        if let Some(found) =
            sim::run_for(seed, bug, faults_ms).violations.iter().find(|found| found.contains(invariant))
        {
            println!("{bug:?} is found by seed {seed}: {found}");
            return;
        }
    }
    panic!("{bug:?} was not found as {invariant} in {SEEDS_PER_BUG} seeds");
}

#[test]
fn a_disk_that_lies_about_its_syncs_is_found() {
    find(Bug::LogIsNotSynced, "", 4, sim::SAFETY_MS);
}

#[test]
fn reads_that_do_not_ask_the_leader_are_found() {
    find(Bug::ReadsAskNobody, "I3", 3, 1_000);
}

#[test]
fn retries_that_are_new_requests_are_found() {
    find(Bug::RetriesAreNew, "I2", 8, 7_000);
}

#[test]
fn a_clock_that_is_slower_than_any_lease_allows_is_found() {
    find(Bug::ClockTooSlow, "I8", 5, sim::SAFETY_MS);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn a_head_that_outlives_its_leadership_is_found() {
    find(Bug::HeadOutlivesLeadership, "I14", 1, sim::SAFETY_MS);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn a_leader_that_builds_on_a_write_that_raft_refused_is_found() {
    find(Bug::NoBarrierAfterRefusedWrite, "I14", 1, sim::SAFETY_MS);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn refusals_that_skip_the_log_are_found() {
    find(Bug::RefusalsSkipTheLog, "was refused, but nothing", 1, sim::SAFETY_MS);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn a_follower_that_skips_an_entry_whose_hash_differs_is_found() {
    find(Bug::FollowersSkipWhatDiffers, "I8", 2, sim::SAFETY_MS);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn a_leader_that_hangs_and_stays_is_found() {
    find(Bug::HangingLeaderStays, "I15: a revocation", 1, 2_000);
}

#[test]
fn different_seeds_give_different_runs() {
    let runs = each(&[1, 2], |seed| sim::run_for(seed, Bug::None, 0).trace);
    assert_ne!(runs[0], runs[1]);
}
