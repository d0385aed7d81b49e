//! Strangers at the portal's UDP port, and phones that misbehave.

use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_e2e::phone::{ENDPOINT, Phone};
use selvedge_e2e::shop::{Stop, exchange, talk};
use selvedge_e2e::wait;

use super::{FORBIDDEN, Office, address, udp_socket};

const INITIATION_BYTES: usize = 148;

#[test]
#[ignore = "interop"]
fn strangers_get_no_response_and_a_phone_can_neither_spoof_nor_reach_another() {
    let Some(office) = Office::open(1, "") else { return };
    let phone = office.signed_in("ann", "pixel", 2);
    let call = office.call(&phone);

    phone.ok("ip address add 100.127.255.9/32 dev pixel");
    udp_socket(&phone, "100.127.255.9").send_to(FORBIDDEN, call.peer_addr().unwrap()).unwrap();

    let mut stranger = Phone::new("stranger", 4);
    let malformed = udp_socket(&stranger, "0.0.0.0");
    let mut random = StdRng::seed_from_u64(1);
    for kind in 0..6_u32 {
        for length in [0, 1, 4, 31, 32, 64, 92, 147, INITIATION_BYTES, 149, 1_400, 9_000] {
            let noise = std::iter::repeat_with(|| random.random::<u8>());
            let packet: Vec<u8> = kind.to_le_bytes().into_iter().chain(noise).take(length).collect();
            malformed.send_to(&packet, ENDPOINT).unwrap();
        }
    }
    let [known, unknown] = ["pixel.conf", "unknown.conf"].map(|name| office.deployment.path(name));
    stranger.ok(&format!("sed \"s|^PrivateKey.*|PrivateKey = $(wg genkey)|\" {known:?} >{unknown:?}"));
    stranger.connect(&unknown);
    let transferred = |column: u8| -> usize {
        stranger.ok(&format!("wg show stranger transfer | cut -f{column}")).trim().parse().unwrap()
    };
    // WireGuard repeats an initiation after five seconds without a response.
    wait("a second initiation", || transferred(3) >= 2 * INITIATION_BYTES);
    assert_eq!(transferred(2), 0, "bytes received with an unknown key");
    assert_eq!(malformed.recv(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    office.assert_no_leak(&call);

    // All phones have the same inner address, so only the outer one can name another phone.
    let other = office.signed_in("eve", "other", 3);
    let listener = other.within(|| TcpListener::bind("203.0.113.3:0")).unwrap();
    let target = listener.local_addr().unwrap();
    phone.ok("wg set pixel peer $(wg show pixel peers) allowed-ips 0.0.0.0/0
              ip route add 203.0.113.3 dev pixel src 100.127.0.1");
    assert!(phone.within(|| TcpStream::connect_timeout(&target, Duration::from_secs(3))).is_err());
    office.session(&phone);
}

#[test]
#[ignore = "interop"]
fn a_flood_from_one_phone_does_not_starve_another() {
    let Some(office) = Office::open(1, "") else { return };
    let phone = office.signed_in("ann", "pixel", 2);
    let mut session = office.session(&phone);
    let noisy = office.signed_in("eve", "noisy", 3);
    let call = office.call(&noisy);
    let voice = call.peer_addr().unwrap();
    let scanner = udp_socket(&noisy, "0.0.0.0");

    let stop = Stop(Arc::default());
    let stopped = stop.0.clone();
    let flood = std::thread::spawn(move || {
        for port in (1..=u16::MAX).cycle().take_while(|_| !stopped.load(Ordering::SeqCst)) {
            // Ignored: queues overflow. The second datagram asks for a new session each time.
            let _ = call.send(&[0; 1_200]);
            let _ = scanner.send_to(&[0], (voice.ip(), port));
        }
    });
    wait("the flood", || noisy.ok("wg show noisy transfer | cut -f3").trim().parse::<u64>().unwrap() > 16 << 20);
    for _ in 0..20 {
        talk(&mut session);
        let shop = address(&phone, "shop.internal", office.shop_port);
        phone.within(|| exchange(shop)).expect("a new session at the first attempt");
    }
    drop(stop);
    flood.join().unwrap();
}
