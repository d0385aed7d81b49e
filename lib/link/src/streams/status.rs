//! What users are told about the control streams, and why there are none.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use super::Links;
use crate::rejection::Rejection;
use crate::stream::{Error, Link};

/// Status of one attached broker, as shown to users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// Node ID.
    pub node: u64,
    /// Name.
    pub name: String,
    /// Region.
    pub region: String,
    /// Advertised edge address.
    pub edge: String,
    /// Smoothed round-trip time.
    pub rtt_us: u64,
    /// Whether new sessions may use it.
    pub usable: bool,
    /// It has no quorum, and refuses sessions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_quorum: bool,
    /// Without a quorum: for how long it still serves applications with `offline_for`, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offline_ms: Option<u64>,
    /// How the stream leaves this network, in words; empty if directly.
    #[serde(default)]
    pub way: String,
}

impl Links {
    /// Status of all streams.
    pub fn status(&self) -> Vec<LinkStatus> {
        let all = self.all();
        let status = |link: &Arc<Link>| LinkStatus {
            node: link.broker.node,
            name: link.broker.name.clone(),
            region: link.broker.region.clone(),
            edge: link.broker.edge.clone(),
            rtt_us: link.rtt_us(),
            usable: link.is_usable(),
            no_quorum: link.lacks_quorum.load(Ordering::Relaxed),
            offline_ms: Some(link.offline_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0),
            way: link.way.clone(),
        };
        all.iter().map(status).collect()
    }

    /// Why no broker can be used; `None` if one can.
    pub fn trouble(&self) -> Option<String> {
        let why = || self.last_error().map_or_else(String::new, |error| format!(": {error}"));
        self.usable().is_empty().then(|| format!("not connected to a broker{}", why()))
    }

    /// Returns true if brokers say that this end has lost its standing, and with that its sessions.
    pub fn is_expelled(&self) -> bool {
        self.is_rejected() && self.usable().is_empty()
    }

    /// Returns true if any broker has said so since a stream was last opened.
    pub fn is_rejected(&self) -> bool {
        use Rejection::{Disabled, Held, Removed, Revoked, RolledBack, Superseded};
        matches!(
            *self.last_error.lock(),
            Some(Error::Rejected { why: Revoked | Disabled | Superseded | Held | Removed | RolledBack, .. })
        )
    }

    /// Returns true if brokers refuse this end until it is enrolled again.
    pub fn must_enrol(&self) -> bool {
        // Not `Unknown`, which a broker that is behind may say of a valid end.
        use Rejection::{Revoked, Superseded};
        let is_rejected = matches!(*self.last_error.lock(), Some(Error::Rejected { why: Revoked | Superseded, .. }));
        is_rejected && self.usable().is_empty()
    }

    /// Why the last attempt to attach failed.
    pub fn last_error(&self) -> Option<String> {
        let quarantine = self.quarantine.lock().clone();
        quarantine.or_else(|| self.last_error.lock().as_ref().map(Error::to_string))
    }

    /// Keeps a rejection until it is resolved: that one broker is down as well explains less.
    pub(super) fn failed(&self, error: Error) {
        let why = |error: &Error| if let Error::Rejected { why, .. } = error { Some(*why) } else { None };
        if matches!(why(&error), Some(Rejection::Unknown | Rejection::Removed)) {
            self.end.unknown.notify_one();
        }
        let mut last = self.last_error.lock();
        match (last.as_ref().and_then(why), why(&error)) {
            // After the recovery, a new broker answers at the same address.
            (Some(Rejection::RolledBack), None) if matches!(error, Error::Handshake(_)) => *last = Some(error),
            (Some(_), None) | (Some(Rejection::Removed), Some(Rejection::Unknown)) => {}
            _ => *last = Some(error),
        }
    }
}
