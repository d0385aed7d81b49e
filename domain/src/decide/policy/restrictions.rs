//! Keeps a transaction from loosening what it does not name.
//!
//! **Invariant:** unless it says `loosens`, no omitted field, deletion or rollback removes an end date, a required approval, a
//! shorter lifetime or a denied member.

use std::collections::BTreeSet;

use super::rollback::Rollback;
use crate::command::{Apply, Rejected};
use crate::decide::Draft;
use crate::decide::cluster::organisation;
use crate::decide::register::former_members;
use crate::policy::members;
use crate::rows::{Directory, Group, JoinRule, Organisation, Policy, PortalGroup, Receiver, Segment, WebApplication};
use crate::spec::{self, Key, Kind, Object};
use crate::state::{IndexKey, Table};
use crate::{State, end_date, words};

/// Completes an object with the restrictions that stay. `before` is the state before the transaction.
pub(super) fn keep(draft: &Draft, before: &State, mut object: Object, rollback: Option<&Rollback>) -> Object {
    // An organisation is renamed by deleting it.
    let state = if matches!(object, Object::Organisation(_)) { before } else { &*draft.state };
    let key = object.key();
    let deleted = || Some(policy_until(rollback.filter(|_| key.kind == Kind::Policy)?.last_policy_date(&key.name)?));
    if !draft.loosens
        && let Some(stored) = state.restrictions_of(&key).or_else(deleted)
    {
        object.keep_restrictions(&stored, rollback.is_some());
    }
    object.drop_loosening_words();
    object
}

/// Turns the deletion of an organisation that has restrictions into a change that keeps only those.
pub(super) fn spare_organisation(draft: &mut Draft, change: &Apply, deletes: &mut Vec<Key>) -> Result<(), Rejected> {
    let is_replaced = change.puts.iter().any(|put| matches!(put.object, Some(Object::Organisation(_))));
    let Some(old) = draft.state.rows::<Organisation>().next().filter(|_| !draft.loosens && !is_replaced) else {
        return Ok(());
    };
    let is_it =
        |key: &Key| key.kind == Kind::Organisation && IndexKey::name(&key.name) == IndexKey::name(&old.spec.name);
    let Some(at) = deletes.iter().position(is_it) else { return Ok(()) };
    let mut bare = Object::Organisation(spec::Organisation { name: old.spec.name.clone(), ..Default::default() });
    let kept = bare.keep_restrictions(&Object::Organisation(old.spec), false);
    if let (Object::Organisation(bare), [_, ..]) = (bare, &kept[..]) {
        deletes.remove(at);
        organisation::put(draft, &bare)?;
    }
    Ok(())
}

/// After all changes: the members whom a denied group's list has left out stay denied, unless the transaction loosens.
pub(super) fn keep_denied_members(draft: &mut Draft, change: &Apply, before: &State) {
    // A form or command names the member whom it removes.
    if draft.picks_living {
        return;
    }
    if draft.loosens {
        for put in &change.puts {
            if let Some(Object::Group(list)) = &put.object
                && let Some(list) = draft.state.listed_group(&list.name)
            {
                let position = draft.state.position();
                former_members::remove_all(draft, list.id());
                if draft.state.position() != position {
                    // Previews and revisions show changed objects.
                    crate::decide::people::user_list::store(draft, &list);
                }
            }
        }
        return;
    }
    for list in draft.state.snapshot_of(Table::Group).rows_not_in::<Group>(&before.snapshot_of(Table::Group)) {
        if before.group_head(list.id()).is_some() && draft.state.denying(list.id()).is_some() {
            let listed = BTreeSet::from_iter(list.users.iter().filter_map(|user| user.id));
            let left = Vec::from_iter(members(before, list.id()).filter(|user| !listed.contains(user)));
            former_members::hold(draft, list.id(), left);
        }
    }
}

impl State {
    /// A warning for each object that has kept a restriction, given the state after a transaction.
    pub fn kept_restrictions(&self, change: &Apply) -> Vec<String> {
        let deletes_organisation = change.deletes.iter().any(|delete| delete.kind() == Kind::Organisation);
        let remains = self.rows::<Organisation>().next().filter(|_| deletes_organisation);
        let bare =
            remains.map(|row| Object::Organisation(spec::Organisation { name: row.spec.name, ..Default::default() }));
        let warning = |mut object: Object| {
            let Key { kind, name } = object.key();
            let kept = match &object {
                Object::Group(list) => {
                    let dates = self.member_end_dates(&self.listed_group(&name)?);
                    let omits = |user: &String| dates.contains_key(user) && !list.expires.contains_key(user);
                    Vec::from_iter(list.users.iter().any(omits).then_some("expires"))
                }
                _ => object.keep_restrictions(&self.restrictions_of(&object.key())?, change.restores.is_some()),
            };
            let fields = Vec::from_iter(kept.iter().map(|field| format!("`{field}`")));
            (!kept.is_empty()).then(|| {
                format!(
                    "{kind:?} `{name}` keeps its stricter {}: write the looser value, or add `--loosen`",
                    words::some_of(&fields)
                )
            })
        };
        change.puts.iter().filter_map(|put| put.object.clone()).chain(bare).filter_map(warning).collect()
    }

    /// A stored object, with at least its fields that restrict.
    fn restrictions_of(&self, key: &Key) -> Option<Object> {
        let name = IndexKey::name(&key.name);
        Some(match key.kind {
            Kind::Organisation => Object::Organisation(self.rows::<Organisation>().next()?.spec),
            Kind::Directory => Object::Directory(self.find::<Directory>(name)?.login?),
            Kind::PortalGroup => Object::PortalGroup(self.find::<PortalGroup>(name)?.spec),
            Kind::WebApplication => Object::WebApplication(Box::new(self.find::<WebApplication>(name)?.spec)),
            Kind::JoinRule => Object::JoinRule(Box::new(self.find::<JoinRule>(name)?.spec)),
            Kind::Receiver => Object::Receiver(self.find::<Receiver>(name)?.spec().into()),
            Kind::Segment => {
                let row = self.find::<Segment>(name)?;
                ((row.idle_ms, row.absolute_ms) != (0, 0) || !row.regions.is_empty() || row.hide_destinations)
                    .then_some(())?;
                Object::Segment(row.spec(self))
            }
            Kind::Policy => policy_until(self.find::<Policy>(name)?.expires_ms),
            Kind::Region => {
                let audit_boundary = self.find::<crate::rows::Region>(name)?.audit_boundary;
                Object::Region(spec::Region { audit_boundary, ..spec::Region::default() })
            }
            Kind::Zone
            | Kind::ConnectorGroup
            | Kind::SegmentGroup
            | Kind::Posture
            | Kind::Group
            | Kind::Site
            | Kind::Workload
            | Kind::Software
            | Kind::Channel
            | Kind::Delegation => return None,
        })
    }
}

fn policy_until(expires_ms: u64) -> Object {
    Object::Policy(spec::Policy { expires: end_date::text(expires_ms), ..spec::Policy::default() })
}
