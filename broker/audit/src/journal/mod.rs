//! This broker's audit records: contents, writing, retention, and recovery after a crash.

mod left;
mod log;
mod record;
pub mod retention;
mod samples;

use super::metrics;

pub use left::Left;
pub use log::{Appended, Error, Log};
pub use record::{
    About, AccessRequested, AdminChange, AgentAlert, AgentFlow, Candidate, Change, DecisionInputs, Denials, Denied,
    EnforceReceipt, ExportGap, Initiator, KINDS, NameUnknown, Party, Record, SCHEMA_VERSION, SessionClose, SessionLost,
    SessionOpen, SessionTraffic, Setup, Strangers, clipped,
};
pub(super) use samples::samples;
