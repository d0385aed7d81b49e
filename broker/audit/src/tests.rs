//! Retention on real files, and delivery from a real cluster of one broker to a real socket.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_broker_core::testing::{OWNER, SingleBroker};
use selvedge_domain::command::{Apply, ApplyPut, CursorMove, MoveCursors};
use selvedge_domain::rows::{Cursor, Receiver, Token};
use selvedge_domain::testing::{NODE, Replica};
use selvedge_domain::{Actor, Asker, Body, Credential, Id, State, spec};
use selvedge_storage::audit::{self as stored, Journal, Options, StreamId, verify_stream};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::retention::{Settings, WhenFull, delete_old, gone, make_room};
use super::{ExportGap, Exporter, Log, Record};

const EARLIER: StreamId = StreamId { broker: NODE, boot: 1 };
const OWN: StreamId = StreamId { broker: NODE, boot: 2 };
/// When these tests' records were made.
const MADE_MS: u64 = 1_000_000;
const PATIENCE: Duration = Duration::from_secs(30);

/// So small that a few records fill a segment.
fn small() -> Options {
    Options { segment_bytes: 250, ..Options::default() }
}

fn fill(journal: &Journal, count: u64) {
    for n in 0..count {
        let body = format!("{{\"kind\":\"test\",\"n\":{n}}}");
        let ticket = journal.append(MADE_MS, body.as_bytes()).unwrap();
        tokio::task::block_in_place(|| ticket.wait()).unwrap();
    }
}

/// An earlier boot with twelve records, and the open journal of the current boot with twelve more.
fn two_boots(root: &Path, options: Options) -> Arc<Journal> {
    fill(&Journal::open(root, EARLIER, small()).unwrap(), 12);
    let journal = Journal::open(root, OWN, options).unwrap();
    fill(&journal, 12);
    Arc::new(journal)
}

fn log_of(journal: &Arc<Journal>) -> Log {
    Log::new(journal.clone(), Arc::new(|| MADE_MS))
}

fn sweep(state: &State, now_ms: u64, journal: &Arc<Journal>) -> Result<u64, selvedge_storage::Error> {
    delete_old(state, now_ms, &log_of(journal))
}

/// The first remaining record of a stream and the number of records; `None` if the stream was deleted.
fn left(journal: &Journal, stream: StreamId) -> Option<(u64, u64)> {
    stored::streams(journal.root()).unwrap().contains(&stream).then(|| {
        let report = verify_stream(journal.root(), stream).unwrap();
        (report.first_seq, report.records)
    })
}

/// A state with log receivers.
fn with_receivers(names: &[&str]) -> Replica {
    let mut replica = Replica { now_ms: MADE_MS, ..Replica::new() };
    for name in names {
        replica.done(replica.owner(), receiver(name, "127.0.0.1:514"));
    }
    replica
}

fn acknowledge(replica: &mut Replica, receiver: &str, stream: StreamId, upto: u64) {
    let receiver = id_of(&replica.state, receiver);
    let to = CursorMove { receiver, broker: stream.broker, boot: stream.boot, next_seq: upto + 1 };
    replica.done(Actor::BROKER, Body::MoveCursors(MoveCursors { moves: vec![to] }));
}

fn owner(state: &State) -> Actor {
    Actor::token(state.rows::<Token>().next().unwrap().id(), 1)
}

fn id_of(state: &State, receiver: &str) -> Id {
    state.rows::<Receiver>().find(|row| row.name == receiver).unwrap().id()
}

fn receiver(name: &str, address: &str) -> Body {
    let object = spec::Object::Receiver(Box::new(spec::Receiver {
        name: name.to_owned(),
        address: address.to_owned(),
        ..spec::Receiver::default()
    }));
    let puts = vec![ApplyPut::new(object, None)];
    Body::Apply(Apply { puts, ..Apply::default() })
}

/// A time at which these tests' records are due for deletion.
fn old_ms() -> u64 {
    MADE_MS + u64::try_from(Settings::default().max_age.as_millis()).unwrap() + 1
}

