//! The event stream: complete, ordered, resumable, provable; how long the journal behind it is kept, and where a broker
//! that installed a snapshot gets the events before it.

use std::pin::pin;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use metrics_exporter_prometheus::PrometheusBuilder;
use prost::Message as _;
use selvedge_cluster::{Cluster, Error, FRAME_BYTES_MAX, Frame, LogLimits, WATCH_QUEUE_FRAMES};
use selvedge_domain::command::{Apply, ApplyPut, CompactJournal, KeepJournal};
use selvedge_domain::limits::{JOURNAL_KEEP_MS_MIN, Limit};
use selvedge_domain::{Asker, Body, Envelope, Id, spec};
use selvedge_storage::engine::Space;
use tempfile::TempDir;

use crate::brokers::{PATIENCE, Setup, leader_of, simulate, until};

async fn next(frames: &mut (impl Stream<Item = Result<Frame, Error>> + Unpin)) -> Result<Frame, Error> {
    tokio::time::timeout(PATIENCE, frames.next()).await.expect("there is a frame").expect("the stream continues")
}

/// The first frame of a stream.
async fn first(cluster: &Cluster, from: Id) -> Result<Frame, Error> {
    next(&mut pin!(cluster.events(from))).await
}

/// A subscriber that checks what every subscriber may rely on.
struct Follower {
    next: Id,
    journal_hash: Vec<u8>,
    /// The last frame completed its command.
    whole: bool,
}

impl Follower {
    fn new() -> Self {
        Self { next: Id::new(1, 1), journal_hash: Vec::new(), whole: true }
    }

    fn take(&mut self, frame: &Frame) {
        match frame {
            Frame::Events { position, events, last } => {
                let mut bytes = 0;
                for event in events {
                    assert_eq!(event.id, Some(self.next), "no event is missing or repeated");
                    let encoded = event.encode_to_vec();
                    bytes += encoded.len();
                    self.journal_hash = Envelope::chain(&self.journal_hash, &encoded).to_vec();
                    self.next.seq += 1;
                }
                assert!(bytes <= FRAME_BYTES_MAX || events.len() == 1, "{bytes} bytes in a frame");
                assert_eq!(position.seq + 1, self.next.seq);
                let lasts: Vec<bool> = events.iter().map(|event| event.last).collect();
                assert_eq!(*last, lasts[lasts.len() - 1]);
                assert!(!lasts[..lasts.len() - 1].contains(&true), "a frame has events of only one command");
                self.whole = *last;
            }
            Frame::Bookmark { position, journal_hash, .. } => {
                assert!(self.whole, "a bookmark follows only whole commands");
                assert_eq!(position.seq + 1, self.next.seq);
                assert_eq!(*journal_hash, self.journal_hash, "the events received are those that the cluster holds");
            }
        }
    }

    /// Follows the stream to a position; returns the state hash in the bookmark there.
    async fn follow(&mut self, cluster: &Cluster, to: Id) -> [u8; 32] {
        let mut frames = pin!(cluster.events(self.next));
        loop {
            let frame = next(&mut frames).await.unwrap();
            self.take(&frame);
            if let Frame::Bookmark { position, state_hash, .. } = frame
                && position == to
            {
                return state_hash;
            }
        }
    }
}

fn zones(count: usize) -> Body {
    let zone = |n| spec::Object::Zone(spec::Zone { name: format!("zone{n}.example"), pass: false, search: false });
    let puts = (0..count).map(|n| ApplyPut::new(zone(n), None)).collect();
    Body::Apply(Apply { puts, ..Apply::default() })
}

#[test]
fn events_are_gap_free_across_a_leader_change_and_end_in_a_bookmark_of_state_and_journal() {
    simulate(async {
        let brokers = Setup::new().voters(3).await;
        let leader = leader_of(&brokers).await;
        let (watcher, writer) = (&brokers[(leader + 1) % 3], &brokers[(leader + 2) % 3]);
        let mut follower = Follower::new();
        for n in 0..10 {
            writer.create_token(&format!("token-{n}")).await.unwrap();
            if n == 4 {
                // Half of the events are followed before the change, the rest after.
                follower.follow(&watcher.cluster, writer.cluster.state().position()).await;
                brokers[leader].cluster.hand_over(None).await.unwrap();
            }
        }
        let end = writer.cluster.state().position();
        let state_hash = follower.follow(&watcher.cluster, end).await;
        until("the watcher has applied what the writer has", || {
            watcher.cluster.status().applied == writer.cluster.status().applied
        })
        .await;
        assert_eq!(watcher.cluster.state().state_hash(), writer.cluster.state().state_hash());
        assert_eq!(state_hash, writer.cluster.state().state_hash());
    });
}

