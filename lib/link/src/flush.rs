//! Makes sure that brokers have a stopping service's last reports, which closing its control streams would discard.

use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::control::{Ping, from_end};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::stream::{Error, Link};

/// Marks the nonce of a ping that is a request; the other bits are its number.
pub(crate) const REQUEST: u64 = 1 << 63;
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often to look for room in a stream's queue.
const ROOM_POLL: Duration = Duration::from_millis(10);

/// Returns once the brokers have read all that was sent on these streams, or after a second.
pub async fn flush(links: Vec<Arc<Link>>) {
    if timeout(TIMEOUT, futures::future::join_all(links.into_iter().map(round_trip))).await.is_err() {
        debug!("a broker has not confirmed the last reports");
    }
}

/// `None` if the stream has ended.
async fn round_trip(link: Arc<Link>) -> Option<()> {
    loop {
        match link.ask(|request| from_end::Message::Ping(Ping { nonce: request | REQUEST, ..Ping::default() })) {
            Err(Error::Busy) => sleep(ROOM_POLL).await,
            asked => return asked.ok()?.await.ok().map(drop),
        }
    }
}
