//! Finds the end dates that are due, without reading the rows that have not changed.

use std::collections::BTreeSet;

use super::given;
use crate::rows::{Policy, User};
use crate::state::{Table, TableSnapshot};
use crate::{Id, State};

/// The next end date of each user and policy.
#[derive(Default)]
pub struct Schedule {
    users: TableSnapshot,
    policies: TableSnapshot,
    /// A date that was changed since stays here until it is due.
    dates: BTreeSet<(u64, Id)>,
}

impl Schedule {
    /// The users and policies that need a [`crate::Body::Expire`], earliest first.
    pub fn due(&mut self, state: &State, now_ms: u64) -> Vec<Id> {
        let of_user = |user: User| Some((user.end_dates(state).min()?, user.id()));
        let of_policy = |policy: Policy| Some((given(policy.expires_ms).filter(|_| !policy.expired)?, policy.id()));
        let users = std::mem::replace(&mut self.users, state.snapshot_of(Table::User));
        let policies = std::mem::replace(&mut self.policies, state.snapshot_of(Table::Policy));
        self.dates.extend(self.users.rows_not_in::<User>(&users).into_iter().filter_map(of_user));
        self.dates.extend(self.policies.rows_not_in::<Policy>(&policies).into_iter().filter_map(of_policy));
        for entry in self.upto(now_ms) {
            self.dates.remove(&entry);
            self.dates.extend(state.by_id::<User>(entry.1).and_then(of_user));
            self.dates.extend(state.by_id::<Policy>(entry.1).and_then(of_policy));
        }
        self.upto(now_ms).into_iter().map(|(_, id)| id).collect()
    }

    fn upto(&self, now_ms: u64) -> Vec<(u64, Id)> {
        self.dates.iter().copied().take_while(|(at_ms, _)| *at_ms <= now_ms).collect()
    }
}