#[test]
fn a_large_command_comes_in_frames_that_fit_with_no_bookmark_between_them() {
    simulate(async {
        let broker = Setup::new().first().await;
        let before = broker.cluster.state().position();
        let receiver = |n| {
            spec::Object::Receiver(Box::new(spec::Receiver {
                name: format!("siem{n}"),
                address: "127.0.0.1:514".to_owned(),
                tls_ca: "x".repeat(100_000),
                ..spec::Receiver::default()
            }))
        };
        let puts = (0..Limit::Receivers.default_value()).map(|n| ApplyPut::new(receiver(n), None)).collect();
        let body = Body::Apply(Apply { puts, ..Apply::default() });
        broker.cluster.propose(broker.owner(), body, None).await.unwrap();
        Follower::new().follow(&broker.cluster, broker.cluster.state().position()).await;
        let mut frames = pin!(broker.cluster.events(Id::new(1, before.seq + 1)));
        let mut parts = 0;
        loop {
            parts += 1;
            match next(&mut frames).await.unwrap() {
                Frame::Events { last: false, .. } => {}
                Frame::Events { last: true, .. } => break,
                Frame::Bookmark { position, .. } => panic!("a bookmark at {position} within a command"),
            }
        }
        assert!(parts >= 4, "{parts} frames");
        let end = broker.cluster.state().position();
        assert_eq!(broker.cluster.events_of(end).await.unwrap().len() as u64, end.seq - before.seq);
    });
}

#[test]
fn commands_that_are_read_together_are_complete_even_next_to_a_compacted_one() {
    simulate(async {
        let broker = Setup::new().first().await;
        let mut ends = Vec::new();
        for count in [1, 2, 3, 100, 101] {
            ends.push(broker.cluster.propose(broker.owner(), zones(count), None).await.unwrap().position);
        }
        let compact = Body::CompactJournal(CompactJournal { upto_seq: ends[0].seq });
        broker.cluster.propose(Asker::BROKER, compact, None).await.unwrap();
        let commands = broker.cluster.events_of_each(ends.clone()).await.unwrap();
        assert!(matches!(commands[0], Err(Error::Compacted { .. })));
        for (command, ends) in commands[2..].iter().zip(ends[1..].windows(2)) {
            let seqs: Vec<u64> = command.as_ref().unwrap().iter().map(|event| event.id.unwrap().seq).collect();
            assert_eq!(seqs, Vec::from_iter(ends[0].seq + 1..=ends[1].seq));
        }
    });
}

#[test]
fn a_watch_resumes_where_it_was_waits_for_later_events_and_is_reset_in_another_epoch() {
    simulate(async {
        let broker = Setup::new().first().await;
        broker.create_token("one").await.unwrap();
        let position = broker.cluster.state().position();
        match first(&broker.cluster, position).await.unwrap() {
            Frame::Events { events, .. } => assert_eq!(events[0].id, Some(position)),
            other => panic!("{other:?}"),
        }
        // A position that this broker has not reached yet is waited for.
        let mut later = pin!(broker.cluster.events(Id::new(position.epoch, position.seq + 2)));
        assert!(tokio::time::timeout(Duration::from_millis(200), later.next()).await.is_err());
        broker.create_token("two").await.unwrap();
        broker.create_token("three").await.unwrap();
        let begun = loop {
            // For a moment the event before it may be the last one; then a bookmark comes first.
            if let Frame::Events { events, .. } = next(&mut later).await.unwrap() {
                break events[0].id;
            }
        };
        assert_eq!(begun, Some(Id::new(position.epoch, position.seq + 2)));
        for epoch in [position.epoch - 1, position.epoch + 1].into_iter().filter(|epoch| *epoch != 0) {
            let mut other = pin!(broker.cluster.events(Id::new(epoch, 1)));
            match next(&mut other).await {
                Err(Error::Reset { position }) => assert_eq!(position, broker.cluster.state().position()),
                other => panic!("{other:?}"),
            }
            assert!(other.next().await.is_none());
        }
    });
}

#[test]
fn a_watcher_that_takes_nothing_is_disconnected_and_misses_nothing_when_it_resumes() {
    // It calibrates its clock against real time, which stands still in a simulation.
    let recorder = PrometheusBuilder::new().build_recorder();
    simulate(async {
        let broker = Setup::new().first().await;
        for n in 0..2 * WATCH_QUEUE_FRAMES {
            broker.create_token(&format!("token-{n}")).await.unwrap();
        }
        let _recording = metrics::set_default_local_recorder(&recorder);
        let metrics = recorder.handle();
        let mut follower = Follower::new();
        let mut frames = pin!(broker.cluster.events(follower.next));
        until("it is disconnected", || metrics.render().contains("selvedge_cluster_watchers_cut_total 1")).await;
        let resume = loop {
            match next(&mut frames).await {
                Ok(frame) => follower.take(&frame),
                Err(Error::Slow { resume }) => break resume,
                Err(error) => panic!("{error}"),
            }
        };
        assert_eq!(resume, follower.next, "it has received only whole commands");
        assert!(frames.next().await.is_none());
        follower.follow(&broker.cluster, broker.cluster.state().position()).await;
    });
}

