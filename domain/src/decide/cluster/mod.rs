//! The cluster itself: initialisation, brokers, settings, proposing clients.

pub(super) mod ca;
#[cfg(test)]
mod ca_tests;
pub(super) mod checkpoint;
pub(super) mod epoch;
pub(super) mod forget;
pub(super) mod organisation;
pub(super) mod remember;
#[cfg(test)]
mod remember_tests;
#[cfg(test)]
mod rescue_tests;
#[cfg(test)]
mod restored_tests;
pub(super) mod rewind;
pub(super) mod secret;
pub(super) mod server_key;
pub(super) mod theft;
pub(super) mod web_certificate;

use std::collections::BTreeMap;

use super::people::{leaver, lifetime};
use super::{
    Draft, VERSION, VERSION_MIN, check_name, check_secret, check_sha256, forbidden, forget_all, invalid, not_found,
};
use crate::command::{
    ActorKind, DrainBroker, InitCluster, PutBroker, PutSettings, Rejected, RejectedCode, SetAutopilot, SetLimit,
};
use crate::event::{Event, JournalCompacted, TimeSet};
use crate::limits::{
    CLIENT_IDLE_MS_MAX, CLIENTS_PER_BROKER_MAX, DRAIN_MS_MAX, JOURNAL_KEEP_MS_MIN, LEASE_MS_MAX, LEASE_MS_MIN, Limit,
};
use crate::permission::Permission;
use crate::rows::{AdminRole, Autopilot, Broker, BrokerRole, Client, Cluster, Token};
use crate::state::{IndexKey, Table};

pub(super) fn init(draft: &mut Draft, init: &InitCluster) -> Result<(), Rejected> {
    if draft.state.cluster().is_some() {
        return Err(Rejected::new(RejectedCode::AlreadyInitialised, "the cluster is already initialised"));
    }
    if draft.actor.kind != ActorKind::Bootstrap {
        return Err(forbidden());
    }
    if init.version > VERSION {
        return Err(invalid(format!("the version must be at most {VERSION}")));
    }
    check_lease(init.lease_ms)?;
    check_sha256(&init.owner_sha256)?;
    draft.emit(Event::ClusterPut(Cluster {
        cluster_id: init.cluster_id.clone(),
        trust_domain: init.trust_domain.clone(),
        anchors: init.anchors.clone(),
        version: init.version.max(VERSION_MIN),
        lease_ms: init.lease_ms,
        hold_ms: init.hold_ms,
        policy_revision: 1,
        knock_secret: init.knock_secret.clone(),
        journal_keep_ms: 0,
        held_before_epoch: 0,
        rolled_back_ms: 0,
        version_1_until: None,
        autopilot: None,
        decided_again: None,
        longest_lease_ms: 0,
        limits: BTreeMap::new(),
    }));
    let id = draft.next_id();
    draft.emit(Event::TokenPut(Token {
        id: Some(id),
        name: "owner".to_owned(),
        secret_sha256: init.owner_sha256.clone(),
        role: AdminRole::Owner as i32,
        generation: 1,
        revoked: false,
        expires_ms: 0,
        ..Default::default()
    }));
    draft.ids.push(id);
    Ok(())
}

/// Like the first token, this one has no maker whose departure could limit it.
pub(super) fn recover_owner(draft: &mut Draft, secret_sha256: &[u8]) -> Result<(), Rejected> {
    draft.need_broker()?;
    check_secret(draft.state, secret_sha256, None)?;
    let is_free = |name: &String| draft.state.find::<Token>(IndexKey::name(name)).is_none();
    let name = (1..u32::MAX).map(|number| format!("recovery-{number}")).find(is_free);
    let name = name.ok_or_else(|| invalid("no free name for the owner's token"))?;
    let id = draft.next_id();
    draft.emit(Event::TokenPut(Token {
        id: Some(id),
        name,
        secret_sha256: secret_sha256.to_vec(),
        role: AdminRole::Owner as i32,
        generation: 1,
        ..Default::default()
    }));
    draft.ids.push(id);
    Ok(())
}

pub(super) fn raise_min_version(draft: &mut Draft, version: u32) -> Result<(), Rejected> {
    draft.need(Permission::Own)?;
    super::machines::update::check_no_broker_updating(draft.state)?;
    let cluster = draft.state.cluster().unwrap_or_default();
    if version < cluster.version || version > VERSION {
        return Err(invalid(format!("the version must be between {} and {VERSION}", cluster.version)));
    }
    if version != cluster.version {
        crate::migrate::raise(draft, cluster, version);
        leaver::check_has_owner(draft.state)?;
    }
    Ok(())
}

