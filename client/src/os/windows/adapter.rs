//! The Wintun network adapter.

use std::io;

use tracing::warn;
use tun_rs::{AsyncDevice, DeviceBuilder};
use windows_sys::Win32::Foundation::ERROR_NOT_FOUND;
use winreg::HKLM;

/// With a random GUID, Windows would add a network profile at every start, and forget the adapter's firewall category.
const GUID: u128 = 0x7d3e51b8_94c2_4f6a_b1d7_5e08c3a96f24;
const GUID_IN_REGISTRY: &str = "{7d3e51b8-94c2-4f6a-b1d7-5e08c3a96f24}";

/// All clients have the same address on the adapter, so it must not be registered in the domain's DNS. `EnableMulticast`
/// is LLMNR, which like NetBIOS gets no responses here and only delays lookups.
const IP_SETTINGS: &[(&str, u32)] = &[
    ("RegistrationEnabled", 0),
    ("DisableDynamicUpdate", 1),
    ("MaxNumberOfAddressesToRegister", 0),
    ("EnableMulticast", 0),
];
const NETBIOS_OFF: &[(&str, u32)] = &[("NetbiosOptions", 2)];

/// Creates the adapter, without an address.
pub(crate) fn create_device(name: &str, mtu: u16) -> io::Result<AsyncDevice> {
    // The whole path, so that no other directory is searched.
    let library = std::env::current_exe()?.with_file_name("wintun.dll");
    if !library.exists() {
        let missing = format!("`{}` is missing: copy it there from the archive at wintun.net", library.display());
        return Err(io::Error::new(io::ErrorKind::NotFound, missing));
    }
    let builder = DeviceBuilder::new().wintun_file(library.to_string_lossy().into_owned());
    let device = builder.name(name).device_guid(GUID).mtu_v4(mtu).build_async()?;
    // With IPv6 disabled, the adapter has no such interface.
    if let Err(error) = device.set_mtu_v6(mtu)
        && error.raw_os_error() != Some(ERROR_NOT_FOUND.cast_signed())
    {
        warn!(%error, "cannot set the network adapter's MTU for IPv6");
    }
    configure(r"Tcpip\Parameters\Interfaces\", IP_SETTINGS);
    configure(r"Tcpip6\Parameters\Interfaces\", IP_SETTINGS);
    configure(r"NetBT\Parameters\Interfaces\Tcpip_", NETBIOS_OFF);
    Ok(device)
}

/// A failure is only logged, because applications are reachable without these settings.
fn configure(prefix: &str, values: &[(&str, u32)]) {
    let path = format!(r"SYSTEM\CurrentControlSet\Services\{prefix}{GUID_IN_REGISTRY}");
    let written = HKLM
        .create_subkey(&path)
        .and_then(|(key, _)| values.iter().try_for_each(|(name, value)| key.set_value(name, value)));
    if let Err(error) = written {
        warn!(%error, path, "cannot turn off name registration for the network adapter");
    }
}
