//! Windows. This has run only under Wine so far.
#![expect(unsafe_code, reason = "most of the system's interfaces have no safe wrapper")]

mod adapter;
pub(crate) mod machine_socket;
mod posture;
mod programs;
pub(super) mod proxy_settings;
mod registry;
pub(super) mod relay;
pub(super) mod resolver;
pub(super) mod service;
pub(super) mod signals;
mod winhttp;

use std::path::PathBuf;
use std::{io, ptr};

use anyhow::Context as _;
use selvedge_proto::os::windows::{check, wide};
use windows_sys::Win32::System::SystemInformation::{ComputerNameDnsHostname, GetComputerNameExW, GetSystemDirectoryW};
use windows_sys::Win32::System::Threading::{CREATE_NEW_PROCESS_GROUP, DETACHED_PROCESS};
use windows_sys::Win32::UI::Shell::ShellExecuteW;
use windows_sys::Win32::UI::WindowsAndMessaging::SW_SHOWNORMAL;

pub(super) use adapter::create_device;
pub(crate) use posture::facts;
pub(super) use programs::visitors;
pub(crate) use programs::{Programs, is_same_user, parent_program};
pub(super) use winhttp::proxy_for;

const SERVICE_AUTO_START: u32 = 2;
/// Who may change the machine.
pub(crate) const ADMINISTRATOR: &str = "an administrator";
/// Advice for a user who lacks those privileges.
pub(crate) const ELEVATE: &str = "run this command as an administrator";
/// Name of the network device.
pub(super) const DEVICE: &str = "Selvedge";
/// Where to look if programs do not ask our name server.
pub(crate) const RESOLVER_SETTINGS: &str = "`Get-DnsClientNrptPolicy` in PowerShell";

/// Does nothing: the console has sent its event to the command too.
pub(super) fn pass_on(_process: u32, _signal: u8) {}

/// Commands whose output helps to find out why a name does not work.
pub(crate) const DESCRIPTIONS: [(&str, &[&str]); 4] = [
    ("system.txt", &["cmd.exe", "/d", "/c", "ver"]),
    ("addresses.txt", &["ipconfig.exe", "/all"]),
    ("routes.txt", &["route.exe", "print"]),
    ("dns.txt", &["netsh.exe", "namespace", "show", "effectivepolicy"]),
];

/// The directory of this user's settings. It does not roam, because a device's key belongs to one machine.
pub(crate) fn settings_dir() -> anyhow::Result<PathBuf> {
    let local = std::env::var_os("LOCALAPPDATA").filter(|local| !local.is_empty());
    Ok(PathBuf::from(local.context("neither SELVEDGE_HOME nor LOCALAPPDATA is set")?).join("Selvedge"))
}

/// A setting that an administrator has rolled out to this machine. Group policy overrides the installer.
pub(crate) fn managed_setting(name: &str) -> io::Result<Option<String>> {
    for key in [r"Software\Policies\Selvedge", r"Software\Selvedge"].map(registry::Key::machine) {
        // The installer writes empty ones for missing properties.
        let read = |name| key.text(name).map(|text| text.filter(|text| !text.trim().is_empty()));
        if read(super::desktop::leading_setting(name))?.is_some() {
            return read(name);
        }
    }
    Ok(None)
}

/// Returns true if the client starts with this machine.
pub(crate) fn has_service() -> bool {
    registry::Key::machine(r"System\CurrentControlSet\Services\SelvedgeClient")
        .number("Start")
        .is_ok_and(|start| start == Some(SERVICE_AUTO_START))
}

/// The name that a network device was created with.
pub(super) fn label(interface: &getifaddrs::Interface) -> &str {
    &interface.description
}

pub(crate) fn host_name() -> io::Result<String> {
    let mut name = [0; 256];
    let mut length = name.len() as u32;
    // SAFETY: the call writes at most `length` units.
    check(unsafe { GetComputerNameExW(ComputerNameDnsHostname, name.as_mut_ptr(), &raw mut length) })?;
    Ok(String::from_utf16_lossy(&name[..length as usize]))
}

/// Returns true if this session can show windows.
pub(crate) fn has_display() -> bool {
    true
}

/// Opens a URL in the user's browser.
pub(crate) fn open_url(url: &str) -> io::Result<()> {
    let (verb, url) = (wide("open")?, wide(url)?);
    // SAFETY: both texts end with a zero, and the other pointers are optional.
    let code =
        unsafe { ShellExecuteW(ptr::null_mut(), verb.as_ptr(), url.as_ptr(), ptr::null(), ptr::null(), SW_SHOWNORMAL) };
    // Smaller values are error codes.
    check((code.addr() > 32).into())
}

/// Does nothing: Windows has no such limit.
pub(crate) fn raise_open_files() {}

/// The path of one of the system's programs. A name alone would be looked for next to this program first.
pub(crate) fn tool(name: &str) -> PathBuf {
    let mut dir = [0; 260];
    // SAFETY: the call writes at most that many units.
    let length = unsafe { GetSystemDirectoryW(dir.as_mut_ptr(), dir.len() as u32) } as usize;
    let dir = dir.get(..length).filter(|dir| !dir.is_empty());
    PathBuf::from(dir.map_or_else(|| r"C:\Windows\System32".to_owned(), String::from_utf16_lossy)).join(name)
}

/// Keeps a child process out of the console, so that it survives Ctrl-C and the closing of the window.
pub(crate) fn detach(command: &mut std::process::Command) {
    std::os::windows::process::CommandExt::creation_flags(command, DETACHED_PROCESS | CREATE_NEW_PROCESS_GROUP);
}
