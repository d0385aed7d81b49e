//! Keeps a group's long lists out of the way of those who read its other fields.

use std::sync::Arc;

use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::{State, Table, decoded};
use crate::Id;
use crate::rows::Group;

/// `users`, and a second list that rows of 0.5.0 have.
const LIST_TAGS: [u32; 2] = [10, 24];
/// `is_kept`, which no earlier version writes. So the order of its rows' fields is ours to choose.
const KEPT_TAG: u32 = 23;

impl State {
    /// A group with empty lists of members. For a group that invitations fill, this takes constant time.
    pub fn group_without_users(&self, id: Id) -> Option<Group> {
        Some(decoded(&without_lists(self.stored(Table::Group, &id.key())?)))
    }
}

/// A stored group without its lists.
pub(crate) fn without_lists(row: &[u8]) -> Vec<u8> {
    let mut others = Vec::new();
    for (tag, field) in fields(row).filter(|(tag, _)| !LIST_TAGS.contains(tag)) {
        others.extend_from_slice(field);
        if tag == KEPT_TAG {
            break;
        }
    }
    others
}

/// Moves the lists of an encoded group to its end, if it is kept.
pub(super) fn lists_last(row: Arc<[u8]>) -> Arc<[u8]> {
    let (lists, others): (Vec<_>, Vec<_>) = fields(&row).partition(|(tag, _)| LIST_TAGS.contains(tag));
    if others.iter().all(|(tag, _)| *tag != KEPT_TAG) {
        return row.clone();
    }
    Vec::from_iter(others.into_iter().chain(lists).map(|(_, field)| field)).concat().into()
}

/// The tag and the bytes of each field.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let start = rest;
        let (tag, kind) = decode_key(&mut rest).ok()?;
        skip_field(kind, tag, &mut rest, DecodeContext::default()).ok()?;
        Some((tag, &start[..start.len() - rest.len()]))
    })
}
