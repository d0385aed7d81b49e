//! Secrets, and the cluster keys under which they are sealed.
//!
//! Sealed values are opaque here: brokers seal and open them, and the log records which broker has which key.

use crate::command::{AddSecretKey, Rejected, RejectedCode, Reseal, SealedField, ShareSecretKey};
use crate::decide::{Draft, check_name, invalid, not_found};
use crate::event::{Event, SecretKeyGone};
use crate::id::Id;
use crate::limits::{KEY_SHARE_BYTES_MAX, SECRET_BYTES_MAX, SECRET_FIELDS_MAX};
use crate::permission::Permission;
use crate::rows::{Broker, KeyShare, Secret, SecretKey, SecretScope};
use crate::state::{IndexKey, State, Table};

/// Bytes of an X25519 public key.
const SEALING_KEY_BYTES: usize = 32;

/// Changes the public key under which others seal data for the proposer, which can no longer open what they sealed
/// before.
pub(crate) fn put_sealing_key(draft: &mut Draft, public_key: &[u8]) -> Result<(), Rejected> {
    draft.need_broker()?;
    if public_key.len() != SEALING_KEY_BYTES {
        return Err(invalid(format!("a sealing key must have {SEALING_KEY_BYTES} bytes")));
    }
    let node = draft.proposer;
    let broker = draft.state.row::<Broker>(&node.to_be_bytes()).ok_or_else(|| not_found("broker", node))?;
    if broker.sealing_key != public_key {
        draft.emit(Event::BrokerPut(Broker { sealing_key: public_key.to_vec(), ..broker }));
        withdraw(draft, node);
    }
    Ok(())
}

/// Removes the key shares of a broker that was removed or has a new sealing key.
pub(crate) fn withdraw(draft: &mut Draft, node: u64) {
    let keys: Vec<SecretKey> = draft.state.rows::<SecretKey>().filter(|key| key.share(node).is_some()).collect();
    for mut key in keys {
        key.shares.retain(|share| share.node != node);
        draft.emit(Event::SecretKeyPut(key));
    }
}

/// Any broker can add the first key of a scope, or the next one if no broker has the newest. Otherwise only an owner
/// can.
pub(crate) fn add_key(draft: &mut Draft, add: &AddSecretKey) -> Result<(), Rejected> {
    let newest = draft.state.newest_key(add.scope);
    let is_lost = newest.as_ref().is_none_or(|key| key.shares.is_empty());
    if !is_lost || draft.need_broker().is_err() {
        draft.need(Permission::Own)?;
    }
    if add.number != newest.map_or(1, |key| key.number + 1) {
        return Err(Rejected::new(RejectedCode::Conflict, "another key was created in the meantime"));
    }
    let mut key = SecretKey { scope: add.scope, number: add.number, made_ms: draft.now_ms(), shares: Vec::new() };
    add_shares(draft, &mut key, &add.shares)?;
    if key.share(draft.proposer).is_none() {
        return Err(invalid("the broker that creates a key must have a share of it"));
    }
    draft.emit(Event::SecretKeyPut(key));
    crate::decide::machines::phone::discard_lost_keys(draft);
    forget_unused(draft, add.scope);
    Ok(())
}

/// Gives the proposer shares for its new sealing key, and adds the next key of every scope.
pub(crate) fn replace_all(draft: &mut Draft, keys: &[AddSecretKey]) -> Result<(), Rejected> {
    let (own, made_ms) = (draft.proposer, draft.now_ms());
    let scopes = SecretScope::ALL.map(|scope| scope as i32);
    let next = scopes.map(|scope| (scope, draft.state.newest_key(scope).map_or(1, |key| key.number + 1)));
    withdraw(draft, own);
    for &AddSecretKey { scope, number, ref shares } in keys {
        let new = next.contains(&(scope, number)).then(|| SecretKey { scope, number, made_ms, shares: Vec::new() });
        let Some(mut key) = new.or_else(|| draft.state.secret_key(scope, number)) else { continue };
        add_shares(draft, &mut key, shares)?;
        draft.emit(Event::SecretKeyPut(key));
    }
    for (scope, number) in next {
        if draft.state.secret_key(scope, number).is_none_or(|key| key.share(own).is_none()) {
            return Err(Rejected::new(RejectedCode::Conflict, "another key was created in the meantime"));
        }
        forget_unused(draft, scope);
    }
    Ok(())
}

