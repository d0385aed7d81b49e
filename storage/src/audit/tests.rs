use std::{fs, path::Path, sync::Arc};

use super::*;
use crate::Error;

const STREAM: StreamId = StreamId { broker: 7, boot: 1 };
const NEXT_BOOT: StreamId = StreamId { broker: 7, boot: 2 };

fn directory() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn small() -> Options {
    Options { segment_bytes: 250, ..Options::default() }
}

fn open(root: &Path, stream: StreamId) -> Journal {
    Journal::open(root, stream, small()).expect("the journal opens")
}

/// Appends records one at a time, so that segments are sealed in between.
fn fill(journal: &Journal, count: u64) {
    for n in 0..count {
        let body = format!("record {n}");
        journal.append(1_000 + n, body.as_bytes()).expect("accepted").wait().expect("durable");
    }
}

fn files(root: &Path, stream: StreamId) -> Vec<std::path::PathBuf> {
    let dir = root.join(stream.to_string());
    segment::segments(&dir).expect("lists").known.into_iter().map(|segment| segment.path).collect()
}

/// Verifies a journal; fails if anything is broken.
fn verified(root: &Path) -> Result<Report, Error> {
    verify(root).and_then(Report::whole)
}

fn broken(result: Result<Report, Error>) -> Arc<Broken> {
    match result {
        Err(Error::AuditBroken(broken)) => broken,
        other => panic!("expected a broken journal, found {other:?}"),
    }
}

#[test]
fn records_are_chained_and_verified_across_segments_and_boots() {
    let dir = directory();
    let journal = open(dir.path(), STREAM);
    fill(&journal, 10);
    let head = journal.head();
    drop(journal);
    let journal = open(dir.path(), NEXT_BOOT);
    fill(&journal, 3);
    let report = verified(dir.path()).expect("verifies");
    assert_eq!(report.records(), 13);
    let first = &report.streams[0];
    assert_eq!((first.stream, first.records, first.first_seq, first.head), (STREAM, 10, 1, head.1));
    assert!(first.segments > 2);
    let records = Reader::open(dir.path(), STREAM, 4).expect("opens").next_batch(100, usize::MAX).expect("reads");
    assert_eq!(records.len(), 7);
    assert_eq!((records[0].seq, records[0].time_ms, records[0].body()), (4, 1_003, b"record 3".as_slice()));
    assert!(records.windows(2).all(|pair| pair[1].prev_hash == pair[0].hash));
    assert_eq!(streams(dir.path()).expect("lists"), [STREAM, NEXT_BOOT]);
}

#[test]
fn each_flipped_byte_is_detected_and_its_record_named() {
    let dir = directory();
    let journal = open(dir.path(), STREAM);
    fill(&journal, 6);
    drop(journal);
    let mut seq = 1;
    for path in files(dir.path(), STREAM) {
        let bytes = fs::read(&path).expect("reads");
        let mut start = 0;
        let mut starts = Vec::new();
        while start < bytes.len() {
            let length = record::first(&bytes[start..]).expect("intact").len() + record::FRAME_BYTES;
            starts.extend(std::iter::repeat_n((start as u64, seq), length));
            start += length;
            seq += 1;
        }
        for at in 0..bytes.len() {
            for flip in [0x01, 0x80] {
                let mut changed = bytes.clone();
                changed[at] ^= flip;
                fs::write(&path, &changed).expect("writes");
                let found = broken(verified(dir.path()));
                assert_eq!((found.offset, found.seq), starts[at], "byte {at} of {}", path.display());
                assert_eq!(Some(found.segment.as_str()), path.file_name().and_then(|name| name.to_str()));
                assert_eq!(found.stream, STREAM.to_string());
            }
        }
        fs::write(&path, &bytes).expect("writes");
    }
    assert_eq!(verified(dir.path()).expect("intact again").records(), 6);
}

#[test]
fn a_missing_or_swapped_segment_is_detected() {
    let dir = directory();
    let journal = open(dir.path(), STREAM);
    fill(&journal, 12);
    drop(journal);
    let paths = files(dir.path(), STREAM);
    assert!(paths.len() >= 4);
    let aside = dir.path().join("aside");
    let away = tempfile::NamedTempFile::new().expect("a file");
    fs::copy(&paths[1], away.path()).expect("copies");
    fs::remove_file(&paths[1]).expect("removes");
    assert!(broken(verified(dir.path())).why.contains("starts with record"));
    fs::copy(&paths[2], &paths[1]).expect("copies");
    assert!(broken(verified(dir.path())).why.contains("sequence"));
    fs::copy(away.path(), &paths[1]).expect("copies");
    verified(dir.path()).expect("intact again");
    fs::create_dir(&aside).expect("creates");
    assert_eq!(broken(verified(dir.path())).stream, "aside");
}

