//! Widens a restriction to the heirs of those whom it holds. Decisions follow the links from the caller to their predecessors;
//! reports follow the same links the other way.

use std::collections::BTreeSet;

use crate::rows::{Holder, Reference};
use crate::state::{Shared, Table};
use crate::{Id, State};

/// What counts for a user or workload only where a policy takes access away.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Inherited {
    /// The users or workloads whose restrictions they inherit.
    pub predecessors: Vec<Id>,
    /// The lists that have one of those, the groups that they have left without being released, and the predecessors of all their groups.
    pub groups: Vec<Id>,
}

impl State {
    /// Everybody whom a reference restricts, including deleted holders.
    pub fn restricted(&self, reference: &Reference) -> BTreeSet<Id> {
        reference.holders().chain(self.heirs(reference.holders())).collect()
    }

    /// What a user in these groups, or a workload, inherits.
    pub fn inherited(&self, id: Id, groups: &[Id]) -> Inherited {
        let predecessors = self.predecessors([id]);
        let mut lists = BTreeSet::new();
        // Everybody in a list is registered, and most users are not.
        if self.stored(Table::Holder, &id.key()).is_some() {
            let keys = predecessors.iter().map(|id| Shared::Named(*id)).chain([Shared::Namesake(id)]);
            keys.for_each(|key| lists.extend(self.ids_sharing(Table::Group, &key)));
        }
        lists.extend(self.former_groups_of(predecessors.iter().copied().chain([id])));
        lists.extend(self.predecessors(groups.iter().chain(&lists).copied()));
        lists.retain(|group| !groups.contains(group));
        Inherited { predecessors: Vec::from_iter(predecessors), groups: Vec::from_iter(lists) }
    }

    /// The other holders from whom any of these inherits.
    pub fn predecessors(&self, ids: impl IntoIterator<Item = Id>) -> BTreeSet<Id> {
        self.reachable(ids, |id| {
            let row = self.head::<Holder>(Table::Holder, id, Holder::PREDECESSORS_TAG).unwrap_or_default();
            row.predecessors.into_iter().map(|predecessor| predecessor.id).collect()
        })
    }

    /// The other holders who inherit from any of these.
    pub fn heirs(&self, ids: impl IntoIterator<Item = Id>) -> BTreeSet<Id> {
        self.reachable(ids, |id| match self.stored(Table::Holder, &id.key()) {
            Some(_) => self.ids_sharing(Table::Holder, &Shared::Named(id)).collect(),
            None => Vec::new(),
        })
    }

    fn reachable(&self, ids: impl IntoIterator<Item = Id>, next: impl Fn(Id) -> Vec<Id>) -> BTreeSet<Id> {
        let mut found = BTreeSet::new();
        if self.count(Table::Holder) == 0 {
            return found;
        }
        let start = Vec::from_iter(ids);
        let mut open = start.clone();
        while let Some(id) = open.pop() {
            open.extend(next(id).into_iter().filter(|other| found.insert(*other)));
        }
        start.iter().for_each(|id| _ = found.remove(id));
        found
    }
}