pub(super) fn register_client(draft: &mut Draft, boot: u64) -> Result<(), Rejected> {
    let now_ms = draft.now_ms();
    let (mut own, others): (Vec<_>, Vec<_>) =
        draft.state.rows::<Client>().partition(|client| client.node == draft.proposer);
    if let Some(same) = own.iter().find(|client| client.boot == boot) {
        draft.ids.push(same.id());
        return Ok(());
    }
    own.sort_by_key(|client| client.used_ms);
    let excess = (own.len() + 1).saturating_sub(CLIENTS_PER_BROKER_MAX);
    let is_idle = |client: &Client| client.used_ms + CLIENT_IDLE_MS_MAX < now_ms;
    let own = own.into_iter().enumerate().filter(|(older, client)| *older < excess || is_idle(client));
    for client in own.map(|(_, client)| client).chain(others.into_iter().filter(is_idle)) {
        forget_all(draft, client.id());
        draft.delete_quiet(Table::Client, client.id().key().to_vec());
    }
    let id = draft.next_id();
    let node = draft.proposer;
    draft.emit(Event::ClientPut(Client { id: Some(id), node, boot, used_ms: now_ms, acked_below: 1 }));
    draft.ids.push(id);
    Ok(())
}

pub(super) fn put_broker(draft: &mut Draft, put: &PutBroker) -> Result<(), Rejected> {
    check_name(&put.name)?;
    let old = draft.state.row::<Broker>(&put.node.to_be_bytes());
    let first = draft.actor.kind == ActorKind::Bootstrap && draft.state.rows::<Broker>().all(|broker| broker.removed);
    let own = draft.actor.kind == ActorKind::Broker && draft.proposer == put.node && old.is_some();
    if !first && !own {
        draft.need(Permission::Own)?;
    }
    if old.as_ref().is_some_and(|broker| broker.removed) {
        return Err(Rejected::new(RejectedCode::Forbidden, "this broker was removed from the cluster"));
    }
    // Roles are granted when a broker joins; it cannot change them itself later.
    let roles = match &old {
        Some(broker) if own => broker.roles.clone(),
        _ => put.roles.clone(),
    };
    // A broker can register again even if another one has since joined under its name.
    let known = old.as_ref().is_some_and(|broker| !broker.peer.is_empty() && broker.name == put.name);
    let namesake = |other: Broker| !other.removed && other.node != put.node && other.name == put.name;
    if !known && draft.state.rows::<Broker>().any(namesake) {
        return Err(Rejected::new(RejectedCode::Conflict, format!("broker `{}` already exists", put.name)));
    }
    // Addresses of listeners that the broker does not serve are not published.
    let served = |role, address: &String| if roles.contains(&(role as i32)) { address.clone() } else { String::new() };
    let row = Broker {
        node: put.node,
        name: put.name.clone(),
        region: put.region.clone(),
        host: put.host.clone(),
        edge: served(BrokerRole::Edge, &put.edge),
        web: served(BrokerRole::Web, &put.web),
        peer: put.peer.clone(),
        roles,
        generation: old.as_ref().map_or(1, |broker| broker.generation),
        removed: false,
        draining: old.as_ref().is_some_and(|broker| broker.draining),
        drain_until_ms: old.as_ref().map_or(0, |broker| broker.drain_until_ms),
        sealing_key: old.as_ref().map_or_else(Vec::new, |broker| broker.sealing_key.clone()),
        checkpoint_key: old.as_ref().map_or_else(Vec::new, |broker| broker.checkpoint_key.clone()),
        joined_ms: old.as_ref().map_or(draft.now_ms(), |broker| broker.joined_ms),
    };
    if old.as_ref() != Some(&row) {
        draft.emit(Event::BrokerPut(row));
    }
    Ok(())
}

pub(super) fn remove_broker(draft: &mut Draft, node: u64) -> Result<(), Rejected> {
    draft.need(Permission::Own)?;
    let mut broker = draft.state.row::<Broker>(&node.to_be_bytes()).ok_or_else(|| not_found("broker", node))?;
    if !broker.removed {
        secret::check_not_last(draft, node)?;
        broker.removed = true;
        broker.generation += 1;
        broker.sealing_key.clear();
        draft.emit(Event::BrokerPut(broker));
        secret::withdraw(draft, node);
    }
    Ok(())
}

pub(super) fn drain_broker(draft: &mut Draft, drain: &DrainBroker) -> Result<(), Rejected> {
    let (node, within_ms) = (drain.node, drain.draining.then_some(drain.within_ms));
    if !(draft.actor.kind == ActorKind::Broker && draft.proposer == node) {
        draft.need(Permission::Manage)?;
    }
    let mut broker = draft.state.row::<Broker>(&node.to_be_bytes()).ok_or_else(|| not_found("broker", node))?;
    if within_ms.is_some_and(|within_ms| within_ms > DRAIN_MS_MAX) {
        return Err(invalid(format!("a broker can drain for at most {DRAIN_MS_MAX} ms")));
    }
    let draining = within_ms.is_some();
    let drain_until_ms = within_ms.map_or(0, |within_ms| draft.now_ms() + within_ms);
    if (broker.draining, broker.drain_until_ms) != (draining, drain_until_ms) {
        (broker.draining, broker.drain_until_ms) = (draining, drain_until_ms);
        draft.emit(Event::BrokerPut(broker));
    }
    Ok(())
}