#[test]
fn verification_continues_after_a_broken_stream_and_names_each() {
    let dir = directory();
    let boots: Vec<StreamId> = (1..=4).map(|boot| StreamId { broker: 7, boot }).collect();
    for &stream in &boots {
        fill(&open(dir.path(), stream), 6);
    }
    for &stream in [&boots[0], &boots[2]] {
        let path = files(dir.path(), stream).remove(1);
        let mut bytes = fs::read(&path).expect("reads");
        bytes[12] ^= 1;
        fs::write(&path, &bytes).expect("writes");
    }
    let report = verify(dir.path()).expect("reads");
    let named: Vec<_> = report.broken.iter().map(|place| place.stream.clone()).collect();
    assert_eq!(named, [boots[0].to_string(), boots[2].to_string()]);
    let whole: Vec<_> = report.streams.iter().map(|stream| stream.stream).collect();
    assert_eq!((whole, report.records()), (vec![boots[1], boots[3]], 12));
    assert!(report.whole().is_err());
}

#[test]
fn a_record_torn_by_a_crash_is_removed_at_the_next_start() {
    let dir = directory();
    let journal = open(dir.path(), STREAM);
    fill(&journal, 5);
    let whole = fs::read(files(dir.path(), STREAM).last().expect("a segment")).expect("reads");
    drop(journal);
    let path = files(dir.path(), STREAM).pop().expect("a segment");
    let last_start = {
        let mut start = 0;
        let mut last = 0;
        while start < whole.len() {
            last = start;
            start += record::first(&whole[start..]).expect("intact").len() + record::FRAME_BYTES;
        }
        last
    };
    for cut in last_start + 1..whole.len() {
        fs::write(&path, &whole[..cut]).expect("writes");
        assert!(verified(dir.path()).is_err(), "an unrepaired tail is broken");
        drop(open(dir.path(), NEXT_BOOT));
        let left = verify_stream(dir.path(), STREAM).expect("intact").records;
        assert_eq!(left, 4, "cut at {cut}");
    }
    fs::write(&path, &whole).expect("writes");
    drop(open(dir.path(), NEXT_BOOT));
    assert_eq!(verify_stream(dir.path(), STREAM).expect("intact").records, 5, "an intact tail is left alone");
}

#[test]
fn damage_followed_by_readable_records_is_left_unchanged_and_reported() {
    let dir = directory();
    let journal = Journal::open(dir.path(), STREAM, Options::default()).expect("opens");
    fill(&journal, 5);
    drop(journal);
    let path = files(dir.path(), STREAM).pop().expect("a segment");
    let mut bytes = fs::read(&path).expect("reads");
    bytes[3] ^= 1;
    fs::write(&path, &bytes).expect("writes");
    let journal = open(dir.path(), NEXT_BOOT);
    assert_eq!(journal.broken_streams().len(), 1);
    assert_eq!(fs::read(&path).expect("reads"), bytes);
    drop(journal);
    assert!(matches!(Journal::open(dir.path(), STREAM, small()), Err(Error::AuditBroken(_))));
}

#[test]
fn only_the_newest_stream_can_have_a_tail_torn_by_a_crash() {
    let dir = directory();
    fill(&open(dir.path(), STREAM), 5);
    fill(&open(dir.path(), NEXT_BOOT), 1);
    let path = files(dir.path(), STREAM).pop().expect("a segment");
    let mut bytes = fs::read(&path).expect("reads");
    *bytes.last_mut().expect("records") ^= 1;
    fs::write(&path, &bytes).expect("writes");
    let journal = open(dir.path(), StreamId { boot: NEXT_BOOT.boot + 1, ..NEXT_BOOT });
    let broken = journal.broken_streams();
    assert_eq!(
        broken.iter().map(|place| (place.stream.clone(), place.seq)).collect::<Vec<_>>(),
        [(STREAM.to_string(), 5)]
    );
    assert_eq!(fs::read(&path).expect("reads"), bytes, "the file is evidence");
}

#[test]
fn a_reopened_stream_continues_where_it_ended() {
    let dir = directory();
    fill(&open(dir.path(), STREAM), 3);
    let journal = open(dir.path(), STREAM);
    assert_eq!(journal.head().0, 3);
    fill(&journal, 3);
    assert_eq!(verified(dir.path()).expect("verifies").records(), 6);
}

#[test]
fn many_records_share_a_sync_and_all_are_durable() {
    let dir = directory();
    let journal = Journal::open(dir.path(), STREAM, Options::default()).expect("opens");
    let tickets: Vec<Ticket> = (0..2_000).map(|n| journal.append(n, b"x").expect("accepted")).collect();
    for ticket in tickets {
        ticket.wait().expect("durable");
    }
    assert_eq!(journal.durable_seq(), 2_000);
    assert_eq!(verified(dir.path()).expect("verifies while the journal is open").records(), 2_000);
}

#[tokio::test]
async fn a_reader_follows_a_stream_that_is_being_written() {
    let dir = directory();
    let journal = open(dir.path(), STREAM);
    let mut reader = journal.reader(STREAM, 1).expect("opens");
    assert_eq!(reader.read_next().expect("reads"), None);
    for n in 1..=20 {
        let ticket = journal.append(n, &n.to_be_bytes()).expect("accepted");
        assert!(reader.wait().await);
        let record = reader.read_next().expect("reads").expect("a record");
        assert_eq!((record.seq, record.hash), (n, ticket.hash));
        ticket.durable().await.expect("durable");
    }
    assert_eq!(reader.position(), 21);
    drop(journal);
    assert!(!reader.wait().await, "no more records will follow");
}

