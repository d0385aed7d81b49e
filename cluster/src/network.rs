//! Raft's network: one gRPC client per broker.

use std::collections::VecDeque;
use std::future::Future;
use std::io::{self, Write};
use std::pin::Pin;
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use prost::Message as _;
use selvedge_proto::cause::describe;
use selvedge_proto::peer as wire;
use selvedge_proto::peer::raft_client::RaftClient;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, Sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use crate::acquaintance::{Acquaintances, GREET_TIMEOUT};
use crate::blocking::Blocking;
use crate::convert;
use crate::dial::{Dialer, PeerChannel, Purpose};
use crate::metrics::SNAPSHOTS_TOTAL;
use crate::raft_types::{LogId, Snapshot, TypeConfig, Vote};
use crate::snapshot::SnapshotData;

/// Largest message between brokers, bytes; larger ones are refused.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Appends in flight to one broker; each carries entries up to a bound.
pub(crate) const APPENDS_UNANSWERED_MAX: usize = 8;
/// The answer to an append may take longer by the time it takes to send its entries over a link of this speed.
const APPEND_BYTES_PER_SECOND_MIN: usize = 1 << 20;
/// Bytes in one chunk of a snapshot. Keepalives pass between two chunks, even on a slow link.
pub const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;
/// Chunks of a snapshot queued for sending.
const SNAPSHOT_CHUNKS_MAX: usize = 16;
/// A snapshot transfer that makes no progress for this long is aborted.
pub(crate) const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time to verify and install a snapshot after it was sent completely. If the broker is gone, its connection shows
/// that.
const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Creates the clients.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) dialer: Dialer,
    pub(crate) acquaintances: Acquaintances,
    /// Appends are abandoned if none of them is answered for this long, on top of the time it takes to send them.
    /// Longer than a heartbeat, because entries take time.
    pub(crate) append_timeout: Duration,
    pub(crate) blocking: Blocking,
}

impl Network {
    fn client(&self, target: u64, purpose: Purpose) -> Client {
        let raft = RaftClient::new(self.dialer.channel(target, purpose))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Client {
            raft,
            target,
            acquaintances: self.acquaintances.clone(),
            append_timeout: self.append_timeout,
            blocking: self.blocking.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, Purpose::Raft)
    }

    async fn new_snapshot_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, Purpose::Snapshot)
    }
}

/// Calls one broker.
pub(crate) struct Client {
    raft: RaftClient<PeerChannel>,
    target: u64,
    acquaintances: Acquaintances,
    append_timeout: Duration,
    blocking: Blocking,
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Waits for an answer no longer than Raft would.
async fn call<T>(answer: impl Future<Output = Result<Response<T>, Status>>, timeout: Duration) -> RpcResult<T> {
    match tokio::time::timeout(timeout, answer).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(rpc_error(&status)),
        Err(_) => Err(RPCError::Network(NetworkError::from_string("timed out"))),
    }
}

fn rpc_error(status: &Status) -> RPCError<TypeConfig> {
    match status.code() {
        // Refused or unreachable: wait before the next attempt.
        Code::Unavailable | Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented => {
            RPCError::Unreachable(Unreachable::from_string(describe(status)))
        }
        _ => RPCError::Network(NetworkError::from_string(describe(status))),
    }
}

fn malformed(error: &io::Error) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(error))
}

fn timed<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

pub(crate) fn vote_request(rpc: &VoteRequest<TypeConfig>) -> wire::VoteRequest {
    wire::VoteRequest {
        vote: Some(convert::vote(&rpc.vote)),
        last: rpc.last_log_id.as_ref().map(convert::log_id),
        leadership_transfer: rpc.leadership_transfer_from.is_some(),
    }
}

fn vote_reply(reply: &wire::VoteReply) -> RpcResult<VoteResponse<TypeConfig>> {
    let vote = convert::vote_back(reply.vote.as_ref()).map_err(|error| malformed(&error))?;
    Ok(VoteResponse::new(vote, reply.last.as_ref().map(convert::log_id_back), reply.granted))
}

impl Client {
    /// Greets the other broker, unless the two have met.
    async fn meet(&self, timeout: Duration) -> RpcResult<()> {
        if self.acquaintances.has_met(self.target) {
            return Ok(());
        }
        let greeting = timed(self.acquaintances.greeting(self.target), timeout);
        let reply = call(self.raft.clone().greet(greeting), timeout).await?;
        self.acquaintances.answered(self.target, reply).map_err(|status| rpc_error(&status))
    }

