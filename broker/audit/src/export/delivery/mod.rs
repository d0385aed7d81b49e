//! Delivers this broker's streams to one receiver over one connection: reads, encodes, sends in batches, and moves the
//! receiver's cursors as batches are acknowledged.

mod retry;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::FutureExt as _;
use selvedge_domain::command::{CursorMove, MoveCursors};
use selvedge_domain::limits::CURSORS_MAX;
use selvedge_domain::rows::Receiver;
use selvedge_domain::{Asker, Body};
use selvedge_storage::audit::{Record as Stored, StreamId};
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::rejected::Range;
use super::seals::Open;
use super::stream::{Gap, Next, Source};
use super::{Connected, Error, Exporter, RETRY_MAX, Transport as _};
use crate::copies::Copies;
use crate::encode::{Encoder, Message, awaits_answer};
use crate::metrics;

/// How often acknowledgements are collected and cursors committed.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of records sent but not acknowledged.
const UNACKNOWLEDGED_MAX: usize = 100_000;
/// After this many rejections in a row, a probe decides whether the settings are wrong or the records.
const REJECTED_IN_A_ROW_MAX: u32 = 20;
/// How long an accepted probe counts as proof that the settings are right.
const PROBE_LIFE: Duration = Duration::from_secs(60);
/// Younger records are never assumed to be rejected for their age.
const TOO_OLD_MS_MIN: u64 = 3_600_000;

/// What is being delivered.
enum Job {
    /// This broker's journal.
    Journal,
    /// Copies of another broker's streams: their cursors are not in the state.
    Copies,
    /// Rejected records, which the cursors have passed; with those that are still undelivered.
    Resend(Vec<Range>),
}

/// Records that were sent, or skipped, and the batches in which they were sent.
struct Mark {
    /// Where the cursor moves once they are acknowledged; none for lines whose seal has yet to come.
    upto: Option<(StreamId, u64)>,
    records: usize,
    /// Batches that the receiver has not acknowledged yet.
    batches: usize,
}

