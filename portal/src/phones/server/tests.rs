//! The server against gotatun peers on loopback. Silence is checked after a later exchange has completed.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};

use gotatun::noise::Tunn;
use gotatun::noise::index_table::IndexTable;
use gotatun::x25519::PublicKey;
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

use super::*;

const DEADLINE: Duration = Duration::from_secs(30);

/// Sends every packet back. The check of a key without a verdict never ends.
#[derive(Default)]
struct Echo(Mutex<HashMap<Key, Verdict>>);

impl Backend for Echo {
    async fn check(&self, key: Key, _: IpAddr) -> Verdict {
        let verdict = self.0.lock().get(&key).copied();
        let Some(verdict) = verdict else { return std::future::pending().await };
        verdict
    }

    fn open(&self, tunnel: Arc<Tunnel>) -> Sink {
        Box::new(move |packet: &[u8]| {
            let tunnel = tunnel.clone();
            let mut packets = VecDeque::from([packet.to_vec()]);
            tokio::spawn(async move { tunnel.send(&mut packets).await });
        })
    }
}

struct Fixture {
    server: Arc<Server<Echo>>,
    task: JoinHandle<Infallible>,
}

impl Fixture {
    fn start() -> Self {
        let server = Server::new(Socket::bind_all(0).unwrap(), StaticSecret::from([200; 32]), Echo::default());
        Self { task: tokio::spawn(server.clone().run()), server }
    }

    /// Dials an address that is not the default source, and accepts replies only from it.
    async fn socket(&self, host: u8) -> UdpSocket {
        let socket = UdpSocket::bind((Ipv4Addr::new(127, 0, 0, host), 0)).await.unwrap();
        socket
            .connect(SocketAddr::from(([127, 0, 0, 200], self.server.interface.socket.address.port())))
            .await
            .unwrap();
        socket
    }

    async fn phone(&self, number: u8, verdict: Verdict) -> Phone {
        let private_key = StaticSecret::from([number; 32]);
        let public_key = PublicKey::from(&private_key);
        self.server.backend.0.lock().insert(public_key.to_bytes(), verdict);
        let limiter = Arc::new(RateLimiter::new(&public_key, u64::MAX));
        let server_key = self.server.interface.public_key;
        let noise = Box::new(Tunn::new(private_key, server_key, None, None, IndexTable::from_os_rng(), limiter));
        Phone { key: public_key.to_bytes(), noise, socket: self.socket(number).await }
    }

    async fn connected(&self, number: u8) -> Phone {
        let mut phone = self.phone(number, Verdict::Accepted).await;
        phone.handshake().await;
        phone
    }

    fn tunnel(&self, phone: &Phone) -> Arc<Tunnel> {
        self.server.tunnels.lock()[&phone.key].clone()
    }
}

struct Phone {
    key: Key,
    noise: Box<Tunn>,
    socket: UdpSocket,
}

impl Phone {
    /// Returns the datagram that it sent, as do `handshake` and `echo`.
    async fn initiate(&mut self) -> Vec<u8> {
        let datagram = self.noise.format_handshake_initiation(true).unwrap().into_bytes().to_vec();
        self.socket.send(&datagram).await.unwrap();
        datagram
    }

    async fn handshake(&mut self) -> Vec<u8> {
        let datagram = self.initiate().await;
        assert!(matches!(self.receive().await, TunnResult::WriteToNetwork(_)));
        self.echo().await;
        datagram
    }

    async fn echo(&mut self) -> Vec<u8> {
        let packet = Packet::from_bytes([7_u8; 32].as_slice().into());
        let Ok(encrypted) = self.noise.encapsulate_with_session(packet) else { panic!("no session") };
        let datagram = encrypted.into_bytes().to_vec();
        self.socket.send(&datagram).await.unwrap();
        assert_eq!(self.packet().await, [7; 32]);
        datagram
    }

    async fn packet(&mut self) -> Vec<u8> {
        let TunnResult::WriteToTunnel(packet) = self.receive().await else { panic!("not a data packet") };
        packet.to_vec()
    }

    async fn receive(&mut self) -> TunnResult {
        let mut buffer = bytes::BytesMut::with_capacity(2_048);
        timeout(DEADLINE, self.socket.recv_buf(&mut buffer)).await.unwrap().unwrap();
        self.noise.handle_incoming_packet(Packet::from_bytes(buffer).try_into_wg().unwrap())
    }
}