    /// Waits for an answer, after a greeting if one is due.
    async fn ask<T>(
        &self,
        timeout: Duration,
        answer: impl Future<Output = Result<Response<T>, Status>>,
    ) -> RpcResult<T> {
        self.meet(timeout).await?;
        call(async { answer.await.inspect_err(|status| self.refused(status)) }, timeout).await
    }

    fn refused(&self, status: &Status) {
        if status.code() == Code::FailedPrecondition {
            // The other broker has restarted.
            self.acquaintances.part(self.target);
        }
    }

    /// Opens a stream of appends, after a greeting if one is due.
    async fn open(
        &self,
        requests: ReceiverStream<wire::AppendRequest>,
        timeout: Duration,
    ) -> RpcResult<impl Stream<Item = RpcResult<wire::AppendReply>> + Send + use<'_>> {
        self.meet(timeout).await?;
        let failed = |status: Status| {
            self.refused(&status);
            rpc_error(&status)
        };
        let replies = self.raft.clone().append(requests).await.map_err(failed)?;
        Ok(replies.into_inner().map_err(failed))
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let requests = stream::iter([rpc]);
        let answer = self.stream_append(requests, option).await?.next().await;
        answer.unwrap_or_else(|| Err(ended()))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        // Raft itself limits how long it waits for a heartbeat.
        let timeout = option.soft_ttl().max(self.append_timeout);
        let appends = Appends::new(self, input, timeout);
        // Raft reads a stream that it has given up to its end, so a failure must be the last item.
        let answers = stream::unfold(Some(appends), |appends| async move {
            let mut appends = appends?;
            let answer = appends.answer().await?;
            let rest = answer.is_ok().then_some(appends);
            Some((answer, rest))
        });
        ready(Ok(answers.boxed())).boxed()
    }

    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, option: RPCOption) -> RpcResult<VoteResponse<TypeConfig>> {
        let timeout = option.soft_ttl();
        let mut raft = self.raft.clone();
        let reply = vote_reply(&self.ask(timeout, raft.vote(timed(vote_request(&rpc), timeout))).await?)?;
        if reply.vote_granted {
            self.acquaintances.granted(self.target, &rpc.vote);
        }
        Ok(reply)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let timeout = option.soft_ttl();
        let mut raft = self.raft.clone();
        vote_reply(&self.ask(timeout, raft.pre_vote(timed(vote_request(&rpc), timeout))).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.meet(GREET_TIMEOUT).await?;
        let installed = snapshot.meta.last_log_id;
        let (chunks, stream) = mpsc::channel(SNAPSHOT_CHUNKS_MAX);
        let head = wire::SnapshotHead {
            vote: Some(convert::vote(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(convert::log_id),
            membership: Some(convert::stored_membership(&snapshot.meta.last_membership)),
        };
        let exported = selvedge_proto::spawn(export(self.blocking.clone(), snapshot, head, chunks));
        let (progress, moved) = watch::channel(());
        let stream = ReceiverStream::new(stream).inspect(move |_| progress.send_modify(|()| ()));
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            reply = installed_by(self.raft.snapshot(stream), moved) => reply?,
        };
        if let Ok(Err(error)) = exported.await {
            tracing::debug!(%error, "the snapshot was answered before it was sent completely");
        }
        ::metrics::counter!(SNAPSHOTS_TOTAL, "kind" => "sent").increment(1);
        let answered = convert::vote_back(reply.vote.as_ref()).map_err(|error| malformed(&error))?;
        // A broker that follows another leader by then has installed nothing.
        if answered == vote {
            self.acquaintances.holds(self.target, installed, installed);
        }
        Ok(SnapshotResponse::new(answered))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let request = wire::TransferRequest {
            from: Some(convert::vote(req.from_leader())),
            to: *req.to_node_id(),
            last: req.last_log_id().map(convert::log_id),
        };
        let timeout = option.soft_ttl();
        let mut raft = self.raft.clone();
        let reply = self.ask(timeout, raft.transfer_leader(timed(request, timeout))).await?;
        use wire::transfer_reply::Result as Reply;
        let vote = |vote: Option<wire::Vote>| convert::vote_back(vote.as_ref()).map_err(|error| malformed(&error));
        match reply.result {
            Some(Reply::Accepted(_)) => Ok(Ok(())),
            Some(Reply::VoteChanged(changed)) => Ok(Err(TransferLeaderError::VoteChanged {
                expected: vote(changed.expected)?,
                actual: vote(changed.actual)?,
            })),
            Some(Reply::NotFlushed(not)) => Ok(Err(TransferLeaderError::LogNotFlushed {
                expected: not.expected.as_ref().map(convert::log_id_back),
                actual: not.actual.as_ref().map(convert::log_id_back),
            })),
            None => Err(malformed(&convert::invalid("the transfer reply has no result"))),
        }
    }
}

/// Appends to one broker over one stream.
///
/// Waiting for an answer also drives sending: Raft's requests are read nowhere else.
struct Appends<'a, S> {
    to: &'a Client,
    /// Raft's requests. After a failure Raft holds them back, so the broker is not called until there is one.
    input: S,
    begun: bool,
    /// `None` once there are no more requests.
    requests: Option<mpsc::Sender<wire::AppendRequest>>,
    replies: BoxStream<'a, RpcResult<wire::AppendReply>>,
    unanswered: VecDeque<Unanswered>,
    timeout: Duration,
    /// Since when nothing has been answered although something is in flight.
    waits_since: Instant,
    overdue: Pin<Box<Sleep>>,
}

