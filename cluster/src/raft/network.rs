//! Raft's network: one gRPC client per broker.
//!
//! **Invariant:** votes and heartbeats share no connection with entries or snapshots.
//! **Invariant:** appends and snapshots have no deadline. They fail with their connection: see [`crate::peers::watched`].

use std::collections::VecDeque;
use std::future::Future;
use std::io::{self, Write};
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use prost::Message as _;
use selvedge_proto::cause::describe;
use selvedge_proto::peer as wire;
use selvedge_proto::peer::raft_client::RaftClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use crate::blocking::Blocking;
use crate::metrics::SNAPSHOTS_TOTAL;
use crate::peers::acquaintance::Acquaintances;
use crate::peers::dial::{Dialer, PeerChannel, Purpose};
use crate::peers::watched::SILENCE_MAX;
use crate::raft::convert;
use crate::raft::snapshot::SnapshotData;
use crate::raft::types::{BATCH_BYTES_MAX, LogId, Snapshot, TypeConfig, Vote};

/// Largest message between brokers apart from Raft's, bytes; larger ones are refused.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Largest message of Raft's: the largest entry, and room for the rest.
pub const RAFT_MESSAGE_BYTES_MAX: usize = BATCH_BYTES_MAX + (1 << 10);
/// Appends in flight to one broker, and their bytes; a larger append is sent alone.
pub(crate) const APPENDS_UNANSWERED_MAX: usize = 64;
const UNANSWERED_BYTES_MAX: usize = 4 << 20;
/// Bytes in one chunk of a snapshot. Keepalives pass between two chunks, even on a slow link.
pub const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;
/// Chunks of a snapshot queued for sending.
const SNAPSHOT_CHUNKS_MAX: usize = 16;
/// The receiver of a snapshot gives up if no chunk arrives for this long.
pub(crate) const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time to verify and install a snapshot after it was sent completely. If the broker is gone, its connection shows
/// that.
const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Creates the clients.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) dialer: Dialer,
    pub(crate) acquaintances: Acquaintances,
    pub(crate) blocking: Blocking,
}

impl Network {
    fn client(&self, target: u64, transfers: Purpose) -> Client {
        let connect = |purpose| {
            RaftClient::new(self.dialer.channel(target, purpose))
                .max_decoding_message_size(RAFT_MESSAGE_BYTES_MAX)
                .max_encoding_message_size(RAFT_MESSAGE_BYTES_MAX)
        };
        Client { raft: connect(Purpose::Raft), transfers: connect(transfers), target, network: self.clone() }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, Purpose::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, if crate::planted::is("transfers-hide-progress") { Purpose::Log } else { Purpose::Raft })
    }

    async fn new_snapshot_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, Purpose::Snapshot)
    }
}

/// Calls one broker.
pub(crate) struct Client {
    raft: RaftClient<PeerChannel>,
    /// For appends and snapshots.
    transfers: RaftClient<PeerChannel>,
    target: u64,
    network: Network,
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Waits for an answer.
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

fn timed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(SILENCE_MAX);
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
    async fn meet(&self) -> RpcResult<()> {
        if self.network.acquaintances.has_met(self.target) {
            return Ok(());
        }
        let greeting = timed(self.network.acquaintances.greeting(self.target));
        let reply = call(self.raft.clone().greet(greeting), SILENCE_MAX).await?;
        self.network.acquaintances.answered(self.target, reply).map_err(|status| rpc_error(&status))
    }

    /// Waits for an answer, after a greeting if one is due. Raft can use one that comes later than it asks for.
    async fn ask<T>(&self, answer: impl Future<Output = Result<Response<T>, Status>>) -> RpcResult<T> {
        self.meet().await?;
        call(async { answer.await.inspect_err(|status| self.refused(status)) }, SILENCE_MAX).await
    }

    fn refused(&self, status: &Status) {
        if status.code() == Code::FailedPrecondition {
            // The other broker has restarted.
            self.network.acquaintances.part(self.target);
        }
    }

