//! Brokers of two builds in one cluster. The newer build is this one with the feature `next`: it knows one more kind of
//! command (`RenameToken`), and by its rules the name of a new token is stored in lower case.

use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::brokers::PATIENCE;
use crate::process::{Process, Processes};

/// Writes through each broker between two steps.
const WRITES: usize = 5;

/// This test program, built with the feature `next`.
fn next_build() -> PathBuf {
    let path = std::env::var_os("SELVEDGE_NEXT_BUILD");
    path.expect("set SELVEDGE_NEXT_BUILD to the path of this test program built with `--features next`").into()
}

/// Replaces the build of one broker after another, each stopped cleanly, while all others continue.
fn replace_all(cluster: &mut Processes, mut brokers: Vec<Process>, build: &Path) -> Vec<Process> {
    for at in 0..brokers.len() {
        let old = brokers.remove(at);
        let place = old.place;
        old.leave();
        cluster.work(&mut brokers, WRITES);
        let mut new = cluster.start(place, build);
        new.ready();
        brokers.insert(at, new);
        cluster.work(&mut brokers, WRITES);
    }
    brokers
}

fn refused(answer: Result<String, String>, says: &str) {
    let why = answer.unwrap_err();
    assert!(why.contains(says), "{why}");
}

/// Waits until a broker sees these versions: those that the members support, and the one in force.
fn versions(broker: &mut Process, expected: &str) {
    let begun = std::time::Instant::now();
    loop {
        let versions = broker.ask("versions").unwrap();
        if versions == expected {
            return;
        }
        assert!(begun.elapsed() < crate::brokers::PATIENCE, "{versions}, not {expected}");
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
}

// Every broker writes and reads continuously; no write is refused, each exists exactly once, and after each entry
// all hold the same state and journal.
#[test]
#[ignore = "interop: needs a build with the feature `next` in SELVEDGE_NEXT_BUILD"]
fn a_cluster_of_two_builds_accepts_every_write_through_upgrade_downgrade_and_raise() {
    let (this, next) = (Processes::this_build(), next_build());
    assert_ne!(this, next);
    let mut cluster = Processes::new();
    let mut brokers = cluster.voters(3);
    cluster.work(&mut brokers, WRITES);
    refused(brokers[0].ask("raise 7"), "supports version 6");

    // One broker runs the next version: the leader refuses what the others do not know.
    let old = brokers.remove(0);
    old.leave();
    let mut new = cluster.start(0, &next);
    new.ready();
    brokers.insert(0, new);
    versions(&mut brokers[1], "[6, 6, 7] 6");
    brokers[0].ask("create Kept").unwrap();
    assert_eq!(brokers[1].ask("has kept").unwrap(), "Kept", "the rules of version 6 are in force");
    refused(brokers[0].ask("rename Kept other"), "upgrade all brokers");
    refused(brokers[1].ask("rename Kept other"), "not known to this build");
    refused(brokers[0].ask("raise 7"), "which supports version 6");
    cluster.work(&mut brokers, WRITES);

    // All run it, and then none does again: until the raise, a downgrade is possible.
    let brokers = replace_all(&mut cluster, brokers, &next);
    let mut brokers = replace_all(&mut cluster, brokers, &this);
    assert_eq!(cluster.told().again, Vec::<String>::new(), "a planned stop refuses no write");
    versions(&mut brokers[0], "[6, 6, 6] 6");
    assert_eq!(brokers[0].ask("has kept").unwrap(), "Kept");

    // A new broker with the newer build applies the log from its beginning, and reaches the same state.
    let mut brokers = replace_all(&mut cluster, brokers, &next);
    let mut learner = cluster.start(3, &next);
    cluster.join(&mut learner, &mut brokers[0]).unwrap();
    learner.ready();
    versions(&mut brokers[0], "[7, 7, 7, 7] 6");
    cluster.work(&mut brokers, WRITES);

    // A learner counts as much as a voter.
    learner.leave();
    let mut learner = cluster.start(3, &this);
    learner.ready();
    versions(&mut brokers[0], "[6, 7, 7, 7] 6");
    refused(brokers[0].ask("raise 7"), "which supports version 6");
    learner.leave();
    refused(brokers[0].ask("raise 7"), "");
    let mut learner = cluster.start(3, &next);
    learner.ready();
    versions(&mut brokers[0], "[7, 7, 7, 7] 6");
    brokers.push(learner);

    // The raise: from its entry on, the new kind of command is accepted.
    brokers[1].ask("raise 7").unwrap();
    for broker in &mut brokers {
        versions(broker, "[7, 7, 7, 7] 7");
    }
    brokers[2].ask("create Small").unwrap();
    assert_eq!(brokers[0].ask("has small").unwrap(), "small", "the rules of version 7 are in force");
    assert_eq!(brokers[0].ask("has kept").unwrap(), "Kept", "what was decided before stays as it is");
    brokers[0].ask("rename Kept renamed").unwrap();
    assert_eq!(brokers[1].ask("has renamed").unwrap(), "renamed");
    brokers[1].ask("raise 7").unwrap();
    refused(brokers[1].ask("raise 6"), "between 7 and 7");
    refused(brokers[1].ask("raise 8"), "which supports version 7");
    cluster.work(&mut brokers, WRITES);

    // There is no way back: the older build is told so, on existing data and as a new broker, and the others continue.
    let down = brokers.remove(2);
    let place = down.place;
    down.leave();
    let why = cluster.start(place, &this).fatal();
    assert!(why.contains("SE0105"), "{why}");
    let mut stranger = cluster.start(4, &this);
    refused(cluster.join(&mut stranger, &mut brokers[0]), "SE0105");
    cluster.work(&mut brokers, WRITES);
    let mut back = cluster.start(place, &next);
    back.ready();
    brokers.push(back);
    cluster.work(&mut brokers, WRITES);
    cluster.check(brokers);
}

// A broker that was away during the raise meets it in the log, or in a snapshot: it stops there, before it applies
// anything that it does not know.
#[test]
#[ignore = "interop: needs a build with the feature `next` in SELVEDGE_NEXT_BUILD"]
fn an_older_build_that_missed_the_raise_stops_when_it_gets_there() {
    let (this, next) = (Processes::this_build(), next_build());
    let mut cluster = Processes::new();
    let brokers = cluster.voters(3);
    let mut brokers = replace_all(&mut cluster, brokers, &next);
    versions(&mut brokers[0], "[7, 7, 7] 6");
    // The raise succeeds while the last report of the killed broker still counts; then it restarts with the older
    // build.
    let begun = Instant::now();
    let place = loop {
        let asleep = brokers.remove(2);
        let place = asleep.place;
        asleep.kill();
        let Err(refused) = brokers[0].ask("raise 7") else { break place };
        // An election took longer than that.
        assert!(begun.elapsed() < PATIENCE, "its last report still counts: {refused}");
        let mut back = cluster.start(place, &next);
        back.ready();
        brokers.push(back);
    };
    let why = cluster.start(place, &this).fatal();
    assert!(why.contains("SE0105"), "{why}");
    let raised = brokers[0].ask("create after");
    assert!(raised.is_ok(), "{raised:?}");
    let mut back = cluster.start(place, &next);
    back.ready();
    brokers.push(back);
    cluster.check(brokers);
}