#[test]
fn delivered_records_are_deleted_once_old_in_whole_segments() {
    let dir = TempDir::new().unwrap();
    let journal = two_boots(dir.path(), small());
    let mut replica = with_receivers(&["one", "two"]);
    for (receiver, earlier, own) in [("one", 12, 7), ("two", 6, 12)] {
        acknowledge(&mut replica, receiver, EARLIER, earlier);
        acknowledge(&mut replica, receiver, OWN, own);
    }
    assert_eq!(sweep(&replica.state, old_ms() - 1, &journal).unwrap(), 0, "not old enough yet");
    let before = journal.disk_bytes();
    let freed = sweep(&replica.state, old_ms(), &journal).unwrap();
    assert!(freed > 0);
    assert_eq!(journal.disk_bytes(), before - freed);
    for (stream, acknowledged) in [(EARLIER, 6), (OWN, 7)] {
        let (first, records) = left(&journal, stream).unwrap();
        assert!(first > 1 && first <= acknowledged + 1, "{first}");
        assert_eq!(first + records - 1, 12, "only the oldest records were deleted");
        assert!(acknowledged + 1 - first < 2, "every whole segment that no receiver needs was deleted: {first}");
    }
    acknowledge(&mut replica, "two", EARLIER, 12);
    assert_eq!(gone(&replica.state, &journal).unwrap(), []);
    sweep(&replica.state, old_ms(), &journal).unwrap();
    assert_eq!(left(&journal, EARLIER), None, "a fully delivered stream is deleted");
    replica.done(Actor::BROKER, Body::MoveCursors(MoveCursors { moves: gone(&replica.state, &journal).unwrap() }));
    let boots: Vec<_> = replica.state.rows::<Cursor>().map(|cursor| cursor.boot).collect();
    assert_eq!(boots, [OWN.boot; 2], "its cursors are deleted too");
}

#[test]
fn the_segment_being_written_is_never_deleted() {
    let dir = TempDir::new().unwrap();
    let journal = two_boots(dir.path(), small());
    let replica = with_receivers(&[]);
    sweep(&replica.state, u64::MAX, &journal).unwrap();
    assert_eq!(left(&journal, EARLIER), None, "without receivers, only age matters");
    let (first, records) = left(&journal, OWN).unwrap();
    assert!(records >= 1 && first + records - 1 == 12);
    fill(&journal, 1);
    assert_eq!(left(&journal, OWN).unwrap().0, first);
    assert_eq!(journal.head().0, 13, "numbering continues");
}

#[test]
fn a_new_receiver_prevents_deletion_and_a_removed_one_does_not() {
    let dir = TempDir::new().unwrap();
    let journal = two_boots(dir.path(), small());
    let mut replica = with_receivers(&["one", "new"]);
    acknowledge(&mut replica, "one", EARLIER, 12);
    acknowledge(&mut replica, "one", OWN, 12);
    assert_eq!(sweep(&replica.state, old_ms(), &journal).unwrap(), 0, "the new receiver has no records yet");
    let deletes = vec![spec::Key { kind: spec::Kind::Receiver, name: "new".to_owned() }.into()];
    let remove = Body::Apply(Apply { puts: Vec::new(), deletes, ..Apply::default() });
    replica.done(replica.owner(), remove);
    assert!(sweep(&replica.state, old_ms(), &journal).unwrap() > 0, "a removed receiver needs no records");
    assert_eq!(left(&journal, EARLIER), None);
}

