//! Raft's calls between brokers.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::ready;
use futures::stream::{BoxStream, FuturesUnordered};
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use prost::Message as _;
use selvedge_domain::rows::{Broker, BrokerRole};
use selvedge_domain::state::Table;
use selvedge_proto::peer as wire;
use selvedge_proto::peer::raft_server;
use tonic::{Request, Response, Status, Streaming};

use crate::conversion::bridge;
use crate::core::Core;
use crate::metrics::PEER_REFUSED_TOTAL;
use crate::peers::dial::Purpose;
use crate::peers::listen::Caller;
use crate::raft::convert;
use crate::raft::log_store::APPEND_BYTES_MAX;
use crate::raft::network::SNAPSHOT_IDLE_TIMEOUT;
use crate::raft::snapshot::{SnapshotData, SnapshotFile, Snapshots};
use crate::raft::types::BATCH_BYTES_MAX;
use crate::raft::types::{Snapshot, SnapshotMeta, TypeConfig, Vote};

/// Timeout for asking other voters whether a broker may lead.
const VOUCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Appends of one stream that may wait for the disk.
const APPENDS_AT_ONCE: usize = 16;
/// The leader counts as present for this long after part of a long message has arrived from it.
const SLOW_MESSAGE_COUNTS: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct RaftService {
    pub(crate) core: Arc<Core>,
    pub(crate) snapshots: Snapshots,
}

fn bad(error: std::io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("raft: {error}"))
}

impl RaftService {
    /// A caller speaks only for itself: the vote in its message must be its own. Raft would accept any leader that has
    /// the highest term, so it is checked here that only voters lead.
    async fn vote_of(&self, caller: &Caller, vote: Option<&wire::Vote>) -> Result<Vote, Status> {
        let vote = convert::vote_back(vote).map_err(bad)?;
        if vote.leader_id.node_id != caller.node {
            return Err(Status::permission_denied("the vote belongs to another node"));
        }
        if !self.may_lead(caller.node).await {
            ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => "role").increment(1);
            tracing::warn!(caller = caller.node, "refused a broker that tried to lead without being a voter");
            return Err(Status::permission_denied("only a broker with the role `voter` can lead"));
        }
        Ok(vote)
    }

    /// Returns true if a broker may be a voter, as far as this one knows. If this one lags behind, another voter's word
    /// counts.
    async fn may_lead(&self, node: u64) -> bool {
        let standing = self.core.published.state().broker_standing(node);
        if standing.is_none_or(|broker| broker.has(BrokerRole::Voter)) {
            return true;
        }
        let voters = self.core.voters();
        if voters.contains(&node) {
            return true;
        }
        let others = voters.into_iter().filter(|voter| *voter != self.core.node);
        let answers: FuturesUnordered<_> = others.map(|voter| self.vouches(voter, node)).collect();
        tokio::time::timeout(VOUCH_TIMEOUT, answers.any(ready)).await.unwrap_or(false)
    }

    /// Returns true if a voter confirms that another broker has the role.
    async fn vouches(&self, voter: u64, node: u64) -> bool {
        let key = node.to_be_bytes().to_vec();
        let mode = wire::ReadMode::Local.into();
        let request = wire::ReadRequest { table: Table::Broker as u32, key, mode, seen: None };
        let reply = self.core.peer_client(voter, Purpose::Control).read(request).await;
        let row = reply.ok().and_then(|reply| reply.into_inner().row);
        let row = row.and_then(|row| Broker::decode(&*row).ok());
        row.is_some_and(|broker| !broker.removed && broker.has(BrokerRole::Voter))
    }

    /// Returns the caller if it has met this process.
    fn known<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let caller = Caller::of(request)?;
        self.met(&caller).map(|()| caller)
    }

    fn met(&self, caller: &Caller) -> Result<(), Status> {
        if self.core.acquaintances.has_met(caller.node) {
            Ok(())
        } else {
            Err(Status::failed_precondition("these two brokers have not met"))
        }
    }

    async fn append_one(&self, caller: &Caller, request: wire::AppendRequest) -> Result<wire::AppendReply, Status> {
        self.met(caller)?;
        let vote = self.vote_of(caller, request.vote.as_ref()).await?;
        let ids = request.entries.iter().map(|entry| entry.id.as_ref());
        ids.clone().chain([request.prev.as_ref()]).try_for_each(|id| not_beyond(&vote, id))?;
        follow_each_other(request.prev.as_ref(), ids)?;
        fit_a_call(&request.entries)?;
        let rpc = AppendEntriesRequest {
            vote,
            prev_log_id: request.prev.as_ref().map(convert::log_id_back),
            entries: request.entries.into_iter().map(convert::entry_back).collect::<Result<_, _>>().map_err(bad)?,
            leader_commit: request.leader_commit.as_ref().map(convert::log_id_back),
        };
        use wire::append_reply::Result as Reply;
        let mut conflict_hint = None;
        let result = match self.core.raft.append_entries(rpc).await.map_err(stopped)? {
            Ok(upto) => Reply::Held(wire::Held { upto: upto.as_ref().map(convert::log_id) }),
            Err(AppendError::Conflict { hint, .. }) => {
                conflict_hint =
                    hint.map(|hint| wire::ConflictHint { ids: hint.log_ids.iter().map(convert::log_id).collect() });
                Reply::Conflict(wire::Empty {})
            }
            Err(AppendError::HigherVote(vote)) => Reply::HigherVote(convert::vote(&vote)),
        };
        Ok(wire::AppendReply { result: Some(result), hint: conflict_hint })
    }

    async fn vote_request(&self, request: Request<wire::VoteRequest>) -> Result<VoteRequest<TypeConfig>, Status> {
        let caller = self.known(&request)?;
        let request = request.into_inner();
        self.core.acquaintances.judge_candidate(request.last.as_ref())?;
        let vote = self.vote_of(&caller, request.vote.as_ref()).await?;
        let mut rpc = VoteRequest::new(vote, request.last.as_ref().map(convert::log_id_back));
        if request.leadership_transfer {
            // The request does not name the leader that handed over, but its successor stands in the very next term.
            let followed = self.core.metrics().vote;
            let is_next_term = vote.leader_id.term.checked_sub(1) == Some(followed.leader_id.term);
            rpc.leadership_transfer_from = is_next_term.then_some(followed);
        }
        Ok(rpc)
    }
}

