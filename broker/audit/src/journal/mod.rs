//! This broker's audit records: contents, writing, retention, and recovery after a crash.

mod backlog;
mod left;
mod log;
mod notes;
pub mod retention;
mod samples;

use super::metrics;

pub(super) use left::Left;
pub use log::{Appended, Error, Log};
pub use notes::open_gap;
pub(super) use notes::{Checked, Notes};
pub(super) use samples::samples;
pub use selvedge_api::record::{
    About, AccessRequested, AdminChange, AgentAlert, AgentFlow, Candidate, Change, DecisionInputs, Denials, Denied,
    EnforceReceipt, ExportGap, Initiator, JournalGap, KINDS, NameUnknown, Party, Record, Recovered, SCHEMA_VERSION,
    SessionClose, SessionLost, SessionMove, SessionOpen, SessionTraffic, Setup, Strangers, clipped,
};
