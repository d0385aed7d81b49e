//! Sentences that both brokers and clients show to users.

/// Why a new device reaches nothing.
pub const AWAITS_APPROVAL: &str =
    "this device is waiting for an administrator's approval, and has no access until then";
