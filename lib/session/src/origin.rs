//! On whose behalf a gateway or portal makes a request.

use selvedge_proto::phone;

/// A workload, browser or phone. The default stands for this client itself.
#[derive(Default)]
pub(crate) struct Origin {
    pub(crate) source: String,
    pub(crate) grant: Vec<u8>,
}

impl Origin {
    /// The key for queues and caches. Phones share addresses and change them, so theirs is the public key.
    pub(crate) fn key(&self) -> String {
        phone::key_of(&self.grant).map_or_else(|| self.source.clone(), hex::encode)
    }
}

pub(crate) fn is_phone(grant: &[u8]) -> bool {
    phone::key_of(grant).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overload::Caller;

    #[test]
    fn a_phone_has_its_own_caches_and_limits_at_any_address() {
        let at = |source: &str, key: u8| Origin { source: source.to_owned(), grant: phone::grant(&[key; 32]).to_vec() };
        let caller = |origin: &Origin| Caller::new(&origin.source, &origin.grant);
        let first = at("192.0.2.1", 1);
        for (other, is_same) in [(at("192.0.2.1", 2), false), (at("192.0.2.9", 1), true)] {
            assert_eq!(first.key() == other.key(), is_same);
            assert_eq!(caller(&first) == caller(&other), is_same);
        }
    }
}
