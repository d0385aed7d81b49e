use std::{collections::BTreeMap, sync::Arc};

use proptest::prelude::*;

use super::*;
use crate::engine::mem::{Disk, Fault};

type Rows = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

fn row(table: u8, key: &[u8], value: Option<&[u8]>) -> RowChange {
    RowChange { table, key: key.to_vec(), value: value.map(Arc::from) }
}

fn event(seq: u64) -> JournalRow {
    JournalRow { seq, bytes: format!("event {seq}").into_bytes() }
}

fn open(disk: &Disk) -> StateStore {
    StateStore::open(Arc::new(disk.open().expect("the disk is free"))).expect("the state opens")
}

fn write(store: &StateStore, rows: &[RowChange], journal: &[JournalRow], meta: &[u8], sync: bool) -> Result<(), Error> {
    let (rows, journal, meta) = (rows.to_vec(), journal.to_vec(), meta.to_vec());
    store.write(ApplyBatch { rows, journal, meta, ..ApplyBatch::default() }, sync)
}

fn load(store: &StateStore) -> (Rows, Option<Vec<u8>>) {
    let mut rows = Rows::new();
    let read = store.load(|table, key, value| {
        rows.insert((table, key.to_vec()), value.to_vec());
    });
    read.expect("loads");
    (rows, store.meta().expect("reads"))
}

fn rows(of: &[(u8, &[u8], &[u8])]) -> Rows {
    of.iter().map(|(table, key, value)| ((*table, key.to_vec()), value.to_vec())).collect()
}

/// A store with some rows, events and a meta.
fn filled(disk: &Disk) -> StateStore {
    let store = open(disk);
    let changes = [row(1, b"a", Some(b"1")), row(1, b"b", Some(b"2")), row(2, b"", Some(b"3"))];
    write(&store, &changes, &[event(1), event(2)], b"meta 2", false).expect("writes");
    write(&store, &[row(1, b"a", None)], &[event(3)], b"meta 3", true).expect("writes");
    store
}

fn exported(store: &StateStore) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.export(&mut bytes).expect("exports");
    bytes
}

#[test]
fn rows_journal_and_meta_are_found_again() {
    let disk = Disk::new();
    drop(filled(&disk));
    let store = open(&disk);
    assert_eq!(load(&store), (rows(&[(1, b"b", b"2"), (2, b"", b"3")]), Some(b"meta 3".to_vec())));
    assert_eq!(store.journal(0, usize::MAX).expect("reads"), [event(1), event(2), event(3)]);
    assert_eq!(store.journal(2, 0).expect("reads"), [event(2)]);
    assert_eq!(store.journal_bounds().expect("reads"), JournalBounds { compacted: 0, last: 3 });
}

#[test]
fn an_unsynced_write_survives_completely_or_not_at_all() {
    // Events are written first.
    for (keep, written) in [(0, 0), (1, 0), (2, 1), (3, 1), (4, 2)] {
        let disk = Disk::new();
        let store = filled(&disk);
        write(&store, &[row(3, b"x", Some(b"4"))], &[event(4)], b"meta 4", false).expect("writes");
        write(&store, &[row(3, b"y", Some(b"5"))], &[event(5)], b"meta 5", false).expect("writes");
        disk.cut_power(keep);
        drop(store);
        let store = open(&disk);
        let (rows, found) = load(&store);
        let last = 3 + written as u64;
        assert_eq!((rows.len(), found), (2 + written, Some(format!("meta {last}").into_bytes())));
        assert_eq!(store.journal_bounds().expect("reads").last, last);
        assert_eq!(store.journal(3, usize::MAX).expect("reads"), (3..=last).map(event).collect::<Vec<_>>());
    }
}

#[test]
fn a_synced_state_survives() {
    let disk = Disk::new();
    let store = filled(&disk);
    write(&store, &[row(3, b"x", Some(b"4"))], &[], b"meta 4", false).expect("writes");
    store.sync().expect("syncs");
    disk.cut_power(0);
    drop(store);
    assert_eq!(load(&open(&disk)).1.as_deref(), Some(b"meta 4".as_slice()));
}

