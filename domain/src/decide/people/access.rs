//! Tokens, directories and revocation.

use super::{directory, maker};
use crate::command::{CreateToken, MoveConnector, PutDirectory, Rejected, RejectedCode, Revoke, Subject};
use crate::credential::CredentialKind;
use crate::decide::cluster::secret;
use crate::decide::machines::posture;
use crate::decide::{Draft, check_name, check_secret, invalid, not_found};
use crate::enrolled::Enrolled;
use crate::event::Event;
use crate::id::Id;
use crate::permission::Permission;
use crate::rows::{AdminRole, Broker, Connector, ConnectorGroup, Device, Directory, Portal, Token};
use crate::state::{IndexKey, Table};

pub(crate) fn create_token(draft: &mut Draft, create: &CreateToken) -> Result<(), Rejected> {
    let CreateToken { name, role, secret_sha256, life_ms, sources } = create;
    draft.need(Permission::Own)?;
    check_name(name)?;
    #[cfg(feature = "next")]
    let name = &if draft.state.version() >= 7 { name.to_ascii_lowercase() } else { name.to_owned() };
    let role = AdminRole::try_from(*role).ok().filter(|role| AdminRole::ALL.contains(role));
    let role = role.ok_or_else(|| invalid("unknown role"))?;
    if draft.state.find::<Token>(IndexKey::name(name)).is_some() {
        return Err(Rejected::new(RejectedCode::Conflict, format!("token `{name}` already exists")));
    }
    check_secret(draft.state, secret_sha256, None)?;
    if !sources.is_empty() && role != AdminRole::Reporter {
        return Err(invalid("only a token with the role `reporter` can have sources"));
    }
    posture::check_sources(sources)?;
    let id = draft.next_id();
    draft.emit(Event::TokenPut(Token {
        id: Some(id),
        name: name.to_owned(),
        secret_sha256: secret_sha256.clone(),
        role: role as i32,
        generation: 1,
        revoked: false,
        expires_ms: if *life_ms == 0 { 0 } else { draft.now_ms().saturating_add(*life_ms) },
        maker: maker::actor(draft),
        sources: sources.iter().map(|source| source.to_ascii_lowercase()).collect(),
        used_sources: Vec::new(),
    }));
    draft.ids.push(id);
    Ok(())
}

#[cfg(feature = "next")]
pub(crate) fn rename_token(draft: &mut Draft, id: Id, name: &str) -> Result<(), Rejected> {
    draft.need(Permission::Own)?;
    check_name(name)?;
    let token = draft.state.by_id::<Token>(id).ok_or_else(|| not_found("token", id))?;
    if draft.state.find::<Token>(IndexKey::name(name)).is_some_and(|other| other.id() != id) {
        return Err(Rejected::new(RejectedCode::Conflict, format!("token `{name}` already exists")));
    }
    draft.emit(Event::TokenPut(Token { name: name.to_owned(), ..token }));
    Ok(())
}

pub(crate) fn revoke_token(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    draft.need(Permission::Own)?;
    let mut token = draft.state.by_id::<Token>(id).ok_or_else(|| not_found("token", id))?;
    let is_other_owner = |other: &Token| {
        let has_expired = other.expires_ms != 0 && other.expires_ms <= draft.now_ms();
        other.role() == AdminRole::Owner && !other.revoked && !has_expired && other.id() != id
    };
    let is_last = || !draft.state.rows::<Token>().any(|other| is_other_owner(&other));
    if token.role() == AdminRole::Owner && !token.revoked && is_last() {
        return Err(Rejected::new(RejectedCode::Conflict, "the last owner cannot be revoked"));
    }
    token.revoked = true;
    token.generation += 1;
    draft.emit(Event::TokenPut(token));
    Ok(())
}

