//! Reports on names that have changed hands, for the administrator who settles them.

use std::collections::{BTreeMap, BTreeSet};

use super::NamingObject;
use crate::command::HolderPair;
use crate::rows::{Bar, Holder, HolderKind, Succession, User};
use crate::state::{Shared, Table};
use crate::{Id, State};

/// A holder, as lists show them.
#[derive(Clone, Debug, PartialEq)]
pub struct HolderView {
    /// Their ID.
    pub id: Id,
    /// What they are.
    pub kind: HolderKind,
    /// Their current or last name.
    pub name: String,
    /// The name that means only them in a file.
    pub exact_name: String,
    /// They were deleted.
    pub is_deleted: bool,
    /// Their other names, oldest first.
    pub former_names: Vec<String>,
}

/// A living holder who took the name or `externalId` of others, and has not been settled.
#[derive(Clone, Debug, PartialEq)]
pub struct Reuse {
    /// The holder.
    pub id: Id,
    /// What they are.
    pub kind: HolderKind,
    /// From whom they inherit, oldest first.
    pub earlier: Vec<Id>,
}

impl State {
    /// The unsettled holders whose predecessors an object names, or who inherit a disabling or an end date. Oldest first.
    pub fn reuses(&self) -> impl Iterator<Item = Reuse> {
        let unsettled = self.ids_sharing(Table::Holder, &Holder::unsettled());
        let matters = |id: &Id| self.is_named(*id) || self.passes_on_bar(*id);
        unsettled.filter_map(|id| self.reuse(id)).filter(move |reuse| reuse.earlier.iter().any(matters))
    }

    /// From whom a living holder inherits without being the same; none if from nobody.
    pub fn reuse(&self, id: Id) -> Option<Reuse> {
        let kind = self.by_id::<Holder>(id)?.kind();
        let same = self.same_as(id);
        let earlier = Vec::from_iter(self.predecessors([id]).into_iter().filter(|other| !same.contains(other)));
        (self.exists(kind, id) && !earlier.is_empty()).then_some(Reuse { id, kind, earlier })
    }

    /// The holder whose name or `externalId` a holder took last, unless that is settled.
    pub fn latest_predecessor(&self, id: Id) -> Option<Id> {
        let links = self.by_id::<Holder>(id)?.predecessors.into_iter();
        links.filter(|link| link.by() != Succession::Same).map(|link| link.id).max()
    }

    /// Each living holder with the deleted ones who had the same `externalId`, unless two holders ever shared that.
    pub fn provisioned_again(&self, directory: Option<Id>) -> Vec<HolderPair> {
        let wanted = directory.map(|id| self.directory_key(Some(id)));
        let pairs = |later: Holder| {
            let identity = self.identity(later.kind(), later.id())?;
            let key = Holder::with_external_id(later.kind(), &identity.external_id);
            let is_wanted = wanted.as_ref().is_none_or(|wanted| *wanted == identity.directory);
            if !is_wanted || self.sharing_external_id(later.kind(), later.id()).next().is_some() {
                return None;
            }
            let earlier = self.former_holders(&key, identity.directory.as_deref());
            let earlier: Vec<Holder> =
                earlier.map(|row| (!row.shared_external_id).then_some(row)).collect::<Option<_>>()?;
            let is_open = |row: &&Holder| {
                let is_lead_left_behind = self.follow(row.id()) == later.id() && self.is_lead(row.id());
                !self.exists(row.kind(), row.id())
                    && row.external_ids.last() == Some(&identity.external_id)
                    && !row.different.contains(&later.id())
                    && (row.successor.is_none() || is_lead_left_behind)
            };
            Some(Vec::from_iter(
                earlier.iter().filter(is_open).map(|row| HolderPair { earlier: row.id(), later: later.id() }),
            ))
        };
        self.rows::<Holder>().filter(|row| !row.predecessors.is_empty()).filter_map(pairs).flatten().collect()
    }

    /// Describes a holder of any kind; none if the ID is unknown.
    pub fn holder_view(&self, id: Id) -> Option<HolderView> {
        let row = self.by_id::<Holder>(id);
        let kind = row
            .as_ref()
            .map(Holder::kind)
            .or_else(|| HolderKind::ALL.into_iter().find(|kind| self.exists(*kind, id)))?;
        let name = self.last_identity(kind, id).unwrap_or_default().name;
        let former_names = row.into_iter().flat_map(|row| row.names).filter(|former| *former != name).collect();
        Some(HolderView {
            id,
            kind,
            exact_name: self.exact_name(kind, id),
            is_deleted: !self.exists(kind, id),
            name,
            former_names,
        })
    }

