//! Changes that cause audit records, and a receiver for these records.

mod changes;
mod sink;

pub use changes::Changes;
pub use sink::{Drained, Sink};