#[test]
fn a_compacted_position_is_refused() {
    let disk = Disk::new();
    let store = filled(&disk);
    store.compact_journal(2).expect("compacts");
    store.compact_journal(1).expect("an older point changes nothing");
    assert!(matches!(store.journal(2, usize::MAX), Err(Error::Compacted { upto: 2 })));
    assert_eq!(store.journal(3, usize::MAX).expect("reads"), [event(3)]);
    assert_eq!(store.journal_bounds().expect("reads"), JournalBounds { compacted: 2, last: 3 });
}

#[test]
fn the_reserved_table_is_refused() {
    let store = open(&Disk::new());
    let refused = write(&store, &[row(RESERVED_TABLE, b"", Some(b""))], &[], b"", false);
    assert!(matches!(refused, Err(Error::ReservedTable { .. })));
}

#[test]
fn an_exported_state_is_installed_unchanged() {
    let disk = Disk::new();
    let store = filled(&disk);
    let bytes = exported(&store);
    let head = Head { journal_last: 3, meta: b"meta 3".to_vec(), rows: 2 };
    let mut shown = Rows::new();
    let seen = verify(bytes.as_slice(), |table, key, value| drop(shown.insert((table, key.to_vec()), value.to_vec())));
    assert_eq!((seen.expect("verifies"), shown), (head, load(&store).0));
    let other = Disk::new();
    let target = open(&other);
    write(&target, &[row(9, b"old", Some(b"old"))], &[event(1)], b"meta 1", true).expect("writes");
    assert_eq!(target.install(bytes.as_slice()).expect("installs"), b"meta 3");
    other.cut_power(0);
    drop(target);
    let target = open(&other);
    assert_eq!(load(&target), load(&store));
    assert_eq!(target.journal_bounds().expect("reads"), JournalBounds { compacted: 3, last: 3 });
    write(&target, &[], &[event(4)], b"meta 4", true).expect("continues");
    assert_eq!(target.journal(4, usize::MAX).expect("reads"), [event(4)]);
    assert_eq!(target.install(exported(&store).as_slice()).expect("installs on the first side again"), b"meta 3");
    assert_eq!(load(&target), load(&store));
}

/// Installs a snapshot at event 3 on a store whose rows after the first differ from the snapshot's.
fn install_over_other_rows(target: &StateStore, before_install: impl FnOnce()) -> Result<Vec<u8>, Error> {
    let other = |seq| JournalRow { seq, bytes: b"other".to_vec() };
    let own = vec![event(1), other(2), other(3), other(4)];
    let journal_marks = vec![(1, [1; 32]), (2, [9; 32]), (4, [9; 32])];
    let batch = ApplyBatch { journal: own.clone(), journal_marks, history: own, ..ApplyBatch::default() };
    target.write(batch, true).expect("writes");
    let continued = Some(Continued { kept_upto: 1, rows: vec![event(2), event(3)] });
    let bridge = Bridge { journal: continued.clone(), journal_marks: vec![(2, [2; 32])], history: continued };
    before_install();
    target.install_with(exported(&filled(&Disk::new())).as_slice(), &bridge)
}

fn check_bridged(store: &StateStore) {
    let all = [event(1), event(2), event(3)];
    assert_eq!(store.journal_bounds().expect("reads"), JournalBounds { compacted: 0, last: 3 });
    assert_eq!(store.journal(1, usize::MAX).expect("reads"), all);
    assert_eq!(store.history(0..=9).expect("reads"), all);
    let marks = [1, 2, 4].map(|seq| store.journal_mark(seq).expect("reads"));
    assert_eq!(marks, [Some(vec![1; 32]), Some(vec![2; 32]), None]);
}