/// The delivery over one connection.
pub(super) struct Delivery<'a> {
    exporter: &'a Exporter,
    receiver: &'a Receiver,
    encoder: &'a Encoder,
    transport: Connected,
    /// Oldest first.
    marks: VecDeque<Mark>,
    /// Cursors that are not committed yet.
    acknowledged: BTreeMap<StreamId, u64>,
    /// Lines without a seal, if the receiver gets seals.
    open: Option<Open>,
    job: Job,
    /// The receiver has accepted something over this connection.
    has_accepted: bool,
    rejected_in_a_row: u32,
    /// When the receiver accepted a probe, by kind.
    probes: BTreeMap<String, Instant>,
    /// Test records sent over this connection that no mark counts yet.
    sample_batches: usize,
    /// Records before the receiver's `start` that are not reported yet.
    skipped: Option<Gap>,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(
        exporter: &'a Exporter,
        receiver: &'a Receiver,
        encoder: &'a Encoder,
        transport: Connected,
    ) -> Self {
        let (marks, acknowledged) = (VecDeque::new(), BTreeMap::new());
        Self {
            exporter,
            receiver,
            encoder,
            transport,
            marks,
            acknowledged,
            open: None,
            job: Job::Journal,
            has_accepted: false,
            probes: BTreeMap::new(),
            rejected_in_a_row: 0,
            sample_batches: 0,
            skipped: None,
        }
    }

    /// Delivers this broker's journal until the connection fails. Whatever is not acknowledged by then is sent again over
    /// the next one.
    pub(super) async fn run(self) -> Result<(), Error> {
        let Exporter { cluster, log, .. } = self.exporter;
        let source = Source::new(log.journal().clone(), self.receiver.id(), &cluster.state());
        self.from(source).await
    }

    /// Delivers copies of another broker's streams, to their end.
    pub(super) async fn run_copies(mut self, copies: &Copies, broker: u64) -> Result<(), Error> {
        self.job = Job::Copies;
        let source = Source::of_copies(copies, self.receiver.id(), broker);
        self.from(source).await
    }

    /// Delivers ranges again. Returns the parts that are rejected again or can no longer be read.
    pub(super) async fn resend(mut self, ranges: &[Range]) -> Result<Vec<Range>, Error> {
        self.job = Job::Resend(Vec::new());
        let mut left = Vec::new();
        for range in ranges {
            if !self.resend_range(range).await? {
                left.push(range.clone());
            }
            self.seal().await?;
        }
        let mut ask = tokio::time::interval(COMMIT_INTERVAL);
        while !self.marks.is_empty() {
            self.check_current()?;
            tokio::select! {
                _ = ask.tick() => {}
                error = self.transport.closed() => return Err(error),
            }
            let batches = self.transport.acknowledged().await?;
            self.settle(batches);
        }
        if let Job::Resend(again) = self.job {
            left.extend(again);
        }
        Ok(left)
    }

    /// Returns false if some of the records can no longer be read.
    async fn resend_range(&mut self, range: &Range) -> Result<bool, Error> {
        let Exporter { log, orphans, .. } = self.exporter;
        let Ok(stream) = range.stream.parse::<StreamId>() else { return Ok(false) };
        let root = match orphans {
            Some(orphans) if stream.broker != log.journal().stream().broker => orphans.copies.root().to_owned(),
            _ => log.journal().root().to_owned(),
        };
        if !root.join(&range.stream).exists() {
            return Ok(false);
        }
        let mut source = Source::of_stream(root, stream, range.from);
        let mut is_complete = true;
        loop {
            self.check_current()?;
            match source.next().await? {
                Next::Records(mut batch) => {
                    let is_last = batch.last().is_some_and(|last| last.seq >= range.upto);
                    batch.retain(|record| record.seq <= range.upto);
                    self.deliver(&batch).await?;
                    if is_last {
                        return Ok(is_complete);
                    }
                }
                Next::Gap(_) => is_complete = false,
                Next::End => return Ok(false),
            }
        }
    }

    async fn from(mut self, mut source: Source) -> Result<(), Error> {
        let (cluster, mut is_over) = (&self.exporter.cluster, false);
        let mut commit = tokio::time::interval(COMMIT_INTERVAL);
        loop {
            let unacknowledged: usize = self.marks.iter().map(|mark| mark.records).sum();
            tokio::select! {
                next = source.next(), if unacknowledged < UNACKNOWLEDGED_MAX && !is_over => match next? {
                    Next::Records(batch) => {
                        if !cluster.lease().open() {
                            return Err(Error::LeaseOver);
                        }
                        self.deliver(&batch).await?;
                    }
                    Next::Gap(gap) => {
                        self.exporter.tell(self.receiver, &gap);
                        self.seal().await?;
                        let upto = gap.upto.map(|upto| (gap.stream, upto));
                        self.marks.push_back(Mark { upto, records: 0, batches: 0 });
                    }
                    Next::End => {
                        self.seal().await?;
                        is_over = true;
                    }
                },
                error = self.transport.closed() => return Err(error),
                _ = commit.tick() => {
                    if self.open.as_ref().is_some_and(|open| open.due <= Instant::now()) {
                        self.seal().await?;
                    }
                    let batches = self.transport.acknowledged().await?;
                    self.settle(batches);
                    self.commit().await;
                    if is_over && self.marks.is_empty() && self.acknowledged.is_empty() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Sends the records of a batch, all of one stream.
    async fn deliver(&mut self, batch: &[Stored]) -> Result<(), Error> {
        let (Some(first), Some(last)) = (batch.first(), batch.last()) else { return Ok(()) };
        let (is_for_people, state) = (self.encoder.is_for_people(), self.exporter.cluster.state());
        if !is_for_people {
            self.note_skipped(batch);
        }
        // Nobody needs to hear of earlier requests.
        let due = batch.iter().filter(|one| !is_for_people || awaits_answer(&state, one));
        let messages: Vec<Message> = due.filter_map(|one| self.encoder.encode(one.into())).collect();
        if self.open.as_ref().is_some_and(|open| open.stream() != first.stream) {
            self.seal().await?;
        }
        if selvedge_cluster::planted::is("cursor-before-delivery") {
            self.acknowledged.insert(last.stream, last.seq + 1);
        }
        let (batches, rejected) = self.send(&messages).await?;
        let mark = |upto| Mark { upto, records: messages.len(), batches };
        if self.exporter.sealer.is_none() || !self.encoder.has_seals() {
            self.marks.push_back(mark(Some((last.stream, last.seq))));
            return Ok(());
        }
        self.marks.push_back(mark(None));
        let open = self.open.get_or_insert_with(|| Open::new(first.stream, first.seq));
        open.add(last.seq, messages.iter().filter(|message| !rejected.contains_key(&message.id)));
        if open.is_full() { self.seal().await } else { Ok(()) }
    }

    /// Collects the records that `start` skips into one gap for each run.
    fn note_skipped(&mut self, batch: &[Stored]) {
        for record in batch {
            let is_early = self.encoder.is_before_start(record);
            match &mut self.skipped {
                Some(gap) if is_early && gap.stream == record.stream && gap.upto == record.seq.checked_sub(1) => {
                    gap.upto = Some(record.seq);
                }
                _ if is_early && self.encoder.would_miss(record) => {
                    self.report_skipped();
                    self.skipped =
                        Some(Gap { stream: record.stream, from: record.seq, upto: Some(record.seq), why: "skipped" });
                }
                _ => {}
            }
        }
    }

    fn report_skipped(&mut self) {
        if let Some(gap) = self.skipped.take() {
            self.exporter.record_gap(self.receiver, gap.stream.to_string(), gap.from, gap.upto, gap.why);
        }
    }

    /// Seals the lines sent since the last seal.
    async fn seal(&mut self) -> Result<(), Error> {
        let (Some(open), Some(sealer)) = (self.open.take(), &self.exporter.sealer) else { return Ok(()) };
        let (stream, (upto, has_lines)) = (open.stream(), open.covers());
        let mut batches = 0;
        if has_lines {
            let Exporter { log, cluster, .. } = self.exporter;
            let seal = open.seal(sealer, log.journal(), self.encoder, cluster.now_ms());
            batches = self.send(seal.as_slice()).await?.0;
        }
        self.marks.push_back(Mark { upto: Some((stream, upto)), records: 0, batches });
        Ok(())
    }

    /// Sends messages, and returns in how many batches, with the reasons for rejections by ID. Halves a rejected batch
    /// until only the messages that the receiver will never accept are left, and sets those aside.
    async fn send(&mut self, messages: &[Message]) -> Result<(usize, BTreeMap<String, String>), Error> {
        let (mut parts, mut batches, mut rejected) = (vec![messages], 0, BTreeMap::new());
        if self.encoder.is_for_people() {
            // Nobody gets a message twice because another one was rejected.
            parts = messages.chunks(1).rev().collect();
        }
        while let Some(part) = parts.pop() {
            if part.is_empty() {
                continue;
            }
            match self.send_patiently(part, part.len() < messages.len()).await {
                Ok(()) => {
                    batches += 1;
                    self.accepted(part.len());
                }
                Err(Error::RejectedAfter(kept, _)) if part.len() > 1 => {
                    if kept > 0 {
                        batches += 1;
                        self.accepted(kept);
                    }
                    parts.extend([&part[kept + 1..], &part[kept..=kept]]);
                }
                Err(Error::RejectedSome(count, reason)) => {
                    batches += 1;
                    self.accepted(part.len().saturating_sub(count as usize));
                    self.keep_rejected(part, count, &format!("{count} of {} records: {reason}", part.len()))?;
                }
                Err(Error::Rejected(reason) | Error::RejectedAfter(_, reason)) => match part {
                    [message] if self.are_settings_proven() => {
                        self.rejected_in_a_row = self.rejected_in_a_row.saturating_add(1);
                        rejected.insert(message.id.clone(), reason);
                    }
                    [_] => {
                        if !self.probe(None).await? {
                            if matches!(self.job, Job::Resend(_)) {
                                return Err(Error::RejectsAll(reason));
                            }
                            self.pause(Error::RejectsAll(reason), RETRY_MAX).await?;
                        }
                        parts.push(part);
                    }
                    // Halving costs two requests for each record, which would delay new records by days.
                    [older @ .., newest] if part.len() == messages.len() && self.may_be_too_old(newest).await? => {
                        match self.send_patiently(std::slice::from_ref(newest), true).await {
                            Ok(()) => {
                                batches += 1;
                                self.accepted(1);
                                parts.push(older);
                            }
                            Err(Error::Rejected(_) | Error::RejectedAfter(..)) => {
                                rejected.extend(part.iter().map(|message| (message.id.clone(), reason.clone())));
                            }
                            Err(error) => return Err(error),
                        }
                    }
                    _ => {
                        let (first, rest) = part.split_at(part.len() / 2);
                        parts.extend([rest, first]);
                    }
                },
                Err(Error::RejectedAt(bad, _)) => parts.extend([&part[bad + 1..], &part[bad..=bad], &part[..bad]]),
                Err(error) => return Err(error),
            }
        }
        for run in messages.chunk_by(|one, next| rejected.get(&one.id) == rejected.get(&next.id)) {
            if let Some(reason) = rejected.get(&run[0].id) {
                self.keep_rejected(run, run.len() as u64, reason)?;
            }
        }
        Ok((batches + std::mem::take(&mut self.sample_batches), rejected))
    }

    fn accepted(&mut self, count: usize) {
        self.has_accepted = true;
        self.rejected_in_a_row = 0;
        self.probes.clear();
        self.exporter.deliveries.update(self.receiver.id(), |delivered| delivered.rejecting = None);
        ::metrics::counter!(metrics::SENT).increment(count as u64);
    }

    /// Returns true if a rejection can be blamed on the record. People get no probes, which would look like requests.
    fn are_settings_proven(&self) -> bool {
        (self.has_accepted && self.rejected_in_a_row < REJECTED_IN_A_ROW_MAX)
            || self.probes.values().any(|at| at.elapsed() < PROBE_LIFE)
            || self.encoder.is_for_people()
    }

    /// Returns true for an old message after many rejections, if the receiver accepts a current one of its kind.
    async fn may_be_too_old(&mut self, message: &Message) -> Result<bool, Error> {
        let age_ms = self.exporter.cluster.now_ms().saturating_sub(message.time_ms);
        if self.rejected_in_a_row < REJECTED_IN_A_ROW_MAX || age_ms < TOO_OLD_MS_MIN {
            return Ok(false);
        }
        let is_known = self.probes.get(&message.kind).is_some_and(|at| at.elapsed() < PROBE_LIFE);
        Ok(is_known || self.probe(Some(&message.kind)).await?)
    }

    /// Returns true if the receiver accepts a current test record, of this kind or of any.
    async fn probe(&mut self, kind: Option<&str>) -> Result<bool, Error> {
        // Boxed, to keep the futures of callers within the compiler's nesting limit.
        let Some(kind) = self.exporter.probe(self.receiver, kind).boxed().await? else { return Ok(false) };
        self.probes.insert(kind, Instant::now());
        Ok(true)
    }

    /// Fails without a lease, and ends a resend whose receiver was changed or deleted.
    fn check_current(&self) -> Result<(), Error> {
        let cluster = &self.exporter.cluster;
        if matches!(self.job, Job::Resend(_))
            && cluster.state().by_id::<Receiver>(self.receiver.id()).as_ref() != Some(self.receiver)
        {
            return Err(Error::settings("the receiver's settings changed: resend again"));
        }
        if cluster.lease().open() { Ok(()) } else { Err(Error::LeaseOver) }
    }

    /// Sets aside consecutive messages, of which the receiver has rejected `count`.
    fn keep_rejected(&mut self, messages: &[Message], count: u64, reason: &str) -> Result<(), Error> {
        let range = Range::of(messages, count).ok_or_else(|| Error::Rejected(reason.to_owned()))?;
        if let Job::Resend(again) = &mut self.job {
            range.add_to(again);
            return Ok(());
        }
        let rejected = &self.exporter.rejected;
        block_in_place(|| rejected.keep(self.receiver, range.clone(), messages, reason)).map_err(Error::SetAside)?;
        // Otherwise, each rejected report, or its seal, would cause another.
        if messages.iter().any(|message| !matches!(message.kind.as_str(), "export.gap" | "seal")) {
            self.exporter.record_gap(self.receiver, range.stream, range.from, Some(range.upto), "rejected");
        }
        let file = rejected.lines_file(self.receiver);
        let record = messages.first().map(|message| &message.id);
        tracing::warn!(code = "SE0203", receiver = self.receiver.name, record, count, reason, file = %file.display(),
            "a log receiver permanently rejected an audit record");
        ::metrics::counter!(metrics::REJECTED).increment(count);
        let rejects_all = !self.has_accepted || self.rejected_in_a_row >= REJECTED_IN_A_ROW_MAX;
        let rejecting =
            rejects_all.then(|| (Error::Rejected(reason.to_owned()).text(), self.exporter.cluster.now_ms()));
        self.exporter.deliveries.update(self.receiver.id(), |delivered| {
            delivered.rejected += count;
            delivered.rejecting = rejecting;
        });
        Ok(())
    }

    /// Takes note that the receiver has the next `batches` batches.
    fn settle(&mut self, mut batches: usize) {
        let before = self.marks.len();
        while let Some(mark) = self.marks.front_mut() {
            let taken = batches.min(mark.batches);
            (mark.batches, batches) = (mark.batches - taken, batches - taken);
            if mark.batches > 0 {
                break;
            }
            self.acknowledged.extend(mark.upto.map(|(stream, upto)| (stream, upto + 1)));
            self.marks.pop_front();
        }
        if self.marks.len() < before {
            self.exporter.deliveries.update(self.receiver.id(), |delivered| delivered.error = None);
        }
    }

    /// Commits the cursors to the cluster's log; failures are retried a second later.
    async fn commit(&mut self) {
        if matches!(self.job, Job::Resend(_)) {
            return;
        }
        // Only when a cursor moves: a connection that fails before that skips the same records again.
        if !self.acknowledged.is_empty() {
            self.report_skipped();
        }
        if let (Job::Copies, Some(orphans)) = (&self.job, &self.exporter.orphans) {
            orphans.copies.delivered(self.receiver.id(), &std::mem::take(&mut self.acknowledged));
            return;
        }
        let cluster = &self.exporter.cluster;
        while !self.acknowledged.is_empty() && cluster.lease().open() {
            let receiver = self.receiver.id();
            let to = |(stream, next_seq): (&StreamId, &u64)| CursorMove {
                receiver,
                broker: stream.broker,
                boot: stream.boot,
                next_seq: *next_seq,
            };
            let moves: Vec<_> = self.acknowledged.iter().take(CURSORS_MAX).map(to).collect();
            let moved: Vec<_> = self.acknowledged.keys().take(moves.len()).copied().collect();
            if let Err(error) = cluster.propose(Asker::BROKER, Body::MoveCursors(MoveCursors { moves }), None).await {
                tracing::debug!(%error, "cannot commit export cursors; retrying");
                return;
            }
            self.acknowledged.retain(|stream, _| !moved.contains(stream));
        }
    }
}
