//! What brokers remember about each other, and how a broker that lost data is kept out.
//!
//! A broker that lost its disk, or was restored from an old copy of it, no longer has votes and entries that it
//! acknowledged. If it took part again, an acknowledged write could be lost. So two brokers greet each other before any
//! Raft call: each reports its own vote and log, and what it remembers of the other's. They have *met* once neither
//! contradicts the other. A broker that has less than others remember must stop.
//!
//! One report is not enough to stop a broker; otherwise anyone with one broker's certificate could stop them all. Only
//! reports by voters count, and only about what the voter can have seen. A broker that receives such a report is *in
//! doubt*: it neither votes nor stands for election until it has what it is said to have lost, or has applied
//! everything that a majority knows to be committed and still lacks it, which proves that it never existed. It stops if
//! most of the other voters have what it should have, provided that this voter has not vouched for it before or that it
//! does not take part yet; if its log is empty, it stops at once.
//!
//! A loss that nobody remembers shows only in the data directory, which records whether it is a copy. A broker on a
//! copy counts again once it has caught up; if most voters run on copies, those brokers stop.
//!
//! **Invariant:** only what cannot be undone is remembered: votes that a broker granted to this one, and committed
//! entries that it reported to hold.
//! **Invariant:** a broker neither votes nor stands for election while it is in doubt, nor before this process has
//! contacted every voter and met a majority of them.

mod memory;
#[cfg(test)]
mod tests;
mod unconverted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use prost::Message as _;
use selvedge_domain::decide::VERSION;
use selvedge_proto::peer as wire;
use selvedge_proto::peer::raft_client::RaftClient;
use selvedge_storage::log::{self, Log};
use tokio::sync::watch;
use tonic::{Code, Request, Status};

use crate::conversion::Conversion;
use crate::core::Core;
use crate::error::Fatal;
use crate::membership::is_one_of_two;
use crate::metrics::PEER_REFUSED_TOTAL;
use crate::peers::dial::Purpose;
use crate::peers::listen::REMOVED;
use crate::raft::convert;
use crate::raft::types::{LogId, Membership, Raft, Vote};
use crate::time::clock::Clock;
use memory::{ballot, behind, covers, end, may_lack};

/// Greeting interval while this broker may not stand for election.
const IMPATIENT_INTERVAL: Duration = Duration::from_millis(100);
/// Greeting interval once it may.
const INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one greeting.
const GREET_TIMEOUT: Duration = Duration::from_secs(1);
/// A broker counts as present for this long after it was last met.
const PRESENT_MS: u64 = 3_000;
/// With two voters, the other one meets this broker within this time if it still needs its vote.
const NEEDED_WAIT_MS: u64 = 5_000;
/// Timeout of one attempt to check a doubt against a majority.
const LOOK_INTO_TIMEOUT: Duration = Duration::from_secs(2);

/// The brokers that this one knows. Clones share it.
#[derive(Clone)]
pub(crate) struct Acquaintances {
    inner: Arc<Inner>,
}

struct Inner {
    own: u64,
    log: Log,
    /// The stored vote when this process started.
    began: Option<log::Vote>,
    /// The data directory is a copy, and may lack what was acknowledged after it was made.
    copied: AtomicBool,
    clock: Arc<dyn Clock>,
    fatal: watch::Sender<Option<Fatal>>,
    conversion: Arc<Conversion>,
    members: OnceLock<Members>,
    peers: Mutex<Peers>,
    /// This process has contacted all voters and met a majority.
    welcome: AtomicBool,
    /// A doubt is being checked.
    looking: AtomicBool,
}

/// Returns the newest membership that this broker knows.
type Members = Box<dyn Fn() -> Membership + Send + Sync>;

#[derive(Default)]
struct Peers {
    nodes: BTreeMap<u64, Peer>,
    /// Some memory has changed and is not saved yet.
    changed: bool,
    /// Who is to convert what an earlier release stored.
    choice: Option<wire::Choice>,
    /// When a broker of such a release was last refused, boot clock in milliseconds.
    older_ms: Option<u64>,
}