#[test]
fn an_install_with_a_bridge_keeps_the_older_events_and_records_through_any_crash() {
    for nth in 1..10 {
        let disk = Disk::new();
        let installed = install_over_other_rows(&open(&disk), || disk.fail_write(nth, Fault::PowerLoss));
        disk.cut_power(0);
        let found = open(&disk);
        assert_eq!(found.journal(1, 0).expect("reads"), [event(1)]);
        assert_eq!(found.first_history().expect("reads"), Some(event(1)));
        assert!(installed.is_ok() || nth < 9);
        if installed.is_ok() {
            check_bridged(&found);
        }
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn an_install_with_a_bridge_continues_the_files_of_the_journal() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || StateStore::open(crate::engine::open_state(dir.path()).expect("opens")).expect("the state opens");
    install_over_other_rows(&open(), || ()).expect("installs");
    check_bridged(&open());
}

#[test]
fn a_crash_during_an_install_leaves_the_old_state_or_the_new_one() {
    let source = filled(&Disk::new());
    let bytes = exported(&source);
    let old = (rows(&[(9, b"old", b"old")]), Some(b"meta 1".to_vec()));
    let new = load(&source);
    let mut seen_old = false;
    for nth in 1.. {
        for keep in [0, usize::MAX] {
            let disk = Disk::new();
            let target = open(&disk);
            write(&target, &[row(9, b"old", Some(b"old"))], &[], b"meta 1", true).expect("writes");
            disk.fail_write(nth, if keep == 0 { Fault::PowerLoss } else { Fault::Io });
            let installed = target.install(bytes.as_slice());
            disk.cut_power(keep);
            drop(target);
            let found = load(&open(&disk));
            if installed.is_ok() {
                assert_eq!(found, new);
                assert!(seen_old);
                if keep != 0 && nth > 4 {
                    return;
                }
            } else {
                seen_old = true;
                assert!(found == old || found == new, "write {nth}: {found:?}");
            }
        }
    }
}

#[test]
fn a_damaged_snapshot_changes_nothing() {
    let bytes = exported(&filled(&Disk::new()));
    let target = open(&Disk::new());
    write(&target, &[row(9, b"old", Some(b"old"))], &[], b"meta 1", true).expect("writes");
    let before = load(&target);
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 0x10;
        assert!(target.install(changed.as_slice()).is_err(), "byte {at} changed");
        assert!(target.install(&bytes[..at]).is_err(), "cut at byte {at}");
    }
    assert!(target.install([bytes, vec![0]].concat().as_slice()).is_err(), "data after the end");
    assert_eq!(load(&target), before);
}

#[test]
fn an_export_is_consistent_and_equals_that_of_a_checkpoint() {
    let disk = Disk::new();
    let store = filled(&disk);
    store.checkpoint(Path::new("checkpoint")).expect("copies");
    let before = exported(&store);
    write(&store, &[row(5, b"later", Some(b"x"))], &[event(4)], b"meta 4", false).expect("writes");
    let copy = store.open_checkpoint(Path::new("checkpoint")).expect("opens");
    let mut bytes = Vec::new();
    copy.export(&mut bytes).expect("exports");
    assert_eq!(copy.meta().expect("reads").as_deref(), Some(b"meta 3".as_slice()));
    assert_eq!(bytes, before);
}

