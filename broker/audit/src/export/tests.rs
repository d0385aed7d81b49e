//! Delivery to a web server that rejects old records, as Loki does.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use selvedge_broker_core::testing::{OWNER, SingleBroker};
use selvedge_domain::command::{Apply, ApplyPut};
use selvedge_domain::rows::Token;
use selvedge_domain::{Actor, Asker, Body, Credential};
use selvedge_storage::audit::{Journal, Options};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::DropGuard;

use super::*;
use crate::tests::until;

/// The journal starts with this many records, whose time in milliseconds is their sequence number.
const OLD: u64 = 3_000;

#[derive(Default)]
struct Server {
    oldest_ms: AtomicU64,
    status: AtomicU64,
    requests: AtomicU64,
    lines: Mutex<Vec<Value>>,
}

impl Server {
    async fn serve(self: Arc<Self>, socket: TcpStream) -> Option<()> {
        let mut socket = BufReader::new(socket);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                socket.read_line(&mut head).await.ok().filter(|read| *read > 0)?;
            }
            let length: usize = head.lines().find_map(|line| line.strip_prefix("content-length: "))?.parse().ok()?;
            let mut body = vec![0; length];
            socket.read_exact(&mut body).await.ok()?;
            self.requests.fetch_add(1, SeqCst);
            let lines: Vec<Value> = String::from_utf8(body).ok()?.lines().map(|line| line.parse().unwrap()).collect();
            let mut status = self.status.load(SeqCst);
            if lines.iter().all(|line| line["time_ms"].as_u64() >= Some(self.oldest_ms.load(SeqCst))) {
                self.lines.lock().extend(lines.into_iter().filter(|line| line["stream"] != "test"));
                status = 200;
            }
            socket.write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.ok()?;
        }
    }

    /// Sequence numbers of the old records that arrived, sorted.
    fn old(&self) -> Vec<u64> {
        let mut seqs: Vec<u64> = self.lines.lock().iter().filter_map(|line| line["seq"].as_u64()).collect();
        seqs.retain(|seq| *seq <= OLD);
        seqs.sort_unstable();
        seqs
    }

    /// Number of records that the gap records report for this reason.
    fn reported(&self, why: &str) -> u64 {
        let lines = self.lines.lock();
        let gaps = lines.iter().map(|line| &line["record"]).filter(|record| record["why"] == why);
        gaps.map(|gap| gap["upto"].as_u64().unwrap() + 1 - gap["from"].as_u64().unwrap()).sum()
    }
}

struct Fixture {
    server: Arc<Server>,
    exporter: Arc<Exporter>,
    receiver: Receiver,
    _running: (DropGuard, SingleBroker, TempDir),
}