impl Peers {
    fn memories(&self) -> wire::Memories {
        let nodes = self.nodes.iter().map(|(node, peer)| wire::Remembered { node: *node, memory: Some(peer.memory) });
        wire::Memories { nodes: nodes.collect(), choice: self.choice }
    }
}

#[derive(Default)]
struct Peer {
    memory: wire::Memory,
    met: Option<Met>,
    /// Runs on a copy of its data directory.
    copied: bool,
    /// A greeting is in progress.
    greeting: bool,
    /// A greeting has been attempted in this process, answered or not.
    asked: bool,
    /// Has confirmed in this process that this broker lost nothing.
    vouched: bool,
    /// When it first and last reported that this broker was removed, boot clock in milliseconds.
    removed_us_ms: Option<(u64, u64)>,
    /// When it last accepted a call from this broker as a member, boot clock in milliseconds.
    answered_ms: u64,
    /// What it reports this broker to have lost.
    doubt: Option<wire::Memory>,
    /// The latest such report that proved unfounded.
    dismissed: wire::Memory,
    /// The newest term in which this process met it as leader, and the last index of its log at that time.
    led: Option<(u64, u64)>,
}

/// Both sides have reported what they hold, and neither contradicted the other.
struct Met {
    standing: wire::Standing,
    at_ms: u64,
}

impl Acquaintances {
    /// Loads what was remembered before. `copied`: the data directory is a copy.
    pub(crate) fn new(
        own: u64,
        log: Log,
        copied: bool,
        clock: Arc<dyn Clock>,
        fatal: watch::Sender<Option<Fatal>>,
        conversion: Arc<Conversion>,
    ) -> Self {
        let noted = log.note().and_then(|note| wire::Memories::decode(&*note).ok()).unwrap_or_default();
        let nodes = noted.nodes.into_iter().map(|noted| {
            let peer = Peer { memory: noted.memory.unwrap_or_default(), ..Peer::default() };
            (noted.node, peer)
        });
        let peers = Peers { nodes: nodes.collect(), changed: false, choice: noted.choice, older_ms: None };
        Self {
            inner: Arc::new(Inner {
                own,
                began: log.vote(),
                log,
                copied: AtomicBool::new(copied),
                clock,
                fatal,
                conversion,
                members: OnceLock::new(),
                peers: Mutex::new(peers),
                welcome: AtomicBool::new(false),
                looking: AtomicBool::new(false),
            }),
        }
    }

    /// Sets where to read the newest membership.
    pub(crate) fn look_at(&self, raft: &Raft) {
        let metrics = raft.server_metrics();
        let members = move || metrics.borrow_watched().membership_config.membership().clone();
        // Called once.
        let _ = self.inner.members.set(Box::new(members));
    }

    fn membership(&self) -> Membership {
        self.inner.members.get().map(|members| members()).unwrap_or_default()
    }

    /// What this broker reports about itself.
    fn standing(&self) -> wire::Standing {
        let log = &self.inner.log;
        let vote = log.vote().map(|vote| {
            // A leader that was restarted no longer leads.
            let committed = vote.committed && Some(vote) != self.inner.began;
            wire::Vote { committed, ..convert::vote(&convert::stored_vote_back(&vote)) }
        });
        wire::Standing {
            vote,
            last: self.last(),
            suspect: log.suspect().is_some(),
            copied: self.is_copy(),
            version: VERSION,
            unconverted: self.own_unconverted(),
        }
    }

    fn last(&self) -> Option<wire::LogId> {
        self.inner.log.bounds().last.map(|last| convert::log_id(&convert::stored_log_id_back(&last)))
    }

    /// Returns true if the data directory is a copy that has not caught up yet.
    pub(crate) fn is_copy(&self) -> bool {
        self.inner.copied.load(Ordering::Acquire)
    }

    /// Records that the data directory now counts as the original.
    pub(crate) fn set_original(&self) {
        self.inner.copied.store(false, Ordering::Release);
    }

    /// Returns true if this broker may lack the end of what it acknowledged.
    pub(crate) fn may_lack(&self) -> bool {
        self.is_copy() || self.inner.log.suspect().is_some()
    }

