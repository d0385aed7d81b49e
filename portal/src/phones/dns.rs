//! DNS for phones, which send every query into the tunnel.
//!
//! **Invariant:** a name with public addresses resolves without a sign-in, and without asking a broker.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use hyper::Uri;
use parking_lot::Mutex;
use selvedge_link::os::resolv_conf;
use selvedge_proto::control::PhoneSettings;
use selvedge_session::dns::{Question, next_question};
use selvedge_session::ip::pipe::Pipe;
use selvedge_types::name::{is_in_zone, is_private, reversed};
use selvedge_types::phone::{HOSTNAME, SERVER};

use super::flows::Phone;
use crate::troubles::PHONE_DNS;

/// How long the machine's list of DNS servers is reused.
const SERVERS_FOR: Duration = Duration::from_secs(5);
/// The stub resolver of systemd-resolved, and the file that lists the servers behind it.
const STUB: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
const BEHIND_STUB: &str = "/run/systemd/resolve/resolv.conf";

/// The DNS servers of the portal's machine.
#[derive(Default)]
pub(super) struct SystemServers(Mutex<Option<Listed>>);

struct Listed {
    servers: Vec<SocketAddr>,
    at: Instant,
}

impl SystemServers {
    fn current(&self) -> Vec<SocketAddr> {
        let mut known = self.0.lock();
        known.take_if(|listed| listed.at.elapsed() > SERVERS_FOR);
        known.get_or_insert_with(|| Listed { servers: Self::read(), at: Instant::now() }).servers.clone()
    }

    /// Avoids the stub, which answers from `/etc/hosts`: there, the broker's name often has a loopback address.
    fn read() -> Vec<SocketAddr> {
        let servers = resolv_conf::name_servers();
        if servers.iter().all(|server| server.ip() != STUB) {
            return servers;
        }
        let file = resolv_conf::read(Path::new(BEHIND_STUB));
        if file.is_empty() { servers } else { [resolv_conf::servers(&file), servers].concat() }
    }
}

/// Responds to queries over TCP.
pub(super) async fn serve_stream(phone: &Phone, mut stream: Pipe) {
    while let Some(query) = next_question(&mut stream).await {
        let Some(response) = respond(phone, &query, true).await else { return };
        if selvedge_link::dns::write(&mut stream, &response).await.is_err() {
            return;
        }
    }
}

/// Responds to a query; none if it is malformed.
pub(super) async fn respond(phone: &Phone, query: &[u8], is_stream: bool) -> Option<Vec<u8>> {
    let question = Question::parse(query, is_stream)?;
    if question.name == HOSTNAME {
        return Some(question.only(SERVER));
    }
    let shared = &phone.shared;
    let client = phone.peer.client();
    if !client.knows_zones() {
        // Any name could be private.
        return Some(question.refusal(ResponseCode::ServFail));
    }
    let site = shared.portal.site.load_full();
    let settings = site.as_ref().and_then(|site| site.phones());
    let is_for_sign_in = settings.is_some_and(|settings| is_sign_in_host(settings, &question.name));
    if !is_for_sign_in {
        if let Some(response) = question.answer(&client, &shared.names, |_| false).await {
            return Some(response);
        }
        if let Some(response) = question.answer_routed(&client, |address| client.is_in_networks(address)).await {
            return Some(response);
        }
    }
    if let Some(code) = withheld(&question) {
        return Some(question.refusal(code));
    }
    let configured = shared.portal.config.load().phones.name_servers.clone();
    let servers = if configured.is_empty() { shared.system_servers.current() } else { configured };
    let response = question.forward(&servers).await;
    let Ok(message) = Message::from_vec(&response) else { return Some(response) };
    if let Some(settings) = settings.filter(|_| is_for_sign_in) {
        return Some(correct_sign_in_page(phone, settings, &question, &message).unwrap_or(response));
    }
    if let Some(response) = question.follow_alias(&message, &client, &shared.names, |_| false).await {
        return Some(response);
    }
    // The portal's DNS servers may know internal names outside the private zones.
    if has_private_address(&message) && !phone.peer.is_signed_in().await {
        return Some(question.refusal(ResponseCode::NXDomain));
    }
    let is_for_browsing = question.is_for_address() || matches!(question.kind, RecordType::HTTPS | RecordType::SVCB);
    if !is_for_browsing && !message.answers.is_empty() && !phone.peer.is_signed_in().await {
        return Some(question.refusal(ResponseCode::NoError));
    }
    Some(response)
}

/// Replaces an inside address of the sign-in page with the one that the phone has dialled, or else reports it.
fn correct_sign_in_page(
    phone: &Phone,
    settings: &PhoneSettings,
    question: &Question<'_>,
    response: &Message,
) -> Option<Vec<u8>> {
    if question.kind != RecordType::A || !is_sign_in_page(settings, &question.name) {
        return None;
    }
    let is_inside = response.answers.iter().filter_map(|record| record.data.ip_addr()).any(is_private);
    let route = phone.peer.route();
    let public = public_address(settings, route.local).filter(|_| is_inside);
    // A phone in the same network may well reach an inside address.
    if is_inside && public.is_none() && !is_private(route.address()) {
        let trouble = format!(
            "phones cannot sign in, because this machine's DNS servers give `{}` a private address: set \
             `phones.name_servers` to a public resolver",
            question.name
        );
        if phone.shared.portal.troubles.set(PHONE_DNS, Some(trouble.clone())) {
            tracing::warn!("{trouble}");
        }
    } else if !is_inside {
        phone.shared.portal.troubles.set(PHONE_DNS, None);
    }
    public.map(|address| question.only(address))
}

