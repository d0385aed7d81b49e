//! Captive portals: a network's sign-in page at an address that is routed to the device.
//!
//! **Invariant:** paused sessions keep their routes. Traffic goes to the local network only while no broker is connected,
//! only to a page that the network redirects to or the user names, and never unreported.
//! **Invariant:** a network cannot name an application that this device has reached through a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use hickory_proto::rr::{RData, RecordType};
use parking_lot::Mutex;
use selvedge_link::dns::upstream;
use selvedge_proto::outbound::mark;
use selvedge_proto::{private_file, state_file};
use selvedge_types::target::host_and_port;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use super::machine::{Machine as _, Network, source_for};
use super::{Flow, Shared};
use crate::os::{self, ThisMachine};
use crate::{Error, Report};

const WEB_PORTS: [u16; 2] = [80, 443];
/// How long a sign-in page stays reachable, unless a broker is connected earlier.
pub(super) const BYPASS_FOR: Duration = Duration::from_secs(10 * 60);
/// Pairs of address and port that a network can have bypassed at a time.
const DETECTED_MAX: usize = 8;
/// Applications that are remembered. Beyond that, only the user can name a sign-in page.
const APPLICATIONS_MAX: usize = 65_536;
/// In the state directory, because a browser's cookies outlive this process.
const APPLICATIONS_FILE: &str = "used-addresses.json";
/// Has an address only if the network answers every DNS query with its sign-in page.
const UNKNOWN_NAME: &str = "captive-portal.selvedge.invalid";
const DETECT_INTERVAL: Duration = Duration::from_secs(3);
const DETECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: u64 = 16 << 10;

#[derive(Default)]
pub(super) struct Captive {
    pub(super) bypass: Mutex<Bypass>,
    /// When the network was last tested. Connections wait here for a test that is under way.
    detected: tokio::sync::Mutex<Option<Instant>>,
    file: PathBuf,
}

impl Captive {
    pub(super) fn load(state_dir: &Path) -> Self {
        let (file, mut bypass) = (state_dir.join(APPLICATIONS_FILE), Bypass::default());
        match state_file::json(&file, "delete it") {
            Ok(applications) => bypass.applications = applications.unwrap_or_default(),
            Err(error) => {
                tracing::error!(%error, "captive portals are not detected");
                bypass.is_file_unreadable = true;
            }
        }
        Self { bypass: Mutex::new(bypass), detected: Default::default(), file }
    }

    /// Saves the applications if there are new ones. Blocks.
    pub(super) fn save(&self) {
        let mut bypass = self.bypass.lock();
        if !std::mem::take(&mut bypass.has_unsaved) {
            return;
        }
        let json = serde_json::to_vec(&bypass.applications);
        drop(bypass);
        if let Err(error) = json.map_err(io::Error::from).and_then(|json| private_file::replace(&self.file, &json)) {
            warn!(%error, file = %self.file.display(), "cannot save the addresses of applications");
        }
    }
}

/// Decides which connections go to the local network.
#[derive(Default)]
pub(super) struct Bypass {
    /// The addresses of the brokers, while none is connected.
    unreachable: Option<Vec<IpAddr>>,
    pages: BTreeMap<SocketAddr, Instant>,
    /// Without ports, because a browser sends a host's cookies to all of them.
    applications: BTreeSet<IpAddr>,
    has_unsaved: bool,
    is_file_unreadable: bool,
}

impl Bypass {
    /// Forgets the pages that are no longer needed, and returns the rest.
    pub(super) fn update(&mut self, unreachable: Option<Vec<IpAddr>>, now: Instant) -> Vec<SocketAddr> {
        self.pages.retain(|_, until| unreachable.is_some() && now < *until);
        self.unreachable = unreachable;
        self.pages.keys().copied().collect()
    }

    fn knows_all_applications(&self) -> bool {
        !self.is_file_unreadable && self.applications.len() < APPLICATIONS_MAX
    }

    fn note_application(&mut self, target: SocketAddr) {
        if self.knows_all_applications() {
            self.has_unsaved |= self.applications.insert(target.ip());
        }
    }

    /// The IPv4 addresses of pages whose routes can be removed, because no session has used them.
    pub(super) fn unused_addresses(&self) -> Vec<IpAddr> {
        let is_unused = |address: &IpAddr| self.knows_all_applications() && !self.applications.contains(address);
        self.pages.keys().map(SocketAddr::ip).filter(IpAddr::is_ipv4).filter(is_unused).collect()
    }

    fn add_detected(&mut self, page: SocketAddr, now: Instant) {
        if self.may_detect(page) {
            self.pages.insert(page, now + BYPASS_FOR);
        }
    }

    fn may_detect(&self, page: SocketAddr) -> bool {
        // Only the usual ports of portals, or a hostile network could ask for connections to a database or directory.
        if !is_portal_port(page.port()) {
            return false;
        }
        let is_application = self.applications.contains(&page.ip()) || !self.knows_all_applications();
        self.unreachable.is_some() && !is_application && self.pages.len() < DETECTED_MAX && !self.has(page)
    }

