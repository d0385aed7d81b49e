//! Collects the effects of a comparison in bounded memory.
//!
//! **Invariant:** each distinct set of principals is stored once, however many effects concern it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Comparison, Effect, Principals};
use crate::policy::Principal;

/// Most principals in all distinct sets: about 100 MiB.
const PRINCIPALS_MAX: usize = 3_000_000;
/// What a set costs apart from its elements, in principals.
const SET_COST: usize = 12;

#[derive(Default)]
pub(super) struct Findings {
    /// The sets whose union an effect concerns, by their addresses.
    effects: BTreeMap<Effect, BTreeMap<usize, Principals>>,
    sets: BTreeSet<Principals>,
    size: usize,
}

impl Findings {
    /// The shared copy of a set; none if there is no room for it.
    pub fn share(&mut self, set: BTreeSet<Principal>) -> Option<Principals> {
        if let Some(known) = self.sets.get(&set) {
            return Some(known.clone());
        }
        self.size += set.len() + SET_COST;
        (self.size <= PRINCIPALS_MAX).then(|| {
            let shared = Arc::new(set);
            self.sets.insert(shared.clone());
            shared
        })
    }

    /// `principals` must come from [`Self::share`].
    pub fn add(&mut self, effect: Effect, principals: &Principals) {
        self.effects.entry(effect).or_default().insert(Arc::as_ptr(principals).addr(), principals.clone());
    }

    pub fn add_without_principals(&mut self, effect: Effect) {
        self.effects.entry(effect).or_default();
    }

    pub fn finish(mut self, mut is_complete: bool) -> Comparison {
        let mut unions = BTreeMap::<Vec<usize>, Option<Principals>>::new();
        let mut effects = BTreeMap::new();
        for (effect, parts) in std::mem::take(&mut self.effects) {
            let largest =
                parts.values().max_by(|one, other| (one.len(), one.first()).cmp(&(other.len(), other.first())));
            let mut principals = largest.cloned().unwrap_or_default();
            if parts.len() > 1 {
                let unite = || self.share(parts.values().flat_map(|part| part.iter().copied()).collect());
                match unions.entry(parts.keys().copied().collect()).or_insert_with(unite) {
                    Some(union) => principals = union.clone(),
                    None => is_complete = false,
                }
            }
            effects.insert(effect, principals);
        }
        Comparison { effects, is_complete }
    }
}
