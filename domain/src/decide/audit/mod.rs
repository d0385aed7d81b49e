//! Commands about alerts and notification channels.

pub(super) mod alert;
pub(super) mod channel;