    fn has(&self, page: SocketAddr) -> bool {
        self.pages.contains_key(&page)
    }
}

fn is_portal_port(port: u16) -> bool {
    matches!(port, 80 | 443 | 1_000..=1_003 | 2_050 | 3_990 | 8_000..=8_999)
}

impl Shared {
    /// Keeps networks from naming the target of a session as their sign-in page.
    pub(super) fn note_application(&self, target: SocketAddr) {
        if self.routed_host(target.ip()).is_some() {
            self.captive.bypass.lock().note_application(target);
        }
    }

    /// Connects through the local network, if the connection is for its sign-in page.
    pub(super) async fn sign_in_page(&self, (from, to): Flow) -> Option<TcpStream> {
        let brokers = self.captive.bypass.lock().unreachable.clone()?;
        self.routed_host(to.ip())?;
        let network = self.network.load_full();
        // With an exit, only the user opens a page.
        let may_detect = self.exit.is_none() && self.captive.bypass.lock().may_detect(to);
        if may_detect {
            self.detect(&network, &brokers).await;
        }
        self.captive.bypass.lock().has(to).then_some(())?;
        let sources = network.gateways.iter().chain(&brokers).copied().filter_map(source_for);
        let source = sources.min_by_key(|source| source.is_ipv4() != to.is_ipv4())?;
        // Our own connection would come back here if the system ignored the choice of interface.
        (source != from.ip()).then_some(())?;
        let failed = |error: &io::Error| {
            (self.report)(Report::Trouble(format!("cannot reach the sign-in page at {to}: {error}")));
        };
        connect_from(source, to).await.inspect_err(failed).ok()
    }

    /// Makes the sign-in page that the user names reachable.
    pub(super) async fn bypass(&self, host: &str, port: Option<u16>) -> Result<(), Error> {
        let mut pages = pages_at(&self.network.load_full(), host, port).await;
        pages.retain(|page| self.routed_host(page.ip()).is_some());
        let mut bypass = self.captive.bypass.lock();
        if bypass.unreachable.is_none() {
            return Err(Error::Machine(format!(
                "a broker is connected, so this network needs no sign-in; to exclude an address, use `{} up --except`",
                os::PROGRAM
            )));
        }
        if pages.is_empty() {
            return Err(Error::Machine(format!("`{host}` has no address that this client routes")));
        }
        bypass.pages.extend(pages.into_iter().map(|page| (page, Instant::now() + BYPASS_FOR)));
        Ok(())
    }

    /// Like [`Self::detect`], for the user to decide.
    pub(super) async fn find_sign_in_page(&self) -> Result<Page, Error> {
        let brokers = self.captive.bypass.lock().unreachable.clone().unwrap_or_default();
        let hijacked = resolve(&self.network.load_full(), UNKNOWN_NAME, RecordType::A).await;
        let found =
            join_all(BTreeSet::from_iter(brokers.into_iter().chain(hijacked)).into_iter().map(redirect_from)).await;
        found
            .into_iter()
            .flatten()
            .next()
            .ok_or_else(|| Error::Machine("found no sign-in page: give its URL".to_owned()))
    }

    /// Finds out where the network sends browsers. Involves no third party: the requests are addressed to the brokers.
    async fn detect(&self, network: &Network, brokers: &[IpAddr]) {
        let mut detected = self.captive.detected.lock().await;
        if detected.is_some_and(|at| at.elapsed() < DETECT_INTERVAL) {
            return;
        }
        let mut requests = Vec::new();
        for broker in BTreeSet::from_iter(brokers.iter().copied()) {
            requests.push(redirected_pages(network, broker));
        }
        let (by_http, by_dns) = tokio::join!(join_all(requests), pages_at(network, UNKNOWN_NAME, None));
        for page in by_http.into_iter().flatten().chain(by_dns).filter(|page| self.routed_host(page.ip()).is_some()) {
            self.captive.bypass.lock().add_detected(page, Instant::now());
        }
        *detected = Some(Instant::now());
    }
}

async fn connect_from(source: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = mark::tcp_socket(to)?;
    ThisMachine::bind_to_interface(&socket, source)?;
    timeout(CONNECT_TIMEOUT, socket.connect(to)).await?
}

async fn redirected_pages(network: &Network, broker: IpAddr) -> Vec<SocketAddr> {
    match redirect_from(broker).await {
        Some(Page { host, port, .. }) => pages_at(network, &host, port).await,
        None => Vec::new(),
    }
}