pub(crate) fn share_key(draft: &mut Draft, share: &ShareSecretKey) -> Result<(), Rejected> {
    draft.need_broker()?;
    let key = draft.state.row::<SecretKey>(&SecretKey::key_of(share.scope, share.number));
    let mut key =
        key.filter(|key| key.share(draft.proposer).is_some()).ok_or_else(|| not_found("key", share.number))?;
    let before = key.shares.len();
    add_shares(draft, &mut key, &share.shares)?;
    if key.shares.len() > before {
        draft.emit(Event::SecretKeyPut(key));
    }
    Ok(())
}

/// Adds the shares of brokers that may have the key and lack it. A share for an outdated sealing key is skipped: the
/// broker gets another one.
fn add_shares(draft: &Draft, key: &mut SecretKey, shares: &[KeyShare]) -> Result<(), Rejected> {
    let scope = SecretScope::try_from(key.scope).map_err(|_| invalid("unknown key scope"))?;
    for share in shares {
        if share.sealed.len() > KEY_SHARE_BYTES_MAX {
            return Err(invalid(format!("a key share must have at most {KEY_SHARE_BYTES_MAX} bytes")));
        }
        let broker = draft.state.row::<Broker>(&share.node.to_be_bytes());
        let fits = |broker: &Broker| {
            scope.admits(broker) && !share.sealing_key.is_empty() && broker.sealing_key == share.sealing_key
        };
        if broker.as_ref().is_some_and(fits) && key.share(share.node).is_none() {
            key.shares.push(share.clone());
        }
    }
    key.shares.sort_by_key(|share| share.node);
    Ok(())
}

/// Stores the secret fields of the object that was put last.
pub(crate) fn put_fields(draft: &mut Draft, table: Table, fields: &[SealedField]) -> Result<(), Rejected> {
    let Some(object) = draft.ids.last().copied().filter(|_| !fields.is_empty()) else { return Ok(()) };
    for SealedField { field, value } in fields {
        check_name(field)?;
        if value.bytes.len() > SECRET_BYTES_MAX {
            return Err(Rejected::new(
                RejectedCode::Limit,
                format!("`{field}` is longer than {SECRET_BYTES_MAX} bytes"),
            ));
        }
        // A value sealed under an older key would be lost when that key is deleted.
        if draft.state.newest_key(value.scope).is_none_or(|key| key.number != value.key) {
            return Err(Rejected::new(
                RejectedCode::Conflict,
                "the cluster key was replaced in the meantime: try again",
            ));
        }
        let secret = Secret { table: table as u32, object, field: field.clone(), value: value.clone() };
        draft.emit(Event::SecretPut(secret));
    }
    if draft.state.rows_under::<Secret>(&Secret::keys_of(table as u32, object)).count() > SECRET_FIELDS_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("an object can have at most {SECRET_FIELDS_MAX} secret fields"),
        ));
    }
    Ok(())
}

/// Replaces secrets with the same ones sealed under the newest key; any that changed in the meantime stay as they are.
pub(crate) fn reseal(draft: &mut Draft, secrets: &[Reseal]) -> Result<(), Rejected> {
    draft.need_broker()?;
    let mut scopes = Vec::new();
    for Reseal { secret, was } in secrets {
        let Secret { table, object, field, value } = secret;
        let is = draft.state.row::<Secret>(&Secret::key_of(*table, *object, field));
        let newest = draft.state.newest_key(value.scope);
        let is_newest = newest.is_some_and(|key| key.number == value.key && key.share(draft.proposer).is_some());
        if is_newest && value.bytes.len() <= SECRET_BYTES_MAX && is.is_some_and(|is| is.value == *was) {
            draft.emit(Event::SecretPut(secret.clone()));
            scopes.push(value.scope);
        }
    }
    scopes.sort_unstable();
    scopes.dedup();
    for scope in scopes {
        forget_unused(draft, scope);
    }
    Ok(())
}