fn assert_silent(socket: UdpSocket) {
    assert_eq!(socket.into_std().unwrap().recv(&mut [0; 256]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn unknown_keys_and_malformed_packets_get_no_reply_and_leave_no_state() {
    let fixture = Fixture::start();
    let mut refused = fixture.phone(1, Verdict::Refused).await;
    let mut unchecked = fixture.phone(2, Verdict::Unavailable).await;
    unchecked.initiate().await;
    let mut datagram = refused.initiate().await;
    datagram[50] ^= 1;
    for kind in 0..6 {
        datagram[0] = kind;
        for length in [0, 3, 31, 32, 64, 92, 147, 148] {
            refused.socket.send(&datagram[..length]).await.unwrap();
        }
    }
    fixture.connected(3).await;
    assert_silent(refused.socket);
    assert_silent(unchecked.socket);
    assert_eq!(fixture.server.tunnels.lock().len(), 1);
    assert_eq!(fixture.server.lookups.taken(), 0);
}

#[tokio::test]
async fn a_phone_roams_but_replayed_and_forged_packets_do_not_move_it() {
    let fixture = Fixture::start();
    let mut phone = fixture.phone(1, Verdict::Accepted).await;
    let initiation = phone.handshake().await;
    phone.socket = fixture.socket(2).await;
    let data = phone.echo().await;
    let mut forged = data.clone();
    forged[8] += 1;
    let other = fixture.socket(3).await;
    for datagram in [initiation, data, forged] {
        other.send(&datagram).await.unwrap();
    }
    fixture.connected(4).await;
    assert_silent(other);
    assert_eq!(fixture.tunnel(&phone).address(), IpAddr::from([127, 0, 0, 2]));
    phone.echo().await;
}

#[tokio::test]
async fn a_tunnel_outlasts_unreachable_brokers_but_not_a_refusal() {
    let fixture = Fixture::start();
    let mut phone = fixture.connected(1).await;
    let tunnel = fixture.tunnel(&phone);
    fixture.server.backend.0.lock().insert(phone.key, Verdict::Unavailable);
    phone.handshake().await;
    fixture.server.backend.0.lock().insert(phone.key, Verdict::Refused);
    phone.initiate().await;
    timeout(DEADLINE, tunnel.closed.cancelled()).await.unwrap();
    assert!(tunnel.send(&mut VecDeque::from([vec![1]])).await.is_err());
    assert_silent(phone.socket);
}

#[tokio::test]
async fn a_connected_phone_renews_its_keys_during_a_flood_that_stalls_the_brokers() {
    let fixture = Fixture::start();
    let mut phone = fixture.connected(1).await;
    fixture.server.backend.0.lock().clear();
    let lookup = |number: u32| fixture.server.lookups.take(Ipv4Addr::from(number).into());
    let _all: Vec<_> = (0..u32::MAX).map_while(lookup).collect();
    phone.initiate().await;
    assert!(matches!(phone.receive().await, TunnResult::Done), "expected a cookie");
    phone.handshake().await;
}

#[tokio::test]
async fn packets_of_mixed_sizes_arrive_padded_and_in_order() {
    let fixture = Fixture::start();
    let mut phone = fixture.connected(1).await;
    let sizes = [40, 1_280, 1_270, 100, 100, 41].into_iter().chain([1_280; 52]);
    let packets: VecDeque<Vec<u8>> = sizes.zip(1..u8::MAX).map(|(size, byte)| vec![byte; size]).collect();
    fixture.tunnel(&phone).send(&mut packets.clone()).await.unwrap();
    for mut packet in packets {
        packet.resize(packet.len().next_multiple_of(16), 0);
        assert_eq!(phone.packet().await, packet);
    }
}

#[tokio::test]
async fn stopping_closes_the_tunnels_and_the_socket() {
    let fixture = Fixture::start();
    fixture.connected(1).await;
    let interface = Arc::downgrade(&fixture.server.interface);
    fixture.task.abort();
    drop(fixture);
    let freed = async {
        while interface.strong_count() > 0 {
            yield_now().await;
        }
    };
    timeout(DEADLINE, freed).await.unwrap();
}
