//! What connectors and the log must have before an outage: grants, and the addresses of names.

use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_domain::command::{AssignAddress, GrantOffline};
use selvedge_domain::rows::{Address, Segment};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Body, Id, State, offline};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{OfflineAnswer, OfflineAsk};
use selvedge_proto::jobs;

use crate::registry::ends::End;
use crate::{Edge, told};

const PREPARE_INTERVAL: Duration = Duration::from_secs(1);
/// After the pool has refused an address.
const ADDRESS_RETRY: Duration = Duration::from_secs(60);
/// An address is freed after a month without use.
const ADDRESS_REFRESH_MS: u64 = 7 * 86_400_000;
/// Connectors in one command.
const CONNECTORS_MAX: usize = 100;
/// Addresses in one round, so that they do not hold up the grants.
const ADDRESSES_MAX: usize = 8;

/// Takes a connector's confirmation, and answers with this broker's standing.
pub(crate) fn answer(edge: &Edge, end: &End, ask: &OfflineAsk) {
    let accepted = ask.accepted.iter().take(offline::APPLICATIONS_PER_CONNECTOR_MAX).filter_map(|id| id.parse().ok());
    *end.offline.lock() = Some((Instant::now(), accepted.collect()));
    end.rules.lock().enforced = ask.confirmed.map(|at| Id::new(at.epoch, at.seq));
    let mut answer = OfflineAnswer { request: ask.request, has_lease: edge.ground.lease_open(), ..Default::default() };
    if answer.has_lease {
        let state = edge.ground.state();
        let granted = offline::granted(&state, end.subject, edge.ground.now_ms());
        answer.granted_ms = granted.into_iter().map(|(id, ms)| (id.to_string(), ms)).collect();
        answer.position = Some(told::position(state.position()));
        answer.floor = Some(told::position(edge.offline.floor.lock().at(state.position())));
    } else {
        answer.position = Some(told::position(edge.ground.enforced_position()));
    }
    end.send(Out::OfflineAnswer(answer));
}

/// Keeps the grants of the connectors that are attached here, and the addresses of their applications, from expiring.
pub(crate) async fn prepare(edge: Arc<Edge>) {
    let mut addresses_due = Instant::now();
    loop {
        jobs::pause(PREPARE_INTERVAL).await;
        if !edge.ground.lease_open() || edge.handover().is_none() {
            continue;
        }
        let (grant, addresses) = {
            let (state, now_ms) = (edge.ground.state(), edge.ground.now_ms());
            let applications = offline::applications(&state);
            (due_grants(&edge, &state, &applications, now_ms), due_addresses(&state, &applications, now_ms))
        };
        if let Some(grant) = grant
            && let Err(error) = edge.ground.propose(Body::GrantOffline(grant)).await
        {
            tracing::debug!(error, "cannot renew offline grants; retrying");
        }
        if Instant::now() < addresses_due {
            continue;
        }
        for address in addresses {
            if let Err(error) = edge.ground.propose(Body::AssignAddress(address)).await {
                tracing::info!(error, "cannot reserve an IPv4 address for offline access; retrying");
                addresses_due = Instant::now() + ADDRESS_RETRY;
                break;
            }
        }
    }
}

fn due_grants(edge: &Edge, state: &State, applications: &[Segment], now_ms: u64) -> Option<GrantOffline> {
    let machines = if applications.is_empty() { Vec::new() } else { edge.ends.of_machines() };
    let attached = machines.iter().map(|end| end.subject);
    let connectors = Vec::from_iter(
        attached.filter(|id| offline::is_renewal_due(state, *id, applications, now_ms)).take(CONNECTORS_MAX),
    );
    (!connectors.is_empty() || offline::forgettable(state, now_ms).next().is_some())
        .then_some(GrantOffline { connectors })
}

fn due_addresses(state: &State, applications: &[Segment], now_ms: u64) -> Vec<AssignAddress> {
    let is_due = |name: &&String| {
        let row = || state.find::<Address>(IndexKey::name(name));
        !name.starts_with('*') && row().is_none_or(|it| it.used_ms + ADDRESS_REFRESH_MS <= now_ms)
    };
    let names = applications.iter().flat_map(|it| it.hosts.iter().filter(is_due).map(|name| (name.clone(), it.id())));
    names.take(ADDRESSES_MAX).map(|(name, principal)| AssignAddress { name, principal }).collect()
}
