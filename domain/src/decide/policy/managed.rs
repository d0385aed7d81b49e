//! Marks the objects that a repository manages.

use crate::command::{Apply, Rejected};
use crate::decide::{Draft, invalid};
use crate::rows::{Managed, Row as _};
use crate::spec::Key;
use crate::state::Table;

const CHARS_MAX: usize = 200;

pub(crate) fn mark(draft: &mut Draft, change: &Apply, deleted: &[Key]) -> Result<(), Rejected> {
    deleted.iter().for_each(|key| set(draft, key, ""));
    let Some(by) = &change.managed_by else { return Ok(()) };
    if by.chars().count() > CHARS_MAX || by.contains(char::is_control) {
        return Err(invalid(format!("`managed_by` must be one line of at most {CHARS_MAX} characters")));
    }
    let objects = change.puts.iter().filter_map(|put| put.object.as_ref());
    objects.filter(|object| !object.is_published()).for_each(|object| set(draft, &object.key(), by.trim()));
    Ok(())
}

pub(crate) fn set(draft: &mut Draft, object: &Key, by: &str) {
    if draft.state.managed_by(object).unwrap_or_default() == by {
        return;
    }
    let row = Managed::new(object, by);
    if by.is_empty() { draft.delete_quiet(Table::Managed, row.key()) } else { draft.put_quiet(&row) }
}

#[cfg(test)]
mod tests {
    use crate::command::{Apply, Body};
    use crate::spec::{Key, Kind};
    use crate::testing::{Replica, apply, group_objects, segment};

    #[test]
    fn a_mark_lasts_until_it_is_removed_or_its_object_is_deleted() {
        let mut replica = Replica::new();
        let owner = replica.owner();
        replica.done(owner.clone(), apply(group_objects()));
        let key = Key { kind: Kind::Segment, name: "CRM".into() };
        for (port, given, kept) in [
            ("80", None, None),
            ("80", Some("git"), Some("git")),
            ("81", None, Some("git")),
            ("81", Some(""), None),
            ("82", Some("other"), Some("other")),
        ] {
            let Body::Apply(change) = apply(vec![segment("crm", "crm.internal", port)]) else { unreachable!() };
            replica.done(owner.clone(), Body::Apply(Apply { managed_by: given.map(str::to_owned), ..change }));
            assert_eq!(replica.state.managed_by(&key).as_deref(), kept);
        }
        replica.done(owner, Body::Apply(Apply { deletes: vec![key.clone().into()], ..Apply::default() }));
        assert_eq!(replica.state.managed_by(&key), None);
    }
}
