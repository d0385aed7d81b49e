use std::path::Path;

use selvedge_domain::command::Apply;
use selvedge_domain::rows::Segment;
use selvedge_domain::spec::{Edit, Kind};
use selvedge_domain::state::IndexKey;
use selvedge_domain::testing::{Replica, apply, group_objects, segment};
use selvedge_domain::{Body, Id};
use selvedge_storage::audit::{Journal, Options};

use super::*;
use crate::journal::samples;

const NOW_MS: u64 = 20_000 * DAY_MS;

fn boot(dir: &Path, boot: u64, now_ms: u64) -> Arc<Totals> {
    let journal = Journal::open(&dir.join("audit"), StreamId { broker: 1, boot }, Options::default()).unwrap();
    Totals::new(Log::new(Arc::new(journal), Arc::new(move || now_ms)))
}

fn write(totals: &Totals, kinds: &[&str]) {
    for record in samples(NOW_MS).iter().filter(|record| kinds.contains(&record.kind())) {
        totals.log.journal().append(NOW_MS, &record.to_json().unwrap()).unwrap().wait().unwrap();
    }
}

fn counted(totals: &Totals) -> Arc<Store> {
    std::iter::repeat_with(|| totals.read().unwrap()).find(|(_, is_done)| *is_done).unwrap().0
}

fn sessions(totals: &Totals, subject: &str) -> u64 {
    counted(totals).counts(subject, NOW_MS..NOW_MS + SLOT_MS).unwrap().sessions
}

#[test]
fn each_record_is_counted_once_across_restarts_and_totals_outlast_the_journal_until_they_expire() {
    let dir = tempfile::tempdir().unwrap();
    let totals = boot(dir.path(), 1, NOW_MS);
    write(&totals, &["session.open", "session.move", "session.close"]);
    assert_eq!(
        [CLUSTER, "application/0-3", "connector/0-4", "user/0-1", "user/0-2"].map(|it| sessions(&totals, it)),
        [1, 1, 1, 1, 0]
    );
    write(&totals, &["session.open"]);
    drop(totals);
    assert_eq!(sessions(&boot(dir.path(), 2, NOW_MS), CLUSTER), 2);
    std::fs::remove_dir_all(dir.path().join("audit")).unwrap();
    for (days, kept) in [(30, (2, 1, 1)), (32, (0, 1, 1)), (401, (0, 0, 0))] {
        let totals = boot(dir.path(), days, NOW_MS + days * DAY_MS);
        totals.expire(totals.log.now_ms()).unwrap();
        let uses = |subject| counted(&totals).uses(subject).unwrap().len();
        assert_eq!((sessions(&totals, CLUSTER), uses("user/0-1"), uses("application/0-3")), kept, "{days}");
    }
}

#[test]
fn the_last_activity_is_a_session_or_a_successful_sign_in() {
    let dir = tempfile::tempdir().unwrap();
    let totals = boot(dir.path(), 1, NOW_MS);
    write(&totals, &["session.close"]);
    for (actor, outcome) in [("user/0-2", "done"), ("user/0-3", "wrong_password")] {
        let [actor, action, outcome] = [actor, "login", outcome].map(str::to_owned);
        let record = crate::Record::AdminChange(crate::AdminChange { actor, action, outcome, ..Default::default() });
        totals.log.journal().append(NOW_MS, &record.to_json().unwrap()).unwrap().wait().unwrap();
    }
    assert_eq!(Vec::from_iter(counted(&totals).last_activity().unwrap().into_keys()), ["user/0-1", "user/0-2"]);
}

#[test]
fn damaged_totals_are_reported_and_built_again_once_they_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let totals = boot(dir.path(), 1, NOW_MS);
    write(&totals, &["session.open"]);
    assert_eq!(sessions(&totals, CLUSTER), 1);
    drop(totals);
    std::fs::write(dir.path().join(DIR).join("CURRENT"), "x").unwrap();
    let totals = boot(dir.path(), 2, NOW_MS);
    assert!(totals.read().is_err() && totals.failure().is_some());
    std::fs::remove_dir_all(dir.path().join(DIR)).unwrap();
    assert_eq!(sessions(&totals, CLUSTER), 1);
    assert!(totals.failure().is_none());
}

#[test]
fn a_broken_record_is_reported_as_a_gap_and_later_ones_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let totals = boot(dir.path(), 1, NOW_MS);
    (0..3).for_each(|_| write(&totals, &["session.open"]));
    let files = std::fs::read_dir(totals.log.journal().root().join(totals.log.stream().to_string())).unwrap();
    let segment =
        files.map(|file| file.unwrap().path()).find(|path| path.extension().is_some_and(|it| it == "seg")).unwrap();
    drop(totals);
    let mut bytes = std::fs::read(&segment).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(segment, bytes).unwrap();
    let totals = boot(dir.path(), 2, NOW_MS);
    write(&totals, &["session.open"]);
    assert_eq!((sessions(&totals, CLUSTER), counted(&totals).progress().unwrap().gap_ms), (2, Some(NOW_MS)));
}

