//! Join rules as configuration objects.
//!
//! **Invariant:** an ephemeral identity exists only while its rule admits its last token: the transaction that deletes or
//! narrows a rule ends the identities that no longer match.

use super::{ephemeral, phone, site};
use crate::command::{Rejected, RejectedCode};
use crate::decide::people::maker;
use crate::decide::policy::publish;
use crate::decide::{Draft, check_name, invalid, not_found};
use crate::enrolled::Home;
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::limits::{JOIN_LIFE_S_MAX, JOIN_LIFE_S_MIN, JOIN_RULE_BYTES_MAX};
use crate::name::{Host, is_in_zone};
use crate::permission::Permission;
use crate::rows::{EnrolKind, JoinRule, SegmentGroup};
use crate::spec;
use crate::state::{IndexKey, State, Table};

pub(crate) fn put(draft: &mut Draft, written: &spec::JoinRule) -> Result<(), Rejected> {
    draft.need(Permission::Enrol)?;
    let (kind, name) = check(written).map_err(|why| invalid(format!("join rule `{}`: {why}", written.name)))?;
    let target = match kind.home() {
        Some(home) => home.find(draft.state, name).ok_or_else(|| not_found(home.as_str(), name))?,
        None => check_name(name).map(|()| site::workload_named(draft, name))?,
    };
    let group = |name: &String| {
        let found = draft.state.find::<SegmentGroup>(IndexKey::name(name));
        found.map(|group| group.id()).ok_or_else(|| not_found("application group", name))
    };
    let groups = written.publish.iter().flat_map(|publish| &publish.segment_groups);
    let segment_groups = groups.map(group).collect::<Result<_, _>>()?;
    let old = draft.state.find::<JoinRule>(IndexKey::name(&written.name));
    let id = old.as_ref().map_or(draft.next_id(), JoinRule::id);
    let mut rule =
        JoinRule { id: Some(id), spec: written.clone(), target, segment_groups, ..old.clone().unwrap_or_default() };
    if rule.is_void(draft.state) {
        rule.vouched_epoch = draft.state.position().epoch;
    }
    if old.as_ref() != Some(&rule) {
        rule.maker = maker::actor(draft);
        draft.emit(Event::JoinRulePut(rule.clone()));
        if let Some(old) = old {
            for identity in draft.state.joined_by(id) {
                if old.target != target || !rule.admits(&identity.proof) {
                    ephemeral::end(draft, &identity);
                    phone::discard_key(draft, old.target);
                }
            }
            publish::follow(draft, &old, Some(&rule));
            crate::decide::people::lifetime::shorten_joined(draft, &rule);
        }
    }
    draft.ids.push(id);
    Ok(())
}

fn check(rule: &spec::JoinRule) -> Result<(EnrolKind, &str), String> {
    let target = rule.target().ok_or("set exactly one of `workload`, `connector_group` and `portal_group`")?;
    if rule.issuer.is_empty() || rule.audience.is_empty() || rule.claims.is_empty() {
        return Err("`issuer`, `audience` and `claims` must not be empty".to_owned());
    }
    if prost::Message::encoded_len(rule) > JOIN_RULE_BYTES_MAX {
        return Err(format!("a rule can have at most {JOIN_RULE_BYTES_MAX} bytes"));
    }
    if rule.life_s != 0 && !(JOIN_LIFE_S_MIN..=JOIN_LIFE_S_MAX).contains(&rule.life_s) {
        return Err(format!("`life_s` must be between {JOIN_LIFE_S_MIN} and {JOIN_LIFE_S_MAX}"));
    }
    let Some(spec::Publishing { domain, .. }) = &rule.publish else { return Ok(target) };
    if target.0 != EnrolKind::Connector {
        return Err("`publish` needs `connector_group`".to_owned());
    }
    if !domain.is_ascii() || !matches!(Host::parse(domain), Ok(Host::Name(parsed)) if parsed == *domain) {
        return Err(format!("`{domain}` is not a valid domain"));
    }
    Ok(target)
}

/// Deletes a rule, with everything that has joined or was published by it.
pub(crate) fn delete(draft: &mut Draft, name: &str) -> Result<(), Rejected> {
    let rule = draft.state.find::<JoinRule>(IndexKey::name(name)).ok_or_else(|| not_found("JoinRule", name))?;
    draft.emit(Event::Deleted(Deleted { table: Table::JoinRule as u32, id: rule.id, name: name.to_owned() }));
    for identity in draft.state.joined_by(rule.id()) {
        ephemeral::end(draft, &identity);
    }
    // Portals that have left by now knew the key too.
    phone::discard_key(draft, rule.target);
    publish::follow(draft, &rule, None);
    Ok(())
}

/// After all changes: the groups of every rule exist, and no two rules can publish the same name.
pub(crate) fn check_all(state: &State) -> Result<(), Rejected> {
    let mut domains: Vec<(String, String)> = Vec::new();
    for rule in state.rows::<JoinRule>() {
        let name = &rule.spec.name;
        let is_gone = |home: &Home| home.name(state, rule.target).is_none();
        let lacks_group = rule.segment_groups.iter().any(|id| state.by_id::<SegmentGroup>(*id).is_none());
        if let Some(kind) =
            rule.kind().home().filter(is_gone).map(Home::as_str).or(lacks_group.then_some("application group"))
        {
            let message = format!("join rule `{name}`: its {kind} is being deleted");
            return Err(Rejected::new(RejectedCode::InUse, message));
        }
        let Some(spec::Publishing { domain, .. }) = rule.spec.publish else { continue };
        if let Some((_, other)) = domains.iter().find(|(own, _)| is_in_zone(own, &domain) || is_in_zone(&domain, own)) {
            let message = format!("join rules `{other}` and `{name}` publish under overlapping domains");
            return Err(Rejected::new(RejectedCode::Conflict, message));
        }
        domains.push((domain, rule.spec.name));
    }
    Ok(())
}

/// Rejects deleting the workload of a rule: the next `apply` would create a new one that is not revoked.
pub(crate) fn check_has_no_rule(state: &State, workload: Id, name: &str) -> Result<(), Rejected> {
    let Some(rule) = state.rows::<JoinRule>().find(|rule| rule.target == workload) else { return Ok(()) };
    let message = format!("join rule `{}` names workload `{name}`: delete the rule first", rule.spec.name);
    Err(Rejected::new(RejectedCode::InUse, message))
}
