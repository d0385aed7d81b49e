//! Runs random histories of directory events, files, exports, rollbacks and restores against the `reference` for names.
//!
//! A failure prints a minimal history. `SELVEDGE_NAMES_S=1200` runs for that many seconds, from the seed in
//! `PROPTEST_RNG_SEED`.

mod cluster;
mod reference;

use std::collections::BTreeMap;
use std::time::Instant;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng};
use selvedge_domain::affected::Affected;
use selvedge_domain::command::{HolderPair, SettleNames};
use selvedge_domain::evidence::Evidence;
use selvedge_domain::policy::effects::{IndexedState, compare};
use selvedge_domain::policy::{self, PolicyIndex, Principal};
use selvedge_domain::segment::SegmentIndex;
use selvedge_domain::testing::NODE;
use selvedge_domain::{Body, Id, State, audit};
use serde_json::json;

use cluster::{Cluster, Place};
use reference::{File, Holder, Reference, Sets, ensure};

const NAMES: [&str; 3] = ["ann", "bea", "cat"];
/// Histories that few seeds produce.
const RARE_SEEDS: [u64; 10] =
    [1_001_493, 1_003_526, 2_003_965, 3_001_125, 3_003_415, 3_004_971, 3_005_492, 3_006_724, 3_008_762, 3_015_654];
/// Each with whether its objects name groups.
const PLACES: [(Place, bool); 10] = [
    (Place::Allow, false),
    (Place::Allow, true),
    (Place::Deny, false),
    (Place::Deny, true),
    (Place::Exception, false),
    (Place::Exception, true),
    (Place::List, false),
    (Place::Leads, false),
    (Place::Leads, true),
    (Place::Owners, true),
];

