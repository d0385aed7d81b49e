//! Notices when the path of a session has died without a reset: its broker is frozen or out of reach, or this machine has
//! another address now. Left alone, TCP would retry for a quarter of an hour.

use std::io;

use selvedge_proto::liveness;
use selvedge_proto::os::RawSocket;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// What the control streams of an end know about one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// How many streams to it have ended. Whatever ended one may have hit the hops too.
    pub breaks: u64,
    /// It has given no sign of life for [`liveness::GRACE`] after it fell silent.
    pub is_lost: bool,
    /// When this machine was last found to have another address towards it, on the boot clock.
    pub new_address_ms: u64,
    /// When this machine last woke from sleep.
    pub woke_ms: u64,
    /// It sends its ends away.
    pub is_draining: bool,
    /// It is about to lose its lease.
    pub is_lease_ending: bool,
    /// Another attached broker that is much nearer.
    pub nearer: Option<u64>,
    /// Certificate authorities with a lower serial are compromised.
    pub compromised_below: u64,
}

/// Returns when the certificate authority with this serial is known to be compromised.
pub async fn compromised(mut contact: watch::Receiver<Contact>, authority: u64) -> io::Error {
    if contact.wait_for(|contact| authority < contact.compromised_below).await.is_err() {
        std::future::pending::<()>().await;
    }
    io::Error::other("the certificate authority (CA) was replaced in an emergency")
}

/// Returns when a hop to the broker of `contact` is dead. The socket must stay open while this is polled.
pub async fn dead(mut contact: watch::Receiver<Contact>, hop: RawSocket) -> io::Error {
    let mut probed = contact.clone();
    let lost = async {
        if contact.borrow().is_lost {
            // That is from before this hop was opened, and the next stream will tell.
            tokio::time::sleep(liveness::GRACE).await;
        }
        while contact.wait_for(|contact| contact.is_lost).await.is_ok() {
            // A broker that still forwards is alive, whatever keeps its control stream away.
            match liveness::quiet_for(hop).and_then(|quiet| liveness::GRACE.checked_sub(quiet)) {
                Some(left) => tokio::time::sleep(left).await,
                None => return,
            }
        }
        std::future::pending().await
    };
    let unreachable = async {
        while probed.changed().await.is_ok() {
            if liveness::is_unreachable(hop).await {
                return;
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        () = lost => {}
        () = unreachable => {}
    }
    io::Error::new(io::ErrorKind::TimedOut, "the broker is not responding")
}
