//! Linux: network interfaces.

pub(super) fn interface_index(name: &str) -> Option<u32> {
    let socket = std::os::unix::net::UnixDatagram::unbound().ok()?;
    rustix::net::netdevice::name_to_index(&socket, name).ok()
}