#[test]
fn percentiles_are_within_a_tenth() {
    let mut counts = Counts::default();
    assert_eq!(counts.step(0).setup_p50_us, None);
    (1..=100).for_each(|ms| counts.add(&Counts::of_setup(ms * 1_000)));
    let step = counts.step(0);
    assert!(step.setup_p50_us.unwrap().abs_diff(50_000) < 5_000 && step.setup_p95_us.unwrap().abs_diff(95_000) < 9_500);
}

#[test]
fn charts_mark_a_directorys_leavers_but_not_its_joiners() {
    let mut tally = Tally::default();
    for (action, active) in [("user.patch", true), ("user.disable", false)] {
        let sample = samples(NOW_MS).into_iter().find(|record| record.kind() == "admin.change").unwrap();
        let mut record: serde_json::Value = serde_json::from_slice(&sample.to_json().unwrap()).unwrap();
        record["actor"] = "directory/1-1".into();
        record["action"] = action.into();
        record["target"] = "user/1-2".into();
        record["outcome"] = "done".into();
        record["changes"] = serde_json::json!([
            { "kind": "user", "name": "ann", "change": "changed", "old": { "active": !active }, "new": { "active": active } }
        ]);
        tally.add_stored(NOW_MS, record.to_string().as_bytes());
    }
    assert_eq!(tally.changes.len(), 2);
    assert!(matches!(&tally.marks[..], [only] if only.text.ends_with("disabled ann")));
}

#[test]
fn exported_totals_can_be_imported() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| Store::open(&dir.path().join(name)).unwrap());
    let mark = Mark { at_ms: 5, incident: true, text: "outage".to_owned(), about: Vec::new() };
    let progress = Progress { since_ms: Some(1), ..Progress::default() };
    old.add(Tally { marks: vec![mark], ..Tally::default() }, &progress).unwrap();
    let mut lines: Vec<u8> = Vec::new();
    old.export(&mut lines).unwrap();
    new.import(lines.as_slice()).unwrap();
    assert_eq!(new.progress().unwrap(), progress);
    assert_eq!(new.marks(0..10, |_| true).unwrap().len(), 1);
}

#[test]
fn totals_that_were_kept_by_name_count_for_the_application_that_had_the_name() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let stored_by_release = |user: &str, at_ms: u64| {
        let last = serde_json::json!({ "at_ms": at_ms, "end": "ended" });
        let counts = format!("counts\n{:016x}\nSegment/wiki", at_ms - at_ms % SLOT_MS);
        for row in [
            serde_json::json!([format!("use\n{user}\nwiki"), last]),
            serde_json::json!([format!("use\nSegment/wiki\n{user}"), last]),
            serde_json::json!([counts, { "sessions": 1 }]),
        ] {
            store.import(row.to_string().as_bytes()).unwrap();
        }
    };
    let mut replica = Replica::new();
    replica.done(replica.owner(), apply(group_objects()));
    let create = |replica: &mut Replica, host: &str| -> Id {
        replica.done(replica.owner(), apply(vec![segment("wiki", host, "443")]));
        replica.state.find::<Segment>(IndexKey::name("wiki")).unwrap().id()
    };
    let old = create(&mut replica, "old.a.test");
    let begun_ms = replica.now_ms;
    stored_by_release("user/1-1", begun_ms);
    replica.now_ms += SLOT_MS;
    let edits = vec![Edit::rename(Kind::Segment, "wiki", "legacy")];
    replica.done(replica.owner(), Body::Apply(Apply { edits, ..Apply::default() }));
    let new = create(&mut replica, "new.a.test");
    let names = Names::new(&replica.state);
    let summary = |uses: Uses| (Vec::from_iter(uses.last.into_keys()).join(" "), uses.ambiguous.len());
    let of = |id| summary(store.uses_of_application(id, &names).unwrap());
    assert_eq!([of(old), of(new)], [("user/1-1".to_owned(), 0), (String::new(), 0)]);
    assert_eq!(summary(names.of_principal(store.uses("user/1-1").unwrap())), ("legacy".to_owned(), 0));
    let first_ms = begun_ms - begun_ms % SLOT_MS;
    let sessions = |id| store.counts_of_application(id, &names, first_ms..first_ms + DAY_MS).unwrap().sessions;
    assert_eq!([sessions(old), sessions(new)], [1, 0]);

    // A later session of the same user does not displace the one without an ID.
    let mut close = serde_json::json!(samples(0).iter().find(|record| record.kind() == "session.close"));
    (close["segment"], close["segment_name"]) = (new.to_string().into(), "wiki".into());
    close["party"]["principal"] = "user/1-1".into();
    let mut tally = Tally::default();
    tally.add_stored(replica.now_ms, close.to_string().as_bytes());
    store.add(tally, &Progress::default()).unwrap();
    assert_eq!([of(old), of(new)], [("user/1-1".to_owned(), 0), ("user/1-1".to_owned(), 0)]);

    stored_by_release("user/1-2", replica.now_ms);
    assert_eq!([of(old), of(new)], [("user/1-1".to_owned(), 1), ("user/1-1 user/1-2".to_owned(), 1)]);
}
