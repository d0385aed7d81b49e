//! The audit stream: one record for each decision, chained in a journal, delivered to log receivers.
//!
//! **Invariant:** a session's open record is durable before its first byte is forwarded, and a refusal's record before
//! the refusal is sent. If the journal cannot take the record, the session is not admitted.
//! **Invariant:** every change in the cluster's log gets a record: each broker checks that, and writes any that are
//! missing (`witness`). A broker vouches for a record on its own disk once another broker has a copy, or when 10,000
//! later records are waiting for theirs.
//! **Invariant:** copies are kept only until every receiver has their records (`copies`). Without a receiver, a
//! broker's records are therefore only on its own disk.
//! **Invariant:** a receiver's cursor advances only when the transport can confirm delivery, so after a crash records
//! may be delivered twice, but are never lost (`export::delivery`). A rejected record is skipped only once it is
//! durably listed for resending (`export::rejected`).

pub mod chat;
pub mod copies;
mod decisions;
mod encode;
mod export;
mod flows;
mod journal;
mod metrics;
mod query;
mod scope;
pub mod simulation;
#[cfg(test)]
mod tests;
pub mod totals;
pub mod usage;
pub mod witness;

pub use decisions::{Decision, each_decision, inputs_in, inputs_of};
pub use export::kafka::producer as kafka;
pub use export::{Delivered, Exporter, LOST_AFTER, Orphans, Sealer, check};
pub use flows::RecordedFlows;
pub use journal::{
    About, AccessRequested, AdminChange, AgentAlert, AgentFlow, Appended, Candidate, Change, DecisionInputs, Denials,
    Denied, EnforceReceipt, Error, ExportGap, Initiator, JournalGap, Log, NameUnknown, Party, Record, Recovered,
    SessionClose, SessionLost, SessionMove, SessionOpen, SessionTraffic, Setup, Strangers, clipped, open_gap,
    retention,
};
pub use query::{FAILED, Found, Query, each_block, index_all};
pub use scope::RecordFilter;
