//! Which program on a host may talk to which: identities, the rules of agents, what they saw, and policies made from that.
//!
//! **Invariant:** an address means something only within one site.
//!
//! This module does not know how programs are identified or packets are held.

mod flow;
mod hindsight;
mod judge;
mod map;
mod naming;
mod program;
pub mod review;
mod rules;
mod suggest;
#[cfg(test)]
mod tests;
mod versions;

pub use flow::{Alert, AlertKind, Flow, Party, Protocol, Report, Side, Verdict};
pub use hindsight::complete;
pub use judge::{Decision, End, Judge};
pub use map::{Edge, Node, NodeKind, map};
pub(crate) use program::is_like;
pub use program::{Identities, PUBLIC, Program};
pub use rules::{Peer, PeerListener, Rules, SiteRules};
pub use suggest::{Proposal, suggest};

use crate::rows::Transport;

/// Largest encoded inventory of a host.
pub const INVENTORY_BYTES_MAX: usize = 192 * 1024;
/// Largest rules that are sent to an agent, in bytes.
pub const RULES_BYTES_MAX: usize = 64_000_000;
/// Most flows and alerts that one agent has recorded in a minute.
pub const RECORDS_PER_MINUTE_MAX: usize = 4_000;
/// How long a new enforcement lasts without a confirmation, by default.
pub const TRIAL_MS: u64 = 300_000;
/// The same at most.
pub const TRIAL_MS_MAX: u64 = 24 * 3_600_000;

/// Returns true for DNS, DHCP and NTP. Where these ports are essential, no policy applies to them: without them, a host could
/// not reach a broker to learn that a deny was withdrawn.
pub fn is_network_service(transport: Transport, port: u16) -> bool {
    matches!((transport, port), (_, 53) | (Transport::Udp, 67 | 68 | 123 | 546 | 547))
}
