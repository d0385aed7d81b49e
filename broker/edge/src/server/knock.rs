//! Knock keys: one per day, derived from the cluster's secret. A filter in front of the handshake, not an identity.

use aws_lc_rs::hmac;
use parking_lot::Mutex;
use selvedge_proto::hello::{Knock, KnockKey};

/// Milliseconds per day.
pub const DAY_MS: u64 = 86_400_000;
/// Keys of this many past days are accepted, so that an end that slept for a week can still connect.
pub const DAYS_BACK_ADMITTED: u64 = 8;

/// Derives the key of a day (cluster time / 86,400,000 ms).
pub fn key_of(secret: &[u8], day: u64) -> KnockKey {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let tag = hmac::sign(&key, &[b"selvedge knock" as &[u8], &day.to_be_bytes()].concat());
    KnockKey::from_bytes(tag.as_ref()).expect("an HMAC-SHA256 tag is 32 bytes long, as a key is")
}

/// The keys handed out now: today's, which is in use, and tomorrow's.
pub fn keys_at(secret: &[u8], now_ms: u64) -> Vec<Vec<u8>> {
    let day = now_ms / DAY_MS;
    [day, day + 1].map(|day| key_of(secret, day).as_bytes().to_vec()).to_vec()
}

/// The accepted keys, derived once a day.
#[derive(Default)]
pub(crate) struct Knocks {
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    secret: Vec<u8>,
    day: u64,
    keys: Vec<KnockKey>,
}

impl Knocks {
    /// Returns true if the knock was made with an accepted key. Without a secret, nothing is accepted.
    pub(crate) fn admits(&self, secret: &[u8], now_ms: u64, knock: &Knock) -> bool {
        if secret.is_empty() {
            return false;
        }
        let day = now_ms / DAY_MS;
        let keys = {
            let mut kept = self.kept.lock();
            if kept.keys.is_empty() || kept.day != day || kept.secret != secret {
                let days = day.saturating_sub(DAYS_BACK_ADMITTED)..=day + 1;
                *kept = Kept { secret: secret.to_vec(), day, keys: days.rev().map(|d| key_of(secret, d)).collect() };
            }
            kept.keys.clone()
        };
        // All keys are tried, so that the timing reveals nothing.
        keys.iter().fold(false, |admitted, key| key.admits(knock) | admitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_the_last_days_and_of_tomorrow_are_accepted() {
        let (secret, now_ms) = (vec![7; 32], 20_000 * DAY_MS + 5);
        let knocks = Knocks::default();
        let admitted = |day: u64| {
            let knock = Knock::from_alpn(&key_of(&secret, day).knock()).unwrap();
            knocks.admits(&secret, now_ms, &knock)
        };
        assert!(admitted(20_000) && admitted(20_001) && admitted(19_992));
        assert!(!admitted(20_002) && !admitted(19_991));
        let knock = Knock::from_alpn(&key_of(&[8; 32], 20_000).knock()).unwrap();
        assert!(!knocks.admits(&secret, now_ms, &knock));
        assert!(!knocks.admits(&[], now_ms, &Knock::from_alpn(&key_of(&[], 20_000).knock()).unwrap()));
    }
}
