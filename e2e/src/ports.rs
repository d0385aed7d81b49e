//! Addresses for programs that cannot bind port 0. No two tests share a loopback address, so they cannot take each
//! other's ports: a test calls [`use_own_loopback`], or `scripts/test` runs it in a network namespace.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::atomic::{AtomicU16, Ordering};

/// Below the range for outgoing connections, so that a stopped broker finds its ports still free.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

thread_local! {
    static LOOPBACK: Cell<Ipv4Addr> = const { Cell::new(Ipv4Addr::LOCALHOST) };
}

/// Makes [`free_ports`] return, on this thread, an address in 127.76.0.0/16 that no other running test has.
pub fn use_own_loopback() {
    // An abstract socket is a lock that works across users, and that ends with its process.
    let lock = |address: &Ipv4Addr| {
        let name = net::SocketAddr::from_abstract_name(format!("selvedge-test-{address}")).expect("a short name");
        UnixDatagram::bind_addr(&name).map(std::mem::forget).is_ok()
    };
    // The process ID keeps a test away from the connections that its predecessor's processes are still closing.
    let mut addresses = (1..=u8::MAX).map(|last| Ipv4Addr::new(127, 76, std::process::id() as u8, last));
    LOOPBACK.set(addresses.find(lock).expect("a free loopback address"));
}

/// Returns ports on the test's loopback address. None is returned twice.
pub fn free_ports<const N: usize>() -> [SocketAddr; N] {
    static NEXT: AtomicU16 = AtomicU16::new(PORTS.start);
    // Tests of the first tier run side by side in one network namespace, and each starts at the same port.
    let is_shared = std::env::var("NEXTEST_PROFILE").is_ok_and(|profile| profile.starts_with("fast"));
    assert!(!is_shared || LOOPBACK.get() != Ipv4Addr::LOCALHOST, "call `use_own_loopback` first, on this thread");
    [(); N].map(|()| {
        let ports = std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed));
        let mut addresses = ports.take_while(|port| PORTS.contains(port)).map(|port| (LOOPBACK.get(), port).into());
        // A server of this machine may listen on every address.
        addresses.find(|address| TcpStream::connect(address).is_err()).expect("a free port")
    })
}
