//! What Linux and macOS share.

pub(crate) mod machine_socket;
pub(super) mod relay;
pub(super) mod signals;

/// Who may change the machine.
pub(crate) const ADMINISTRATOR: &str = "root";
/// Advice for a user who lacks those privileges.
pub(crate) const ELEVATE: &str = "run this command with sudo";

/// Keeps a child process out of the terminal's signals.
pub(crate) fn detach(command: &mut std::process::Command) {
    std::os::unix::process::CommandExt::process_group(command, 0);
}
