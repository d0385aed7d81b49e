//! The shut-outs that one broker holds. Pure: no file, clock or network.

use std::collections::{BTreeMap, BTreeSet};

use super::{Order, ShutOut};
use crate::rows::{Device, User};
use crate::{Id, State};

/// Per credential, so that a stolen one cannot crowd out the others.
pub const HELD_PER_CREDENTIAL_MAX: usize = 10_000;

/// The shut-outs that one broker holds, and whom they keep out.
#[derive(Clone, Debug, Default)]
pub struct Held {
    orders: BTreeMap<(Id, u64, Id, Order), ShutOut>,
    counts: BTreeMap<(Id, u64), usize>,
    /// Users and devices.
    subjects: BTreeSet<Id>,
    /// Users whose browser may be on a device that is shut out.
    browsers: BTreeSet<Id>,
    revision: u64,
}

/// The effect of [`Held::add`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Added {
    /// The credential had not given this order yet.
    New,
    /// The broker already held the order, or its state has settled it.
    Known,
    /// The credential has reached [`HELD_PER_CREDENTIAL_MAX`].
    Full,
}

impl Held {
    /// Holds a shut-out.
    pub fn add(&mut self, state: &State, shut_out: ShutOut) -> Added {
        let earlier_ms = self.orders.get(&shut_out.key()).map(|earlier| earlier.at_ms);
        if shut_out.is_settled(state) || earlier_ms >= Some(shut_out.at_ms) {
            return Added::Known;
        }
        let count = self.counts.entry((shut_out.by.id, shut_out.by.generation)).or_default();
        if earlier_ms.is_none() && *count >= HELD_PER_CREDENTIAL_MAX {
            return Added::Full;
        }
        *count += usize::from(earlier_ms.is_none());
        self.cover(state, &shut_out);
        self.orders.insert(shut_out.key(), shut_out);
        self.revision += 1;
        if earlier_ms.is_none() { Added::New } else { Added::Known }
    }

    /// Drops what a state has settled, and what the leader has `answered`. Finds the twins and users that the state adds.
    pub fn review(&mut self, state: &State, answered: &[ShutOut]) {
        let before = std::mem::take(self);
        let count = before.orders.len();
        let answered = BTreeSet::from_iter(answered.iter().map(|shut_out| (shut_out.key(), shut_out.at_ms)));
        for shut_out in
            before.orders.into_values().filter(|shut_out| !answered.contains(&(shut_out.key(), shut_out.at_ms)))
        {
            self.add(state, shut_out);
        }
        self.revision = before.revision + u64::from(self.orders.len() != count);
    }

    /// Returns true if a user or device is shut out.
    pub fn covers(&self, subject: Id) -> bool {
        self.subjects.contains(&subject)
    }

    /// Returns true if a user is shut out of portals: nothing says which device a browser is on.
    pub fn covers_browser(&self, user: Id) -> bool {
        self.browsers.contains(&user)
    }

    /// The shut-outs.
    pub fn all(&self) -> impl ExactSizeIterator<Item = &ShutOut> {
        self.orders.values()
    }

    /// Increases with each change of [`Self::all`].
    pub fn revision(&self) -> u64 {
        self.revision
    }

    fn cover(&mut self, state: &State, shut_out: &ShutOut) {
        if let Some(user) = shut_out.user(state) {
            self.subjects.extend(state.twins_to_disable(&user).iter().map(User::id));
        } else if state.by_id::<User>(shut_out.subject).is_some() {
            return;
        } else if let Some(device) = state.by_id::<Device>(shut_out.subject) {
            if !matches!(shut_out.order(), Order::DisableDevice | Order::RevokeDevice) {
                return;
            }
            self.browsers.extend(state.users_of(&device));
        }
        self.subjects.insert(shut_out.subject);
    }
}