    /// The greeting for a broker.
    pub(crate) fn greeting(&self, to: u64) -> wire::GreetRequest {
        wire::GreetRequest { own: Some(self.standing()), of_you: Some(self.memory(to)) }
    }

    /// Handles a greeting and returns the reply.
    ///
    /// **Errors**: this broker has lost data (it is then in doubt, or stops), or is still starting.
    pub(crate) fn greeted(&self, by: u64, request: wire::GreetRequest) -> Result<wire::GreetReply, Status> {
        self.meet(by, request.own.unwrap_or_default(), &request.of_you.unwrap_or_default(), true)?;
        Ok(wire::GreetReply { own: Some(self.standing()), of_you: Some(self.memory(by)) })
    }

    /// Handles the reply to a greeting.
    ///
    /// **Errors**: one of the two brokers has lost data; if it is this one, it is then in doubt, or stops.
    pub(crate) fn answered(&self, by: u64, reply: wire::GreetReply) -> Result<(), Status> {
        self.answered_and(by, reply, false)
    }

    /// [`Acquaintances::answered`]; `ready`: Raft is ready to resend what the other broker lost.
    fn answered_and(&self, by: u64, reply: wire::GreetReply, ready: bool) -> Result<(), Status> {
        self.meet(by, reply.own.unwrap_or_default(), &reply.of_you.unwrap_or_default(), ready)?;
        if self.has_met(by) {
            Ok(())
        } else {
            Err(Status::unavailable(format!("broker `{by}` may have lost data that it acknowledged")))
        }
    }

