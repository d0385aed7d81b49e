//! Problems for `selvedge health`: the portal's certificates, those that applications present, and the port for phones.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Stands in for a host name, for problems with serving phones.
pub(super) const PHONES: &str = "(phones)";
/// The same for problems with the names that phones need.
pub(super) const PHONE_DNS: &str = "(phone names)";

/// By the public host name of an application; the portal's own has the empty name, and so comes first.
#[derive(Default)]
pub(super) struct Troubles(Mutex<BTreeMap<String, String>>);

impl Troubles {
    /// Notes a problem, or that it is gone. Returns true if that is news.
    pub(super) fn set(&self, hostname: &str, trouble: Option<String>) -> bool {
        let mut all = self.0.lock();
        match trouble {
            Some(trouble) => all.insert(hostname.to_owned(), trouble.clone()) != Some(trouble),
            None => all.remove(hostname).is_some(),
        }
    }

    /// The first problem, and how many more there are. Forgets those of applications that are gone.
    pub(super) fn summary(&self, exists: impl Fn(&str) -> bool) -> Option<String> {
        let mut all = self.0.lock();
        all.retain(|hostname, _| ["", PHONES, PHONE_DNS].contains(&hostname.as_str()) || exists(hostname));
        let first = all.values().next()?;
        Some(if all.len() == 1 { first.clone() } else { format!("{} problems, first: {first}", all.len()) })
    }
}
