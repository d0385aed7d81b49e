//! The command's namespaces, and the network in them.

use std::fs;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use anyhow::Context as _;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use rustix::process::{getegid, geteuid};
use rustix::thread::{
    CapabilitySet, UnshareFlags, capabilities, capability_is_in_bounding_set, remove_capability_from_bounding_set,
};

use super::syscalls;
use crate::os::ThisMachine;
use crate::os::linux::routes;
use crate::up::machine::Machine as _;
use crate::up::namespace::Layout;

const TUN: &str = "/dev/net/tun";

/// Checks that devices can be created. The library would try to add a missing file to the machine.
pub(super) fn check_device() -> anyhow::Result<()> {
    fs::File::options().read(true).write(true).open(TUN).map(drop).with_context(|| format!("cannot open `{TUN}`"))
}

/// Returns true if this process needs no user namespace.
pub(super) fn is_privileged() -> bool {
    has(CapabilitySet::SYS_ADMIN | CapabilitySet::NET_ADMIN)
}

/// Moves this process into new namespaces.
pub(super) fn unshare(with_user: bool) -> anyhow::Result<()> {
    let flags = UnshareFlags::NEWNET | UnshareFlags::NEWNS;
    if !with_user {
        return syscalls::unshare(flags).context("cannot create namespaces");
    }
    let all = (0..u64::BITS).map(|bit| CapabilitySet::from_bits_retain(1 << bit));
    let lacking: Vec<_> = all.filter(|one| capability_is_in_bounding_set(*one) == Ok(false)).collect();
    syscalls::unshare(flags | UnshareFlags::NEWUSER).context("the system does not allow user namespaces")?;
    // A new user namespace has them all, and a command that runs as root would get them.
    lacking.into_iter().try_for_each(remove_capability_from_bounding_set).context("cannot limit capabilities")
}

/// Makes IDs mean the same in the user namespace of `process`: all IDs for root, whose powers cover only the files of
/// mapped owners, and otherwise the user's own.
///
/// **Source** user_namespaces(7).
pub(super) fn map_ids(process: u32) -> io::Result<()> {
    let maps_all = geteuid().is_root() && has(CapabilitySet::SETUID | CapabilitySet::SETGID);
    if !maps_all {
        fs::write(format!("/proc/{process}/setgroups"), "deny")?;
    }
    for (file, own) in [("uid_map", geteuid().as_raw()), ("gid_map", getegid().as_raw())] {
        let map = if maps_all {
            identity(&fs::read_to_string(format!("/proc/self/{file}"))?)
        } else {
            format!("{own} {own} 1")
        };
        fs::write(format!("/proc/{process}/{file}"), map)?;
    }
    Ok(())
}

/// Creates the device, and routes everything to it. Also returns whether it has IPv6.
pub(super) fn set_up_network(layout: Layout) -> anyhow::Result<(OwnedFd, bool)> {
    syscalls::enable_loopback().context("cannot configure a network in the namespace")?;
    let builder = tun_rs::DeviceBuilder::new().name(ThisMachine::DEVICE).mtu(ThisMachine::MTU);
    let device =
        builder.ipv4(layout.own, layout.prefix_len, None).build_sync().context("cannot create a network device")?;
    // Fails if the machine does not use IPv6.
    let has_ipv6 = device.add_address_v6(layout.own_v6, 128).is_ok();
    let mut everything = vec![IpNet::V4(Ipv4Net::default())];
    everything.extend(has_ipv6.then(|| IpNet::V6(Ipv6Net::default())));
    routes::set(ThisMachine::DEVICE, routes::MAIN_TABLE, &everything)?;
    Ok((device.as_fd().try_clone_to_owned()?, has_ipv6))
}

fn has(wanted: CapabilitySet) -> bool {
    capabilities(None).is_ok_and(|own| own.effective.contains(wanted))
}

/// Maps each ID that exists under `map` to itself.
fn identity(map: &str) -> String {
    let range = |line: &str| {
        let mut columns = line.split_ascii_whitespace();
        let (first, count) = (columns.next()?, columns.nth(1)?);
        Some(format!("{first} {first} {count}\n"))
    };
    map.lines().filter_map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_in_a_rootless_container_keeps_all_ids_of_the_container() {
        assert_eq!(identity("   0  1000  1\n   1  100000  65536\n"), "0 0 1\n1 1 65536\n");
    }
}