    /// Compares reports with a broker. One that may lack the end of its log is met only once Raft is `ready` to resend
    /// it.
    fn meet(&self, peer: u64, standing: wire::Standing, of_us: &wire::Memory, ready: bool) -> Result<(), Status> {
        self.refuse_older(peer, &standing)?;
        self.inner.peers.lock().nodes.entry(peer).or_default().copied = standing.copied;
        self.told(peer, &standing, of_us)?;
        let mut peers = self.inner.peers.lock();
        let known = peers.nodes.entry(peer).or_default();
        if let Some(vote) = standing.vote.filter(|vote| vote.committed && vote.node == peer)
            && known.led.is_none_or(|(term, _)| term < vote.term)
        {
            known.led = Some((vote.term, end(&standing).1));
        }
        match behind(&standing, &known.memory) {
            None if may_lack(&standing) && !ready && known.met.is_none() => {}
            None => known.met = Some(Met { standing, at_ms: self.inner.clock.boottime_ms() }),
            Some(why) => {
                known.met = None;
                ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => "forgot").increment(1);
                tracing::error!(
                    code = "SE0113",
                    peer,
                    why,
                    "peer has lost data that it acknowledged; Raft does not communicate with it"
                );
            }
        }
        Ok(())
    }

    /// Handles a broker's report of what this one has acknowledged.
    ///
    /// **Errors**: this broker accepts that it has lost data, or cannot tell yet.
    fn told(&self, peer: u64, standing: &wire::Standing, of_us: &wire::Memory) -> Result<(), Status> {
        let Some(why) = behind(&self.standing(), of_us) else {
            let mut peers = self.inner.peers.lock();
            let known = peers.nodes.entry(peer).or_default();
            (known.doubt, known.vouched) = (None, true);
            return Ok(());
        };
        // Since this peer vouched for it, this process cannot have lost anything, whatever a compromised broker
        // reports.
        if self.inner.peers.lock().nodes.get(&peer).is_some_and(|peer| peer.vouched) {
            ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => "claim").increment(1);
            tracing::warn!(
                peer,
                why,
                "ignored a report that this broker has lost data: the same peer confirmed its data earlier"
            );
            return Ok(());
        }
        let empty = self.inner.log.bounds().last.is_none();
        if !empty && self.inner.members.get().is_none() {
            return Err(Status::unavailable("this broker is starting"));
        }
        let counts = empty || self.membership().voter_ids().any(|voter| voter == peer);
        // A broker cannot have seen more than it has itself.
        if !counts || behind(standing, of_us).is_some() {
            ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => "claim").increment(1);
            tracing::warn!(
                peer,
                why,
                "ignored a report that this broker has lost data: the peer is not a voter, or lacks that data itself"
            );
            return Ok(());
        }
        let fatal = Fatal::Forgot { peer, why };
        let refused = Status::failed_precondition(format!("{}: {fatal}", fatal.code()));
        let mut peers = self.inner.peers.lock();
        let known = peers.nodes.entry(peer).or_default();
        if covers(&known.dismissed, of_us) && !empty {
            return Ok(());
        }
        known.met = None;
        if known.doubt.replace(*of_us) != Some(*of_us) {
            ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => "doubt").increment(1);
            tracing::error!(code = fatal.code(), reason = %fatal, "this broker may have lost data: it does not vote");
        }
        drop(peers);
        if empty {
            fatal.report(&self.inner.fatal);
        }
        self.judge_doubts(&self.membership());
        Err(refused)
    }

    /// Stops this broker if one voter reports that it has lost data and most of the other voters support that.
    fn judge_doubts(&self, membership: &Membership) {
        let takes_part = self.inner.welcome.load(Ordering::Acquire);
        let (standing, peers) = (self.standing(), self.inner.peers.lock());
        let others: Vec<u64> = membership.voter_ids().filter(|node| *node != self.inner.own).collect();
        for node in &others {
            // A broker that takes part lags behind at times, which is no reason to stop it. Voters that have not
            // vouched for it, because they did not answer in time, are still heard.
            let Some(peer) = peers.nodes.get(node).filter(|peer| !(takes_part && peer.vouched)) else { continue };
            let Some(doubt) = peer.doubt else { continue };
            let Some(why) = behind(&standing, &doubt) else { continue };
            let agrees = |other: &&u64| {
                *other == node
                    || peers.nodes.get(other).is_some_and(|peer| {
                        peer.doubt.is_some()
                            || peer
                                .met
                                .as_ref()
                                .is_some_and(|met| !met.standing.suspect && behind(&met.standing, &doubt).is_none())
                    })
            };
            if others.iter().filter(agrees).count() * 2 > others.len() {
                return Fatal::Forgot { peer: *node, why }.report(&self.inner.fatal);
            }
        }
    }

    /// Returns the numbers of copies and voters if most voters run on copies of their data directories.
    fn too_many_copies(&self, membership: &Membership) -> Option<(usize, usize)> {
        let peers = self.inner.peers.lock();
        let is_copy = |node: &&u64| match **node == self.inner.own {
            true => self.is_copy(),
            false => peers.nodes.get(node).is_some_and(|peer| peer.copied),
        };
        let counts =
            membership.get_joint_config().iter().map(|voters| (voters.iter().filter(is_copy).count(), voters.len()));
        counts.into_iter().find(|(copies, voters)| copies * 2 > *voters)
    }

    /// Stops this broker if it runs on a copy and so many others do that what was committed since may be lost.
    fn judge_copies(&self, membership: &Membership) {
        if self.is_copy()
            && let Some((copies, voters)) = self.too_many_copies(membership)
        {
            Fatal::Copies { copies, voters }.report(&self.inner.fatal);
        }
    }

    /// What voters report this broker to have lost, as far as it still lacks it.
    fn doubts(&self, membership: &Membership) -> Vec<(u64, wire::Memory)> {
        let (standing, peers) = (self.standing(), self.inner.peers.lock());
        let doubts = membership.voter_ids().filter_map(|node| Some((node, peers.nodes.get(&node)?.doubt?)));
        doubts.filter(|(_, doubt)| behind(&standing, doubt).is_some()).collect()
    }

    /// Clears doubts that proved unfounded.
    fn dismiss(&self, doubts: &[(u64, wire::Memory)]) {
        let mut peers = self.inner.peers.lock();
        for (node, doubt) in doubts {
            let known = peers.nodes.entry(*node).or_default();
            if known.doubt == Some(*doubt) {
                tracing::warn!(peer = node, "data that this broker was reported to have lost never existed");
                known.doubt = None;
                known.dismissed = *doubt;
            }
        }
    }

    fn memory(&self, of: u64) -> wire::Memory {
        self.inner.peers.lock().nodes.get(&of).map(|peer| peer.memory).unwrap_or_default()
    }

    /// Returns true if Raft may communicate with a broker.
    pub(crate) fn has_met(&self, node: u64) -> bool {
        self.inner.peers.lock().nodes.get(&node).is_some_and(|peer| peer.met.is_some())
    }

    /// A broker has restarted, or claims to have: it must be greeted again.
    pub(crate) fn part(&self, node: u64) {
        if let Some(peer) = self.inner.peers.lock().nodes.get_mut(&node) {
            peer.met = None;
        }
    }

    /// Starts a greeting; returns false if one is in progress.
    fn begin(&self, node: u64) -> bool {
        let mut peers = self.inner.peers.lock();
        !std::mem::replace(&mut peers.nodes.entry(node).or_default().greeting, true)
    }

    fn end(&self, node: u64) {
        let mut peers = self.inner.peers.lock();
        let peer = peers.nodes.entry(node).or_default();
        (peer.greeting, peer.asked) = (false, true);
    }

    /// Records a broker's notice that this one was removed, if `status` is one.
    fn heed(&self, node: u64, status: &Status) {
        if status.code() != Code::PermissionDenied || status.message() != REMOVED {
            return;
        }
        let now_ms = self.inner.clock.boottime_ms();
        let mut peers = self.inner.peers.lock();
        let said = &mut peers.nodes.entry(node).or_default().removed_us_ms;
        let first_ms =
            said.filter(|(_, last_ms)| now_ms <= last_ms + PRESENT_MS).map_or(now_ms, |(first_ms, _)| first_ms);
        *said = Some((first_ms, now_ms));
    }

    fn still_knows_us(&self, node: u64) {
        let now_ms = self.inner.clock.boottime_ms();
        self.inner.peers.lock().nodes.entry(node).or_default().answered_ms = now_ms;
    }

    /// Returns true if this broker was removed while it was stopped or cut off: a voter reports it, and no voter has
    /// met it since it started or, if `is_alone`, recently. With two voters, the other one is first given time to do
    /// so: it may need this broker's vote to remove it.
    fn is_removed(&self, membership: &Membership, is_alone: bool) -> bool {
        let wait_ms = if is_one_of_two(membership, self.inner.own) { NEEDED_WAIT_MS } else { 0 };
        let now_ms = self.inner.clock.boottime_ms();
        let peers = self.inner.peers.lock();
        let lately = |at_ms: u64| now_ms <= at_ms + PRESENT_MS;
        let says_so = |(first_ms, last_ms): (u64, u64)| now_ms >= first_ms + wait_ms && lately(last_ms);
        let voters = || membership.voter_ids().filter_map(|node| peers.nodes.get(&node));
        voters().any(|peer| peer.removed_us_ms.is_some_and(says_so))
            && !voters()
                .any(|peer| peer.met.as_ref().is_some_and(|met| !is_alone || lately(met.at_ms.max(peer.answered_ms))))
    }

    /// Remembers that a broker granted this one a vote.
    pub(crate) fn granted(&self, node: u64, vote: &Vote) {
        let granted = convert::vote(vote);
        self.remember(node, |memory| {
            let newer = memory.vote.is_none_or(|known| ballot(&known) < ballot(&granted));
            newer.then(|| memory.vote = Some(granted)).is_some()
        });
    }

    /// Remembers that a broker holds the log up to `held`, as far as that is committed.
    pub(crate) fn holds(&self, node: u64, held: Option<LogId>, committed: Option<LogId>) {
        let (Some(held), Some(committed)) = (held, committed) else { return };
        let acked = convert::log_id(if held.index <= committed.index { &held } else { &committed });
        self.remember(node, |memory| {
            let newer = memory.acked.is_none_or(|known| known.index < acked.index);
            newer.then(|| memory.acked = Some(acked)).is_some()
        });
    }

    fn remember(&self, node: u64, change: impl FnOnce(&mut wire::Memory) -> bool) {
        let mut peers = self.inner.peers.lock();
        let changed = change(&mut peers.nodes.entry(node).or_default().memory);
        peers.changed |= changed;
    }

    /// Saves what is remembered of members alongside the log.
    fn note(&self, members: &[u64]) {
        let mut peers = self.inner.peers.lock();
        if !std::mem::take(&mut peers.changed) {
            return;
        }
        peers.nodes.retain(|node, _| members.contains(node));
        self.inner.log.save_note(peers.memories().encode_to_vec());
    }

    /// Returns true if this process has contacted all voters, has met a majority of them, and is not in doubt.
    fn is_welcome(&self, membership: &Membership) -> bool {
        if !self.doubts(membership).is_empty() {
            return false;
        }
        if self.inner.welcome.load(Ordering::Acquire) {
            return true;
        }
        let peers = self.inner.peers.lock();
        let known = |node: &u64| peers.nodes.get(node);
        let met = |node: &u64| *node == self.inner.own || known(node).is_some_and(|peer| peer.met.is_some());
        let asked = |node: &u64| met(node) || known(node).is_some_and(|peer| peer.asked);
        let configs = membership.get_joint_config();
        let enough = |voters: &BTreeSet<u64>| {
            voters.iter().filter(|node| met(node)).count() * 2 > voters.len() && voters.iter().all(asked)
        };
        let welcome = !configs.is_empty() && configs.iter().all(enough);
        self.inner.welcome.fetch_or(welcome, Ordering::AcqRel);
        welcome
    }

    /// The end of the longest log among all voters, or `None` if any of them is absent.
    fn longest_present(&self, membership: &Membership) -> Option<(u64, u64)> {
        let now_ms = self.inner.clock.boottime_ms();
        let mut longest = end(&self.standing());
        let peers = self.inner.peers.lock();
        for node in membership.voter_ids().filter(|node| *node != self.inner.own) {
            let met = peers.nodes.get(&node)?.met.as_ref()?;
            if now_ms > met.at_ms + PRESENT_MS {
                return None;
            }
            longest = longest.max(end(&met.standing));
        }
        Some(longest)
    }

    /// Returns true if a committed entry proves that this broker again holds what it may have acknowledged and lost.
    ///
    /// A leader has whatever was acknowledged to it or committed before it: no more than its log held when it was met
    /// after the loss. A later entry of its term, once committed, proves that it was still leading at that time.
    pub(crate) fn makes_whole(&self, committed: &LogId) -> bool {
        let by = committed.leader_id;
        let led = self.inner.peers.lock().nodes.get(&by.node_id).and_then(|leader| leader.led);
        led.is_some_and(|(term, last)| by.term == term && committed.index > last)
    }

    /// Returns true if this broker may stand for election.
    fn may_stand(&self, membership: &Membership) -> bool {
        self.is_welcome(membership)
            && self.may_follow(membership, end(&self.standing()))
            && !self.inner.conversion.is_pending()
    }

    /// Returns true if this broker may vote for a candidate whose log ends at `candidate`.
    ///
    /// A broker that lost the end of its log, or runs on a copy, may have acknowledged entries that it no longer has. A
    /// broker that still has them has the longest log, so this one votes only when all voters are present, and only for
    /// the longest log. If most voters run on copies, possibly none has those entries.
    fn may_follow(&self, membership: &Membership, candidate: (u64, u64)) -> bool {
        !self.may_lack()
            || self.longest_present(membership).is_some_and(|longest| candidate >= longest)
                && !(self.is_copy() && self.too_many_copies(membership).is_some())
    }

    /// Checks whether this broker may vote for a candidate.
    ///
    /// **Errors**: the reason why not.
    pub(crate) fn judge_candidate(&self, last: Option<&wire::LogId>) -> Result<(), Status> {
        let membership = self.membership();
        if !self.is_welcome(&membership) {
            return Err(Status::unavailable(
                "this broker cannot vote: it has not contacted a majority of the voters yet, or may have lost data",
            ));
        }
        if !self.may_follow(&membership, last.map_or((0, 0), |last| (last.term, last.index))) {
            return Err(Status::unavailable(
                "this broker may lack the end of its log: it votes once it has caught up or all voters are present",
            ));
        }
        Ok(())
    }
}