/// A leader has no entry of a later term than its own.
fn not_beyond(vote: &Vote, id: Option<&wire::LogId>) -> Result<(), Status> {
    match id {
        Some(id) if id.term > vote.leader_id.term => {
            Err(Status::invalid_argument("an entry has a later term than the sender's vote"))
        }
        _ => Ok(()),
    }
}

/// Raft takes consecutive entries for granted; anything else would crash this broker.
fn follow_each_other<'a>(
    mut before: Option<&'a wire::LogId>,
    ids: impl Iterator<Item = Option<&'a wire::LogId>>,
) -> Result<(), Status> {
    for id in ids {
        let follows = id.is_some_and(|id| match before {
            Some(before) => before.index.checked_add(1) == Some(id.index) && id.term >= before.term,
            None => id.index == 0,
        });
        if !follows {
            return Err(Status::invalid_argument("the entries are not consecutive"));
        }
        before = id;
    }
    Ok(())
}

/// Accepts no more than a leader puts into one call: several entries up to a bound, or a single large one.
fn fit_a_call(entries: &[wire::Entry]) -> Result<(), Status> {
    let bytes = |entry: &wire::Entry| match &entry.payload {
        Some(wire::entry::Payload::Normal(batch)) => batch.len(),
        Some(wire::entry::Payload::Membership(membership)) => membership.encoded_len(),
        None => 0,
    };
    let max = if entries.len() > 1 { APPEND_BYTES_MAX } else { BATCH_BYTES_MAX };
    if entries.iter().map(bytes).sum::<usize>() > max {
        return Err(Status::invalid_argument(format!("the entries exceed the {max} bytes of one call")));
    }
    Ok(())
}

async fn next_chunk(chunks: &mut Streaming<wire::SnapshotChunk>) -> Result<Option<wire::SnapshotChunk>, Status> {
    let next = tokio::time::timeout(SNAPSHOT_IDLE_TIMEOUT, chunks.message()).await;
    next.map_err(|_| Status::deadline_exceeded("the snapshot transfer has stalled"))?
}

fn vote_reply(reply: &VoteResponse<TypeConfig>) -> Response<wire::VoteReply> {
    Response::new(wire::VoteReply {
        vote: Some(convert::vote(&reply.vote)),
        granted: reply.vote_granted,
        last: reply.last_log_id.as_ref().map(convert::log_id),
    })
}