/// Makes room in a journal that is just full. Returns the first record that is left of the earlier stream.
fn when_full(when_full: WhenFull, receiver: Option<(&str, u64)>) -> u64 {
    let dir = TempDir::new().unwrap();
    let journal = two_boots(dir.path(), small());
    let (log, mut replica) = (log_of(&journal), with_receivers(&[]));
    if let Some((fields, acknowledged)) = receiver {
        let receiver = serde_json::from_str(&format!(r#"{{"name": "one", "address": "127.0.0.1:514" {fields}}}"#));
        let puts = vec![ApplyPut::new(spec::Object::Receiver(receiver.unwrap()), None)];
        replica.done(replica.owner(), Body::Apply(Apply { puts, ..Apply::default() }));
        acknowledge(&mut replica, "one", EARLIER, acknowledged);
    }
    log.set_retention(Settings { max_bytes: journal.disk_bytes(), when_full, ..Settings::default() });
    make_room(&replica.state, &log).unwrap();
    assert_eq!(left(&journal, OWN), Some((1, 12)), "newer records were deleted");
    left(&journal, EARLIER).unwrap().0
}

#[test]
fn a_full_journal_loses_its_oldest_records_and_only_those_that_the_settings_allow() {
    let deletes = |mode, receiver| {
        let first = when_full(mode, receiver);
        assert!(first < 8, "more than a tenth was deleted: {first}");
        first > 1
    };
    let slack = r#", "protocol": "https", "format": "slack""#;
    let partial = [slack, r#", "filter": {"verdicts": ["denied"]}"#, r#", "format": "lss""#, r#", "drop": ["host"]"#];
    assert!(deletes(WhenFull::default(), None) && !deletes(WhenFull::Refuse, None));
    assert!(deletes(WhenFull::default(), Some(("", 12))) && deletes(WhenFull::Refuse, Some(("", 12))));
    assert!(!deletes(WhenFull::default(), Some(("", 1))) && deletes(WhenFull::DeleteOldest, Some(("", 1))));
    assert!(deletes(WhenFull::default(), Some((slack, 1))), "a webhook that is down holds nothing");
    assert!(partial.into_iter().all(|fields| !deletes(WhenFull::Refuse, Some((fields, 12)))));
}

#[test]
fn a_whole_stream_that_is_deleted_before_its_delivery_is_reported() {
    let dir = TempDir::new().unwrap();
    let journal = two_boots(dir.path(), small());
    let (log, mut replica) = (log_of(&journal), with_receivers(&["one"]));
    acknowledge(&mut replica, "one", EARLIER, 3);
    log.set_retention(Settings { max_bytes: 1_000, when_full: WhenFull::DeleteOldest, ..Settings::default() });
    // Room for the report.
    journal.set_quota_bytes(1 << 20);
    make_room(&replica.state, &log).unwrap();
    fill(&journal, 1);
    let told: Vec<_> = gaps(&journal).into_iter().map(|gap| (gap.stream, gap.from, gap.upto)).collect();
    assert_eq!(told, [(EARLIER.to_string(), 4, Some(12))]);
}

#[test]
fn a_broken_segment_is_kept_and_reported_and_other_streams_are_still_deleted() {
    let dir = TempDir::new().unwrap();
    let journal = two_boots(dir.path(), small());
    let flipped = damage(dir.path(), EARLIER, 5);
    assert!(journal.broken_streams().is_empty());
    let replica = with_receivers(&[]);
    sweep(&replica.state, u64::MAX, &journal).unwrap();
    assert!(flipped.exists(), "evidence is not deleted");
    assert!(left(&journal, OWN).unwrap().0 > 1, "the other stream was trimmed");
    let broken = journal.broken_streams();
    assert_eq!((broken.len(), broken[0].stream.as_str()), (1, EARLIER.to_string().as_str()));
}

/// Flips a byte in the segment that contains a record; returns the segment's path.
fn damage(root: &Path, stream: StreamId, seq: u64) -> std::path::PathBuf {
    let mut segments: Vec<_> =
        std::fs::read_dir(root.join(stream.to_string())).unwrap().map(|entry| entry.unwrap().path()).collect();
    segments.sort();
    let first = |path: &Path| path.file_stem().unwrap().to_str().unwrap().parse::<u64>().unwrap();
    let path = segments.into_iter().rfind(|path| first(path) <= seq).unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    path
}

/// A syslog receiver that remembers the IDs of received records, in order.
struct Siem {
    address: String,
    ids: Arc<Mutex<Vec<String>>>,
}

impl Siem {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, ids) = (listener.local_addr().unwrap().to_string(), Arc::<Mutex<Vec<String>>>::default());
        let kept = ids.clone();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let kept = kept.clone();
                tokio::spawn(async move {
                    let mut buffer = Vec::new();
                    while socket.read_buf(&mut buffer).await.is_ok_and(|read| read > 0) {
                        while let Some(message) = take(&mut buffer) {
                            let id = message.split("[selvedge@32473 id=\"").nth(1).unwrap();
                            kept.lock().push(id.split('"').next().unwrap().to_owned());
                        }
                    }
                });
            }
        });
        Self { address, ids }
    }

    fn has_all(&self, wanted: &[String]) -> bool {
        let ids = self.ids.lock();
        wanted.iter().all(|id| ids.contains(id))
    }
}

