//! Phones, whose WireGuard tunnels end at a portal.
//!
//! **Invariant:** a portal speaks only for the phones of its own group, and has a phone's permissions only while that phone
//! is signed in. Naming a phone gives it nothing that a browser's grant does.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use selvedge_broker_core::phones;
use selvedge_domain::State;
use selvedge_domain::phone::PhoneStatus;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::{Device, Directory, Portal, PortalGroup, Sighting, Transport, User};
use selvedge_proto::control::{Open, PhoneInfo, PhoneSettings, Visit, VisitPurpose};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::Kind;
use selvedge_proto::phone::key_of;

use crate::Edge;
use crate::caller::standing::{self, Caller, Login};
use crate::registry::ends::End;
use crate::session::opens::{self, Denial};
use crate::verdict::judge::Refusal;

/// Minimum interval between records of one phone's refused handshakes. The app retries every few seconds, for ever.
pub(crate) const REFUSAL_RECORD_INTERVAL: Duration = Duration::from_secs(3_600);
/// A nonce is a SHA-256 hash in hexadecimal.
const NONCE_CHARS: usize = 64;

impl Edge {
    /// Whose permissions apply to a DNS query or ping. Portals send those only for phones.
    pub(crate) fn lookup_caller(&self, end: &End, source: &str, grant: &[u8]) -> Option<Caller> {
        if end.kind() == Kind::Web { self.phone_caller(end, source, grant) } else { self.caller(end, source) }
    }

    /// The phone that a portal names. It may be signed out or revoked, so that its attempts are recorded.
    pub(crate) fn phone_caller(&self, end: &End, source: &str, grant: &[u8]) -> Option<Caller> {
        let state = self.ground.state();
        let device = find(&state, end, grant)?;
        let source = source.parse::<IpAddr>().ok()?.to_canonical();
        Some(Caller {
            peer: end.peer.clone(),
            principal: Principal::User(device.user?),
            device: Some(device.id()),
            login: state.phone_login(&device).as_ref().map(Login::in_state),
            source,
            country: self.countries.load().of(source),
            platform: None,
            behind: None,
            visiting: None,
            forwarded: None,
            exit: None,
        })
    }
}

/// Describes a phone that may have a tunnel. That includes a signed-out one, which signs in through it.
pub(super) async fn describe(edge: &Edge, end: &End, visit: &Visit) -> Result<PhoneInfo, SessionCode> {
    let state = edge.ground.state();
    let now_ms = edge.ground.now_ms();
    // That is no reason to end the phone's tunnel: the portal may have a valid stream to another broker.
    standing::check_stream(&state, &end.peer, now_ms).map_err(|_| SessionCode::Busy)?;
    let device = find(&state, end, &visit.grant).ok_or(SessionCode::Refused)?;
    let login = match state.phone_status(&device, now_ms) {
        PhoneStatus::SignedIn => state.phone_login(&device),
        PhoneStatus::SignedOut => None,
        PhoneStatus::Excluded => {
            record_refusal(edge, end, visit, &device).await;
            None
        }
        PhoneStatus::NeedsConfiguration | PhoneStatus::Refused => {
            record_refusal(edge, end, visit, &device).await;
            return Err(SessionCode::Refused);
        }
    };
    let user = device.user.and_then(|id| state.by_id::<User>(id)).ok_or(SessionCode::Refused)?;
    edge.sightings.note(Sighting { device: device.id(), at_ms: now_ms, ..Sighting::default() });
    let nonce = &visit.reason;
    let is_nonce = nonce.len() == NONCE_CHARS && nonce.bytes().all(|byte| byte.is_ascii_hexdigit());
    let proof = if visit.purpose() == VisitPurpose::ProvePhone && is_nonce {
        // Another broker may have the cluster key.
        phones::prove(&edge.secrets, &state, device.id(), nonce, now_ms).map_err(|_| SessionCode::Busy)?
    } else {
        String::new()
    };
    let indexes = edge.decider.indexes(&state);
    Ok(PhoneInfo {
        device: device.id().to_string(),
        missing_networks: if login.is_some() {
            state.phone_missing_networks(&indexes.policies, &device)
        } else {
            Vec::new()
        },
        expires_ms: login.map_or(0, |login| login.expires_ms),
        name: device.name,
        user_name: user.user_name,
        proof,
    })
}