/// The address of the sign-in page, if it shares a public one with this portal.
fn public_address(settings: &PhoneSettings, dialled: Option<IpAddr>) -> Option<Ipv4Addr> {
    if settings.shared_host.is_empty() {
        return None;
    }
    match settings.shared_host.parse::<IpAddr>().ok().or(dialled)?.to_canonical() {
        IpAddr::V4(address) if !is_private(address.into()) => Some(address),
        _ => None,
    }
}

fn has_private_address(response: &Message) -> bool {
    response.answers.iter().chain(&response.additionals).filter_map(|record| record.data.ip_addr()).any(is_private)
}

/// Returns true for the names of brokers and identity providers, which a signed-out phone needs even in a private zone.
fn is_sign_in_host(settings: &PhoneSettings, name: &str) -> bool {
    settings.sign_in_hosts.iter().any(|host| host.eq_ignore_ascii_case(name)) || is_sign_in_page(settings, name)
}

fn is_sign_in_page(settings: &PhoneSettings, name: &str) -> bool {
    settings.sign_in_url.parse::<Uri>().is_ok_and(|url| url.host().is_some_and(|host| host.eq_ignore_ascii_case(name)))
}

/// The response code for a query that must not reach other DNS servers, which may trust the portal's address.
fn withheld(question: &Question<'_>) -> Option<ResponseCode> {
    if !question.is_query() || matches!(question.kind, RecordType::AXFR | RecordType::IXFR) {
        return Some(ResponseCode::Refused);
    }
    // A phone that discovered their encrypted service would send private names there (RFC 9462).
    if is_in_zone(&question.name, "resolver.arpa") {
        return Some(ResponseCode::NoError);
    }
    reversed(&question.name).is_some_and(is_private).then_some(ResponseCode::NXDomain)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{OpCode, Query};
    use hickory_proto::rr::Name;

    use super::*;

    #[test]
    fn only_ordinary_public_queries_are_forwarded() {
        for (operation, name, kind, expected) in [
            (OpCode::Query, "example.com.", RecordType::A, None),
            (OpCode::Query, "1.2.0.192.in-addr.arpa.", RecordType::PTR, None),
            (OpCode::Query, "1.0.0.10.in-addr.arpa.", RecordType::PTR, Some(ResponseCode::NXDomain)),
            (OpCode::Query, "_dns.Resolver.arpa.", RecordType::SVCB, Some(ResponseCode::NoError)),
            (OpCode::Query, "example.com.", RecordType::AXFR, Some(ResponseCode::Refused)),
            (OpCode::Update, "example.com.", RecordType::SOA, Some(ResponseCode::Refused)),
        ] {
            let mut message = Message::query();
            message.metadata.op_code = operation;
            message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
            let bytes = message.to_vec().unwrap();
            assert_eq!(withheld(&Question::parse(&bytes, false).unwrap()), expected, "{name} {kind}");
        }
    }

    #[test]
    fn private_addresses_are_found_in_responses() {
        for (address, expected) in [("192.0.2.1", false), ("10.0.0.1", true), ("fd00::1", true)] {
            let mut response = Message::query();
            let data = address.parse::<std::net::IpAddr>().unwrap().into();
            response.answers.push(hickory_proto::rr::Record::from_rdata(Name::root(), 0, data));
            assert_eq!(has_private_address(&response), expected, "{address}");
        }
    }

    #[test]
    fn the_sign_in_page_is_at_the_public_address_that_phones_dial_only_if_it_shares_it() {
        for (shared_host, dialled, expected) in [
            ("access.example.com", "::ffff:192.0.2.1", Some("192.0.2.1")),
            ("192.0.2.7", "10.0.0.1", Some("192.0.2.7")),
            ("access.example.com", "10.0.0.1", None),
            ("", "192.0.2.1", None),
        ] {
            let settings = PhoneSettings { shared_host: shared_host.to_owned(), ..PhoneSettings::default() };
            assert_eq!(public_address(&settings, dialled.parse().ok()), expected.map(|it| it.parse().unwrap()));
        }
    }

    #[test]
    fn only_the_exact_names_for_signing_in_bypass_private_zones() {
        let settings = PhoneSettings {
            sign_in_url: "https://Access.example.com:8443/phone/sign-in".to_owned(),
            sign_in_hosts: vec!["sso.example.com".to_owned()],
            ..PhoneSettings::default()
        };
        assert!(["access.example.com", "sso.example.com"].iter().all(|name| is_sign_in_host(&settings, name)));
        assert!(!["example.com", "a.sso.example.com"].iter().any(|name| is_sign_in_host(&settings, name)));
    }
}