/// Takes the next message with its octet count, if it is complete.
fn take(buffer: &mut Vec<u8>) -> Option<String> {
    let space = buffer.iter().position(|byte| *byte == b' ')?;
    let length: usize = std::str::from_utf8(&buffer[..space]).unwrap().parse().unwrap();
    (buffer.len() > space + length).then(|| {
        let message = buffer.drain(..=space + length).skip(space + 1).collect();
        String::from_utf8(message).unwrap()
    })
}

fn ids(stream: StreamId, seqs: impl IntoIterator<Item = u64>) -> Vec<String> {
    seqs.into_iter().map(|seq| format!("{stream}/{seq}")).collect()
}

pub(crate) async fn until(what: &str, mut is: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is() {
        assert!(begun.elapsed() < PATIENCE, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The gap records of a journal.
fn gaps(journal: &Journal) -> Vec<ExportGap> {
    let mut reader = journal.reader_of_kept(journal.stream(), 1).unwrap();
    let records = reader.next_batch(usize::MAX, usize::MAX).unwrap();
    let gap = |record: &stored::Record| match serde_json::from_slice(record.body()) {
        Ok(Record::ExportGap(gap)) => Some(gap),
        _ => None,
    };
    records.iter().filter_map(gap).collect()
}

fn export(broker: &SingleBroker, journal: &Arc<Journal>) -> (CancellationToken, tokio::task::JoinHandle<()>) {
    let stop = CancellationToken::new();
    let log = Log::new(journal.clone(), Arc::new(|| MADE_MS));
    let exporter = Exporter::new(broker.cluster.clone(), log, broker.secrets.clone(), None, None, "b1".to_owned());
    (stop.clone(), tokio::spawn(exporter.run(stop)))
}

async fn add_receiver(broker: &SingleBroker, siem: &Siem) {
    let cluster = &broker.cluster;
    let asker = Asker::holder(owner(&cluster.state()), Credential::new(OWNER));
    cluster.propose(asker, receiver("siem", &siem.address), None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_added_late_gets_the_retained_records_and_each_gap_is_reported_once() {
    let (broker, dir, siem) = (SingleBroker::new().await, TempDir::new().unwrap(), Siem::start().await);
    let node = broker.cluster.node();
    let (earlier, own) = (StreamId { broker: node, boot: 1 }, StreamId { broker: node, boot: 2 });
    fill(&Journal::open(dir.path(), earlier, small()).unwrap(), 12);
    let journal = Arc::new(Journal::open(dir.path(), own, small()).unwrap());
    fill(&journal, 12);
    journal.delete_sealed_before(u64::MAX, |stream| if stream == earlier { 6 } else { 9 }).unwrap();
    let (earlier_first, own_first) = (left(&journal, earlier).unwrap().0, left(&journal, own).unwrap().0);
    assert!(earlier_first > 1 && own_first > 1);

    let (stop, exporter) = export(&broker, &journal);
    add_receiver(&broker, &siem).await;
    // Two more than were written: the records of the gaps.
    let mut wanted = ids(earlier, earlier_first..=12);
    wanted.extend(ids(own, own_first..=14));
    until("delivery of the retained records", || siem.has_all(&wanted)).await;
    let found = gaps(&journal);
    let told: Vec<_> = found.iter().map(|gap| (gap.stream.clone(), gap.from, gap.upto, gap.why.as_str())).collect();
    let gap = |stream: StreamId, first: u64| (stream.to_string(), 1, Some(first - 1), "deleted");
    assert_eq!(told, [gap(earlier, earlier_first), gap(own, own_first)]);
    assert_eq!(found[0].receiver_name, "siem");
    let state = || broker.cluster.state();
    let cursor = |stream: StreamId| {
        state().rows::<Cursor>().find(|cursor| cursor.boot == stream.boot).map(|cursor| cursor.next_seq)
    };
    until("both cursors", || cursor(earlier) == Some(13) && cursor(own) == Some(15)).await;
    stop.cancel();
    exporter.await.unwrap();

    // After a restart, delivery continues behind the acknowledged records and has no new gaps to report.
    let (stop, exporter) = export(&broker, &journal);
    fill(&journal, 1);
    until("the new record", || siem.has_all(&ids(own, [15]))).await;
    assert_eq!(*siem.ids.lock(), [wanted, ids(own, [15])].concat(), "each record once, in order");
    assert_eq!(gaps(&journal).len(), 2);
    stop.cancel();
    exporter.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_skips_damaged_segments_of_earlier_streams_and_continues() {
    let (broker, dir, siem) = (SingleBroker::new().await, TempDir::new().unwrap(), Siem::start().await);
    let stream = |boot| StreamId { broker: broker.cluster.node(), boot };
    fill(&Journal::open(dir.path(), stream(1), small()).unwrap(), 12);
    fill(&Journal::open(dir.path(), stream(2), Options::default()).unwrap(), 5);
    let damaged = damage(dir.path(), stream(1), 5);
    let broken_at: u64 = damaged.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    assert!(broken_at > 1, "not the first segment");
    damage(dir.path(), stream(2), 1);
    let journal = Arc::new(Journal::open(dir.path(), stream(3), small()).unwrap());
    let at_start: Vec<_> = journal.broken_streams().iter().map(|place| place.stream.clone()).collect();
    assert_eq!(at_start, [stream(2).to_string()], "a start checks only the last segments");
    fill(&journal, 3);

    let (stop, exporter) = export(&broker, &journal);
    add_receiver(&broker, &siem).await;
    until("the last stream", || siem.has_all(&ids(stream(3), 1..=5))).await;
    let found = gaps(&journal);
    let behind = found[0].upto.unwrap() + 1;
    assert!(behind > broken_at && behind <= 12);
    let told: Vec<_> = found.iter().map(|gap| (gap.stream.clone(), gap.from, gap.upto, gap.why.as_str())).collect();
    let first = (stream(1).to_string(), broken_at, Some(behind - 1), "broken");
    assert_eq!(told, [first, (stream(2).to_string(), 1, None, "broken")]);
    let wanted = ids(stream(1), (1..broken_at).chain(behind..=12));
    assert_eq!(*siem.ids.lock(), [wanted, ids(stream(3), 1..=5)].concat());
    assert_eq!(journal.broken_streams().len(), 2, "damage found by a reader is remembered");
    stop.cancel();
    exporter.await.unwrap();
}

#[test]
fn indexes_of_deleted_segments_are_removed_even_if_indexing_fails() {
    let dir = TempDir::new().unwrap();
    let journal = two_boots(&dir.path().join("audit"), small());
    crate::index_all(&journal).unwrap();
    let indexes = |stream: StreamId| dir.path().join("audit-index").join(stream.to_string());
    for segment in stored::Stored::of(journal.root(), EARLIER).unwrap() {
        journal.delete(&segment).unwrap();
    }
    let unwritable = std::fs::read_dir(indexes(OWN)).unwrap().next().unwrap().unwrap().path();
    std::fs::remove_file(&unwritable).unwrap();
    std::fs::create_dir(&unwritable).unwrap();
    assert!(indexes(EARLIER).exists());
    assert!(crate::index_all(&journal).is_err());
    assert!(!indexes(EARLIER).exists());
}
