//! Parts of messages to ends that several modules use.

use selvedge_broker_core::overload::Shed;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State, rows};
use selvedge_proto::control::{Broker, Position};
use selvedge_proto::frame::SessionCode;

/// Minimum retry delay for a caller that is told `busy`.
const BUSY_RETRY_MS: u64 = 1_000;

/// The refusal that the caller is sent.
pub(super) struct Refused {
    pub(super) code: SessionCode,
    pub(super) denial: String,
    pub(super) retry_after_ms: u64,
    /// What the user can do about it, if policy discloses that.
    pub(super) remedy: String,
    /// A broker in the segment's regions; 0 for none.
    pub(super) elsewhere: u64,
    /// What was sent on a spare hop may have reached the application.
    pub(super) forwarded: bool,
    /// The whole broker is overloaded.
    pub(super) overloaded: bool,
}

impl Refused {
    pub(super) fn caller(code: SessionCode) -> Self {
        Self {
            code,
            denial: String::new(),
            retry_after_ms: 0,
            remedy: String::new(),
            elsewhere: 0,
            forwarded: false,
            overloaded: false,
        }
    }

    /// This broker cannot admit anyone now. Every build of the client then tries another one.
    pub(super) fn elsewhere() -> Self {
        Self::caller(SessionCode::Stale)
    }

    pub(super) fn overloaded(shed: Shed) -> Self {
        Self { overloaded: true, retry_after_ms: shed.retry_after.as_millis() as u64, ..Self::busy() }
    }

    pub(super) fn busy() -> Self {
        Self { retry_after_ms: BUSY_RETRY_MS, ..Self::caller(SessionCode::Busy) }
    }
}

/// A position, as sent to ends.
pub(super) fn position(id: Id) -> Position {
    Position { epoch: id.epoch, seq: id.seq }
}

/// A broker, as sent to ends.
pub(super) fn broker(state: &State, broker: rows::Broker) -> Broker {
    let region = state.find::<rows::Region>(IndexKey::name(&broker.region));
    let (latitude, longitude) = region.map(|region| (region.latitude, region.longitude)).unwrap_or_default();
    Broker {
        node: broker.node,
        name: broker.name,
        host: broker.host,
        edge: broker.edge,
        region: broker.region,
        latitude,
        longitude,
        draining: broker.draining,
        web: broker.web,
    }
}
