//! A broker's part in a session that may outlive its hop.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use selvedge_proto::control::Resume;
use selvedge_proto::frame::SessionCode;
use tokio::sync::{Notify, SetOnce};

/// Bytes from the client and from the application.
type Bytes = (u64, u64);

#[derive(Default)]
pub(crate) struct Leg {
    pub(crate) id: u64,
    /// What the client has asked for, if this leg continues a session.
    pub(crate) resumes: Option<Resume>,
    /// How long its connector holds the session without a hop; 0 unless it has agreed to.
    pub(crate) hold_ms: AtomicU64,
    /// The region of the broker that has admitted it, if that is not this one.
    pub(crate) region: Option<String>,
    is_paused: AtomicBool,
    /// When its connector's process last seemed to exit, on the boot clock.
    pub(crate) connector_closed_ms: Mutex<Option<u64>>,
    /// The same for its gateway or portal.
    pub(crate) presenter_closed_ms: Mutex<Option<u64>>,
    /// The payload that the connector last reported, and what this broker had forwarded by then.
    counted: Mutex<(Bytes, Bytes)>,

    /// Notified when the session was judged, which it is after each change of its segment.
    pub(crate) judged: Notify,
    pub(crate) fate: SetOnce<Fate>,
}

/// The connector's last word about a leg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Somebody else records the session's end.
    Left,
    /// `Unspecified` if cleanly.
    Ended(SessionCode),
    /// It does not know the session.
    Unknown,
}

impl Leg {
    /// The ID of a session's first leg. The others are random, so that no client can choose one.
    pub(crate) const FIRST: u64 = 1;

    pub(crate) fn first() -> Self {
        Self::new(Self::FIRST, None)
    }

    pub(crate) fn new(id: u64, resumes: Option<Resume>) -> Self {
        Self { id, resumes, ..Self::default() }
    }

    /// A leg that was admitted in a region, and has lost its hop.
    pub(crate) fn adopted(id: u64, region: String, hold_ms: u64) -> Self {
        Self { id, region: Some(region), hold_ms: hold_ms.into(), is_paused: true.into(), ..Self::default() }
    }

    pub(crate) fn is_resumable(&self) -> bool {
        self.hold_ms.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    pub(crate) fn pause(&self) {
        self.is_paused.store(true, Ordering::Relaxed);
    }

    pub(super) fn count(&self, payload: Bytes, forwarded: Bytes) {
        *self.counted.lock() = (payload, forwarded);
    }

    /// The reported payload.
    pub(crate) fn payload(&self) -> Bytes {
        self.counted.lock().0
    }

    /// The reported payload, and whatever was forwarded since.
    pub(super) fn bytes(&self, forwarded: Bytes) -> Bytes {
        let (payload, before) = *self.counted.lock();
        let since = (forwarded.0.saturating_sub(before.0), forwarded.1.saturating_sub(before.1));
        (payload.0.saturating_add(since.0), payload.1.saturating_add(since.1))
    }
}