/// Greets the other members, lets this broker stand for election once it may, and saves what it remembers.
pub(crate) async fn keep(core: Arc<Core>) {
    let mut leased_ms = core.clock.boottime_ms();
    loop {
        let acquaintances = &core.acquaintances;
        if core.lease.open() {
            leased_ms = core.clock.boottime_ms();
        }
        let alone_ms = core.clock.boottime_ms().saturating_sub(leased_ms);
        let membership = acquaintances.membership();
        let in_doubt = !acquaintances.doubts(&membership).is_empty();
        if in_doubt && !acquaintances.inner.looking.swap(true, Ordering::AcqRel) {
            core.tasks.spawn(look_into(core.clone()));
        }
        let anew = in_doubt || acquaintances.may_lack() || core.conversion.is_pending();
        // Learners too: a broker that was away may not know the current leader. One that does not answer delays no
        // other.
        for node in core.members().into_iter().filter(|node| *node != core.node) {
            if anew || !acquaintances.has_met(node) {
                if acquaintances.begin(node) {
                    core.tasks.spawn(greet(core.clone(), node));
                }
            } else if alone_ms > PRESENT_MS && acquaintances.begin(node) {
                core.tasks.spawn(look_up(core.clone(), node));
            }
        }
        if acquaintances.is_removed(&membership, alone_ms > 2 * PRESENT_MS) {
            core.fail(Fatal::Removed);
        }
        acquaintances.judge_doubts(&membership);
        acquaintances.judge_copies(&membership);
        let stands = acquaintances.may_stand(&membership);
        core.raft.runtime_config().elect(stands);
        acquaintances.note(&core.members());
        let interval = if stands { INTERVAL } else { IMPATIENT_INTERVAL };
        if core.pause(interval).await.is_err() {
            core.acquaintances.note(&core.members());
            return;
        }
    }
}