    /// Opens a stream of appends, after a greeting if one is due.
    async fn open(
        &self,
        requests: ReceiverStream<wire::AppendRequest>,
    ) -> RpcResult<impl Stream<Item = RpcResult<wire::AppendReply>> + Send + use<'_>> {
        self.meet().await?;
        let failed = |status: Status| {
            self.refused(&status);
            rpc_error(&status)
        };
        let replies = self.transfers.clone().append(requests).await.map_err(failed)?;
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
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let appends = Appends::new(self, input);
        // Raft reads a stream that it has given up to its end, so a failure must be the last item.
        let answers = stream::unfold(Some(appends), |appends| async move {
            let mut appends = appends?;
            let answer = appends.answer().await?;
            let rest = answer.is_ok().then_some(appends);
            Some((answer, rest))
        });
        ready(Ok(answers.boxed())).boxed()
    }

    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, _option: RPCOption) -> RpcResult<VoteResponse<TypeConfig>> {
        let mut raft = self.raft.clone();
        let reply = vote_reply(&self.ask(raft.vote(timed(vote_request(&rpc)))).await?)?;
        if reply.vote_granted {
            self.network.acquaintances.granted(self.target, &rpc.vote);
        }
        Ok(reply)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let mut raft = self.raft.clone();
        vote_reply(&self.ask(raft.pre_vote(timed(vote_request(&rpc)))).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.meet().await?;
        let installed = snapshot.meta.last_log_id;
        let (chunks, stream) = mpsc::channel(SNAPSHOT_CHUNKS_MAX);
        let head = wire::SnapshotHead {
            vote: Some(convert::vote(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(convert::log_id),
            membership: Some(convert::stored_membership(&snapshot.meta.last_membership)),
        };
        let exported = selvedge_proto::spawn(export(self.network.blocking.clone(), snapshot, head, chunks));
        let too_late = async {
            if let Ok(Err(error)) = exported.await {
                tracing::debug!(%error, "the snapshot was not sent completely");
            }
            tokio::time::sleep(SNAPSHOT_INSTALL_TIMEOUT).await;
        };
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            () = too_late => return Err(RPCError::Network(NetworkError::from_string("timed out")).into()),
            reply = self.transfers.snapshot(ReceiverStream::new(stream)) => reply,
        };
        let reply = reply.map_err(|status| rpc_error(&status))?.into_inner();
        ::metrics::counter!(SNAPSHOTS_TOTAL, "kind" => "sent").increment(1);
        let answered = convert::vote_back(reply.vote.as_ref()).map_err(|error| malformed(&error))?;
        // A broker that follows another leader by then has installed nothing.
        if answered == vote {
            self.network.acquaintances.holds(self.target, installed, installed);
        }
        Ok(SnapshotResponse::new(answered))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let request = wire::TransferRequest {
            from: Some(convert::vote(req.from_leader())),
            to: *req.to_node_id(),
            last: req.last_log_id().map(convert::log_id),
        };
        let mut raft = self.raft.clone();
        let reply = self.ask(raft.transfer_leader(timed(request))).await?;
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
    unanswered_bytes: usize,
}

/// A request in flight.
struct Unanswered {
    bytes: usize,
    prev: Option<LogId>,
    leader_commit: Option<LogId>,
}

impl<'a, S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Appends<'a, S> {
    fn new(to: &'a Client, input: S) -> Self {
        let (requests, to_write) = mpsc::channel(APPENDS_UNANSWERED_MAX);
        Self {
            to,
            input,
            begun: false,
            requests: Some(requests),
            replies: to.open(ReceiverStream::new(to_write)).try_flatten_stream().boxed(),
            unanswered: VecDeque::new(),
            unanswered_bytes: 0,
        }
    }

    /// Returns the next answer; `None` once there are no more requests and all are answered.
    async fn answer(&mut self) -> Option<RpcResult<AppendResult<TypeConfig>>> {
        loop {
            let has_room =
                self.unanswered.len() < APPENDS_UNANSWERED_MAX && self.unanswered_bytes < UNANSWERED_BYTES_MAX;
            tokio::select! {
                biased;
                reply = self.replies.next(), if self.begun => return self.take(reply),
                rpc = self.input.next(), if has_room && self.requests.is_some() => match rpc {
                    Some(_) if self.to.network.dialer.links().is_cut_off() => {
                        return Some(Err(RPCError::Unreachable(Unreachable::from_string("no majority responds"))));
                    }
                    Some(rpc) => self.send(rpc),
                    None if self.begun => self.requests = None,
                    None => return None,
                },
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
        let bytes = request.encoded_len();
        self.unanswered_bytes += bytes;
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
        let request = self.unanswered.pop_front().inspect(|request| self.unanswered_bytes -= request.bytes);
        let reply = match (reply, request) {
            (None, None) => return None,
            (None, Some(_)) => Err(ended()),
            (Some(Err(error)), _) => Err(error),
            (Some(Ok(_)), None) => Err(malformed(&convert::invalid("an append reply without a request"))),
            (Some(Ok(reply)), Some(request)) => match reply.result {
                Some(Reply::Held(held)) => {
                    let upto = held.upto.as_ref().map(convert::log_id_back);
                    self.to.network.acquaintances.holds(self.to.target, upto, request.leader_commit);
                    Ok(Ok(upto))
                }
                Some(Reply::Conflict(_)) => match request.prev {
                    Some(prev) => {
                        Ok(Err(AppendError::Conflict { log_id: prev, hint: reply.hint.as_ref().and_then(hint_back) }))
                    }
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
        Some(reply)
    }
}

/// Raft takes it for granted that a hint is in order; any other is ignored.
fn hint_back(hint: &wire::ConflictHint) -> Option<ConflictHint<TypeConfig>> {
    let ids: Vec<LogId> = hint.ids.iter().map(convert::log_id_back).collect();
    let is_valid = ids.is_sorted_by(|a, b| a < b && a.index < b.index) && ids.iter().all(|id| id.index < u64::MAX);
    is_valid.then(|| ConflictHint::new(ids))
}

fn ended() -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string("the other broker ended the stream"))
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