#[test]
fn records_over_a_limit_are_refused() {
    let dir = directory();
    let options = Options { quota_bytes: 200, ..Options::default() };
    let journal = Journal::open(dir.path(), STREAM, options).expect("opens");
    assert!(matches!(journal.append(0, &vec![0; BODY_BYTES_MAX + 1]), Err(Error::AuditRecordTooLarge { .. })));
    fill(&journal, 2);
    assert!(matches!(journal.append(0, b"over"), Err(Error::AuditFull { .. })));
    drop(journal);
    let again = Journal::open(dir.path(), NEXT_BOOT, options).expect("opens");
    assert!(matches!(again.append(0, &[0; 100]), Err(Error::AuditFull { .. })), "earlier boots count too");
}

#[test]
fn records_are_refused_while_the_disk_fails_and_accepted_once_it_works() {
    let dir = directory();
    let journal = Journal::open(dir.path(), STREAM, Options { segment_bytes: 1, ..Options::default() });
    let journal = journal.expect("opens");
    fill(&journal, 2);
    // A directory blocks the path of the next segment.
    let obstacle = dir.path().join(STREAM.to_string()).join(format!("{:020}.seg", 3));
    fs::create_dir(&obstacle).expect("creates");
    assert!(journal.append(0, b"refused").and_then(Ticket::wait).is_err());
    assert_eq!(journal.head().0, 2, "the sequence number is free again");
    fs::remove_dir(&obstacle).expect("removes");
    fill(&journal, 2);
    assert_eq!(verified(dir.path()).expect("verifies").records(), 4);
}

#[test]
fn retention_deletes_only_sealed_segments_that_are_no_longer_needed() {
    let dir = directory();
    fill(&open(dir.path(), STREAM), 12);
    let journal = open(dir.path(), NEXT_BOOT);
    fill(&journal, 12);
    let before = files(dir.path(), NEXT_BOOT).len();
    assert_eq!(journal.delete_sealed_before(u64::MAX, |_| 1).expect("deletes nothing"), 0);
    assert_eq!(journal.delete_sealed_before(1_000, |_| u64::MAX).expect("deletes nothing"), 0);
    let freed = journal.delete_sealed_before(1_006, |stream| if stream == STREAM { 4 } else { u64::MAX });
    assert!(freed.expect("deletes") > 0);
    let report = verified(dir.path()).expect("verifies");
    assert_eq!(report.streams[0].first_seq, 4, "needed records stay");
    assert!(files(dir.path(), NEXT_BOOT).len() < before);
    assert!(matches!(Reader::open(dir.path(), STREAM, 1), Err(Error::AuditGone { first: 4, .. })));
    journal.delete_sealed_before(u64::MAX, |_| u64::MAX).expect("deletes");
    assert_eq!(streams(dir.path()).expect("lists"), [NEXT_BOOT], "an empty stream is deleted");
    assert_eq!(files(dir.path(), NEXT_BOOT).len(), 1, "the segment in use stays");
    fill(&journal, 1);
    verified(dir.path()).expect("verifies");
}

#[test]
fn fuzz_audit_segments() {
    let (mut frames, mut hash) = (Vec::new(), [0; 32]);
    for seq in 1..=2 {
        frames.push(Vec::new());
        hash = record::frame(frames.last_mut().expect("pushed"), STREAM, seq, 1_000, &hash, b"record");
    }
    let records: Vec<&[u8]> = frames.iter().map(|frame| &frame[record::FRAME_BYTES..]).collect();
    let dir = directory();
    let segment = segment::Segment::new(&dir.path().join(STREAM.to_string()), 1).path;
    fs::create_dir(segment.parent().expect("in a directory")).expect("creates");
    selvedge_fuzz::run(&[selvedge_fuzz::joined(&records), selvedge_fuzz::joined(&frames)], |input| {
        // What is no record stands for damage.
        let mut bytes = Vec::new();
        for part in selvedge_fuzz::parts(input) {
            match Record::parse(part.to_vec()) {
                Ok(record) => record::frame_of(&mut bytes, &record),
                Err(_) => bytes.extend(part),
            }
        }
        fs::write(&segment, bytes).expect("writes");
        let read = Reader::open(dir.path(), STREAM, 1).and_then(|mut reader| reader.next_batch(1_000, usize::MAX));
        if let Ok(report) = verified(dir.path()) {
            let read = read.expect("what verifies can be read");
            assert_eq!(read.len() as u64, report.records());
            assert!(read.windows(2).all(|two| two[1].prev_hash == two[0].hash && two[1].seq == two[0].seq + 1));
        }
        drop(Copy::open(dir.path(), STREAM));
    });
}