pub(crate) fn put_directory(draft: &mut Draft, put: &PutDirectory) -> Result<(), Rejected> {
    let PutDirectory { name, token_sha256 } = put;
    draft.need(Permission::Manage)?;
    check_name(name)?;
    if name.contains('/') {
        return Err(invalid("a directory name must not contain `/`"));
    }
    let old = draft.state.find::<Directory>(IndexKey::name(name));
    if old.as_ref().is_some_and(Directory::is_github) {
        return Err(invalid(format!("directory `{name}` gets its users from GitHub, so it cannot have a SCIM token")));
    }
    check_secret(draft.state, token_sha256, old.as_ref().map(Directory::id))?;
    let id = old.as_ref().map_or(draft.next_id(), Directory::id);
    directory::need_owner_if_it_has_roles(draft, id, || format!("creating a SCIM token for directory `{name}`"))?;
    draft.emit(Event::DirectoryPut(Directory {
        id: Some(id),
        name: name.to_owned(),
        token_sha256: token_sha256.clone(),
        token_maker: maker::actor(draft),
        ..old.unwrap_or_default().without_token()
    }));
    draft.ids.push(id);
    Ok(())
}

pub(crate) fn revoke(draft: &mut Draft, revoke: &Revoke) -> Result<(), Rejected> {
    let subject = revoke.subject.ok_or_else(|| invalid("the subject is missing"))?;
    draft.need(Permission::Manage)?;
    if matches!(subject, Subject::Broker(_)) {
        draft.need(Permission::Own)?;
    }
    let device = if let Subject::Device(id) = subject { draft.state.by_id::<Device>(id) } else { None };
    void(draft, subject)?;
    let kinds = [CredentialKind::Login, CredentialKind::PortalToken];
    let Some(device) = device.filter(|device| !device.revoked) else { return Ok(()) };
    super::sign_out::device_lost(draft, &device, &kinds, draft.actor.id)
}

pub(crate) fn move_connector(draft: &mut Draft, change: &MoveConnector) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let MoveConnector { connector: id, group } = change;
    let connector = draft.state.by_id::<Connector>(*id).filter(|connector| !connector.revoked);
    let connector = connector.ok_or_else(|| not_found("connector", id))?;
    let group =
        draft.state.find::<ConnectorGroup>(IndexKey::name(group)).ok_or_else(|| not_found("connector group", group))?;
    if connector.group != group.id {
        draft.emit(Event::ConnectorPut(Connector { group: group.id, ..connector }));
    }
    draft.ids.push(*id);
    Ok(())
}

/// Revokes a subject, which voids everything issued to it.
pub(crate) fn void(draft: &mut Draft, subject: Subject) -> Result<(), Rejected> {
    if let Subject::Broker(node) = subject {
        let mut broker = draft.state.row::<Broker>(&node.to_be_bytes()).ok_or_else(|| unknown(subject))?;
        broker.removed = true;
        broker.generation += 1;
        broker.sealing_key.clear();
        draft.emit(Event::BrokerPut(broker));
        secret::withdraw(draft, node);
        return Ok(());
    }
    let old = draft.state.enrolled(subject).ok_or_else(|| unknown(subject))?;
    let portal = draft.state.by_id::<Portal>(old.id).filter(|portal| !portal.revoked);
    update(draft, Enrolled { revoked: true, generation: old.generation + 1, ..old })?;
    if let Some(portal) = portal {
        crate::decide::machines::phone::discard_key(draft, portal.group);
    }
    if let Subject::Agent(id) = subject {
        for table in [Table::Inventory, Table::Enforcement] {
            let is_kept = table == Table::Enforcement
                && crate::decide::machines::retire::lasting_enforcement(draft.state, id).is_some();
            if !is_kept && draft.state.stored(table, &id.key()).is_some() {
                draft.delete_quiet(table, id.key().to_vec());
            }
        }
    }
    Ok(())
}

/// Writes the shared fields of a device, workload or machine.
pub(crate) fn update(draft: &mut Draft, enrolled: Enrolled) -> Result<(), Rejected> {
    let subject = enrolled.subject;
    let event = enrolled.into_event(draft.state).ok_or_else(|| unknown(subject))?;
    draft.emit(event);
    Ok(())
}

pub(crate) fn unknown(subject: Subject) -> Rejected {
    not_found(subject.kind().as_str(), subject.id_text())
}
