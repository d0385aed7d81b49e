//! Keys that sign users in to servers. Brokers cannot see what servers trust, so an administrator takes each step of a rotation.
//!
//! **Invariant:** if a kind has keys, exactly one of them signs.

use super::secret;
use crate::command::{AddServerKey, Rejected, RejectedCode, SealedField};
use crate::decide::{Draft, check_name, invalid, not_found};
use crate::event::{Deleted, Event};
use crate::rows::{SecretScope, ServerKey};
use crate::spec::ServerKind;
use crate::state::{IndexKey, Table};
use crate::{Id, Permission};

/// The key that signs, and its successor or predecessor.
const KEYS_MAX: usize = 2;
const POINT_BYTES: usize = 65;
const TEXT_BYTES_MAX: usize = 4 << 10;

pub(crate) fn add(draft: &mut Draft, add: &AddServerKey) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let AddServerKey { key, private_key } = add;
    check_name(&key.name)?;
    let is_well_formed = key.kind() != ServerKind::None
        && key.public_key.len() == POINT_BYTES
        && key.certificate.len() + key.issuer_url.len() <= TEXT_BYTES_MAX
        && private_key.scope == SecretScope::Web as i32
        && draft.state.find_id(Table::ServerKey, &IndexKey::name(&key.name)).is_none();
    if !is_well_formed {
        return Err(invalid("malformed key"));
    }
    let count = draft.state.server_keys(key.kind()).count();
    if count >= KEYS_MAX {
        let message = format!("there are {KEYS_MAX} keys for {} already: drop one first", key.kind().name());
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    let id = draft.next_id();
    let row = ServerKey { id: Some(id), created_ms: draft.now_ms(), signs: count == 0, ..key.clone() };
    draft.emit(Event::ServerKeyPut(row));
    draft.ids.push(id);
    let field = SealedField { field: ServerKey::PRIVATE_KEY.to_owned(), value: private_key.clone() };
    secret::put_fields(draft, Table::ServerKey, &[field])
}

pub(crate) fn switch(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    let chosen = find(draft, id)?;
    for key in Vec::from_iter(draft.state.server_keys(chosen.kind())) {
        let signs = key.id == chosen.id;
        if key.signs != signs {
            draft.emit(Event::ServerKeyPut(ServerKey { signs, ..key }));
        }
    }
    Ok(())
}

pub(crate) fn drop_key(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    let key = find(draft, id)?;
    if key.signs && draft.state.server_keys(key.kind()).count() > 1 {
        let message = format!("key `{}` signs credentials: switch to the other one first", key.name);
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    delete(draft, key);
    Ok(())
}

/// Deletes the keys that a stolen broker knows.
pub(crate) fn drop_all(draft: &mut Draft) {
    Vec::from_iter(draft.state.rows::<ServerKey>()).into_iter().for_each(|key| delete(draft, key));
}

fn find(draft: &mut Draft, id: Id) -> Result<ServerKey, Rejected> {
    draft.need(Permission::Manage)?;
    draft.state.by_id(id).ok_or_else(|| not_found("server key", id))
}

fn delete(draft: &mut Draft, key: ServerKey) {
    draft.emit(Event::Deleted(Deleted { table: Table::ServerKey as u32, id: key.id, name: key.name }));
}
