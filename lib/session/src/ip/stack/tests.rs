//! A connection against a second stack, over a simulated network and in virtual time.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::*;
use crate::ip::packet::{Packet, Protocol, datagram};
use crate::ip::pipe;

const REMOTE: Path = Path::Remote { mtu: MTU_MIN };
const ROUND_TRIP: Duration = Duration::from_millis(20);
const ROUNDS_MAX: usize = 100_000;

type Packets = VecDeque<Vec<u8>>;

impl Output for Mutex<Packets> {
    async fn send(&self, packets: &mut Packets) -> io::Result<()> {
        self.lock().append(packets);
        Ok(())
    }
}

struct Pair {
    phone: Connection,
    /// What the phone has read.
    read: Vec<u8>,
    to_phone: Arc<Mutex<Packets>>,
    from_phone: mpsc::Sender<Vec<u8>>,
    application: Pipe,
    broken: CancellationToken,
    driven: JoinHandle<io::Result<()>>,
}

impl Pair {
    /// Delivers only the SYN.
    fn new(path: Path) -> Self {
        let from = SocketAddr::from(([10, 0, 0, 1], 4711));
        let to = SocketAddr::from(([10, 0, 0, 2], 80));
        let mut phone = Connection::new(from, Vec::new(), Path::Local { mtu: MTU_MIN });
        phone.queues.received.clear();
        phone.socket().abort();
        phone.sockets.get_mut::<Socket>(phone.socket).connect(phone.interface.context(), to, from).unwrap();
        phone.poll();
        let connection = Connection::new(to, phone.queues.sent.pop_front().unwrap(), path);
        let (from_phone, packets) = mpsc::channel(QUEUED_MAX);
        let (ours, application) = pipe::pair();
        let to_phone = Arc::new(Mutex::new(Packets::new()));
        let broken = CancellationToken::new();
        let driven = tokio::spawn({
            let output = to_phone.clone();
            let broken = broken.clone();
            async move { connection.drive(&*output, packets, ours, &broken).await }
        });
        Self { phone, read: Vec::new(), to_phone, from_phone, application, broken, driven }
    }

    async fn connected(path: Path) -> Self {
        let mut pair = Self::new(path);
        pair.until(|pair| pair.phone.socket().may_send()).await;
        pair
    }

    /// One round trip. `network` sees the packets to the phone, and then those from it.
    async fn round(&mut self, mut network: impl FnMut(&mut Packets)) {
        sleep(ROUND_TRIP).await;
        let mut packets = std::mem::take(&mut *self.to_phone.lock());
        network(&mut packets);
        for packet in packets {
            self.phone.receive(packet);
            self.phone.poll();
        }
        while self.phone.socket().can_recv() {
            self.read.extend(self.phone.socket().recv(|bytes| (bytes.len(), bytes.to_vec())).unwrap());
        }
        self.phone.poll();
        network(&mut self.phone.queues.sent);
        for packet in self.phone.queues.sent.drain(..) {
            // A full queue is one more cause of loss.
            let _ = self.from_phone.try_send(packet);
        }
    }

