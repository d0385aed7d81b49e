//! Whom a request counts against, and whose requests were shed most.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use selvedge_domain::Id;
use selvedge_domain::policy::Principal;

/// Number of callers that are counted at a time.
const COUNTED_MAX: usize = 256;
/// Number of callers that are reported.
const REPORTED_MAX: usize = 5;

/// Whom a request counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Caller {
    /// A user or workload, on any machine.
    Principal(Principal),
    /// The holder of a credential: an API token, a directory, a sign-in or a machine.
    Credential(Id),
    /// A caller that has not authenticated.
    Address(IpAddr),
    /// A request without a valid principal.
    Unknown,
}

impl From<Option<Principal>> for Caller {
    fn from(principal: Option<Principal>) -> Self {
        principal.map_or(Self::Unknown, Self::Principal)
    }
}

impl From<Id> for Caller {
    fn from(id: Id) -> Self {
        Self::Credential(id)
    }
}

impl From<IpAddr> for Caller {
    fn from(address: IpAddr) -> Self {
        Self::Address(address)
    }
}

/// Finds the most frequent callers with the Misra-Gries algorithm. A count is never too high, and too low by at most
/// the total divided by [`COUNTED_MAX`].
#[derive(Default)]
pub(super) struct MostShed(BTreeMap<Caller, u64>);

impl MostShed {
    pub(super) fn add(&mut self, caller: Caller) {
        *self.0.entry(caller).or_default() += 1;
        if self.0.len() > COUNTED_MAX {
            self.0.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }

    pub(super) fn take(&mut self) -> Vec<(Caller, u64)> {
        let mut callers = Vec::from_iter(std::mem::take(&mut self.0));
        callers.sort_by_key(|(_, count)| Reverse(*count));
        callers.truncate(REPORTED_MAX);
        callers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_caller_is_found_in_a_crowd_even_if_it_comes_late() {
        let mut shed = MostShed::default();
        let greedy = Caller::Credential(Id::new(2, 1));
        for n in 0..10_000 {
            shed.add(Id::new(1, n).into());
            if n >= 9_500 {
                shed.add(greedy);
            }
            assert!(shed.0.len() <= COUNTED_MAX);
        }
        let most = shed.take();
        assert!(most.len() <= REPORTED_MAX);
        assert_eq!(most[0].0, greedy);
        assert!((490..=500).contains(&most[0].1));
        assert!(shed.take().is_empty());
    }
}
