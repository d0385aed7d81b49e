//! The name register: who has held each name of a user, group or workload that the configuration has named.
//!
//! References hold IDs. A [`Resolver`] turns a written name into a reference, `spelling` turns it back, and `inheritance`
//! widens a restriction. [`crate::decide`] writes the register; a rollback never does.
//!
//! **Invariant:** nobody gains access by taking a name that has had a holder, except a group that is created again.
//! **Invariant:** no rename or deletion lifts a restriction, and whoever takes a restricted name inherits it.

mod former_members;
mod inheritance;
mod naming;
mod resolver;
mod reuse;
mod spelling;

use std::collections::BTreeSet;

pub use inheritance::Inherited;
pub use naming::NamingObject;
pub(crate) use resolver::{Resolver, Usage};
pub use reuse::{HolderView, Reuse};

use crate::rows::{Group, Holder, HolderKind, User, Workload};
use crate::state::{IndexKey, Shared, Table};
use crate::{Id, State};

/// What `local/` is called while there is no local directory.
const LOCAL: &str = "local";

/// What a holder is called.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Identity {
    /// As in [`Holder::directory`].
    pub directory: Option<String>,
    pub name: String,
    pub external_id: String,
}

/// A name in a file: `ann`, `corp/ann` or `ann#1-97`.
pub(crate) struct Written<'a> {
    /// As in [`Holder::directory`]; none for any.
    pub directory: Option<String>,
    pub name: &'a str,
    pub id: Option<Id>,
}

impl State {
    /// Everybody who has held a name, oldest first. A deleted holder's successor stands for them.
    pub fn holders(&self, kind: HolderKind, text: &str) -> Vec<Id> {
        self.followed(&self.all_holders(kind, &self.parse_name(kind, text)), false)
    }

    /// The same without successors: each holder stands for themselves.
    pub fn holders_ever(&self, kind: HolderKind, text: &str) -> Vec<Id> {
        Vec::from_iter(BTreeSet::from_iter(self.all_holders(kind, &self.parse_name(kind, text))))
    }