/// Deletes older keys that no longer seal anything.
fn forget_unused(draft: &mut Draft, scope: i32) {
    let Some(newest) = draft.state.newest_key(scope) else { return };
    let used = |number: u32| draft.state.rows::<Secret>().any(|s| (s.value.scope, s.value.key) == (scope, number));
    let older = draft.state.rows::<SecretKey>().filter(|key| key.scope == scope && key.number < newest.number);
    let unused: Vec<u32> = older.map(|key| key.number).filter(|number| !used(*number)).collect();
    for number in unused {
        draft.emit(Event::SecretKeyGone(SecretKeyGone { scope, number }));
    }
}

/// The broker that has a public sealing key.
pub(crate) fn node_with(state: &State, sealing_key: &[u8]) -> Option<u64> {
    let has_it = |broker: &Broker| !sealing_key.is_empty() && broker.sealing_key == sealing_key;
    state.rows::<Broker>().find(has_it).map(|broker| broker.node)
}

/// The only broker of a new epoch keeps what was sealed for `earlier`, whose sealing key it has; all other shares are
/// dropped.
pub(crate) fn inherit(draft: &mut Draft, node: u64, sealing_key: &[u8], earlier: Option<u64>) {
    if let Some(broker) = draft.state.row::<Broker>(&node.to_be_bytes()).filter(|_| earlier.is_some()) {
        draft.emit(Event::BrokerPut(Broker { sealing_key: sealing_key.to_vec(), ..broker }));
    }
    for mut key in draft.state.rows::<SecretKey>().collect::<Vec<_>>() {
        key.shares.retain(|share| Some(share.node) == earlier);
        key.shares.iter_mut().for_each(|share| share.node = node);
        draft.emit(Event::SecretKeyPut(key));
    }
}

/// The last broker with a key that is in use cannot be removed until another broker has the key.
pub(crate) fn check_not_last(draft: &Draft, node: u64) -> Result<(), Rejected> {
    let is_last = |key: &SecretKey| key.share(node).is_some() && key.shares.len() == 1;
    let is_used = |key: &SecretKey| {
        draft.state.rows::<Secret>().any(|secret| (secret.value.scope, secret.value.key) == (key.scope, key.number))
    };
    if draft.state.rows::<SecretKey>().any(|key| is_last(&key) && is_used(&key)) {
        let message = "this broker is the only one with the key to some secrets: try again in a few seconds. If it is \
                       lost, remove it with `selvedge revoke` and enter those secrets again";
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    Ok(())
}

impl State {
    /// A cluster key.
    pub fn secret_key(&self, scope: i32, number: u32) -> Option<SecretKey> {
        self.row(&SecretKey::key_of(scope, number))
    }

    /// The newest key of a scope, under which new secrets are sealed.
    pub fn newest_key(&self, scope: i32) -> Option<SecretKey> {
        self.rows::<SecretKey>().filter(|key| key.scope == scope).max_by_key(|key| key.number)
    }

    /// Kind and name of the object that a secret belongs to; the name is in lower case.
    pub fn owner_of(&self, secret: &Secret) -> Option<(String, String)> {
        let table = u8::try_from(secret.table).ok().and_then(Table::from_number)?;
        let row = self.stored(table, &secret.object.key())?;
        let name = table.index_of(row).ok()?.into_iter().find_map(|key| match key {
            IndexKey::Name(_, name) => Some(name),
            _ => None,
        });
        Some((table.name(), name?))
    }

    /// The secret value of an object's field.
    pub fn secret(&self, table: Table, object: Id, field: &str) -> Option<Secret> {
        self.row(&Secret::key_of(table as u32, object, field))
    }
}
