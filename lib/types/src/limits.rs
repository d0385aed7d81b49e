//! The limits that both brokers and ends rely on. All others are in `selvedge_domain::limits`.

/// Characters in an object's name.
pub const NAME_CHARS_MAX: usize = 128;
/// IPv4 addresses that can stand for private names.
pub const ADDRESSES: u32 = 65_000;
/// Longest freshness lease, in milliseconds.
pub const LEASE_MS_MAX: u64 = 120_000;
/// Services that one join rule publishes.
pub const PUBLISHED_MAX: usize = 1_000;
