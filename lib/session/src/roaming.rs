//! Sessions of a caller whose address changes while their hops keep working, as those of a phone at a portal do.
//!
//! **Invariant:** after a change of address, a session continues only if a broker allows it from there.

use std::future::pending;
use std::net::IpAddr;

use tokio::sync::watch;

use super::{Client, Tunnel};

impl Client {
    /// A client whose sessions are authorised again whenever its caller's address changes.
    pub fn following(mut self, addresses: watch::Receiver<IpAddr>) -> Self {
        self.4 = Some(addresses);
        self
    }

    /// Waits until a session of this client is cut or reset, even while nobody reads it. A session that is not resumable
    /// also ends with a change of address.
    pub fn aborted(&self, tunnel: &Tunnel) -> impl Future<Output = ()> + Send + use<'_> {
        let aborted = tunnel.aborted.clone();
        let session = tunnel.session();
        async move {
            match aborted {
                Some(aborted) => aborted.cancelled().await,
                None => tokio::select! {
                    Some(_) = Box::pin(self.told_ending(session)) => {}
                    () = self.moved_from(self.1) => {}
                },
            }
        }
    }

    pub(super) fn current_source(&self) -> Option<IpAddr> {
        self.4.as_ref().map(|addresses| *addresses.borrow()).or(self.1)
    }

    /// Waits until the caller is at another address.
    pub(super) async fn moved_from(&self, source: Option<IpAddr>) {
        let Some(mut addresses) = self.4.clone() else { return pending().await };
        // Boxed, so that other sessions do not pay for it.
        if Box::pin(addresses.wait_for(|address| Some(*address) != source)).await.is_err() {
            pending().await
        }
    }
}
