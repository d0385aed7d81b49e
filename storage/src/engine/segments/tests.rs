use std::os::unix::fs::MetadataExt as _;

use proptest::prelude::*;
use tempfile::TempDir;

use super::{super::mem::Mem, *};

/// Small enough that a few rows fill a segment.
const SMALL_SEGMENT_BYTES: u64 = 600;

fn open(dir: &TempDir) -> Result<Segments, Error> {
    Segments::open_with(&dir.path().join("log"), SMALL_SEGMENT_BYTES)
}

fn files(dir: &TempDir) -> Vec<PathBuf> {
    let log = dir.path().join("log");
    numbers(&log).expect("lists").into_iter().map(|number| segment_path(&log, number)).collect()
}

fn put(engine: &dyn Engine, index: u64) {
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, index.to_be_bytes(), [index as u8; 100]);
    engine.write(batch, true).expect("writes");
}

fn rows(view: &dyn View) -> Vec<(Space, Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    for space in Space::LOG {
        view.iterate(*space, &[], None, &mut |key, value| {
            rows.push((*space, key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })
        .expect("iterates");
        let last = rows.last().filter(|(found, ..)| found == space).map(|(_, key, value)| (key.clone(), value.clone()));
        assert_eq!(view.last(*space).expect("reads"), last);
    }
    rows
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<(u8, Space, u8, u8)>, bool),
    Reopen,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let space = prop_oneof![Just(Space::Log), Just(Space::LogMeta)];
    let change = (0..4u8, space, 0..20u8, 0..20u8);
    let write =
        (prop::collection::vec(change, 1..4), any::<bool>()).prop_map(|(changes, sync)| Step::Write(changes, sync));
    prop::collection::vec(prop_oneof![8 => write, 1 => Just(Step::Reopen)], 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn it_holds_the_same_rows_as_the_memory_engine_even_after_reopening(steps in steps()) {
        let (dir, memory) = (TempDir::new().expect("a directory"), Mem::new());
        let mut files = Some(open(&dir).expect("opens"));
        for step in steps {
            match step {
                Step::Reopen => {
                    drop(files.take());
                    files = Some(open(&dir).expect("opens again"));
                }
                Step::Write(changes, sync) => {
                    let mut batch = WriteBatch::new();
                    for (kind, space, a, b) in changes {
                        match kind {
                            0 | 1 => batch.put(space, [a], vec![b; 3 * usize::from(b)]),
                            2 => batch.delete(space, [a]),
                            _ => batch.delete_range(space, [a], [b]),
                        }
                    }
                    memory.write(batch.kept(), sync).expect("writes");
                    files.as_ref().expect("open").write(batch, sync).expect("writes");
                }
            }
            let files = files.as_ref().expect("open");
            prop_assert_eq!(rows(files), rows(&memory));
            prop_assert_eq!(files.dropped_bytes(), 0);
        }
    }

    #[test]
    fn a_changed_byte_is_refused_or_reported_as_a_lost_last_write(at: prop::sample::Index, with in 1..=255u8) {
        let dir = TempDir::new().expect("a directory");
        let log = open(&dir).expect("opens");
        (0..12).for_each(|index| put(&log, index));
        let before = rows(&log);
        drop(log);
        let all = files(&dir);
        prop_assert!(all.len() > 2);
        let bytes: Vec<(PathBuf, usize)> = all
            .into_iter()
            .flat_map(|path| {
                let written = fs::read(&path).expect("reads").iter().rposition(|byte| *byte != 0).expect("frames") + 1;
                (0..written).map(move |at| (path.clone(), at))
            })
            .collect();
        let (path, at) = &bytes[at.index(bytes.len())];
        let mut changed = fs::read(path).expect("reads");
        changed[*at] ^= with;
        fs::write(path, changed).expect("writes");
        match open(&dir) {
            Err(refused) => prop_assert_eq!(refused.code(), Some("SE0114")),
            // The format identifier is not needed if frames follow.
            Ok(log) if log.dropped_bytes() == 0 => prop_assert_eq!(rows(&log), before),
            Ok(log) => prop_assert_eq!(rows(&log), &before[..11]),
        }
    }
}

#[test]
fn segments_are_deleted_with_their_records_and_small_rows_stay() {
    let dir = TempDir::new().expect("a directory");
    let log = open(&dir).expect("opens");
    let mut batch = WriteBatch::new();
    batch.put(Space::LogMeta, b"vote", b"for 7");
    log.write(batch, true).expect("writes");
    (0..40).for_each(|index| put(&log, index));
    let full = files(&dir).len();
    let mut batch = WriteBatch::new();
    batch.delete_range(Space::Log, 0u64.to_be_bytes(), 38u64.to_be_bytes());
    log.write(batch, true).expect("writes");
    assert!(full > 8 && files(&dir).len() <= 2, "{full} files, then {}", files(&dir).len());
    drop(log);
    let log = open(&dir).expect("opens");
    assert_eq!(rows(&log).len(), 3);
    assert_eq!(log.read(Space::LogMeta, b"vote").expect("reads").as_deref(), Some(b"for 7".as_slice()));
}

#[test]
fn dropped_bytes_are_reported_until_something_is_written() {
    let dir = TempDir::new().expect("a directory");
    let log = open(&dir).expect("opens");
    (0..3).for_each(|index| put(&log, index));
    drop(log);
    let last = files(&dir).pop().expect("a segment");
    let mut bytes = fs::read(&last).expect("reads");
    *bytes.iter_mut().rev().find(|byte| **byte != 0).expect("a frame") ^= 1;
    fs::write(&last, bytes).expect("writes");
    for _ in 0..2 {
        let log = open(&dir).expect("opens");
        assert!((100..200).contains(&log.dropped_bytes()), "{}", log.dropped_bytes());
        assert_eq!(rows(&log).len(), 2);
    }
    put(&open(&dir).expect("opens"), 2);
    // Power is lost while the next segment is being started.
    let next = files(&dir).pop().expect("a segment");
    assert_ne!(next, last);
    let whole = fs::read(&next).expect("reads");
    fs::write(&next, b"").expect("writes");
    assert!(open(&dir).expect("opens").dropped_bytes() >= 100);
    fs::write(&next, whole).expect("writes");
    let log = open(&dir).expect("opens");
    assert_eq!((log.dropped_bytes(), rows(&log).len()), (0, 3));
}

#[test]
fn a_segment_with_a_damaged_first_frame_is_overwritten() {
    let dir = TempDir::new().expect("a directory");
    let mut large = WriteBatch::new();
    large.put(Space::Log, 0u64.to_be_bytes(), vec![7; 2 * AHEAD_BYTES]);
    open(&dir).expect("opens").write(large, true).expect("writes");
    let first = files(&dir).remove(0);
    let mut bytes = fs::read(&first).expect("reads");
    bytes[100] ^= 1;
    fs::write(&first, bytes).expect("writes");
    let log = open(&dir).expect("opens");
    assert!(log.dropped_bytes() > 2 * AHEAD_BYTES as u64);
    put(&log, 0);
    drop(log);
    let log = open(&dir).expect("opens");
    assert_eq!((log.dropped_bytes(), rows(&log).len(), files(&dir)), (0, 1, vec![first]));
}

#[test]
fn writes_do_not_change_the_length_or_blocks_of_a_segment() {
    let dir = TempDir::new().expect("a directory");
    let log = Segments::open(&dir.path().join("log")).expect("opens");
    let size = || fs::metadata(&files(&dir)[0]).map(|file| (file.len(), file.blocks())).expect("reads");
    put(&log, 0);
    let before = size();
    (1..1_000).for_each(|index| put(&log, index));
    assert_eq!(size(), before);
    assert!(before.1 * 512 >= AHEAD_BYTES as u64, "zeros are written, not just reserved");
}

#[test]
fn a_locked_log_can_still_be_inspected_and_copied() {
    let dir = TempDir::new().expect("a directory");
    let log = open(&dir).expect("opens");
    (0..12).for_each(|index| put(&log, index));
    assert!(matches!(open(&dir), Err(Error::Locked { .. })));
    assert_eq!(rows(&Segments::look_at(&dir.path().join("log")).expect("reads")), rows(&log));
    let copy = dir.path().join("copy");
    log.checkpoint(&copy).expect("copies");
    let copied = log.open_checkpoint(&copy).expect("opens");
    log.view(&mut |moment| {
        put(&log, 12);
        assert_eq!(rows(moment).len(), 12);
        Ok(())
    })
    .expect("views");
    assert_eq!((rows(&*copied).len(), rows(&log).len()), (12, 13));
    log.remove_checkpoint(&copy).expect("removes");
    assert!(!copy.exists());
}

#[test]
fn the_layout_on_disk_never_changes() {
    let ops =
        [Op::Put { space: Space::Log, key: &[1], value: &[2, 3] }, Op::Delete { space: Space::LogMeta, key: &[4] }];
    assert_eq!(hex::encode(encode(9, ops.into_iter(), 0)), GOLDEN_FRAME);
}

#[test]
fn a_log_of_another_build_is_refused() {
    let dir = TempDir::new().expect("a directory");
    put(&open(&dir).expect("opens"), 1);
    let first = files(&dir).remove(0);
    let mut bytes = fs::read(&first).expect("reads");
    bytes[7] = VERSION + 1;
    fs::write(&first, bytes).expect("writes");
    assert!(open(&dir).is_err());
    fs::remove_file(&first).expect("removes");
    fs::write(dir.path().join("log").join(ROCKSDB_FILE), b"MANIFEST-000004").expect("writes");
    assert!(open(&dir).is_err());
}

const GOLDEN_FRAME: &str = "00000018b244e4490000000000000009010000000001000000020102030201000000010000000004";

#[test]
fn fuzz_log_segments() {
    let dir = TempDir::new().expect("a directory");
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, 1u64.to_be_bytes(), *b"record");
    batch.put(Space::LogMeta, *b"vote", *b"1");
    batch.delete_range(Space::Log, 0u64.to_be_bytes(), 1u64.to_be_bytes());
    let changes = encode(1, batch.ops(), 0).split_off(HEAD_BYTES);
    selvedge_fuzz::run(&[selvedge_fuzz::joined(&[&changes, &changes])], |input| {
        let mut frames = Vec::new();
        for (changes, number) in selvedge_fuzz::parts(input).zip(1u64..) {
            let checked = [&number.to_be_bytes(), changes].concat();
            frames.extend([changes.len() as u32, crc32c::crc32c(&checked)].map(u32::to_be_bytes).concat());
            frames.extend(checked);
        }
        for content in [input, &frames] {
            fs::write(segment_path(dir.path(), 1), [FORMAT, &[VERSION][..], content].concat()).expect("writes");
            if let Ok(segments) = Segments::look_at(dir.path()) {
                rows(&segments);
                drop(crate::log::inspect(&segments));
            }
        }
    });
}