pub(super) fn put_settings(draft: &mut Draft, settings: &PutSettings) -> Result<(), Rejected> {
    let PutSettings { lease_ms, hold_ms } = *settings;
    draft.need(Permission::Own)?;
    check_lease(lease_ms)?;
    let mut cluster = draft.state.cluster().unwrap_or_default();
    cluster.longest_lease_ms = cluster.longest_lease_ms().max(lease_ms);
    cluster.lease_ms = lease_ms;
    cluster.hold_ms = hold_ms;
    draft.emit(Event::ClusterPut(cluster));
    Ok(())
}

pub(super) fn keep_journal(draft: &mut Draft, keep_ms: u64) -> Result<(), Rejected> {
    draft.need(Permission::Own)?;
    if keep_ms < JOURNAL_KEEP_MS_MIN {
        return Err(invalid(format!("the event journal must be kept for at least {JOURNAL_KEEP_MS_MIN} ms")));
    }
    let mut cluster = draft.state.cluster().unwrap_or_default();
    if cluster.journal_keep_ms() != keep_ms {
        cluster.journal_keep_ms = keep_ms;
        draft.emit(Event::ClusterPut(cluster));
    }
    Ok(())
}

/// Lowering a limit does not remove existing objects.
pub(super) fn set_limit(draft: &mut Draft, set: &SetLimit) -> Result<(), Rejected> {
    let limit = Limit::try_from(set.limit).map_err(|_| invalid("unknown limit"))?;
    let value = set.value;
    draft.need(Permission::Own)?;
    if value == 0 || value > limit.value_max() {
        return Err(invalid(format!("`{}` must be between 1 and {}", limit.name(), limit.value_max())));
    }
    let mut cluster = draft.state.cluster().unwrap_or_default();
    if cluster.limit(limit) != value {
        cluster.limits.insert(limit as u32, value);
        draft.emit(Event::ClusterPut(cluster));
        if limit == Limit::KeyLifeMs {
            lifetime::shorten_keys(draft);
        }
    }
    Ok(())
}

pub(super) fn set_autopilot(draft: &mut Draft, set: &SetAutopilot) -> Result<(), Rejected> {
    draft.need(Permission::Own)?;
    let brokers = Vec::from_iter(draft.state.rows::<Broker>().filter(|it| !it.removed));
    let SetAutopilot { voters, leader_region } = set.clone();
    let autopilot = match voters {
        0 if draft.state.autopilot().is_none() => return Ok(()),
        0 => Autopilot { placed: brokers.iter().map(|it| it.node).collect(), ..Autopilot::default() },
        3 | 5 | 7 if leader_region.is_empty() || brokers.iter().any(|it| it.region == leader_region) => {
            Autopilot { voters, leader_region, placed: Vec::new() }
        }
        3 | 5 | 7 => return Err(invalid("no broker is in that region: `selvedge broker list` shows their regions")),
        _ => return Err(invalid("the number of voters must be 3, 5 or 7")),
    };
    let mut cluster = draft.state.cluster().unwrap_or_default();
    if cluster.autopilot.replace(autopilot.clone()) != Some(autopilot) {
        draft.emit(Event::ClusterPut(cluster));
    }
    Ok(())
}

pub(super) fn set_time(draft: &mut Draft, time_ms: u64) -> Result<(), Rejected> {
    draft.need(Permission::Own)?;
    let from_ms = draft.now_ms();
    if time_ms <= from_ms {
        return Err(invalid(
            "cluster time can never be set back through the API: run `sudo selvedge cluster rewind-time` on a voter",
        ));
    }
    draft.set_time(time_ms);
    draft.emit(Event::TimeSet(TimeSet { from_ms, to_ms: time_ms }));
    Ok(())
}

pub(super) fn compact_journal(draft: &mut Draft, upto_seq: u64) -> Result<(), Rejected> {
    draft.need_broker()?;
    if upto_seq >= draft.state.position().seq {
        return Err(invalid("the journal must keep at least its last event"));
    }
    if upto_seq > draft.state.meta.journal_compacted {
        draft.compact_journal(upto_seq);
        draft.emit(Event::JournalCompacted(JournalCompacted { upto_seq }));
    }
    Ok(())
}

fn check_lease(lease_ms: u64) -> Result<(), Rejected> {
    if (LEASE_MS_MIN..=LEASE_MS_MAX).contains(&lease_ms) {
        Ok(())
    } else {
        Err(invalid(format!("the lease must be between {LEASE_MS_MIN} and {LEASE_MS_MAX} ms")))
    }
}