#[test]
fn the_watchdog_sees_a_write_that_hangs() {
    let disk = Disk::new();
    let store = Arc::new(open(&disk));
    assert_eq!(store.oldest_write_ms(), 0);
    let stall = disk.stall();
    let theirs = store.clone();
    let writer = std::thread::spawn(move || theirs.sync());
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while store.oldest_write_ms() < 5 {
        assert!(std::time::Instant::now() < deadline);
        std::thread::yield_now();
    }
    drop(stall);
    writer.join().expect("no panic").expect("synced");
    assert_eq!(store.oldest_write_ms(), 0);
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_state_on_rocksdb_is_exported_installed_and_found_again() {
    use crate::engine::rocks::Rocks;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let engine = |name: &str| Arc::new(Rocks::open_state(&dir.path().join(name)).expect("opens"));
    let store = StateStore::open(engine("one")).expect("opens");
    let many: Vec<RowChange> =
        (0..3_000u32).map(|n| row(1 + (n % 3) as u8, &n.to_be_bytes(), Some(&[n as u8; 1_000]))).collect();
    write(&store, &many, &[event(1), event(2)], b"meta 2", false).expect("writes");
    store.compact_journal(1).expect("compacts");
    store.checkpoint(&dir.path().join("copy")).expect("copies");
    let bytes = exported(&store);
    let mut copied = Vec::new();
    let copy = store.open_checkpoint(&dir.path().join("copy")).expect("opens");
    copy.export(&mut copied).expect("exports");
    assert_eq!(copied, bytes);

    let target = StateStore::open(engine("two")).expect("opens");
    write(&target, &[row(9, b"old", Some(b"old"))], &[event(1)], b"meta 1", false).expect("writes");
    target.install(bytes.as_slice()).expect("installs");
    drop(target);
    let target = StateStore::open(engine("two")).expect("opens");
    assert_eq!(load(&target), load(&store));
    assert_eq!(target.journal_bounds().expect("reads"), JournalBounds { compacted: 2, last: 2 });
    target.sync().expect("syncs");
    drop(store);
    let store = StateStore::open(engine("one")).expect("opens again");
    assert_eq!(load(&store), load(&target));
    assert_eq!(store.journal(2, usize::MAX).expect("reads"), [event(2)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn loaded_rows_equal_the_written_ones(
        batches in proptest::collection::vec(
            proptest::collection::vec((0..4u8, 0..6u8, proptest::option::of(any::<u8>())), 0..8), 1..8),
    ) {
        let disk = Disk::new();
        let store = open(&disk);
        let mut model = Rows::new();
        for batch in batches {
            let mut changes = Vec::new();
            for (table, key, value) in batch {
                match value {
                    Some(value) => model.insert((table, vec![key]), vec![value]),
                    None => model.remove(&(table, vec![key])),
                };
                changes.push(row(table, &[key], value.as_ref().map(std::slice::from_ref)));
            }
            write(&store, &changes, &[], b"m", false).expect("writes");
        }
        prop_assert_eq!(&load(&store).0, &model);
        let target = open(&Disk::new());
        target.install(exported(&store).as_slice()).expect("installs");
        prop_assert_eq!(&load(&target).0, &model);
    }
}

#[test]
fn rows_stored_before_the_journal_are_visible_only_after_lowering_it() {
    let (disk, other) = (Disk::new(), Disk::new());
    let (source, target) = (open(&disk), open(&other));
    write(&source, &[], &(1..=4).map(event).collect::<Vec<_>>(), b"meta", false).expect("writes");
    let mut snapshot = Vec::new();
    source.export(&mut snapshot).expect("exports");
    target.install(&snapshot[..]).expect("installs");
    let installed = JournalBounds { compacted: 4, last: 4 };
    assert_eq!(target.journal_bounds().expect("reads"), installed);

    target.put_before_journal(&[event(2), event(3), event(4), event(5)]).expect("writes");
    assert_eq!(target.journal_bounds().expect("reads"), installed, "not visible yet, and event 5 is ignored");
    assert!(matches!(target.journal(3, usize::MAX), Err(Error::Compacted { upto: 4 })));
    assert!(!target.lower_journal(3, 1, b"hash", &[]).expect("reads"), "the journal does not start there");
    assert!(target.lower_journal(4, 1, b"hash", &[(3, [3; 32])]).expect("writes"));
    assert_eq!(target.journal_mark(3).expect("reads"), Some(vec![3; 32]));
    assert_eq!(target.journal_mark(1).expect("reads"), Some(b"hash".to_vec()));
    assert_eq!(target.journal(2, usize::MAX).expect("reads"), [event(2), event(3), event(4)]);

    target.mark_journal(3, &[3; 32]).expect("writes");
    target.mark_journal(4, &[4; 32]).expect("writes");
    target.compact_journal(3).expect("compacts");
    let marks = [1, 3, 4].map(|seq| target.journal_mark(seq).expect("reads").is_some());
    assert_eq!(marks, [false, true, true], "the mark at the start of the journal stays");
}

fn later(store: &StateStore, key: &[u8], seq: u64) -> Result<(), Error> {
    store.write_later(ApplyBatch {
        history: Vec::new(),
        rows: vec![row(1, key, Some(&seq.to_be_bytes()))],
        journal: vec![event(seq)],
        journal_marks: vec![(seq, [seq as u8; 32])],
        meta: format!("meta {seq}").into_bytes(),
    })
}

#[test]
fn queued_rows_are_readable_and_written_together() {
    let disk = Disk::new();
    let store = filled(&disk);
    for seq in 4..=6 {
        later(&store, b"often", seq).expect("accepts");
    }
    let read = |from| store.journal(from, usize::MAX).expect("reads");
    assert_eq!(disk.unsynced_batches(), 3, "events are written");
    assert_eq!((read(5), read(7)), (vec![event(5), event(6)], vec![]));
    assert_eq!(store.journal_bounds().expect("reads"), JournalBounds { compacted: 0, last: 6 });
    assert_eq!(store.journal_mark(5).expect("reads"), Some(vec![5; 32]));
    assert_eq!(disk.unsynced_batches(), 3, "reading events writes nothing");

    let (rows, meta) = load(&store);
    assert_eq!((disk.unsynced_batches(), meta.as_deref()), (4, Some(b"meta 6".as_slice())));
    assert_eq!(rows[&(1, b"often".to_vec())], 6u64.to_be_bytes());
    assert_eq!(read(3), [event(3), event(4), event(5), event(6)]);
    later(&store, b"x", 7).expect("accepts");
    store.compact_journal(6).expect("compacts");
    assert_eq!((read(7), store.journal_bounds().expect("reads").last), (vec![event(7)], 7));
    later(&store, b"lost", 8).expect("accepts");
    disk.cut_power(usize::MAX);
    drop(store);
    let store = open(&disk);
    assert_eq!(load(&store).1.as_deref(), Some(b"meta 7".as_slice()));
    assert_eq!(store.journal(7, usize::MAX).expect("reads"), [event(7)], "the event of a lost write is dropped");
}

#[test]
fn the_caller_that_fills_the_queue_writes_it() {
    let disk = Disk::new();
    let store = open(&disk);
    let large: Arc<[u8]> = vec![1; WAITING_BYTES_MAX / 4].into();
    for seq in 1..=4u8 {
        assert_eq!(disk.unsynced_batches(), 0);
        let rows = vec![RowChange { table: 1, key: vec![seq], value: Some(large.clone()) }];
        store.write_later(ApplyBatch { rows, ..ApplyBatch::default() }).expect("accepts");
    }
    assert_eq!(disk.unsynced_batches(), 1);
}

#[test]
fn nothing_more_is_accepted_after_a_failed_write() {
    let disk = Disk::new();
    let store = filled(&disk);
    later(&store, b"a", 4).expect("accepts");
    disk.fail_write(1, Fault::NoSpace);
    assert!(store.flush().expect_err("no room").is_no_space());
    assert!(later(&store, b"b", 5).expect_err("it would leave a gap").is_no_space());
    assert!(store.sync().expect_err("not all is durable").is_no_space());
    drop(store);
    assert_eq!(load(&open(&disk)).1.as_deref(), Some(b"meta 3".as_slice()));
}

#[cfg(feature = "rocksdb")]
#[test]
fn events_without_their_state_are_dropped_and_a_state_without_its_events_is_refused() {
    use crate::engine::rocks::Rocks;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let engine = || Rocks::open_state(dir.path()).expect("opens");
    let store = StateStore::open(Arc::new(engine())).expect("opens");
    write(&store, &[row(1, b"a", Some(b"1"))], &[event(1), event(2)], b"meta 2", true).expect("writes");
    drop(store);
    {
        // As after a power loss between the two writes.
        let engine = engine();
        let mut batch = WriteBatch::new();
        batch.put(Space::Journal, 3u64.to_be_bytes(), b"another event 3");
        engine.write(batch, true).expect("writes");
    }
    let store = StateStore::open(Arc::new(engine())).expect("opens");
    assert_eq!(store.journal(1, usize::MAX).expect("reads"), [event(1), event(2)]);
    write(&store, &[], &[event(3)], b"meta 3", true).expect("writes");
    drop(store);
    let store = StateStore::open(Arc::new(engine())).expect("opens");
    assert_eq!(store.journal(1, usize::MAX).expect("reads"), [event(1), event(2), event(3)]);
    drop(store);
    {
        // As after a crash during the install of a snapshot, before the old events were deleted.
        let engine = engine();
        let mut batch = WriteBatch::new();
        for key in [COMPACTED, LAST] {
            batch.put(Space::StateMeta, key, 9u64.to_be_bytes());
        }
        engine.write(batch, true).expect("writes");
    }
    let store = StateStore::open(Arc::new(engine())).expect("opens");
    write(&store, &[], &[event(10)], b"meta 10", true).expect("continues");
    assert_eq!(store.journal(10, usize::MAX).expect("reads"), [event(10)]);
    drop(store);
    std::fs::remove_dir_all(dir.path().join(Space::Journal.name())).expect("removes");
    assert!(matches!(StateStore::open(Arc::new(engine())), Err(Error::MetaDamaged { what: "journal", .. })));
}

#[test]
fn a_journal_written_by_an_earlier_build_continues() {
    let disk = Disk::new();
    {
        let engine = disk.open().expect("opens");
        let mut batch = WriteBatch::new();
        for seq in 1..=3u64 {
            batch.put(Space::Fetched, seq.to_be_bytes(), event(seq).bytes);
        }
        batch.put(Space::StateMeta, META, b"meta 3");
        engine.write(batch, true).expect("writes");
    }
    let store = open(&disk);
    assert_eq!(store.journal_bounds().expect("reads"), JournalBounds { compacted: 0, last: 3 });
    write(&store, &[], &[event(4)], b"meta 4", true).expect("writes");
    assert_eq!(store.journal(2, usize::MAX).expect("reads"), [event(2), event(3), event(4)]);
    store.compact_journal(3).expect("compacts");
    assert_eq!(store.journal(4, usize::MAX).expect("reads"), [event(4)]);
}

#[test]
fn fuzz_snapshots() {
    let blocks: [&[u8]; 2] =
        [b"HSLVGSNP1\0\0\0\0\0\0\0\x07meta", b"R\0\0\0\x02\x01a\0\0\0\x01x\0\0\0\x02\x01b\0\0\0\0"];
    selvedge_fuzz::run(&[selvedge_fuzz::joined(&blocks)], |input| {
        drop(snapshot::verify(input, |_, _, _| ()));
        let mut stream = Vec::new();
        let mut sink = block::Sink::new(&mut stream);
        for (tag, content) in selvedge_fuzz::parts(input).filter_map(<[u8]>::split_first) {
            sink.write(*tag, content).expect("writes");
        }
        sink.write(b'E', &[&2u64.to_be_bytes()[..], &sink.digest()].concat()).expect("writes");
        let (mut verified, mut installed) = (Vec::new(), Vec::new());
        let head =
            snapshot::verify(&stream[..], |table, key, value| verified.push((table, key.to_vec(), value.to_vec())));
        let store = open(&Disk::new());
        assert_eq!(store.install(&stream[..]).ok(), head.as_ref().ok().map(|head| head.meta.clone()));
        store.load(|table, key, value| installed.push((table, key.to_vec(), value.to_vec()))).expect("loads");
        assert_eq!(installed, head.map_or(Vec::new(), |_| verified));
    });
}
