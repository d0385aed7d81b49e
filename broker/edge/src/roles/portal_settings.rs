//! What a portal is told, and what it shares with the others of its group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use selvedge_domain::command::{PublishSigningKey, ShareChallenge};
use selvedge_domain::rows::{self, Portal, PortalGroup};
use selvedge_domain::{Body, Id, State, policy, spec};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Challenge, IdentityHeaders, OpenPath, PhoneSettings, PortalSettings, WebApplication};

use super::{branding, phones};
use crate::names::resolve;
use crate::registry::ends::End;
use crate::{Edge, told};

/// Commits a portal's signing key. The portal sends it again if that fails.
pub(crate) async fn publish(edge: Arc<Edge>, portal: Id, key: Vec<u8>) {
    if edge.reports.begin(portal, Instant::now())
        && let Err(error) = edge.ground.propose(Body::PublishSigningKey(PublishSigningKey { portal, key })).await
    {
        tracing::warn!(%portal, %error, "cannot publish the signing key of a portal");
    }
}

/// Commits or withdraws a portal's challenge. The portal sends it again if that fails.
pub(crate) async fn share(edge: Arc<Edge>, end: Arc<End>, Challenge { hostname, digest, life_ms }: Challenge) {
    let Ok(_permit) = end.in_flight.clone().try_acquire_owned() else { return };
    if !resolve::is_within_limit(&edge, &end, None, Instant::now()) {
        return;
    }
    let share = ShareChallenge { portal: end.subject, hostname, digest, life_ms };
    if let Err(error) = edge.ground.propose(Body::ShareChallenge(share)).await {
        tracing::debug!(portal = %end.subject, %error, "cannot share the challenge of a portal");
    }
}

/// What a portal was last sent.
#[derive(PartialEq)]
pub(crate) struct Sent {
    revision: u64,
    signing_keys: Vec<Vec<u8>>,
    challenges: Vec<Challenge>,
    phones: Option<PhoneSettings>,
}

/// Sends a portal its settings, if they have changed.
pub(crate) fn tell(edge: &Edge, end: &End, sent: &mut Option<Sent>) {
    let state = edge.ground.state();
    let group = state.by_id::<Portal>(end.subject).and_then(|portal| state.by_id::<PortalGroup>(portal.group));
    let Some(group) = group else { return };
    let portals = state.portals_of(group.id());
    let challenges = portals.iter().filter_map(|portal| portal.challenge.clone());
    let challenges = challenges.filter(|challenge| challenge.until_ms > edge.ground.now_ms());
    let now = Sent {
        revision: policy::revision(&state),
        signing_keys: portals.iter().map(|portal| portal.signing_key.clone()).filter(|key| !key.is_empty()).collect(),
        challenges: challenges.map(|it| Challenge { hostname: it.hostname, digest: it.digest, life_ms: 0 }).collect(),
        phones: phones::settings(edge, end, &state),
    };
    if sent.as_ref() == Some(&now) {
        return;
    }
    let believed = believed_headers(&state);
    let applications = state.web_applications_of(group.id()).into_iter();
    let applications = applications.filter_map(|application| presented(&state, application, &believed));
    end.send(Out::PortalSettings(PortalSettings {
        position: Some(told::position(state.position())),
        login_url: format!("{}/login/portal?group={}", edge.public_url, group.id()),
        applications: applications.collect(),
        signing_keys: now.signing_keys.clone(),
        challenges: now.challenges.clone(),
        shares_challenges: true,
        hostname: group.spec.hostname,
        port: group.spec.port,
        branding: Some(branding::told(&state)),
        logo: branding::logo_url(&state),
        phones: now.phones.clone(),
    }));
    *sent = Some(now);
}

/// The identity headers that are believed on each port. Any other name or address may lead to the same server.
fn believed_headers(state: &State) -> BTreeMap<u16, BTreeSet<String>> {
    let mut believed = BTreeMap::<_, BTreeSet<_>>::new();
    for application in state.rows::<rows::WebApplication>() {
        if let Some(headers) = &application.spec.identity_headers
            && let Ok(endpoint) = application.endpoint(state)
        {
            let names = headers.names().map(|name| name.to_ascii_lowercase().replace('_', "-"));
            believed.entry(endpoint.port).or_default().extend(names);
        }
    }
    believed
}

fn presented(
    state: &State,
    application: rows::WebApplication,
    believed: &BTreeMap<u16, BTreeSet<String>>,
) -> Option<WebApplication> {
    let (endpoint, spec) = (application.endpoint(state).ok()?, application.spec);
    let open = |spec::OpenPath { path, from, methods }| OpenPath { path, from, methods };
    let headers = |spec::IdentityHeaders { directories, user, email, name, groups, strip_domain, workload_prefix }| {
        IdentityHeaders { directories, user, email, name, groups, strip_domain, workload_prefix }
    };
    Some(WebApplication {
        hostname: spec.hostname,
        host: endpoint.host.to_string(),
        port: endpoint.port.into(),
        tls: spec.tls || endpoint.port == 443 || !spec.certificate_sha256.is_empty(),
        title: if spec.title.is_empty() { spec.name } else { spec.title },
        description: spec.description,
        private_host_header: spec.private_host_header,
        raw_paths: spec.raw_paths,
        keep_alive: spec.keep_alive,
        trusted_origins: spec.trusted_origins,
        certificate_sha256: spec.certificate_sha256.iter().map(hex::decode).collect::<Result<_, _>>().ok()?,
        http2: spec.http2,
        identity_headers: spec.identity_headers.map(headers),
        token_life_s: spec.token_life_s,
        open_paths: spec.open_paths.into_iter().map(open).collect(),
        withheld_headers: believed.get(&endpoint.port).into_iter().flatten().cloned().collect(),
    })
}