/// Numbers pick a holder, file or earlier step, modulo how many there are.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Directory, name and `externalId`.
    Create(&'static str, &'static str, &'static str),
    Rename(usize, &'static str),
    SetExternalId(usize, &'static str),
    Delete(usize),
    /// Gives an object names, separated by spaces.
    Write(usize, &'static str),
    /// Applies an accepted file to an object; in upper case, and with or without directories.
    Reapply(usize, usize, bool, Option<bool>),
    Export(usize),
    /// With the names as they were written then, or as `get` prints them.
    RollBack(usize, bool),
    /// An earlier holder, a living one, and whether they are the same.
    Settle(usize, usize, bool),
    /// Tries a restore to an earlier step, with a later state or with events.
    Restore(usize, bool),
}

#[test]
fn random_histories_agree_with_the_reference() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let run_s = number("SELVEDGE_NAMES_S");
    let first = run_s.and(number("PROPTEST_RNG_SEED")).unwrap_or(0);
    let begun = Instant::now();
    let mut failures = BTreeMap::new();
    let seeds = (first..).take_while(|seed| run_s.map_or(*seed < 60, |run_s| begun.elapsed().as_secs() < run_s));
    for seed in RARE_SEEDS.into_iter().chain(seeds) {
        let (place, of_groups) = PLACES[seed as usize % PLACES.len()];
        let mut steps = history(seed, of_groups);
        let Err(violation) = run(place, of_groups, &steps) else { continue };
        failures.entry(format!("{violation}: {place:?}, groups: {of_groups}")).or_insert_with(|| {
            for at in (0..steps.len()).rev().chain((0..steps.len()).rev()) {
                let fewer = [&steps[..at.min(steps.len())], steps.get(at + 1..).unwrap_or_default()].concat();
                if run(place, of_groups, &fewer).is_err_and(|other| other == violation) {
                    steps = fewer;
                }
            }
            format!("seed {seed}: {steps:?}")
        });
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn histories_that_let_people_in_agree_with_the_reference() {
    use Step::{Create, Delete, Reapply, Rename, RollBack, Write};
    let (ann, write) = (Create("demo", "ann", "x"), Write(0, "ann"));
    let histories: [(Place, bool, &[Step]); 7] = [
        (Place::List, false, &[ann, write, Delete(0), ann, Rename(0, "bea")]),
        (Place::Deny, false, &[ann, write, Delete(0), Create("demo", "bea", "x")]),
        (Place::Deny, false, &[ann, write, Rename(0, "bea"), Reapply(1, 0, false, None)]),
        (Place::Allow, false, &[ann, write, Delete(0), ann, Reapply(1, 0, false, None)]),
        (Place::Owners, true, &[write, ann, Delete(0), Create("local", "ann", "")]),
        (
            Place::Deny,
            true,
            &[ann, write, Write(0, ""), Rename(0, "bea"), Create("demo", "ann", ""), RollBack(2, true)],
        ),
        (
            Place::Deny,
            true,
            &[
                Create("local", "ann", ""),
                write,
                Write(0, ""),
                Rename(0, "bea"),
                Create("local", "ann", ""),
                RollBack(2, true),
            ],
        ),
    ];
    let outcomes = histories.map(|(place, of_groups, steps)| run(place, of_groups, steps));
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:#?}");
}

fn history(seed: u64, of_groups: bool) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let directories = &["demo", "demo", "demo", "partner", "local"][..4 + usize::from(of_groups)];
    let files = ["ann", "ann", "bea", "cat", "demo/ann", "partner/ann", "ann bea", "Ann demo/cat", ""];
    let step = |_| {
        let name = *NAMES.choose(&mut random).unwrap();
        let external_id = *["", "", "x", "y"].choose(&mut random).unwrap();
        let (at, pick) = (random.random_range(0..2), random.random_range(0..60));
        match random.random_range(0..24) {
            0..5 => Step::Create(directories.choose(&mut random).unwrap(), name, external_id),
            5..8 => Step::Rename(pick, name),
            8 => Step::SetExternalId(pick, external_id),
            9..12 => Step::Delete(pick),
            12..15 => Step::Write(at, files.choose(&mut random).unwrap()),
            15..18 => {
                Step::Reapply(at, pick, random.random(), *[None, Some(false), Some(true)].choose(&mut random).unwrap())
            }
            18..20 => Step::Export(at),
            20..22 => Step::RollBack(pick, random.random()),
            22 => Step::Settle(pick, random.random_range(0..60), random.random()),
            _ => Step::Restore(pick, random.random()),
        }
    };
    (0..30).map(step).collect()
}

fn run(place: Place, of_groups: bool, steps: &[Step]) -> Result<(), String> {
    let mut reference = Reference::default();
    reference.is_strict = place == Place::Leads;
    reference.covers_all_directories = matches!(place, Place::Deny | Place::Exception);
    let mut run = Run {
        cluster: Cluster::new(place, of_groups),
        reference,
        past: Vec::new(),
        unchanged_since: 0,
        settled_at: 0,
        has_settled: false,
    };
    for &step in steps {
        let (state, events) = (run.cluster.replica.state.clone(), run.cluster.replica.changes.events.len());
        let (objects, living) = (run.reference.objects.clone(), run.reference.living.clone());
        run.past.push(Past { state, events, objects, living });
        run.take(step)?;
        run.check_reports()?;
    }
    Ok(())
}

struct Run {
    cluster: Cluster,
    reference: Reference,
    /// Before each step.
    past: Vec<Past>,
    /// The first of the steps that no administrator has followed with a change.
    unchanged_since: usize,
    /// The first step after holders were last settled as different.
    settled_at: usize,
    has_settled: bool,
}

struct Past {
    state: State,
    /// The number of events.
    events: usize,
    objects: [File; 2],
    living: BTreeMap<Id, Holder>,
}

impl Run {
    fn take(&mut self, step: Step) -> Result<(), String> {
        if matches!(step, Step::Write(..) | Step::Reapply(..) | Step::Export(_) | Step::RollBack(..) | Step::Settle(..))
        {
            self.unchanged_since = self.past.len();
        }
        match step {
            Step::Create(directory, name, external_id) => {
                let holder =
                    Holder { directory, name, external_id: if directory == "local" { "" } else { external_id } };
                let exists = self.reference.living.values().any(|it| (it.directory, it.name) == (directory, name));
                let Some(id) = (!exists).then(|| self.cluster.create(holder).ok()).flatten() else { return Ok(()) };
                self.directory_event(id, Some(holder))
            }
            Step::Rename(pick, name) => self.change(pick, |old| Some(Holder { name, ..old })),
            Step::SetExternalId(pick, external_id) => self
                .change(pick, |old| Some(if old.directory == "local" { old } else { Holder { external_id, ..old } })),
            Step::Delete(pick) => self.change(pick, |_| None),
            Step::Write(at, names) => self.apply(at, names.split_whitespace().map(str::to_owned).collect(), None),
            Step::Reapply(at, pick, is_upper_case, is_qualified) => {
                let Some(file) = nth(&self.reference.files, pick).cloned() else { return Ok(()) };
                let names = file.names.iter().map(|name| self.respelt(name, &file, is_qualified));
                let mut names =
                    Vec::from_iter(names.map(|name| if is_upper_case { name.to_uppercase() } else { name }));
                names.dedup();
                self.apply(at, names, Some(&file))
            }
            Step::Export(at) => self.export(at),
            Step::RollBack(pick, as_written) => {
                self.roll_back(self.settled_at + pick % (self.past.len() - self.settled_at), as_written)
            }
            Step::Settle(earlier, later, is_same) => self.settle(earlier, later, is_same),
            Step::Restore(pick, with_state) => self.restore(pick, with_state),
        }
    }

    fn change(&mut self, pick: usize, change: impl Fn(Holder) -> Option<Holder>) -> Result<(), String> {
        let Some(&(id, old)) = nth(&Vec::from_iter(self.reference.living.clone()), pick) else { return Ok(()) };
        match self.cluster.change(id, old, change(old)) {
            Ok(_) => self.directory_event(id, change(old)),
            Err(_) => Ok(()),
        }
    }

    fn directory_event(&mut self, id: Id, new: Option<Holder>) -> Result<(), String> {
        let others = self.reference.living.keys().copied().filter(|other| *other != id);
        let now = self.cluster.observe(&Vec::from_iter(others.chain(new.map(|_| id))));
        self.reference.directory_event(id, new, self.cluster.of_groups, &now)
    }

    fn apply(&mut self, at: usize, names: Vec<String>, earlier: Option<&File>) -> Result<(), String> {
        let now = self.cluster.apply(&[(at, &names)], None).ok().map(|_| self.observe());
        self.reference.applied(at, names, earlier, now.as_ref())
    }

    fn respelt(&self, name: &str, file: &File, is_qualified: Option<bool>) -> String {
        let named = if self.reference.covers_all_directories { &file.sets.restricted } else { &file.sets.granted };
        let meant = self.reference.named.iter().find(|(id, holder)| named.contains(id) && holder.has(name));
        match (meant, is_qualified) {
            (Some((_, holder)), Some(true)) => format!("{}/{}", holder.directory, holder.name),
            (Some((_, holder)), Some(false)) => holder.name.to_owned(),
            _ => name.to_owned(),
        }
    }

    fn export(&mut self, at: usize) -> Result<(), String> {
        let names = self.cluster.export(&self.cluster.replica.state, at);
        if names.is_empty() {
            return Ok(());
        }
        let position = self.cluster.replica.state.position();
        ensure(self.cluster.apply(&[(at, &names)], None).is_ok(), "an export was refused")?;
        ensure(self.cluster.replica.state.position() == position, "the diff of an export is not empty")?;
        let now = self.observe();
        ensure(now[at] == self.reference.objects[at].sets, "an export has changed access")?;
        self.reference.applied(at, names, None, Some(&now))
    }

    fn roll_back(&mut self, step: usize, as_written: bool) -> Result<(), String> {
        let revision = policy::revision(&self.past[step].state);
        let then = self.cluster.replica.state.at_revision(revision).unwrap();
        // A settlement may have freed a written name.
        let as_written = as_written && self.cluster.place != Place::Leads && !self.has_settled;
        let names = match as_written {
            true => self.past[step].objects.clone().map(|file| file.names),
            false => [0, 1].map(|at| self.cluster.export(&then, at)),
        };
        let outcome = self.cluster.apply(&[(0, &names[0]), (1, &names[1])], Some(revision));
        ensure(outcome.is_ok(), "a rollback was refused")?;
        let now = self.observe();
        self.reference.rolled_back(&self.past[step].objects, names, !as_written, &now)
    }

    fn settle(&mut self, earlier: usize, later: usize, is_same: bool) -> Result<(), String> {
        let living = Vec::from_iter(self.reference.living.keys().copied());
        let Some((&(earlier, _), &later)) = nth(&self.reference.history, earlier).zip(nth(&living, later)) else {
            return Ok(());
        };
        let pairs = vec![HolderPair { earlier, later }];
        let (same, different) = if is_same { (pairs, Vec::new()) } else { (Vec::new(), pairs) };
        if self.cluster.admin(Body::SettleNames(SettleNames { same, different, ..SettleNames::default() })).is_err() {
            return Ok(());
        }
        self.has_settled = true;
        let now = self.observe();
        if is_same {
            return self.reference.settled_as_same(earlier, later, &now);
        }
        self.settled_at = self.past.len();
        self.reference.settled_as_different(earlier, later, &now)
    }

    /// After the restore, the directories delete everybody, and push those who existed at the loss.
    fn restore(&self, pick: usize, with_state: bool) -> Result<(), String> {
        let Some(saved) = nth(&self.past[self.unchanged_since..], pick) else { return Ok(()) };
        let lost = &self.cluster.replica;
        let mut evidence = Evidence::default();
        if with_state {
            evidence.read_state(&saved.state, &lost.state);
        }
        for envelope in lost.changes.events[saved.events..].iter().filter(|_| !with_state) {
            let event = envelope.event.as_ref().unwrap();
            let line = json!({ "id": envelope.id, "event": event.name(), "row": audit::json::row(event) });
            evidence.read_line(&saved.state, &line).unwrap();
        }
        let state = crate::restores::released(&saved.state, &evidence.compare(&saved.state), lost.now_ms);
        let mut restored = self.cluster.restored(state, NODE + 100);
        for (id, holder) in &saved.living {
            restored.change(*id, *holder, None).unwrap();
        }
        let pushed = self.reference.living.iter().filter_map(|(id, holder)| Some((id, restored.create(*holder).ok()?)));
        for (id, again) in Vec::from_iter(pushed) {
            for (object, now) in self.reference.objects.iter().zip(restored.observe(&[again])) {
                ensure(
                    !object.sets.restricted.contains(id) || !now.restricted.is_empty(),
                    "a restore lifts a restriction",
                )?;
            }
        }
        Ok(())
    }

    /// Whoever has gained or lost by the last step is in the preview, and has their sessions judged again.
    fn check_reports(&self) -> Result<(), String> {
        let (past, replica) = (self.past.last().unwrap(), &self.cluster.replica);
        let changes = past.objects.iter().zip(&self.reference.objects).flat_map(|(File { sets: old, .. }, new)| {
            &(&old.granted ^ &new.sets.granted) | &(&old.restricted ^ &new.sets.restricted)
        });
        let stayed = changes.filter(|id| past.living.contains_key(id) && self.reference.living.contains_key(id));
        let changed = Vec::from_iter(stayed.map(|id| Principal::User(self.cluster.user_of(id))));
        if changed.is_empty() || !matches!(self.cluster.place, Place::Allow | Place::Deny | Place::List) {
            return Ok(());
        }
        let (segments, policies) = (SegmentIndex::build(&replica.state), PolicyIndex::build(&replica.state));
        let mut affected = Affected::by(&replica.state, &replica.changes.events[past.events..]);
        affected.complete(&replica.state, &segments, &policies);
        ensure(
            affected.all || changed.iter().all(|it| affected.principals.contains(it)),
            "a session is not judged again",
        )?;
        let after = IndexedState::new(&replica.state, &segments, &policies);
        let effects = compare(&after.similar(&past.state), &after, replica.now_ms, &|| true).effects;
        ensure(changed.iter().all(|it| effects.values().any(|all| all.contains(it))), "the preview misses somebody")
    }

    fn observe(&mut self) -> [Sets; 2] {
        self.cluster.observe(&Vec::from_iter(self.reference.living.keys().copied()))
    }
}

fn nth<T>(items: &[T], pick: usize) -> Option<&T> {
    items.get(pick.checked_rem(items.len())?)
}
