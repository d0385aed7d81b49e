//! Phones that complete a handshake, make one DNS query and then stay silent.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::noise::{Tunn, TunnResult};
use gotatun::packet::{Packet, WgKind};
use gotatun::x25519::{PublicKey, StaticSecret};
use selvedge_benches::machine::rss_bytes;
use selvedge_e2e::{Deployment, phone};
use selvedge_session::ip::packet::datagram;
use selvedge_types::phone::{ADDRESS, SERVER};

/// The group of these phones' users.
pub const GROUP: &str = "idle";

const PHONES_PER_USER: usize = 5;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A WireGuard session lasts this long, so until then the portal has forgotten no phone.
const SESSION_LIFE: Duration = Duration::from_secs(180);
const QUERY: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x03www\x07example\0\0\x01\0\x01";

pub fn add_users(deployment: &Deployment, token: &str, phones: usize) {
    let ids: Vec<String> =
        (0..phones).step_by(PHONES_PER_USER).map(|number| deployment.user(token, &user_of(number))).collect();
    deployment.group(token, GROUP, &ids.iter().map(String::as_str).collect::<Vec<_>>());
}

/// Adds and connects the phones, and returns the growth of the portal's resident memory for each.
pub fn kib_per_phone(deployment: &Deployment, phones: usize) -> anyhow::Result<f64> {
    println!("adding {phones} phones");
    let export = |number| phone::export(deployment, &user_of(number), &format!("idle-{number}"));
    let files: Vec<_> = (0..phones).map(export).collect();
    let before = rss_bytes(deployment.pid("portal"))?;
    let began = Instant::now();
    for file in files {
        connect(&std::fs::read_to_string(&file)?).with_context(|| format!("cannot connect `{}`", file.display()))?;
    }
    let after = rss_bytes(deployment.pid("portal"))?;
    println!("{phones} phones connected in {:.1?}; portal RSS from {before} to {after} bytes", began.elapsed());
    ensure!(began.elapsed() < SESSION_LIFE, "the first sessions expired before the last phone connected");
    Ok((after as f64 - before as f64) / 1_024.0 / phones as f64)
}

fn user_of(number: usize) -> String {
    format!("idle-{}@test.example", number / PHONES_PER_USER)
}

fn connect(configuration: &str) -> anyhow::Result<()> {
    let private = StaticSecret::from(key(configuration, "PrivateKey")?);
    let server = PublicKey::from(key(configuration, "PublicKey")?);
    let limiter = Arc::new(RateLimiter::new(&PublicKey::from(&private), u64::MAX));
    let mut tunnel = Tunn::new(private, server, None, None, IndexTable::from_os_rng(), limiter);
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(phone::ENDPOINT)?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let initiation = tunnel.format_handshake_initiation(false).context("cannot begin a handshake")?;
    exchange(&socket, &mut tunnel, WgKind::HandshakeInit(initiation)).context("the handshake failed")?;
    let query = datagram((ADDRESS, 4_711).into(), (SERVER, 53).into(), QUERY).context("mixed address families")?;
    let query =
        tunnel.handle_outgoing_packet(Packet::from_bytes(query.as_slice().into()), None).context("no session")?;
    exchange(&socket, &mut tunnel, query).context("the DNS query failed")
}

/// Sends a packet, and waits for an authentic response.
fn exchange(socket: &UdpSocket, tunnel: &mut Tunn, packet: WgKind) -> anyhow::Result<()> {
    let packet: Packet = packet.into();
    socket.send(&packet)?;
    let mut buffer = [0_u8; 2_048];
    loop {
        let length = socket.recv(&mut buffer)?;
        let Ok(response) = Packet::from_bytes(buffer[..length].into()).try_into_wg() else {
            bail!("malformed response")
        };
        // An earlier phone may have had this port.
        if !matches!(tunnel.handle_incoming_packet(response), TunnResult::Err(_)) {
            return Ok(());
        }
    }
}

fn key(configuration: &str, name: &str) -> anyhow::Result<[u8; 32]> {
    let text = configuration.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = "));
    let bytes = BASE64_STANDARD.decode(text.with_context(|| format!("`{name}` is missing"))?)?;
    bytes.try_into().map_err(|_| anyhow!("`{name}` is not 32 bytes long"))
}