/// A request in flight.
struct Unanswered {
    bytes: usize,
    prev: Option<LogId>,
    leader_commit: Option<LogId>,
}

impl<'a, S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Appends<'a, S> {
    fn new(to: &'a Client, input: S, timeout: Duration) -> Self {
        let (requests, to_write) = mpsc::channel(APPENDS_UNANSWERED_MAX);
        Self {
            to,
            input,
            begun: false,
            requests: Some(requests),
            replies: to.open(ReceiverStream::new(to_write), timeout).try_flatten_stream().boxed(),
            unanswered: VecDeque::new(),
            timeout,
            waits_since: Instant::now(),
            overdue: Box::pin(tokio::time::sleep(timeout)),
        }
    }

    /// Returns the next answer; `None` once there are no more requests and all are answered.
    async fn answer(&mut self) -> Option<RpcResult<AppendResult<TypeConfig>>> {
        loop {
            let sends = self.requests.is_some() && self.unanswered.len() < APPENDS_UNANSWERED_MAX;
            tokio::select! {
                biased;
                reply = self.replies.next(), if self.begun => return self.take(reply),
                rpc = self.input.next(), if sends => match rpc {
                    Some(rpc) => self.send(rpc),
                    None if self.begun => self.requests = None,
                    None => return None,
                },
                () = &mut self.overdue => {
                    let now = Instant::now();
                    let bytes: usize = self.unanswered.iter().map(|request| request.bytes).sum();
                    let sending = Duration::from_secs_f64(bytes as f64 / APPEND_BYTES_PER_SECOND_MIN as f64);
                    let waits_since = if self.unanswered.is_empty() { now } else { self.waits_since };
                    let due = waits_since + self.timeout + sending;
                    if due <= now {
                        return Some(Err(RPCError::Network(NetworkError::from_string("timed out"))));
                    }
                    self.overdue.as_mut().reset(due);
                }
            }
        }
    }

    fn send(&mut self, rpc: AppendEntriesRequest<TypeConfig>) {
        let request = wire::AppendRequest {
            vote: Some(convert::vote(&rpc.vote)),
            prev: rpc.prev_log_id.as_ref().map(convert::log_id),
            entries: rpc.entries.iter().map(convert::entry).collect(),
            leader_commit: rpc.leader_commit.as_ref().map(convert::log_id),
        };
        if self.unanswered.is_empty() {
            self.waits_since = Instant::now();
        }
        let bytes = request.encoded_len();
        self.unanswered.push_back(Unanswered { bytes, prev: rpc.prev_log_id, leader_commit: rpc.leader_commit });
        self.begun = true;
        if let Some(requests) = &self.requests {
            // The queue has room for all requests that may be in flight. If the stream has ended, its replies show
            // that.
            let _ = requests.try_send(request);
        }
    }

