//! Phones with the engine of the official WireGuard apps, against a real portal.

mod access;
mod bad_input;
mod scanned;
mod survival;

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use selvedge_e2e::phone::{self, ENDPOINT, Phone};
use selvedge_e2e::shop::{self, Shop, provider_env};
use selvedge_e2e::{Deployment, binary, network, tool, wait, wait_for};

const ANN: &str = "ann@test.example";
const SIGNED_IN: &str = "Your phone is signed in";
/// A datagram that must never reach the UDP application.
const FORBIDDEN: &[u8] = b"forbidden";

/// A deployment where `ann` and `eve` may use `shop` (TCP), `voice` (UDP) and `wiki` (HTTP), but not `payroll`.
struct Office {
    deployment: Deployment,
    shop_port: u16,
    voice_port: u16,
    wiki_port: u16,
    /// Whether `voice` has received [`FORBIDDEN`].
    leaked: Arc<AtomicBool>,
}

impl Office {
    /// Runs the current test again in a network of its own. In there, returns an office with phone access.
    fn open(brokers: usize, directory_settings: &str) -> Option<Self> {
        let mut office = Self::without_portal(brokers, directory_settings)?;
        office.deployment.apply_lines("{kind: PortalGroup, name: phones, hostname: apps.portal.test}");
        phone::start_portal(&mut office.deployment, "portal", "phones");
        office.enable();
        Some(office)
    }

    fn without_portal(brokers: usize, directory_settings: &str) -> Option<Self> {
        if !network::is_inside(std::thread::current().name().expect("the test's name")) {
            return None;
        }
        phone::internet(&tool("wireguard-go"), &tool("wg"));
        let shop = Shop::on(Deployment::start_preset(binary(), brokers, "test", provider_env()));
        let eve = shop.deployment.user(&shop.token, "eve@test.example");
        shop.deployment.group(&shop.token, "mobile", &[&shop.ann, &eve]);
        let (Shop { mut deployment, app, .. }, wiki) = shop.with_provider(&tool("oidc-provider"), directory_settings);
        let hosts = ["shop.internal", "voice.internal", "wiki.internal", "payroll.internal", "shell.internal"];
        deployment.connector("connector", &hosts);
        deployment
            .apply_segments(&[("wiki", "wiki.internal", wiki.port()), ("payroll", "payroll.internal", app.port())]);
        let leaked = Arc::new(AtomicBool::new(false));
        let voice_port = echo_server(leaked.clone());
        deployment.apply_lines(&format!(
            "{{kind: Segment, name: voice, hosts: [voice.internal], udp: [{voice_port}], connector_groups: [here]}}
             {{kind: Policy, name: mobile, allow: {{groups: [mobile], segments: [shop, voice, wiki]}}}}"
        ));
        Some(Self { deployment, shop_port: app.port(), voice_port, wiki_port: wiki.port(), leaked })
    }

    fn enable(&self) {
        self.deployment.ok(&["phone", "enable", "--group", "mobile", "--all-applications", "--endpoint", ENDPOINT]);
        wait("the portal's UDP port", is_listening);
    }

    /// Returns a phone with an exported profile, connected but not signed in.
    fn exported(&self, user: &str, name: &str, number: u8) -> Phone {
        let mut phone = Phone::new(name, number);
        phone.connect(&phone::export(&self.deployment, &format!("{user}@test.example"), name));
        phone
    }

    fn signed_in(&self, user: &str, name: &str, number: u8) -> Phone {
        let phone = self.exported(user, name, number);
        sign_in(&phone, user);
        phone
    }

    /// Opens a session to `shop`.
    #[track_caller]
    fn session(&self, phone: &Phone) -> TcpStream {
        let address = address(phone, "shop.internal", self.shop_port);
        phone.within(|| shop::session(address))
    }

    /// Opens a session to `voice`.
    #[track_caller]
    fn call(&self, phone: &Phone) -> UdpSocket {
        let socket = udp_socket(phone, "0.0.0.0");
        socket.connect(address(phone, "voice.internal", self.voice_port)).unwrap();
        echo(&socket, b"hello");
        socket
    }

    /// Checks that no forbidden datagram has arrived before one that is sent through `working` now.
    #[track_caller]
    fn assert_no_leak(&self, working: &UdpSocket) {
        echo(working, &rand::random::<[u8; 8]>());
        assert!(!self.leaked.load(Ordering::SeqCst), "a forbidden datagram reached the application");
    }
}

fn is_listening() -> bool {
    !network::sh("ss -Huln sport = 51820").is_empty()
}

#[track_caller]
fn sign_in(phone: &Phone, user: &str) {
    let page = phone.sign_in(user);
    assert!(page.contains(SIGNED_IN), "{page}");
}

/// Waits until a private name resolves.
#[track_caller]
fn address(phone: &Phone, host: &str, port: u16) -> SocketAddr {
    (wait_for(host, || phone.resolve(host).filter(|address| address.octets()[..2] == [100, 127])), port).into()
}

fn udp_socket(phone: &Phone, source: &str) -> UdpSocket {
    let socket = phone.within(|| UdpSocket::bind((source, 0))).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    socket
}

/// Sends a datagram until it comes back.
#[track_caller]
fn echo(socket: &UdpSocket, datagram: &[u8]) {
    let mut buffer = [0; 8_192];
    wait("an echo", || {
        socket.send(datagram).is_ok() && socket.recv(&mut buffer).is_ok_and(|length| &buffer[..length] == datagram)
    });
}

/// Starts a UDP echo server, and returns its port.
fn echo_server(leaked: Arc<AtomicBool>) -> u16 {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = socket.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let mut buffer = [0; 8_192];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            leaked.fetch_or(&buffer[..length] == FORBIDDEN, Ordering::SeqCst);
            // Ignored: the session may have ended.
            let _ = socket.send_to(&buffer[..length], from);
        }
    });
    port
}

/// Checks that a line sent now gets no response, and that the phone's program sees the connection end.
#[track_caller]
fn assert_cut(mut stream: TcpStream, cause: &str) {
    assert!(stream.write_all(b"late\n").is_err() || shop::is_cut(&mut stream), "the session outlives {cause}");
}