#[tonic::async_trait]
impl raft_server::Raft for RaftService {
    async fn greet(&self, request: Request<wire::GreetRequest>) -> Result<Response<wire::GreetReply>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        self.core.send_again(caller.node, request.own.as_ref()).await;
        self.core.acquaintances.greeted(caller.node, request).map(Response::new)
    }

    type AppendStream = BoxStream<'static, Result<wire::AppendReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let caller = Arc::new(self.known(&request)?);
        let service = Arc::new(self.clone());
        // Raft gets the requests in order. The first one refused ends the stream.
        let replies = request.into_inner().map(move |request| {
            let (service, caller) = (service.clone(), caller.clone());
            async move { service.append_one(&caller, request?).await }
        });
        Ok(Response::new(replies.buffered(APPENDS_AT_ONCE).boxed()))
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        let rpc = self.vote_request(request).await?;
        Ok(vote_reply(&self.core.raft.vote(rpc).await.map_err(stopped)?))
    }

    async fn pre_vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        // A pre-vote asks for the term after the caller's, but the vote is still the caller's own.
        let rpc = self.vote_request(request).await?;
        // On a thin link, heartbeats can wait in the same router's queue as the leader's entries.
        let leader = self.core.leader().filter(|leader| *leader != rpc.vote.leader_id.node_id);
        if leader.is_some_and(|leader| self.core.dialer.links().to(leader).had_slow_message(SLOW_MESSAGE_COUNTS)) {
            return Err(Status::unavailable("this broker is still receiving from the leader"));
        }
        Ok(vote_reply(&self.core.raft.pre_vote(rpc).await.map_err(stopped)?))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        let caller = self.known(&request)?;
        let mut chunks = request.into_inner();
        // What the head rules out is refused before any data is stored.
        let first = next_chunk(&mut chunks).await?.unwrap_or_default();
        let head = first.head.ok_or_else(|| Status::invalid_argument("the snapshot has no head"))?;
        let vote = self.vote_of(&caller, head.vote.as_ref()).await?;
        not_beyond(&vote, head.last.as_ref())?;
        let path = self.snapshots.new_path();
        let mut file = std::fs::File::create(&path).map_err(|error| Status::internal(error.to_string()))?;
        let received = Arc::new(SnapshotFile::new(path));
        let mut next = Some(first.data);
        while let Some(bytes) = next {
            let write = move || file.write_all(&bytes).map(|()| file);
            let written = self.snapshots.blocking().run(write).await;
            file = written.map_err(|error| Status::internal(error.to_string()))?;
            next = next_chunk(&mut chunks).await?.map(|chunk| chunk.data);
        }
        let meta = SnapshotMeta {
            last_log_id: head.last.as_ref().map(convert::log_id_back),
            last_membership: convert::stored_membership_back(head.membership.as_ref()).map_err(bad)?,
        };
        let (checked, said) = (received.clone(), meta.clone());
        let state = self.snapshots.blocking().run(move || checked.verify(&said)).await.map_err(bad)?;
        let bridge = bridge::fetch(&self.core, caller.node, state).await;
        let bridge = bridge.map_err(|error| Status::unavailable(error.to_string()))?;
        let snapshot = SnapshotData::Received(received, Arc::new(bridge));
        let reply = self.core.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await.map_err(stopped)?;
        Ok(Response::new(wire::SnapshotReply { vote: Some(convert::vote(&reply.vote)) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferRequest>,
    ) -> Result<Response<wire::TransferReply>, Status> {
        let caller = self.known(&request)?;
        let request = request.into_inner();
        let from = self.vote_of(&caller, request.from.as_ref()).await?;
        let rpc = TransferLeaderRequest::new(from, request.to, request.last.as_ref().map(convert::log_id_back));
        use wire::transfer_reply::Result as Reply;
        let result = match self.core.raft.handle_transfer_leader(rpc).await.map_err(stopped)? {
            Ok(()) => Reply::Accepted(wire::Empty {}),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => Reply::VoteChanged(wire::VoteChanged {
                expected: Some(convert::vote(&expected)),
                actual: Some(convert::vote(&actual)),
            }),
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Reply::NotFlushed(wire::NotFlushed {
                expected: expected.as_ref().map(convert::log_id),
                actual: actual.as_ref().map(convert::log_id),
            }),
        };
        Ok(Response::new(wire::TransferReply { result: Some(result) }))
    }
}