impl Fixture {
    /// The server answers with `status` if a request has a record before `oldest_ms`.
    async fn start(oldest_ms: u64, status: u64, start: &str) -> Self {
        let broker = SingleBroker::new().await;
        let dir = TempDir::new().unwrap();
        let stream = StreamId { broker: broker.cluster.node(), boot: 1 };
        let journal = Arc::new(Journal::open(&dir.path().join("audit"), stream, Options::default()).unwrap());
        for seq in 1..=OLD {
            let ticket = journal.append(seq, br#"{"kind":"session.open"}"#).unwrap();
            if seq.is_multiple_of(100) {
                tokio::task::block_in_place(|| ticket.wait()).unwrap();
            }
        }
        let server = Arc::new(Server { oldest_ms: oldest_ms.into(), status: status.into(), ..Server::default() });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let object = spec::Object::Receiver(Box::new(spec::Receiver {
            name: "siem".to_owned(),
            address: listener.local_addr().unwrap().to_string(),
            protocol: Protocol::Https.into(),
            start: start.to_owned(),
            ..spec::Receiver::default()
        }));
        let serving = server.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(socket));
            }
        });
        let cluster = broker.cluster.clone();
        let owner = Actor::token(cluster.state().rows::<Token>().next().unwrap().id(), 1);
        let apply = Body::Apply(Apply { puts: vec![ApplyPut::new(object, None)], ..Apply::default() });
        cluster.propose(Asker::holder(owner, Credential::new(OWNER)), apply, None).await.unwrap();
        until("the receiver", || cluster.state().rows::<Receiver>().next().is_some()).await;
        let receiver = cluster.state().rows::<Receiver>().next().unwrap();
        let now_ms = cluster.now_ms();
        let log = Log::new(journal, Arc::new(move || now_ms));
        let exporter = Exporter::new(cluster, log, broker.secrets.clone(), None, None, "b1".to_owned());
        let stop = CancellationToken::new();
        tokio::spawn(exporter.clone().run(stop.clone()));
        Self { server, exporter, receiver, _running: (stop.drop_guard(), broker, dir) }
    }

    fn waiting(&self) -> u64 {
        self.exporter.waiting(&self.exporter.cluster.state(), self.receiver.id())
    }

    fn set_aside(&self) -> u64 {
        self.exporter.set_aside(&self.receiver).unwrap()
    }

    async fn failure(&self) -> String {
        let error = || self.exporter.delivered(self.receiver.id()).error;
        until("an error", || error().is_some()).await;
        error().unwrap().0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_records_do_not_block_new_ones_and_can_be_resent_or_dismissed() {
    let it = Fixture::start(2_601, 400, "").await;
    until("the reports", || it.server.reported("rejected") == 2_600).await;
    assert_eq!(it.server.old(), Vec::from_iter(2_601..=OLD));
    assert_eq!(it.set_aside(), 2_600);
    assert!(it.server.requests.load(SeqCst) < 1_300, "whole batches are set aside");

    it.server.oldest_ms.store(11, SeqCst);
    it.exporter.clone().resend(it.receiver.clone()).await.unwrap();
    until("the resend", || it.set_aside() == 10).await;
    assert_eq!(it.server.old(), Vec::from_iter(11..=OLD));

    it.server.oldest_ms.store(u64::MAX, SeqCst);
    assert!(it.exporter.clone().resend(it.receiver.clone()).await.unwrap_err().contains("rejects every record"));
    assert_eq!(it.set_aside(), 10);
    it.exporter.dismiss(&it.receiver).unwrap();
    assert_eq!(it.set_aside(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_rejects_everything_keeps_its_backlog() {
    let it = Fixture::start(u64::MAX, 400, "").await;
    assert!(it.failure().await.contains("rejects every record"));
    assert_eq!((it.waiting(), it.set_aside()), (OLD, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_fails_if_only_its_own_records_arrive() {
    let it = Fixture::start(OLD, 500, "").await;
    it.failure().await;
    assert!(it.exporter.test(&it.receiver).await.unwrap_err().contains("real ones fail: HTTP status 500"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_fails_while_every_real_record_is_set_aside() {
    let it = Fixture::start(u64::MAX, 400, "1970-01-01T00:00:03Z").await;
    // The journal's clock stands still, so only test records are newer than this.
    let journal_ms = it.exporter.log.now_ms();
    it.server.oldest_ms.store(journal_ms + 1, SeqCst);
    until("a rejection", || it.exporter.delivered(it.receiver.id()).rejecting.is_some()).await;
    assert!(it.exporter.test(&it.receiver).await.unwrap_err().contains("real ones fail: rejected"));
}

#[tokio::test(flavor = "multi_thread")]
async fn records_before_the_start_are_skipped_and_reported() {
    let it = Fixture::start(0, 400, "1970-01-01T00:00:02Z").await;
    until("the report", || it.server.reported("skipped") == 1_999).await;
    assert_eq!(it.server.old(), Vec::from_iter(2_000..=OLD));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_in_the_future_does_not_report_its_own_reports() {
    let it = Fixture::start(0, 400, "2200-01-01").await;
    let is_reported = || it.exporter.log.journal().ends().into_iter().any(|(_, end)| end > OLD);
    until("the cursor to pass the report", || is_reported() && it.waiting() == 0).await;
    assert!(it.server.lines.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_always_causes_an_error_is_set_aside_and_can_be_resent() {
    for status in [403, 500] {
        let it = Fixture::start(2, status, "").await;
        until("the other records", || it.server.reported("rejected") == 1 && it.waiting() == 0).await;
        assert_eq!(it.server.old(), Vec::from_iter(2..=OLD));
        assert_eq!(it.set_aside(), 1);
        it.server.oldest_ms.store(0, SeqCst);
        it.exporter.clone().resend(it.receiver.clone()).await.unwrap();
        until("the resend", || it.set_aside() == 0).await;
        assert_eq!(it.server.old(), Vec::from_iter(1..=OLD));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_sets_nothing_aside() {
    let it = Fixture::start(u64::MAX, 503, "").await;
    until("a failed test record and a further retry", || it.server.requests.load(SeqCst) >= 5).await;
    it.server.oldest_ms.store(0, SeqCst);
    until("the delivery", || it.waiting() == 0).await;
    assert_eq!(it.server.old(), Vec::from_iter(1..=OLD));
    assert_eq!(it.set_aside(), 0);
}
