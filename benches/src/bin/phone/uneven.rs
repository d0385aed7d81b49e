//! Downloads over a line of 20 Mbit/s and 60 ms that has a short queue, or reorders packets.
//!
//! Not every kernel has netem, so the tunnel's datagrams pass through this process.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const BYTES_PER_S: f64 = 2_500_000.0;
const ONE_WAY: Duration = Duration::from_millis(30);
const LATENESS: Duration = Duration::from_millis(5);
const DOWNLOAD: Duration = Duration::from_secs(15);
/// IPv4 and UDP.
const HEADER_BYTES: usize = 28;
const TRAVELLING_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug)]
pub struct Line {
    queue: Duration,
    late_percent: u32,
}

pub const LINES: [Line; 2] = [
    Line { queue: Duration::from_millis(20), late_percent: 0 },
    Line { queue: Duration::from_millis(200), late_percent: 1 },
];

impl Line {
    /// Returns an address whose datagrams reach `server` over this line.
    pub fn to(self, server: SocketAddr) -> io::Result<SocketAddr> {
        let [near, far] = [UdpSocket::bind("203.0.113.1:0")?, UdpSocket::bind("203.0.113.1:0")?].map(Arc::new);
        let [client, server] = [OnceLock::new(), OnceLock::from(server)].map(Arc::new);
        self.carry((near.clone(), client.clone()), (far.clone(), server.clone()));
        let address = near.local_addr();
        self.carry((far, server), (near, client));
        address
    }

    fn carry(self, (from, sender): Side, (to, receiver): Side) {
        let (sent, travelling) = mpsc::sync_channel::<(Instant, Vec<u8>)>(TRAVELLING_MAX);
        std::thread::spawn(move || {
            let mut datagram = [0; 2_048];
            let mut busy_until = Instant::now();
            while let Ok((length, address)) = from.recv_from(&mut datagram) {
                sender.get_or_init(|| address);
                let now = Instant::now();
                if busy_until > now + self.queue {
                    continue;
                }
                busy_until =
                    busy_until.max(now) + Duration::from_secs_f64((length + HEADER_BYTES) as f64 / BYTES_PER_S);
                let late = LATENESS * u32::from(rand::random_ratio(self.late_percent, 100));
                if sent.send((busy_until + ONE_WAY + late, datagram[..length].to_vec())).is_err() {
                    return;
                }
            }
        });
        std::thread::spawn(move || {
            let mut waiting = BTreeMap::<Instant, Vec<u8>>::new();
            loop {
                let next = waiting.keys().next().map_or(DOWNLOAD, |due| due.saturating_duration_since(Instant::now()));
                match travelling.recv_timeout(next) {
                    Ok((due, datagram)) => drop(waiting.insert(due, datagram)),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
                while let Some(first) = waiting.first_entry().filter(|first| *first.key() <= Instant::now()) {
                    let datagram = first.remove();
                    // A datagram that cannot be sent is lost.
                    let _ = receiver.get().map(|address| to.send_to(&datagram, address));
                }
            }
        });
    }
}

/// A socket of the line, and who is at that end.
type Side = (Arc<UdpSocket>, Arc<OnceLock<SocketAddr>>);

/// The rate of a download from a `Source`, in Mbit/s.
pub fn download(source: SocketAddr) -> io::Result<f64> {
    let mut stream = TcpStream::connect(source)?;
    stream.set_read_timeout(Some(DOWNLOAD))?;
    stream.write_all(&(1_u64 << 30).to_be_bytes())?;
    let began = Instant::now();
    let mut buffer = vec![0; 1 << 16];
    let mut bytes = 0;
    while began.elapsed() < DOWNLOAD {
        bytes += stream.read(&mut buffer)?;
    }
    Ok(8.0 * bytes as f64 / began.elapsed().as_secs_f64() / 1e6)
}
