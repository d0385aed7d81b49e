//! The edge's limits, which may change while it runs, and its timeouts, which do not.

use std::time::Duration;

/// Timeout for opening a session, from the client's request until the application's side has answered.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the first message on a control stream.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time between an `Open` and a refusal that concerns its target.
pub const REFUSAL_FLOOR: Duration = Duration::from_millis(25);

/// Limits of the edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Sessions of this broker; further ones are `busy`.
    pub sessions: u32,
    /// Sessions of one principal at this broker; further ones are `busy`.
    pub sessions_per_principal: u32,
    /// Control streams of this broker; further ones are refused.
    pub control_streams: u32,
    /// `Open`s per second on one control stream, and the burst after a pause.
    pub opens_per_second: u32,
    /// Names that one control stream may resolve per second, and the burst after a pause.
    pub resolves_per_second: u32,
    /// Control streams rest for as long as it takes to ping them all at this rate.
    pub pings_per_second: u32,
    /// Hops that are kept for their callers' next sessions; 0 for none.
    pub spare_hops: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            sessions: 50_000,
            sessions_per_principal: 2_000,
            control_streams: 20_000,
            opens_per_second: 200,
            resolves_per_second: 100,
            pings_per_second: 250,
            spare_hops: 1_000,
        }
    }
}

impl Limits {
    /// Each limit with its name in the configuration file.
    pub fn named(self) -> [(&'static str, u32); 7] {
        [
            ("limits.sessions", self.sessions),
            ("limits.sessions_per_principal", self.sessions_per_principal),
            ("limits.control_streams", self.control_streams),
            ("limits.opens_per_second", self.opens_per_second),
            ("limits.resolves_per_second", self.resolves_per_second),
            ("limits.pings_per_second", self.pings_per_second),
            ("limits.spare_hops", self.spare_hops),
        ]
    }
}
