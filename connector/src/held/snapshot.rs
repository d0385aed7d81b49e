//! What a connector knows about a resumable session, for its next process.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use selvedge_link::clock;
use selvedge_link::copy::Counts;
use selvedge_proto::control::Leg;
use selvedge_proto::frame::Transport;
use selvedge_types::name::Host;
use tokio::sync::{mpsc, watch};

use super::{Arrival, Begun, Held, Timeouts};
use crate::custody::Custody;
use crate::session_id;

/// The fields of a [`Held`] that outlast a hop.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Snapshot {
    #[prost(bytes = "vec", tag = "1")]
    session: Vec<u8>,
    #[prost(string, tag = "2")]
    presenter: String,
    #[prost(string, tag = "3")]
    host: String,
    #[prost(uint32, tag = "4")]
    port: u32,
    #[prost(bool, tag = "5")]
    is_udp: bool,
    #[prost(uint64, optional, tag = "6")]
    spare: Option<u64>,
    #[prost(bytes = "vec", tag = "7")]
    secret_sha256: Vec<u8>,
    #[prost(string, tag = "8")]
    address: String,
    #[prost(message, required, tag = "9")]
    leg: Leg,
    #[prost(uint64, tag = "10")]
    broker: u64,
    #[prost(uint64, tag = "11")]
    keeper: u64,
    #[prost(uint64, tag = "12")]
    idle_ms: u64,
    #[prost(uint64, tag = "13")]
    hold_ms: u64,
    #[prost(uint64, tag = "14")]
    paused_ms: u64,
    #[prost(uint64, tag = "15")]
    up_bytes: u64,
    #[prost(uint64, tag = "16")]
    down_bytes: u64,
}

impl Held {
    /// A paused session, and the queue of its next hops. `None` if the snapshot is malformed.
    pub(crate) fn restore(snapshot: Snapshot) -> Option<(Arc<Self>, mpsc::Receiver<Arrival>)> {
        let same = (
            snapshot.presenter.parse().ok()?,
            Host::parse(&snapshot.host).ok()?,
            snapshot.port.try_into().ok()?,
            if snapshot.is_udp { Transport::Udp } else { Transport::Tcp },
            snapshot.leg.binding.clone(),
        );
        let mut custody = Custody::new(snapshot.leg, snapshot.broker);
        custody.entrust(snapshot.keeper);
        custody.pause();
        let (arrivals, arrived) = mpsc::channel(1);
        let begun =
            Begun { secret_sha256: snapshot.secret_sha256.try_into().ok()?, address: snapshot.address, arrivals };
        let held = Self {
            session: session_id(&snapshot.session)?,
            counts: Counts { forth: snapshot.down_bytes.into(), back: snapshot.up_bytes.into() },
            same,
            spare: snapshot.spare,
            begun: begun.into(),
            custody: Mutex::new(custody),
            is_hop_kept: false.into(),
            paused_ms: snapshot.paused_ms.into(),
            timeouts: watch::Sender::new(Timeouts { idle_ms: snapshot.idle_ms, hold_ms: snapshot.hold_ms }),
        };
        Some((Arc::new(held), arrived))
    }

    /// `None` if the session has not begun.
    pub(crate) fn snapshot(&self) -> Option<Snapshot> {
        let begun = self.begun.get()?;
        let (presenter, host, port, transport, _) = &self.same;
        let Timeouts { idle_ms, hold_ms } = *self.timeouts.borrow();
        let custody = self.custody.lock();
        Some(Snapshot {
            session: self.session.to_be_bytes().to_vec(),
            presenter: presenter.to_string(),
            host: host.to_string(),
            port: (*port).into(),
            is_udp: *transport == Transport::Udp,
            spare: self.spare,
            secret_sha256: begun.secret_sha256.to_vec(),
            address: begun.address.clone(),
            leg: custody.leg.clone(),
            broker: custody.broker,
            keeper: custody.keeper,
            idle_ms,
            hold_ms,
            paused_ms: if custody.is_paused() { self.paused_ms.load(Ordering::Relaxed) } else { clock::boot_ms() },
            up_bytes: self.counts.back.load(Ordering::Relaxed),
            down_bytes: self.counts.forth.load(Ordering::Relaxed),
        })
    }
}

#[cfg(test)]
impl Snapshot {
    /// Session 1, which may pause for a minute.
    pub(crate) fn example(paused_ms: u64) -> Self {
        Self {
            session: 1_u128.to_be_bytes().to_vec(),
            presenter: "spiffe://td/client/1-2".to_owned(),
            host: "crm.internal".to_owned(),
            port: 80,
            is_udp: false,
            spare: Some(2),
            secret_sha256: vec![3; 32],
            address: "127.0.0.1".to_owned(),
            leg: Leg { id: 4, binding: vec![5], voucher: vec![6], ..Leg::default() },
            broker: 7,
            keeper: 8,
            idle_ms: 90_000,
            hold_ms: 60_000,
            paused_ms,
            up_bytes: 9,
            down_bytes: 10,
        }
    }
}
