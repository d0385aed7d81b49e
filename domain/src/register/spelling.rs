//! The names that `get` prints for users, groups and workloads.
//!
//! **Invariant:** applying a printed name to its object changes nothing.

use super::{Identity, LOCAL, Resolver, Usage, is_same_name};
use crate::rows::{HolderKind, Policy, Reference};
use crate::spec::Expected;
use crate::{Id, State};

impl State {
    /// The shortest name that means only this holder in a file.
    pub fn exact_name(&self, kind: HolderKind, id: Id) -> String {
        let Some(identity) = self.last_identity(kind, id) else { return format!("#{id}") };
        let mut plain = [Some(identity.name.clone()), self.qualified(&identity)].into_iter().flatten();
        let is_replaced = !self.exists(kind, id) && self.follow(id) != id;
        plain.find(|text| !is_replaced && self.means_only(kind, text, id)).unwrap_or_else(|| {
            match self.parse_name(kind, &identity.name) {
                written if written.directory.is_none() => format!("{}#{id}", identity.name),
                // The name itself begins with that of a directory.
                _ => format!("{}#{id}", self.qualified(&identity).unwrap_or_default()),
            }
        })
    }

    /// The tests of a policy, with the current names of those whom they are about.
    pub fn tests_now(&self, policy: &Policy) -> Vec<Expected> {
        let mut tests = policy.tests.clone();
        for (kind, name) in tests.iter_mut().flat_map(Expected::names_mut) {
            if let [id] = self.holders(kind, name)[..] {
                *name = self.spelling(kind, &Reference { id: Some(id), name: name.clone(), ..Reference::default() });
            }
        }
        tests
    }

    /// The living holders whom a name in a policy's test is about: all of them if it expects a denial, and otherwise one.
    pub(crate) fn tested(&self, policy: &Policy, kind: HolderKind, name: &str, is_allowed: bool) -> Vec<Id> {
        let usage = if is_allowed { Usage::Grants } else { Usage::Restricts };
        let mut tested = match Resolver::new(self, &policy.references).resolve(kind, name, usage) {
            Ok(reference) if is_allowed => Vec::from_iter(reference.id),
            Ok(reference) => Vec::from_iter(self.restricted(&reference)),
            Err(_) => Vec::from_iter(self.living_holder(kind, name)),
        };
        tested.retain(|id| self.exists(kind, *id));
        tested
    }

    /// The holder's current name if that means the same as the written one.
    pub(crate) fn spelling(&self, kind: HolderKind, reference: &Reference) -> String {
        // An earlier revision has groups that were deleted since.
        let place = reference.id.filter(|_| reference.namesakes.is_empty() || !reference.denies);
        let place = place.map(|id| if self.exists(kind, id) { id } else { self.follow(id) });
        let Some((id, identity)) = place.and_then(|id| Some((id, self.last_identity(kind, id)?))) else {
            return reference.name.clone();
        };
        let written = self.parse_name(kind, &reference.name);
        if is_same_name(written.name, &identity.name)
            && written.id.is_none()
            && self.means_only(kind, &reference.name, id)
        {
            return reference.name.clone();
        }
        if !reference.denies {
            return self.exact_name(kind, id);
        }
        // The form of a restricting name says which later holders it covers.
        let name = if written.directory.is_some() { self.qualified(&identity) } else { Some(identity.name) };
        let name = name.map(|name| if written.id.is_some() { format!("{name}#{id}") } else { name });
        let covers_same = |name: &String| {
            let fresh = Resolver::new(self, &[]).resolve(kind, name, Usage::Restricts);
            fresh.is_ok_and(|fresh| fresh.id == Some(self.follow(id)) && fresh.namesakes.is_empty())
        };
        name.filter(covers_same).unwrap_or_else(|| reference.name.clone())
    }

    fn means_only(&self, kind: HolderKind, text: &str, id: Id) -> bool {
        self.holders(kind, text) == [self.follow(id)]
    }

    fn qualified(&self, identity: &Identity) -> Option<String> {
        let directory = match identity.directory.as_deref()? {
            "" => self.local_directory().map_or_else(|| LOCAL.to_owned(), |local| local.name),
            name => name.to_owned(),
        };
        Some(format!("{directory}/{}", identity.name))
    }
}