    /// A name without its directory and ID.
    pub fn bare_name<'a>(&self, kind: HolderKind, text: &'a str) -> &'a str {
        self.parse_name(kind, text).name
    }

    /// Returns true if the register has this among a holder's former names.
    pub fn has_given_up(&self, id: Id, name: &str) -> bool {
        self.by_id::<Holder>(id).is_some_and(|row| row.names.iter().any(|own| is_same_name(own, name)))
    }

    /// The living holder who is called this now, if there is only one, or whom an ID picks.
    pub fn living_holder(&self, kind: HolderKind, text: &str) -> Option<Id> {
        let written = self.parse_name(kind, text);
        let mut found =
            if written.id.is_some() { self.holders(kind, text) } else { self.current_holders(kind, &written) };
        found.retain(|id| self.exists(kind, *id));
        match found[..] {
            [id] => Some(id),
            [_, _, ..] if kind == HolderKind::Group => self.group_id_named(text).ok(),
            _ => None,
        }
    }

    /// The holder who has taken another's place, or that holder itself.
    pub fn follow(&self, id: Id) -> Id {
        self.successors(id).last().map_or(id, |(successor, _)| successor)
    }

    /// The same for a team lead, whose place a directory cannot give away.
    pub(crate) fn follow_as_lead(&self, id: Id) -> Id {
        let confirmed = self.successors(id).take_while(|(_, is_pushed_again)| !is_pushed_again);
        confirmed.last().map_or(id, |(successor, _)| successor)
    }

    /// Follows each of some holders, reading a series of successors only once. Oldest first.
    fn followed(&self, holders: &[Id], as_lead: bool) -> Vec<Id> {
        let mut seen = BTreeSet::new();
        let last = |first: &Id| {
            let successors = self.successors(*first).take_while(|(_, is_pushed_again)| !(as_lead && *is_pushed_again));
            let mut series = [*first].into_iter().chain(successors.map(|(id, _)| id));
            series.try_fold(*first, |_, id| seen.insert(id).then_some(id))
        };
        Vec::from_iter(BTreeSet::from_iter(holders.iter().filter_map(last)))
    }

    /// Each successor in turn, with whether a directory pushed it.
    pub(crate) fn successors(&self, id: Id) -> impl Iterator<Item = (Id, bool)> {
        let next = |(id, _): &(Id, bool)| {
            let row: Holder = self.head(Table::Holder, *id, Holder::SUCCESSOR_TAG_LAST)?;
            Some((row.successor?, row.is_pushed_again))
        };
        std::iter::successors(Some((id, false)), next).skip(1)
    }

    pub(crate) fn exists(&self, kind: HolderKind, id: Id) -> bool {
        self.stored(kind.table(), &id.key()).is_some()
    }

    /// What a living holder is called.
    pub(crate) fn identity(&self, kind: HolderKind, id: Id) -> Option<Identity> {
        // In both rows, these are the first five fields.
        let (directory, name, external_id) = match kind {
            HolderKind::User => {
                self.head::<User>(Table::User, id, 5).map(|row| (row.directory, row.user_name, row.external_id))
            }
            HolderKind::Group => {
                self.head::<Group>(Table::Group, id, 5).map(|row| (row.directory, row.display_name, row.external_id))
            }
            HolderKind::Workload => self.by_id::<Workload>(id).map(|row| (None, row.name, String::new())),
        }?;
        Some(Identity { directory: self.directory_key(directory), name, external_id })
    }

    /// What a holder is called, or was called last.
    pub(crate) fn last_identity(&self, kind: HolderKind, id: Id) -> Option<Identity> {
        self.identity(kind, id).or_else(|| {
            let Holder { directory, mut names, mut external_ids, .. } = self.by_id(id)?;
            Some(Identity { directory, name: names.pop()?, external_id: external_ids.pop().unwrap_or_default() })
        })
    }

    /// The value of [`Holder::directory`] for a directory; none if that was deleted.
    pub(crate) fn directory_key(&self, directory: Option<Id>) -> Option<String> {
        let Some(id) = directory.filter(|id| *id != Id::default()) else { return Some(String::new()) };
        self.directory_label(id).map(|label| if label.is_local { String::new() } else { label.name.to_lowercase() })
    }

    /// The holders who have given up a name in a directory, or in any, oldest first.
    pub(crate) fn former_holders(
        &self,
        key: &Shared,
        directory: Option<&str>,
    ) -> impl DoubleEndedIterator<Item = Holder> {
        let rows =
            Vec::from_iter(self.ids_sharing(Table::Holder, key)).into_iter().filter_map(|id| self.by_id::<Holder>(id));
        rows.filter(move |row| row.directory.as_deref().zip(directory).is_none_or(|(own, wanted)| own == wanted))
    }

    /// Those who are called this now.
    pub(crate) fn current_holders(&self, kind: HolderKind, written: &Written<'_>) -> Vec<Id> {
        let is_in =
            |directory: &Id| written.directory.is_none() || self.directory_key(Some(*directory)) == written.directory;
        let directories = self.directory_ids().chain([Id::default()]).filter(is_in);
        directories.filter_map(|id| self.find_id(kind.table(), &IndexKey::scoped(id, written.name))).collect()
    }

    pub(crate) fn parse_name<'a>(&self, kind: HolderKind, text: &'a str) -> Written<'a> {
        let whole = self.with_directory(kind, text);
        let Some((name, id)) = text.rsplit_once('#').and_then(|(name, id)| Some((name, id.parse().ok()?))) else {
            return whole;
        };
        let exact = Written { id: Some(id), ..self.with_directory(kind, name) };
        // Somebody may really be called `room#1-2`, but that never takes the place of a holder with this ID.
        let is_plain = self.all_holders(kind, &exact).is_empty() && !self.all_holders(kind, &whole).is_empty();
        if is_plain { whole } else { exact }
    }

    fn with_directory<'a>(&self, kind: HolderKind, text: &'a str) -> Written<'a> {
        let qualified = text.split_once('/').filter(|_| kind != HolderKind::Workload).and_then(|(prefix, name)| {
            let directory = match self.find_id(Table::Directory, &IndexKey::name(prefix)) {
                Some(id) => self.directory_key(Some(id))?,
                None if prefix.eq_ignore_ascii_case(LOCAL) => String::new(),
                None => return None,
            };
            Some(Written { directory: Some(directory), name, id: None })
        });
        qualified.unwrap_or(Written { directory: None, name: text, id: None })
    }

    fn all_holders(&self, kind: HolderKind, written: &Written<'_>) -> Vec<Id> {
        let mut holders = self.current_holders(kind, written);
        let key = Shared::awaited(kind.as_str(), written.name);
        holders.extend(self.former_holders(&key, written.directory.as_deref()).map(|row| row.id()));
        holders.retain(|id| written.id.is_none_or(|wanted| wanted == *id));
        holders
    }
}

/// Returns true if two names differ at most in case.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    one == other || IndexKey::name(one) == IndexKey::name(other)
}
