//! Who is at the other end of a local connection.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::windows::io::{AsHandle as _, AsRawHandle as _, OwnedHandle};
use std::path::Path;

use selvedge_proto::os::windows::security::{Sid, open_process};
use selvedge_proto::os::windows::{check, check_code};
use windows_sys::Win32::Foundation::{ERROR_INSUFFICIENT_BUFFER, FILETIME};
use windows_sys::Win32::NetworkManagement::IpHelper::{
    GetExtendedTcpTable, MIB_TCP_STATE_ESTAB, MIB_TCP_STATE_LISTEN, MIB_TCP6ROW_OWNER_MODULE, MIB_TCPROW_OWNER_MODULE,
    TCP_TABLE_OWNER_MODULE_ALL,
};
use windows_sys::Win32::Networking::WinSock::{ADDRESS_FAMILY, AF_INET, AF_INET6};
use windows_sys::Win32::System::SystemInformation::GetSystemTimePreciseAsFileTime;
use windows_sys::Win32::System::Threading::{GetProcessTimes, PROCESS_NAME_WIN32, QueryFullProcessImageNameW};

use crate::os::pure::netstat;

/// Returns true if the other end of a loopback connection belongs to this user.
pub(crate) async fn is_same_user(peer: SocketAddr, own: SocketAddr) -> io::Result<bool> {
    let Some(process) = process_at(peer, own)? else { return Ok(false) };
    Ok(Sid::of_process(process.as_handle()).ok() == Some(Sid::own()?))
}

/// Finds the programs at the other end of local connections.
#[derive(Default)]
pub(crate) struct Programs {}

impl Programs {
    /// Name of the program that sends UDP from an address: unknown.
    pub(crate) fn sending_from(&self, _peer: SocketAddr) -> Option<String> {
        None
    }

    /// There is no quicker way than [`Programs::at`].
    pub(crate) fn again(&self, _peer: SocketAddr, _own: SocketAddr) -> Option<String> {
        None
    }

    /// Name of the program at the other end of a loopback connection, without `.exe`. Blocks.
    pub(crate) fn at(&self, peer: SocketAddr, own: SocketAddr) -> Option<String> {
        let process = process_at(peer, own).ok()??;
        let mut path = [0; 1_024];
        let mut length = path.len() as u32;
        // SAFETY: the handle is open, and the call writes at most `length` units.
        let asked = unsafe {
            QueryFullProcessImageNameW(process.as_raw_handle(), PROCESS_NAME_WIN32, path.as_mut_ptr(), &raw mut length)
        };
        check(asked).ok()?;
        let path = String::from_utf16_lossy(&path[..length as usize]);
        // Names of files ignore case here, and those in policies do not.
        Some(Path::new(&path).file_stem()?.to_str()?.to_lowercase())
    }
}

/// Name of the program that started this one: unknown.
pub(crate) fn parent_program() -> Option<String> {
    None
}

/// The addresses from which TCP connections to this machine are open.
pub(crate) fn visitors() -> Vec<IpAddr> {
    let socket = |state: u32, port: u32, other: IpAddr| match state.cast_signed() {
        MIB_TCP_STATE_LISTEN => Some((u16::from_be(port as u16), None)),
        MIB_TCP_STATE_ESTAB => Some((u16::from_be(port as u16), Some(other))),
        _ => None,
    };
    // SAFETY: these are the types of the rows for these families.
    let (v4, v6) = unsafe { (table::<MIB_TCPROW_OWNER_MODULE>(AF_INET), table::<MIB_TCP6ROW_OWNER_MODULE>(AF_INET6)) };
    let v4 =
        v4.into_iter().flatten().map(|row| socket(row.dwState, row.dwLocalPort, row.dwRemoteAddr.to_ne_bytes().into()));
    let v6 = v6.into_iter().flatten().map(|row| socket(row.dwState, row.dwLocalPort, row.ucRemoteAddr.into()));
    netstat::visitors(&v4.chain(v6).flatten().collect::<Vec<_>>())
}

/// The process that has the socket from `peer` to `own`.
fn process_at(peer: SocketAddr, own: SocketAddr) -> io::Result<Option<OwnedHandle>> {
    // Ports are in network byte order, in the lower half.
    let is = |wanted: SocketAddr, address: IpAddr, port: u32| {
        (wanted.ip().to_canonical(), wanted.port()) == (address.to_canonical(), u16::from_be(port as u16))
    };
    // SAFETY: this is the type of the rows for this family.
    let rows = unsafe { table::<MIB_TCPROW_OWNER_MODULE>(AF_INET) }?;
    let found = rows.iter().find(|row| {
        is(peer, row.dwLocalAddr.to_ne_bytes().into(), row.dwLocalPort)
            && is(own, row.dwRemoteAddr.to_ne_bytes().into(), row.dwRemotePort)
    });
    if let Some(row) = found {
        return Ok(owner(row.dwOwningPid, row.liCreateTimestamp));
    }
    // SAFETY: this is the type of the rows for this family.
    let rows = unsafe { table::<MIB_TCP6ROW_OWNER_MODULE>(AF_INET6) }?;
    let found = rows.iter().find(|row| {
        is(peer, row.ucLocalAddr.into(), row.dwLocalPort) && is(own, row.ucRemoteAddr.into(), row.dwRemotePort)
    });
    Ok(found.and_then(|row| owner(row.dwOwningPid, row.liCreateTimestamp)))
}

/// Opens the process that created a socket; `None` if it is inaccessible, or another process has its ID by now.
fn owner(id: u32, socket_created: i64) -> Option<OwnedHandle> {
    let process = open_process(id).ok()?;
    let [mut started, mut ended, mut kernel, mut user, mut now] = [FILETIME::default(); 5];
    // SAFETY: the handle is open, and the calls write one time to each pointer.
    unsafe {
        let handle = process.as_raw_handle();
        check(GetProcessTimes(handle, &raw mut started, &raw mut ended, &raw mut kernel, &raw mut user)).ok()?;
        GetSystemTimePreciseAsFileTime(&raw mut now);
    }
    let ticks = |time: FILETIME| (i64::from(time.dwHighDateTime) << 32) | i64::from(time.dwLowDateTime);
    (!netstat::is_id_reused(socket_created, ticks(started), ticks(now))).then_some(process)
}

/// All TCP sockets of one family.
///
/// # Safety
///
/// `Row` is the type of the rows of `TCP_TABLE_OWNER_MODULE_ALL` for `family`.
unsafe fn table<Row: Copy>(family: ADDRESS_FAMILY) -> io::Result<Vec<Row>> {
    let mut bytes: u32 = 32 * 1024;
    loop {
        // The number of rows, in four bytes, and then the rows, which are aligned to eight.
        let mut buffer = vec![0_u64; bytes.div_ceil(8) as usize];
        let into = buffer.as_mut_ptr().cast();
        // SAFETY: the call writes at most `bytes`.
        let code =
            unsafe { GetExtendedTcpTable(into, &raw mut bytes, 0, family.into(), TCP_TABLE_OWNER_MODULE_ALL, 0) };
        if code == ERROR_INSUFFICIENT_BUFFER {
            // The table may grow before the next call.
            bytes = bytes.saturating_mul(2);
            continue;
        }
        check_code(code)?;
        let count = buffer[0] as u32 as usize;
        // SAFETY: the call has written that many rows.
        return Ok(unsafe { std::slice::from_raw_parts(buffer.as_ptr().add(1).cast(), count) }.to_vec());
    }
}
