//! Remembers how each broker was last reached, so that hops take the same way as their control stream.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_proto::outbound::{self, Connected, Failure, Target, Way};
use tokio::net::TcpStream;

/// How long a detour is taken again without trying the better ways first.
const DETOUR_KEPT: Duration = Duration::from_secs(300);

/// By node ID: the way, and when a search has found it.
#[derive(Default)]
pub struct Ways(Mutex<BTreeMap<u64, (Way, Instant)>>);

impl Ways {
    /// The way to a broker. For one that was never reached, that to another is the best guess.
    pub fn to(&self, node: u64) -> Way {
        let known = self.0.lock();
        known.get(&node).or_else(|| known.values().next()).map(|(way, _)| way.clone()).unwrap_or_default()
    }

    /// Like [`outbound::connect`], but begins with a detour that has just worked.
    pub(crate) async fn connect<T, F: Future<Output = io::Result<T>>>(
        &self,
        node: u64,
        target: Target<'_>,
        handshake: &impl Fn(TcpStream) -> F,
    ) -> Result<Connected<T>, Failure> {
        let known = self.0.lock().get(&node).cloned();
        if let Some((way, _)) = known.filter(|(way, at)| !way.is_direct() && at.elapsed() < DETOUR_KEPT) {
            // The machine may be on another network now, where the proxy does not answer.
            if let Ok(Ok(connected)) = tokio::time::timeout(target.within, way.attempt(target, handshake)).await {
                return Ok(connected);
            }
        }
        let connected = outbound::connect(target, handshake).await?;
        self.0.lock().insert(node, (connected.way.clone(), Instant::now()));
        Ok(connected)
    }
}