    async fn until(&mut self, is_done: impl Fn(&mut Self) -> bool) {
        for _ in 0..ROUNDS_MAX {
            if is_done(self) {
                return;
            }
            self.round(|_| {}).await;
        }
        panic!("the connection has stalled");
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_and_closes_survive_loss_and_reordering() {
    let bytes: Vec<u8> = (0..200_000_u32).map(|n| (n % 251) as u8).collect();
    let mut pair = Pair::connected(REMOTE).await;
    pair.phone.socket().set_keep_alive(Some(IDLE.into()));
    assert_eq!(pair.phone.socket().send_slice(&bytes[..50_000]), Ok(50_000));
    pair.phone.socket().close();
    pair.application.1.write(&bytes).await.unwrap();
    pair.application.1.close();
    let mut count = 0_u32;
    let mut lossy = |packets: &mut Packets| {
        packets.retain(|_| {
            count += 1;
            !count.is_multiple_of(19)
        });
        packets.make_contiguous().chunks_mut(2).for_each(|two| two.reverse());
    };
    let mut uploaded = Vec::new();
    for _ in 0..ROUNDS_MAX {
        pair.round(&mut lossy).await;
        match timeout(Duration::ZERO, pair.application.0.take(usize::MAX)).await {
            Ok(part) if part.is_empty() && pair.driven.is_finished() => break,
            Ok(part) => uploaded.extend_from_slice(&part),
            Err(_) => {}
        }
    }
    assert!(pair.read == bytes && uploaded == bytes[..50_000]);
    assert!(pair.driven.is_finished() && !pair.broken.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn two_losses_in_a_window_are_repaired_without_a_timeout() {
    let mut pair = Pair::connected(REMOTE).await;
    pair.application.1.write(&[0; 100_000]).await.unwrap();
    pair.until(|pair| pair.read.len() == 100_000).await;
    pair.application.1.write(&[0; 30_000]).await.unwrap();
    sleep(ROUND_TRIP).await;
    for lost in [2, 10] {
        pair.to_phone.lock().remove(lost).unwrap();
    }
    let began = tokio::time::Instant::now();
    pair.until(|pair| pair.read.len() == 130_000).await;
    assert!(began.elapsed() < 10 * ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_repaired_without_a_timeout_for_a_peer_without_sack() {
    let mut pair = Pair::connected(REMOTE).await;
    pair.application.1.write(&[0; 100_000]).await.unwrap();
    sleep(ROUND_TRIP).await;
    pair.to_phone.lock().remove(2).unwrap();
    let without_options = |packet: &mut Vec<u8>| TcpPacket::new_unchecked(&mut packet[20..]).options_mut().fill(0);
    for _ in 0..40 {
        pair.round(|packets| packets.iter_mut().for_each(without_options)).await;
    }
    assert_eq!(pair.read.len(), 100_000);
}

#[tokio::test(start_paused = true)]
async fn a_bulk_transfer_sends_whole_segments() {
    let mut pair = Pair::connected(REMOTE).await;
    pair.application.1.write(&[0; REMOTE_WINDOW_BYTES]).await.unwrap();
    for _ in 0..4 {
        sleep(ROUND_TRIP).await;
        assert_eq!(pair.to_phone.lock().iter().map(Vec::len).min(), Some(MTU_MIN));
        pair.round(|_| {}).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_remote_path_starts_slowly() {
    for path in [REMOTE, Path::Local { mtu: MTU_MIN }] {
        let mut pair = Pair::connected(path).await;
        pair.application.1.write(&[0; 50_000]).await.unwrap();
        pair.round(|_| {}).await;
        assert_eq!(pair.read.len() < 50_000, path == REMOTE);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_sends_no_buffered_bytes_and_repeats_a_lost_reset() {
    let mut pair = Pair::connected(REMOTE).await;
    pair.application.1.write(&[0; 100_000]).await.unwrap();
    pair.round(Packets::clear).await;
    pair.broken.cancel();
    sleep(ROUND_TRIP).await;
    assert_eq!(pair.to_phone.lock().iter().map(|packet| is_syn_or_reset(packet)).collect::<Vec<_>>(), [true]);
    pair.round(Packets::clear).await;
    pair.until(|pair| pair.driven.is_finished()).await;
    assert!(pair.read.is_empty() && !pair.phone.socket().is_open());
}

#[tokio::test(start_paused = true)]
async fn an_idle_phone_keeps_its_connection_and_a_vanished_one_loses_it() {
    let mut pair = Pair::connected(REMOTE).await;
    // The application stays silent after this, so only the stack can end the session.
    pair.phone.socket().close();
    for _ in 0..10 {
        pair.round(|_| {}).await;
        sleep(KEEP_ALIVE).await;
    }
    assert!(!pair.driven.is_finished());
    timeout(SILENCE_TIMEOUT, pair.broken.cancelled()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_closed_window_at_the_end_causes_no_flood() {
    let mut pair = Pair::connected(REMOTE).await;
    pair.application.1.write(&[0; 2_000]).await.unwrap();
    pair.application.1.close();
    let close_window = |packet: &mut Vec<u8>| TcpPacket::new_unchecked(&mut packet[20..]).set_window_len(0);
    pair.round(|packets| packets.iter_mut().for_each(close_window)).await;
    sleep(IDLE).await;
    assert!(pair.to_phone.lock().len() < 20);
}

#[tokio::test(start_paused = true)]
async fn an_unfinished_handshake_times_out() {
    let pair = Pair::new(REMOTE);
    timeout(2 * HANDSHAKE_TIMEOUT, pair.broken.cancelled()).await.unwrap();
}

#[test]
fn fuzz_packets() {
    let tcp = |flags: u8| {
        let ip = b"\x45\0\0\x2c\0\0\x40\0\x40\x06\0\0\x0a\0\0\x01\x0a\0\0\x02";
        [&ip[..], b"\x12\x67\0\x50\0\0\0\x01\0\0\0\0\x60", &[flags], b"\xff\xff\0\0\0\0\x02\x04\x05\xb4"].concat()
    };
    let udp = datagram("[fd00::1]:4711".parse().unwrap(), "[fd00::2]:53".parse().unwrap(), b"hello").unwrap();
    let echo = b"\x45\0\0\x1c\0\0\x40\0\x40\x01\0\0\x0a\0\0\x01\x0a\0\0\x02\x08\0\0\0\0\x01\0\x01";
    let seeds = [selvedge_fuzz::joined(&[tcp(2), tcp(16), tcp(17)]), selvedge_fuzz::joined(&[&udp[..], echo])];
    selvedge_fuzz::run(&seeds, |input| {
        let mut connection: Option<Connection> = None;
        for bytes in selvedge_fuzz::parts(input) {
            let Some(Packet { from, to, protocol }) = Packet::parse(bytes) else { continue };
            if let Protocol::Udp(payload) = protocol {
                let answer = datagram(to, from, payload).unwrap();
                assert_eq!(Packet::parse(&answer).map(|it| (it.from, it.to)), Some((to, from)));
                continue;
            }
            match &mut connection {
                Some(connection) => connection.receive(bytes.to_vec()),
                None => connection = Some(Connection::new(to, bytes.to_vec(), REMOTE)),
            }
            connection.iter_mut().for_each(Connection::poll);
        }
    });
}

/// Downloads for five seconds at 20 Mbit/s and 60 ms, and returns the share of that rate which arrives.
async fn share_of_a_line(queue: Duration, late_every: u32) -> f64 {
    const TICK: Duration = Duration::from_millis(1);
    const TIME: Duration = Duration::from_secs(5);
    const BYTES_PER_S: f64 = 2_500_000.0;
    let mut pair = Pair::connected(REMOTE).await;
    let began = tokio::time::Instant::now();
    let (mut down, mut up) = (BTreeMap::new(), VecDeque::new());
    let (mut count, mut busy_until, mut read) = (0_u32, Duration::ZERO, 0);
    let chunk = vec![0; BATCH_BYTES];
    while began.elapsed() < TIME {
        let _ = timeout(Duration::ZERO, pair.application.1.write(&chunk)).await;
        sleep(TICK).await;
        let now = began.elapsed();
        for packet in std::mem::take(&mut *pair.to_phone.lock()) {
            count += 1;
            if busy_until <= now + queue {
                busy_until = busy_until.max(now) + Duration::from_secs_f64(packet.len() as f64 / BYTES_PER_S);
                down.insert(
                    (busy_until + TICK * if count.is_multiple_of(late_every) { 35 } else { 30 }, count),
                    packet,
                );
            }
        }
        while let Some(first) = down.first_entry().filter(|first| first.key().0 <= now) {
            pair.phone.receive(first.remove());
            pair.phone.poll();
            while let Ok(count @ 1..) = pair.phone.socket().recv(|bytes| (bytes.len(), bytes.len())) {
                read += count;
            }
        }
        up.extend(pair.phone.queues.sent.drain(..).map(|packet| (now + 30 * TICK, packet)));
        while let Some((_, packet)) = up.pop_front_if(|(due, _)| *due <= now) {
            pair.from_phone.send(packet).await.unwrap();
        }
    }
    read as f64 / TIME.as_secs_f64() / BYTES_PER_S
}

#[tokio::test(start_paused = true)]
async fn a_download_fills_a_line_with_a_short_queue_or_with_reordering() {
    for (queue_ms, late_every) in [(20, 0), (200, 100)] {
        let share = share_of_a_line(Duration::from_millis(queue_ms), late_every).await;
        assert!(share > 0.8, "{share} with a queue of {queue_ms} ms, and 1 in {late_every} packets late");
    }
}