    fn take(&mut self, reply: Option<RpcResult<wire::AppendReply>>) -> Option<RpcResult<AppendResult<TypeConfig>>> {
        use wire::append_reply::Result as Reply;
        let reply = match (reply, self.unanswered.pop_front()) {
            (None, None) => return None,
            (None, Some(_)) => Err(ended()),
            (Some(Err(error)), _) => Err(error),
            (Some(Ok(_)), None) => Err(malformed(&convert::invalid("an append reply without a request"))),
            (Some(Ok(reply)), Some(request)) => match reply.result {
                Some(Reply::Held(held)) => {
                    let upto = held.upto.as_ref().map(convert::log_id_back);
                    self.to.acquaintances.holds(self.to.target, upto, request.leader_commit);
                    Ok(Ok(upto))
                }
                Some(Reply::Conflict(_)) => match request.prev {
                    Some(prev) => Ok(Err(AppendError::Conflict { log_id: prev, hint: None })),
                    None => {
                        Err(malformed(&convert::invalid("a conflict reported for an append without a previous entry")))
                    }
                },
                Some(Reply::HigherVote(vote)) => convert::vote_back(Some(&vote))
                    .map(|vote| Err(AppendError::HigherVote(vote)))
                    .map_err(|error| malformed(&error)),
                None => Err(malformed(&convert::invalid("the append reply has no result"))),
            },
        };
        self.waits_since = Instant::now();
        Some(reply)
    }
}

fn ended() -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string("the other broker ended the stream"))
}

/// Waits until the other broker has installed a snapshot, as long as the transfer makes progress; `moved` closes once
/// it is sent completely.
async fn installed_by<T>(
    answer: impl Future<Output = Result<Response<T>, Status>>,
    mut moved: watch::Receiver<()>,
) -> RpcResult<T> {
    tokio::pin!(answer);
    loop {
        tokio::select! {
            reply = &mut answer => return reply.map(Response::into_inner).map_err(|status| rpc_error(&status)),
            moves = tokio::time::timeout(SNAPSHOT_IDLE_TIMEOUT, moved.changed()) => match moves {
                Ok(Ok(())) => {}
                Ok(Err(_)) => break,
                Err(_) => return Err(RPCError::Network(NetworkError::from_string("the snapshot transfer has stalled"))),
            },
        }
    }
    call(answer, SNAPSHOT_INSTALL_TIMEOUT).await
}

/// Sends a snapshot's rows in chunks.
async fn export(
    blocking: Blocking,
    snapshot: Snapshot,
    head: wire::SnapshotHead,
    chunks: mpsc::Sender<wire::SnapshotChunk>,
) -> io::Result<()> {
    let gone = || io::Error::from(io::ErrorKind::BrokenPipe);
    let write = move |send: &mut dyn FnMut(wire::SnapshotChunk) -> io::Result<()>| {
        let mut to = ChunkWriter { send, head: Some(head), data: Vec::new() };
        snapshot.snapshot.write_to(&mut to)?;
        to.send()
    };
    match &blocking {
        Blocking::Threads => {
            blocking.run(move || write(&mut |chunk| chunks.blocking_send(chunk).map_err(|_| gone()))).await
        }
        // Whatever takes the chunks from the queue needs this thread too.
        Blocking::Inline(_) => {
            let mut all = Vec::new();
            write(&mut |chunk| {
                all.push(chunk);
                Ok(())
            })?;
            for chunk in all {
                chunks.send(chunk).await.map_err(|_| gone())?;
            }
            Ok(())
        }
    }
}

/// Splits written data into chunks.
struct ChunkWriter<'a> {
    send: &'a mut dyn FnMut(wire::SnapshotChunk) -> io::Result<()>,
    head: Option<wire::SnapshotHead>,
    data: Vec<u8>,
}

impl ChunkWriter<'_> {
    fn send(&mut self) -> io::Result<()> {
        (self.send)(wire::SnapshotChunk { head: self.head.take(), data: std::mem::take(&mut self.data) })
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(SNAPSHOT_CHUNK_BYTES - self.data.len());
        self.data.extend_from_slice(&bytes[..taken]);
        if self.data.len() == SNAPSHOT_CHUNK_BYTES {
            self.send()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_that_was_sent_gets_time_to_be_installed_and_a_stalled_transfer_does_not() {
        let (progress, moved) = watch::channel(());
        let sent = async {
            for _ in 0..10 {
                tokio::time::sleep(SNAPSHOT_IDLE_TIMEOUT / 2).await;
                progress.send_replace(());
            }
            drop(progress);
            tokio::time::sleep(10 * SNAPSHOT_IDLE_TIMEOUT).await;
            Ok(Response::new("installed"))
        };
        assert_eq!(installed_by(sent, moved).await.unwrap(), "installed");

        let (_progress, moved) = watch::channel(());
        let begun = tokio::time::Instant::now();
        let hangs = std::future::pending::<Result<Response<()>, Status>>();
        assert!(installed_by(hangs, moved).await.is_err());
        assert!(
            begun.elapsed() < 2 * SNAPSHOT_IDLE_TIMEOUT,
            "a stalled transfer does not get the time for an installation"
        );
    }
}