async fn redirect_from(broker: IpAddr) -> Option<Page> {
    let to = SocketAddr::new(broker, WEB_PORTS[0]);
    let mut response = Vec::new();
    let exchange = async {
        let mut stream = mark::connect(to).await?;
        let request = format!("GET / HTTP/1.0\r\nHost: {to}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await
    };
    // What has arrived counts, even if the connection is then reset or left open.
    let outcome = timeout(DETECT_TIMEOUT, exchange).await;
    debug!(?outcome, %to, "looked for a captive portal");
    let (host, port) = redirect_target(&response)?;
    Some(Page { host, port, url: redirect_url(&response)? })
}

/// Where a network sends browsers.
pub(super) struct Page {
    pub(super) host: String,
    pub(super) port: Option<u16>,
    pub(super) url: String,
}

/// Where an HTTP response sends a browser: by `Location`, or by a refresh as in RFC 6585, section 6.
fn redirect_target(response: &[u8]) -> Option<(String, Option<u16>)> {
    host_and_port(&redirect_url(response)?.to_ascii_lowercase()).ok()
}

fn redirect_url(response: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(response);
    let lower = text.to_ascii_lowercase();
    let (_, rest) = lower.split_once("\nlocation:").or_else(|| lower.split_once("refresh")?.1.split_once("url="))?;
    let mut words = text[text.len() - rest.len()..].split(|c: char| c.is_whitespace() || "\"'>".contains(c));
    let url = words.find(|word| !word.is_empty())?;
    let (scheme, _) = url.split_once("://")?;
    ["http", "https"].contains(&&*scheme.to_ascii_lowercase()).then(|| url.to_owned())
}

/// The addresses of a host on the local network, each with `port` and the usual ports of the web.
async fn pages_at(network: &Network, host: &str, port: Option<u16>) -> Vec<SocketAddr> {
    let addresses = match host.parse::<IpAddr>() {
        Ok(address) => vec![address],
        Err(_) => {
            let (v4, v6) =
                tokio::join!(resolve(network, host, RecordType::A), resolve(network, host, RecordType::AAAA));
            [v4, v6].concat()
        }
    };
    let pages = |address: IpAddr| port.into_iter().chain(WEB_PORTS).map(move |port| SocketAddr::new(address, port));
    addresses.into_iter().flat_map(pages).collect()
}

async fn resolve(network: &Network, name: &str, kind: RecordType) -> Vec<IpAddr> {
    let servers = network.servers_for(name);
    let Ok(Some(response)) = timeout(DETECT_TIMEOUT, upstream::look_up(&servers, name, kind)).await else {
        return Vec::new();
    };
    response.answers.iter().map(|record| &record.data).filter_map(RData::ip_addr).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_redirect_names_a_sign_in_page() {
        for (response, expected) in [
            ("HTTP/1.1 302 Found\r\nLocation: http://10.0.0.1:8880/?url=http://a\r\n\r\n", Some(("10.0.0.1", 8880))),
            (
                "HTTP/1.1 511 \r\n\r\n<meta http-equiv=refresh content=\"0; URL='https://a.test'\">",
                Some(("a.test", 443)),
            ),
            ("HTTP/1.1 302 Found\r\nLocation: login\r\n\r\n", None),
            ("HTTP/1.1 200 OK\r\n\r\n<a href=\"http://10.0.0.1/\">", None),
        ] {
            let expected = expected.map(|(host, port)| (host.to_owned(), Some(port)));
            assert_eq!(redirect_target(response.as_bytes()), expected, "{response}");
        }
    }

    #[test]
    fn no_port_of_an_application_is_detected_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let may_detect = |page: &str| {
            let mut bypass = Captive::load(dir.path()).bypass.into_inner();
            bypass.update(Some(Vec::new()), Instant::now());
            bypass.may_detect(page.parse().unwrap())
        };
        let captive = Captive::load(dir.path());
        captive.bypass.lock().note_application("10.0.0.5:80".parse().unwrap());
        captive.save();
        assert_eq!(["10.0.0.5:80", "10.0.0.5:8080", "10.0.0.1:80"].map(may_detect), [false, false, true]);
        std::fs::write(dir.path().join(APPLICATIONS_FILE), "[").unwrap();
        assert!(!may_detect("10.0.0.1:80"));
    }

    #[test]
    fn a_network_gets_few_pages_no_application_and_nothing_after_the_outage() {
        let page = |last: u8| SocketAddr::from(([10, 0, 0, last], 80));
        let now = Instant::now();
        let mut bypass = Bypass::default();
        bypass.note_application(page(0));
        bypass.add_detected(page(1), now);
        assert!(bypass.update(Some(Vec::new()), now).is_empty());
        assert!(!bypass.may_detect(SocketAddr::new(page(1).ip(), 5_432)));
        (0..100).for_each(|last| bypass.add_detected(page(last), now));
        assert_eq!(bypass.update(Some(Vec::new()), now), (1..).take(DETECTED_MAX).map(page).collect::<Vec<_>>());
        assert!(bypass.update(Some(Vec::new()), now + BYPASS_FOR).is_empty());
        bypass.add_detected(page(1), now);
        bypass.add_detected(SocketAddr::new(page(0).ip(), 443), now);
        assert_eq!(bypass.unused_addresses(), [page(1).ip()]);
        assert!(bypass.has(page(1)) && bypass.update(None, now).is_empty());
    }
}
