//! Finds out whether the other side of a hop is still reachable, without sending a byte of its own.
//!
//! Hops are probed only after their control stream has had trouble, so quiet sessions cost nothing. A peer that has merely
//! stopped reading still answers.

use std::time::Duration;

pub use crate::os::{is_unreachable, quiet_for};

/// A control stream that receives nothing for this long is in trouble: both of its sides ping, unless it rests.
pub const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long the other side then has to show that it is alive. Together they stay below the ten seconds within which a
/// session on a dead path is reset.
pub const GRACE: Duration = Duration::from_millis(4_500);
/// Longest time between two pings on an idle control stream. Some load balancers close connections after 30 s of silence.
pub const REST_MAX: Duration = Duration::from_secs(25);

/// How long a client keeps a spare hop. Brokers and connectors keep it a little longer.
pub const SPARE_LIFE: Duration = Duration::from_secs(60);
