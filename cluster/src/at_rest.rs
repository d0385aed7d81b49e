//! Reads this broker's view of the cluster from its data directory without starting it, and queries the others from
//! there.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use selvedge_domain::rows::Row as _;
use selvedge_domain::state::Meta;
use selvedge_domain::{State, rows};
use selvedge_proto::peer as wire;
use selvedge_proto::peer::peer_client::PeerClient;
use selvedge_storage::inspect;
use tonic::Request;

use crate::error::Error;
use crate::housekeeping::WRITE_INTERVAL;
use crate::peers::dial::{DialOverride, Dialer, Purpose};
use crate::peers::transport::DialOnly;
use crate::published::Published;
use crate::raft::convert;
use crate::time::clock::{Clock, SystemClock};

/// Timeout for another broker's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a running broker to write its state.
const WRITTEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster as recorded in a data directory.
#[derive(Clone)]
pub struct AtRest {
    /// Index of the last entry applied.
    pub applied: Option<u64>,
    /// Node IDs of the voters.
    pub voters: Vec<u64>,
    /// Node IDs of the learners.
    pub learners: Vec<u64>,
    /// Brokers, regions, secret keys and the cluster's own row; other rows are not loaded.
    pub state: Arc<State>,
}

/// If a running broker uses the directory, waits until its stored state includes everything that its log holds now.
/// Entries without a majority never get there, so the wait is limited.
pub(crate) fn wait_written(dir: &Path) {
    let begun = Instant::now();
    if inspect::holder(dir).is_none() {
        return;
    }
    let last = inspect::log(dir).ok().and_then(|log| log.bounds.last).map(|id| id.index);
    while written(dir) < last && inspect::holder(dir).is_some() && begun.elapsed() < WRITTEN_TIMEOUT {
        std::thread::sleep(WRITE_INTERVAL / 2);
    }
}

/// Index of the last entry in the stored state.
fn written(dir: &Path) -> Option<u64> {
    let meta = inspect::state(dir, &[]).ok()?.meta?;
    wire::StateMeta::decode(&*meta).ok()?.last_applied.map(|id| id.index)
}

/// Reads the state of a data directory, whether or not its broker is running.
///
/// **Errors**: storage; [`Error::State`] if the rows cannot be read.
pub fn look(dir: &Path) -> Result<AtRest, Error> {
    wait_written(dir);
    let tables = [rows::Cluster::TABLE, rows::Region::TABLE, rows::Broker::TABLE, rows::SecretKey::TABLE];
    let tables = tables.map(|table| table as u8);
    let found = inspect::state(dir, &tables)?;
    let meta = wire::StateMeta::decode(&*found.meta.unwrap_or_default());
    let meta = meta.map_err(|_| Error::State(convert::invalid("the stored state metadata is invalid")))?;
    let domain = Meta::decode(&*meta.domain);
    let mut domain = domain.map_err(|_| Error::State(convert::invalid("the stored state metadata is invalid")))?;
    // The hash covers all rows, and only some tables were loaded.
    domain.state_hash.clear();
    let state = State::load(domain, found.rows).map_err(|error| Error::State(io::Error::other(error)))?;
    let membership = convert::stored_membership_back(meta.membership.as_ref()).map_err(Error::State)?;
    let membership = membership.membership();
    Ok(AtRest {
        applied: meta.last_applied.as_ref().map(|id| id.index),
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        state: Arc::new(state),
    })
}

/// Another broker's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answered {
    /// Its wall clock minus this machine's, milliseconds.
    pub offset_ms: i64,
    /// Round-trip time, milliseconds; the offset is accurate to half of it.
    pub round_trip_ms: u64,
}

/// Calls other brokers on their peer listeners, as this node would.
pub struct Peers {
    dialer: Dialer,
}

impl Peers {
    /// `seeds`: addresses of nodes that are not in the state yet.
    pub async fn new(
        cluster_id: &[u8; 16],
        node: u64,
        at_rest: Option<&AtRest>,
        tls: Arc<rustls::ClientConfig>,
        dial: Option<DialOverride>,
        seeds: &BTreeMap<u64, String>,
    ) -> Self {
        let (published, _nobody_enforces) = Published::new(SystemClock::shared());
        if let Some(at_rest) = at_rest {
            published.replace(at_rest.state.clone(), at_rest.applied).await;
        }
        let dialer = Dialer::new(cluster_id, node, published, Arc::new(DialOnly(tls)), dial);
        for (seed, address) in seeds {
            dialer.learn(*seed, address);
        }
        Self { dialer }
    }

    /// Checks that a broker is reachable over TLS, has the expected identity and accepts this node's call; measures its
    /// clock.
    ///
    /// **Errors**: what failed, with its cause.
    pub async fn ask(&self, node: u64) -> Result<Answered, String> {
        // The first call also sets up the connection, which would distort the clock offset.
        self.clock(node).await?;
        self.clock(node).await
    }

    async fn clock(&self, node: u64) -> Result<Answered, String> {
        let mut client = PeerClient::new(self.dialer.channel(node, Purpose::Control));
        let (begun, wall_ms) = (Instant::now(), SystemClock.wall_ms());
        let mut request = Request::new(wire::ClockRequest {});
        request.set_timeout(ANSWER_TIMEOUT);
        let asked = tokio::time::timeout(ANSWER_TIMEOUT, client.clock(request)).await;
        let reply = asked
            .map_err(|_| "timed out".to_owned())?
            .map_err(|status| selvedge_proto::cause::describe(&status))?
            .into_inner();
        let round_trip_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        let ours_ms = i128::from(wall_ms) + i128::from(round_trip_ms / 2);
        let offset_ms = i64::try_from(i128::from(reply.wall_ms) - ours_ms).unwrap_or(i64::MAX);
        Ok(Answered { offset_ms, round_trip_ms })
    }
}
