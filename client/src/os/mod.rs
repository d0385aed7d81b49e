//! What differs between operating systems, one folder per system.
//!
//! `unix` has what Linux and macOS share, and `desktop` what Windows and macOS share. `pure` has the parts of those
//! two that need no system, so that they are tested on Linux. Each system supplies every name that is listed at the end of this file.

#[cfg(not(target_os = "linux"))]
mod desktop;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(any(test, not(target_os = "linux")))]
#[allow(dead_code, reason = "each system uses only its own part, and the tests on Linux use all")]
mod pure;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::io;
use std::process::{Command, Stdio};

#[cfg(not(target_os = "linux"))]
pub(crate) use desktop::machine::Desktop as ThisMachine;
#[cfg(target_os = "linux")]
pub(crate) use linux::machine::Linux as ThisMachine;
#[cfg(target_os = "macos")]
use {desktop as product, macos as system, unix as family};
#[cfg(windows)]
use {desktop as product, windows as family, windows as system};
#[cfg(target_os = "linux")]
use {linux as product, linux as system, unix as family};

/// What a process is told from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// SIGINT; on Windows, Ctrl-C or a closed console.
    Interrupt,
    /// SIGTERM; on Windows, Ctrl-Break or a request to stop the service.
    Terminate,
    /// SIGHUP, which Windows does not have.
    Hangup,
}

/// Lets connections to brokers use the proxy in the machine's settings. Linux has only the environment.
pub(crate) fn follow_proxy_settings() {
    #[cfg(not(target_os = "linux"))]
    selvedge_proto::outbound::use_system_proxy(desktop::proxy_for);
}

/// Starts a program with one argument, and does not wait for it.
pub(crate) fn start_quietly(program: &str, argument: &str) -> io::Result<()> {
    let quiet = Stdio::null;
    Command::new(program).arg(argument).stdin(quiet()).stdout(quiet()).stderr(quiet()).spawn().map(drop)
}

pub(crate) use family::relay::Relay;
pub(crate) use family::signals::Signals;
pub(crate) use family::{ADMINISTRATOR, ELEVATE, detach, machine_socket};
pub use product::SystemCommand;
pub(crate) use product::launcher::{HAS_NAMESPACES, Launcher, supervise_if_asked};
pub(crate) use product::{
    HAS_SYSTEM_PROXY, PROGRAM, RESTORE_HELP, SECOND_PROFILE_COMMAND, SystemProxy, argument, localhost_services,
    own_network, restore, service_login, service_state, stop_service,
};

pub(crate) use system::{
    Programs, RESOLVER_SETTINGS, facts, has_display, has_service, host_name, is_same_user, managed_setting, open_url,
    parent_program, raise_open_files, settings_dir,
};

/// `ssh` runs the commands of its configuration with a POSIX shell.
pub(crate) const HAS_POSIX_SHELL: bool = cfg!(unix);