/// Clears doubts once this broker has applied everything that a majority knows to be committed and still lacks what it
/// is said to have held.
async fn look_into(core: Arc<Core>) {
    let acquaintances = &core.acquaintances;
    let doubts = acquaintances.doubts(&acquaintances.membership());
    if core.linearizable(LOOK_INTO_TIMEOUT).await.is_ok() {
        acquaintances.dismiss(&doubts);
    }
    acquaintances.inner.looking.store(false, Ordering::Release);
}

impl Core {
    /// If this broker leads, lets Raft resend entries to a broker that may lack the end of its log.
    pub(crate) async fn send_again(&self, node: u64, standing: Option<&wire::Standing>) {
        if standing.is_some_and(may_lack) {
            let allowed = self.raft.trigger().allow_next_revert(&node, true).await;
            tracing::debug!(node, ?allowed, "met a broker that may lack the end of its log");
        }
    }
}

/// Asks a broker that was met before whether it still accepts this one.
async fn look_up(core: Arc<Core>, node: u64) {
    let mut client = core.peer_client(node, Purpose::Control);
    let mut request = Request::new(wire::ClockRequest {});
    request.set_timeout(GREET_TIMEOUT);
    match tokio::time::timeout(GREET_TIMEOUT, client.clock(request)).await {
        Ok(Ok(_)) => core.acquaintances.still_knows_us(node),
        Ok(Err(status)) => core.acquaintances.heed(node, &status),
        Err(_) => {}
    }
    core.acquaintances.end(node);
}

async fn greet(core: Arc<Core>, node: u64) {
    let mut client = RaftClient::new(core.dialer.channel(node, Purpose::Control));
    let mut request = Request::new(core.acquaintances.greeting(node));
    request.set_timeout(GREET_TIMEOUT);
    match tokio::time::timeout(GREET_TIMEOUT, client.greet(request)).await {
        Ok(Ok(reply)) => {
            let reply = reply.into_inner();
            core.send_again(node, reply.own.as_ref()).await;
            // Errors are already logged.
            drop(core.acquaintances.answered_and(node, reply, true));
        }
        Ok(Err(status)) => {
            tracing::debug!(node, %status, "greeting failed");
            core.acquaintances.heed(node, &status);
        }
        Err(_) => tracing::debug!(node, "greeting timed out"),
    }
    core.acquaintances.end(node);
}
