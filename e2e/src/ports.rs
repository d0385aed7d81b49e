//! Ports for programs that cannot bind port 0.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns free loopback addresses, outside the range that systems assign to outgoing connections. So a stopped broker
/// finds its ports still free.
pub fn free_ports<const N: usize>() -> [SocketAddr; N] {
    /// Below the range for outgoing connections.
    const PORTS: std::ops::Range<u16> = 10_000..32_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Processes that search at the same time start at different ports.
    let begin = std::process::id().wrapping_mul(977);
    [(); N].map(|()| {
        let mut tries = PORTS.map(|_| {
            let place = begin.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % PORTS.len() as u32;
            SocketAddr::from((Ipv4Addr::LOCALHOST, PORTS.start + place as u16))
        });
        tries.find(|address| TcpListener::bind(address).is_ok()).expect("a free port")
    })
}