#[test]
fn compacted_events_are_reported_as_gone() {
    simulate(async {
        let broker = Setup::new().first().await;
        for n in 0..3 {
            broker.create_token(&format!("token-{n}")).await.unwrap();
        }
        let upto_seq = broker.cluster.state().position().seq - 1;
        broker.cluster.propose(Asker::BROKER, Body::CompactJournal(CompactJournal { upto_seq }), None).await.unwrap();
        let mut gone = pin!(broker.cluster.events(Id::new(1, 1)));
        match gone.next().await {
            Some(Err(Error::Compacted { upto })) => assert_eq!(upto, upto_seq),
            other => panic!("{other:?}"),
        }
        assert!(gone.next().await.is_none());
        assert!(matches!(first(&broker.cluster, Id::new(1, upto_seq + 1)).await, Ok(Frame::Events { .. })));
    });
}

#[test]
fn the_leader_removes_events_once_they_have_been_kept_for_the_configured_time() {
    simulate(async {
        let setup = Setup::new();
        let broker = setup.first().await;
        let keep = |keep_ms| Body::KeepJournal(KeepJournal { keep_ms });
        let refused = broker.cluster.propose(broker.owner(), keep(JOURNAL_KEEP_MS_MIN - 1), None).await;
        assert!(refused.is_err(), "a shorter time is refused");
        broker.cluster.propose(broker.owner(), keep(JOURNAL_KEEP_MS_MIN), None).await.unwrap();
        broker.create_token("old").await.unwrap();
        let old = broker.cluster.state().position();

        setup.clock.advance(JOURNAL_KEEP_MS_MIN / 2);
        broker.create_token("middle").await.unwrap();
        let middle = broker.cluster.state().position();
        assert_eq!(broker.cluster.state().meta().journal_compacted, 0);
        setup.clock.advance(JOURNAL_KEEP_MS_MIN * 3 / 4);
        until("the leader removes events", || broker.cluster.state().meta().journal_compacted != 0).await;
        assert_eq!(broker.cluster.state().meta().journal_compacted, old.seq, "younger events stay");
        assert!(matches!(first(&broker.cluster, old).await, Err(Error::Compacted { upto }) if upto == old.seq));
        match first(&broker.cluster, middle).await.unwrap() {
            Frame::Events { events, .. } => assert_eq!(events[0].id, Some(middle)),
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn a_broker_with_a_snapshot_names_who_has_older_events_and_accepts_only_those_of_its_own_chain() {
    simulate(async {
        let mut setup = Setup::new();
        setup.log_limits = LogLimits { snapshot_bytes: 10_000, keep_entries: 2, ..LogLimits::default() };
        let old = setup.first().await;
        let state = setup.disks(old.node).state;
        // More than one piece of events, followed by enough entries.
        old.cluster.propose(old.owner(), zones(2_500), None).await.unwrap();
        let mut made = 0;
        while old.cluster.status().purged < Some(19) {
            old.create_token(&format!("token-{made}")).await.unwrap();
            made += 1;
        }
        // One of the oldest events is altered.
        let changed = 5u64.to_be_bytes();
        let flip = |value: &mut Vec<u8>| {
            let end = value.len() - 1;
            value[end] ^= 1;
        };
        state.corrupt(Space::Journal, &changed, flip);

        let new = setup.start(TempDir::new().unwrap()).await;
        old.enrol(&new).await;
        new.cluster.join(std::slice::from_ref(&old.address), &new.address).await.unwrap();
        new.register().await;
        let live = new.cluster.state().position();
        match first(&new.cluster, live).await.unwrap() {
            Frame::Events { events, .. } => {
                assert_eq!(events[0].id, Some(live), "it serves events from its snapshot on")
            }
            other => panic!("{other:?}"),
        }
        // The newer pieces are intact and arrive; the one with the altered event never does.
        let arrived = async {
            loop {
                match first(&new.cluster, Id::new(1, 1_500)).await {
                    Ok(_) => break,
                    Err(Error::Elsewhere { upto, brokers }) => {
                        assert_eq!((upto >= 1_500, brokers), (true, vec![old.node]));
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        };
        tokio::time::timeout(PATIENCE, arrived).await.expect("the newer pieces arrive");
        for _ in 0..3 {
            match first(&new.cluster, Id::new(1, 1)).await {
                Err(Error::Elsewhere { upto, brokers }) => assert_eq!((upto > 5, brokers), (true, vec![old.node])),
                other => panic!("{other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(400)).await;
        }

        state.corrupt(Space::Journal, &changed, flip);
        let whole = async {
            while first(&new.cluster, Id::new(1, 1)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(PATIENCE, whole).await.expect("the oldest piece arrives");
        Follower::new().follow(&new.cluster, new.cluster.state().position()).await;
        // It keeps what it fetched.
        let new = new.restart(&setup).await;
        until("it has the state again", || new.has_token("token-0")).await;
        Follower::new().follow(&new.cluster, new.cluster.state().position()).await;
    });
}