/// Records a handshake like a connection to the portal's UDP port: a revoked configuration that is still used may be stolen.
async fn record_refusal(edge: &Edge, end: &End, visit: &Visit, device: &Device) -> Option<()> {
    edge.refused_phones.begin(device.id(), Instant::now()).then_some(())?;
    let state = edge.ground.state();
    let caller = edge.phone_caller(end, &visit.source, &visit.grant)?;
    let (host, port) = device.phone.as_ref()?.endpoint.rsplit_once(':')?;
    let open =
        Open { host: host.to_owned(), port: port.parse().ok()?, transport: Transport::Udp as u32, ..Open::default() };
    let Err(Refusal::Policy(verdict)) = edge.decide(&state, &caller, &opens::endpoint_of(&open)?) else { return None };
    let denial = Denial::new(edge, &caller, &open, "", Instant::now()).ok()?;
    denial.for_reason(&state, verdict.reason.code(), "WireGuard handshake".to_owned(), &verdict).await;
    Some(())
}

fn find(state: &State, portal: &End, grant: &[u8]) -> Option<Device> {
    let group = state.by_id::<Portal>(portal.subject)?.group;
    state.phone(&key_of(grant)?).filter(|device| device.phone.as_ref().is_some_and(|phone| phone.group == group))
}

/// What a portal needs to serve phones; `None` if it must not.
pub(super) fn settings(edge: &Edge, end: &End, state: &State) -> Option<PhoneSettings> {
    let access = end.phone_access(state).filter(|access| !access.public_key.is_empty())?;
    // A revoked portal's stream may still be open in the state that has the replacement key.
    let is_valid = standing::check_stream(state, &end.peer, edge.ground.now_ms()).is_ok();
    let private_key = match phones::private_key(&edge.secrets, state, &access) {
        Ok(Some(key)) if is_valid => key.to_vec(),
        // The portal keeps the key from another broker, or reports that it has none.
        Ok(_) | Err(_) => Vec::new(),
    };
    let host = access.endpoint.rsplit_once(':')?.0;
    let is_shared = hosts_in(&edge.public_url).any(|public| public.eq_ignore_ascii_case(host))
        || state.by_id::<PortalGroup>(access.group).is_some_and(|group| group.spec.name == PortalGroup::BUILT_IN);
    Some(PhoneSettings {
        shared_host: if is_shared { host.to_owned() } else { String::new() },
        private_key,
        sign_in_url: format!("{}/phone/sign-in", edge.public_url),
        port: access.port()?.into(),
        sign_in_hosts: sign_in_hosts(state, &edge.public_url),
        public_key: access.public_key,
    })
}

pub(crate) fn sign_in_hosts(state: &State, public_url: &str) -> Vec<String> {
    let mut hosts: BTreeSet<String> = hosts_in(public_url).collect();
    for provider in state.rows::<Directory>().filter_map(|directory| directory.login) {
        hosts.extend(hosts_in(&provider.issuer).chain(hosts_in(&provider.saml_metadata)));
    }
    hosts.into_iter().collect()
}

/// The host of a URL, or the hosts of the endpoints in SAML metadata.
fn hosts_in(text: &str) -> impl Iterator<Item = String> {
    text.split("Location=").filter_map(|part| {
        let url = part.trim_start_matches(['"', '\'']);
        let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
        let host = rest.split(|c: char| !c.is_ascii_alphanumeric() && !"-._".contains(c)).next()?;
        (!host.is_empty()).then(|| host.to_ascii_lowercase())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_in_hosts_come_from_urls_and_saml_endpoints() {
        let hosts = |text: &str| hosts_in(text).collect::<Vec<_>>();
        assert_eq!(hosts("https://SSO.example.com:8443/realms/corp"), ["sso.example.com"]);
        assert_eq!(hosts(r#"<a xmlns="http://www.w3.org/x"><b Location="https://idp.test"/></a>"#), ["idp.test"]);
        assert!(hosts("urn:example:idp").is_empty());
    }
}
