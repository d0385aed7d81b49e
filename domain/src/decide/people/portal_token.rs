//! Creates and revokes the tokens with which programs use web applications.
//!
//! **Invariant:** only a user's own login at a portal of the application's group makes a token for that user.

use super::maker;
use crate::command::{CreatePortalToken, Rejected, RejectedCode, RevokePortalToken};
use crate::decide::machines::{enrol, site};
use crate::decide::register;
use crate::decide::{Draft, check_name, check_sha256, forbidden, invalid, not_found};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::limits::PORTAL_TOKENS_MAX;
use crate::permission::Permission;
use crate::rows::{HolderKind, Login, PortalToken, User, WebApplication, Workload};
use crate::state::{IndexKey, Shared, Table};

pub(crate) fn create(draft: &mut Draft, create: &CreatePortalToken) -> Result<(), Rejected> {
    let user = create.login.map(|login| user_at_portal(draft, login)).transpose()?;
    if user.is_none() {
        draft.need(Permission::Enrol)?;
    }
    check_name(&create.name)?;
    check_sha256(&create.secret_sha256)?;
    let application = draft.state.find::<WebApplication>(IndexKey::name(&create.application));
    let application = application.ok_or_else(|| not_found("web application", &create.application))?;
    let life_s = life_s(&application, create.life_s)?;
    let (owner, generation) = match &user {
        Some((user, group)) if *group == application.group => (user.id(), user.generation),
        Some(_) => return Err(forbidden()),
        None => workload(draft, &create.workload)?,
    };
    let others = draft.state.portal_tokens_of(owner, draft.now_ms());
    // A portal repeats a request that got no answer.
    if let Some(same) = others.iter().find(|other| other.secret_sha256 == create.secret_sha256) {
        draft.ids.push(same.id());
        return Ok(());
    }
    if others.len() >= PORTAL_TOKENS_MAX {
        let message = format!("a user or workload can have at most {PORTAL_TOKENS_MAX} tokens: revoke one first");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    forget_oldest_ended(draft, owner);
    let id = draft.next_id();
    draft.emit(Event::PortalTokenPut(PortalToken {
        id: Some(id),
        name: create.name.clone(),
        secret_sha256: create.secret_sha256.clone(),
        application: application.id(),
        owner,
        is_for_workload: user.is_none(),
        generation,
        created_ms: draft.now_ms(),
        expires_ms: draft.now_ms() + life_s * 1_000,
        maker: maker::actor(draft),
        revoked: false,
    }));
    draft.ids.push(id);
    Ok(())
}

/// Bounds the rows that are kept for an owner who creates and revokes tokens in a loop.
fn forget_oldest_ended(draft: &mut Draft, owner: Id) {
    let mut ended: Vec<PortalToken> = draft.state.sharing(&Shared::Owner(owner));
    ended.retain(|token| token.has_ended(draft.state, draft.now_ms()));
    for token in ended.iter().rev().skip(PORTAL_TOKENS_MAX) {
        draft.delete_quiet(Table::PortalToken, token.id().key().to_vec());
    }
}

fn life_s(application: &WebApplication, wanted_s: u64) -> Result<u64, Rejected> {
    let name = &application.spec.name;
    match (u64::from(application.spec.token_life_s), wanted_s) {
        (0, _) => Err(invalid(format!("web application `{name}` accepts no tokens: set its `token_life_s`"))),
        (max_s, 0) => Ok(max_s),
        (max_s, _) if wanted_s <= max_s => Ok(wanted_s),
        (max_s, _) => Err(invalid(format!("tokens for `{name}` can last at most {max_s} s, its `token_life_s`"))),
    }
}

/// The user of a valid login at a portal, and the portal's group.
fn user_at_portal(draft: &Draft, login: Id) -> Result<(User, Id), Rejected> {
    draft.need_broker()?;
    let login = draft.state.by_id::<Login>(login).ok_or_else(forbidden)?;
    let (user, browser) = draft.state.user_in(&login).zip(login.browser).ok_or_else(forbidden)?;
    enrol::not_held(draft, user.id(), user.vouched_epoch)?;
    Ok((user, browser.group))
}

/// ID and generation of a workload, which is created if it does not exist.
fn workload(draft: &mut Draft, name: &str) -> Result<(Id, u64), Rejected> {
    check_name(name)?;
    match draft.state.find::<Workload>(IndexKey::name(name)) {
        Some(row) if row.revoked => {
            Err(Rejected::new(RejectedCode::Conflict, format!("the workload `{name}` was revoked")))
        }
        Some(row) => enrol::not_held(draft, row.id(), row.vouched_epoch).map(|()| (row.id(), row.generation)),
        None => {
            let id = site::create_workload(draft, name);
            register::arrive(draft, HolderKind::Workload, id, None);
            Ok((id, 1))
        }
    }
}

pub(crate) fn revoke(draft: &mut Draft, revoke: &RevokePortalToken) -> Result<(), Rejected> {
    let user = revoke.login.map(|login| user_at_portal(draft, login)).transpose()?;
    if user.is_none() {
        draft.need(Permission::Enrol)?;
    }
    let token = draft.state.by_id::<PortalToken>(revoke.id).filter(|token| !token.revoked);
    let token = token.filter(|token| user.is_none_or(|(user, _)| user.id() == token.owner));
    end(draft, &token.ok_or_else(|| not_found("token", revoke.id))?);
    Ok(())
}

/// Cuts the tokens of an application to a new longest life, for good: raising it again brings none back. The new revision
/// of the configuration has every session judged again.
pub(crate) fn shorten(draft: &mut Draft, application: Id, life_s: u32) {
    let end_ms = |token: &PortalToken| token.created_ms + u64::from(life_s) * 1_000;
    let is_longer = |token: &PortalToken| end_ms(token) < token.expires_ms;
    for token in draft.state.sharing(&Shared::Named(application)).into_iter().filter(is_longer) {
        let expires_ms = if life_s == 0 { 0 } else { end_ms(&token) };
        draft.put_quiet(&PortalToken { expires_ms, ..token });
    }
}

/// Deletes a token. The event's name says whose sessions are judged again.
pub(crate) fn end(draft: &mut Draft, token: &PortalToken) {
    let name = token.principal().to_string();
    draft.emit(Event::Deleted(Deleted { table: Table::PortalToken as u32, id: token.id, name }));
    draft.put_quiet(&PortalToken { revoked: true, ..token.clone() });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, ApplyPut, Body, RevokeMade};
    use crate::testing::{Replica, apply};

    fn configure(replica: &mut Replica, life_s: u32) {
        let text = format!(
            "{{kind: Region, name: eu, latitude: 1, longitude: 1}}\n---\n{{kind: ConnectorGroup, name: eu, region: eu}}\n---\n\
             {{kind: Segment, name: git, hosts: [git.internal], tcp: [80], connector_groups: [eu]}}\n---\n\
             {{kind: PortalGroup, name: all, hostname: apps.example.com}}\n---\n\
             {{kind: WebApplication, name: git, hostname: git.example.com, portal_group: all, segment: git, token_life_s: {life_s}}}"
        );
        let objects = crate::document::parse("f", &text, &|_, _| Err(String::new())).unwrap();
        replica
            .done(replica.owner(), apply(objects.into_iter().map(|(_, object)| ApplyPut::new(object, None)).collect()));
    }

    fn create(number: u8) -> Body {
        let (application, workload, name) = ("git".into(), "ci".into(), "deploy".into());
        Body::CreatePortalToken(CreatePortalToken {
            application,
            workload,
            name,
            secret_sha256: vec![number; 32],
            ..Default::default()
        })
    }

    fn valid(replica: &Replica) -> usize {
        replica
            .state
            .rows::<PortalToken>()
            .filter(|token| token.valid_until_ms(&replica.state) > replica.now_ms)
            .count()
    }

    #[test]
    fn tokens_are_limited_need_an_administrator_and_end_with_their_maker() {
        let mut replica = Replica::new();
        configure(&mut replica, 3_600);
        assert_eq!(replica.refused(Actor::BROKER, create(0)), RejectedCode::Forbidden);
        (0..PORTAL_TOKENS_MAX as u8).for_each(|number| drop(replica.done(replica.owner(), create(number))));
        assert_eq!(replica.refused(replica.owner(), create(99)), RejectedCode::Limit);
        assert_eq!(valid(&replica), PORTAL_TOKENS_MAX);
        let maker = replica.owner().id.unwrap();
        replica.done(replica.owner(), Body::RevokeMade(RevokeMade { maker }));
        assert_eq!(valid(&replica), 0);
    }

    #[test]
    fn a_token_that_a_lower_life_has_ended_never_comes_back() {
        for lower_s in [0, 60] {
            let mut replica = Replica::new();
            configure(&mut replica, 3_600);
            replica.done(replica.owner(), create(1));
            replica.now_ms += 61_000;
            assert_eq!(valid(&replica), 1);
            configure(&mut replica, lower_s);
            configure(&mut replica, 3_600);
            assert_eq!(valid(&replica), 0);
            assert!(
                replica
                    .state
                    .over(replica.now_ms + 90 * 86_400_000)
                    .iter()
                    .any(|row| row.table == Table::PortalToken as u32)
            );
        }
    }
}
