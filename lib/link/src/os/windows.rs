//! Windows: the machine's name servers.
#![expect(unsafe_code, reason = "the standard library does not list network adapters")]

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};

use windows_sys::Win32::Foundation::{ERROR_BUFFER_OVERFLOW, NO_ERROR};
use windows_sys::Win32::NetworkManagement::IpHelper::{GetAdaptersAddresses, IP_ADAPTER_ADDRESSES_LH};
use windows_sys::Win32::NetworkManagement::Ndis::IfOperStatusUp;
use windows_sys::Win32::Networking::WinSock::{AF_INET, AF_INET6, AF_UNSPEC, SOCKADDR, SOCKADDR_IN, SOCKADDR_IN6};

use crate::dns::PORT;

/// The name servers of the adapters that are up; none if they cannot be listed.
pub fn name_servers() -> Vec<SocketAddr> {
    let Some(adapters) = adapters() else { return Vec::new() };
    let mut servers = Vec::new();
    // SAFETY: the buffer starts with a linked list whose pointers are null or point into it.
    unsafe {
        let first = adapters.as_ptr().cast::<IP_ADAPTER_ADDRESSES_LH>().as_ref();
        let adapters = std::iter::successors(first, |adapter| adapter.Next.as_ref());
        for adapter in adapters.filter(|adapter| adapter.OperStatus == IfOperStatusUp) {
            let listed = std::iter::successors(adapter.FirstDnsServerAddress.as_ref(), |server| server.Next.as_ref());
            for server in listed.filter_map(|server| name_server(server.Address.lpSockaddr)) {
                if !servers.contains(&server) {
                    servers.push(server);
                }
            }
        }
    }
    servers
}

/// The list of adapters, in a buffer that is aligned for it.
fn adapters() -> Option<Vec<u64>> {
    let mut bytes: u32 = 16 * 1024;
    // The list may grow between two calls.
    for _ in 0..4 {
        let mut buffer = vec![0_u64; bytes.div_ceil(8) as usize];
        let into = buffer.as_mut_ptr().cast();
        // SAFETY: the call writes at most `bytes`.
        match unsafe { GetAdaptersAddresses(AF_UNSPEC.into(), 0, std::ptr::null(), into, &raw mut bytes) } {
            NO_ERROR => return Some(buffer),
            ERROR_BUFFER_OVERFLOW => {}
            _ => break,
        }
    }
    None
}

/// # Safety
///
/// `address` is null, or points to a complete address of the family that it names.
unsafe fn name_server(address: *const SOCKADDR) -> Option<SocketAddr> {
    // SAFETY: as required of the caller; every variant of the unions consists of integers.
    unsafe {
        match address.as_ref()?.sa_family {
            AF_INET => {
                let v4 = address.cast::<SOCKADDR_IN>().read_unaligned();
                Some((Ipv4Addr::from(v4.sin_addr.S_un.S_addr.to_ne_bytes()), PORT).into())
            }
            AF_INET6 => {
                let v6 = address.cast::<SOCKADDR_IN6>().read_unaligned();
                let server = SocketAddrV6::new(v6.sin6_addr.u.Byte.into(), PORT, 0, v6.Anonymous.sin6_scope_id);
                // Adapters without an IPv6 name server list obsolete site-local addresses.
                (server.ip().segments()[0] != 0xfec0).then_some(server.into())
            }
            _ => None,
        }
    }
}