    /// The objects that hold each of these IDs.
    pub fn named_by(&self, ids: &BTreeSet<Id>) -> BTreeMap<Id, Vec<crate::spec::Key>> {
        let mut found = BTreeMap::<_, Vec<_>>::new();
        for object in self.objects_naming(ids.iter().copied()) {
            let named = object.references().iter().flat_map(|reference| reference.holders());
            for id in BTreeSet::from_iter(named.filter(|id| ids.contains(id))) {
                found.entry(id).or_default().push(object.key());
            }
        }
        found
    }

    /// How a holder came to inherit from a predecessor, as a predicate: ``took the name of the deleted `ann#1-5` ``.
    pub fn succession(&self, id: Id, predecessor: Id) -> String {
        let links = self.by_id::<Holder>(id).unwrap_or_default().predecessors;
        let direct = links.iter().find(|link| link.id == predecessor);
        let link = direct.or_else(|| links.iter().find(|link| self.predecessors([link.id]).contains(&predecessor)));
        let verb = match link.map(|link| link.by()) {
            Some(Succession::Name) => "took the name of",
            Some(Succession::ExternalId) => "took the `externalId` of",
            Some(Succession::Same) => "is the same as",
            None => "shares a name with",
        };
        let describe = |id: Id| match self.holder_view(id) {
            Some(view) if view.is_deleted => format!("the deleted {} `{}`", view.kind.noun(), view.exact_name),
            Some(view) => format!("the {} now called `{}`", view.kind.noun(), view.exact_name),
            None => "a holder whose name was erased".to_owned(),
        };
        match link.filter(|link| link.id != predecessor) {
            Some(link) => format!("{verb} {}, an heir of {}", describe(link.id), describe(predecessor)),
            None => format!("{verb} {}", describe(predecessor)),
        }
    }

    /// The restrictions that a user has from their predecessors, each as a phrase.
    pub fn inherited_restrictions(&self, user: &User) -> Vec<String> {
        let inherited = self.inherited(user.id(), &Vec::from_iter(self.group_ids_of(user)));
        let bars = self.bars_on(user);
        let mut restrictions = Vec::new();
        if user.disabled && bars.iter().any(|bar| !bar.is_only_date) {
            restrictions.push("being disabled".to_owned());
        }
        if user.expires_ms != 0 && bars.iter().any(|bar| bar.expires_ms == user.expires_ms) {
            restrictions.push(format!("the end date {}", crate::end_date::text(user.expires_ms)));
        }
        let ids = BTreeSet::from_iter(inherited.predecessors.into_iter().chain(inherited.groups));
        let restricts = |policy: &crate::rows::Policy| {
            !policy.expired && policy.references.iter().any(|it| it.denies && it.holders().any(|id| ids.contains(&id)))
        };
        let policies = self.policies_naming(ids.iter().copied()).filter(restricts);
        restrictions.extend(policies.map(|policy| format!("the restriction in policy `{}`", policy.name)));
        restrictions
    }

    /// The other living holders who have a holder's `externalId`.
    pub(crate) fn sharing_external_id(&self, kind: HolderKind, id: Id) -> impl Iterator<Item = Id> {
        // In the rows of users and groups, the directory and the `externalId` are the same fields.
        let row = self
            .head::<User>(kind.table(), id, 5)
            .filter(|row| kind != HolderKind::Workload && !row.external_id.is_empty());
        let key = row.map(|row| Shared::External(row.directory.unwrap_or_default(), row.external_id));
        key.into_iter().flat_map(move |key| self.ids_sharing(kind.table(), &key)).filter(move |other| *other != id)
    }

    /// Returns true if an object holds this ID.
    pub(crate) fn is_named(&self, id: Id) -> bool {
        NamingObject::TABLES.into_iter().any(|table| self.ids_sharing(table, &Shared::Named(id)).next().is_some())
    }

    /// Returns true if whoever takes a user's name is disabled or gets an end date.
    fn passes_on_bar(&self, id: Id) -> bool {
        let barred_names =
            |row: Holder| row.names.iter().any(|name| !self.sharing::<Bar>(&Shared::awaited("User", name)).is_empty());
        self.count(Table::Bar) > 0
            && self.by_id::<Holder>(id).is_some_and(|row| {
                row.kind() == HolderKind::User && (self.by_id::<Bar>(id).is_some() || barred_names(row))
            })
    }

    /// The holders who are the same as this one.
    pub fn same_as(&self, id: Id) -> BTreeSet<Id> {
        let mut same = BTreeSet::new();
        let mut open = vec![id];
        while let Some(id) = open.pop() {
            let links = self.by_id::<Holder>(id).unwrap_or_default().predecessors.into_iter();
            open.extend(links.filter(|link| link.by() == Succession::Same && same.insert(link.id)).map(|link| link.id));
        }
        same
    }
}
