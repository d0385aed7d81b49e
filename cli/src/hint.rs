//! Adds the next step to an error: `sudo`, or the runbook of its code.

use std::io;

use crate::command::runbook;
use crate::install::BROKER_CONFIG;
use crate::output;

/// Keeps the error's type, which decides the exit code.
pub fn add(error: anyhow::Error) -> anyhow::Error {
    let is_denied = error.chain().filter_map(|cause| cause.downcast_ref()).any(needs_root);
    let message = output::chain(&error);
    let hint = match runbook::code_in(&message) {
        _ if is_denied => "run the command with `sudo`; for a service, `chown` its files to its user".to_owned(),
        Some(code) => format!("`selvedge help {code}` says what to do"),
        None if is_unreachable(&error) && std::path::Path::new(BROKER_CONFIG).exists() => {
            "check `systemctl status selvedge-broker`; if this server was renamed, `sudo selvedge cluster recover-owner` \
             saves a context with its new name".to_owned()
        }
        None => return error,
    };
    error.context(output::Hinted(format!("{message}\nhint: {hint}")))
}

/// Fails early if only root can read a path, or no broker is installed, so that the error has its real cause.
#[cfg(feature = "broker")]
pub fn check_access(path: &std::path::Path) -> anyhow::Result<()> {
    let located = crate::install::container::locate_config(path);
    let path = located.as_path();
    match rustix::fs::access(path, rustix::fs::Access::READ_OK).map_err(io::Error::from) {
        Err(error) if needs_root(&error) => {
            Err(anyhow::Error::new(error).context(format!("cannot read `{}`", path.display())))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && path == BROKER_CONFIG => anyhow::bail!(
            "no broker is installed here (`{BROKER_CONFIG}` not found): on a server, `selvedge setup NAME` \
             writes it again; in a container, run `selvedge setup NAME --foreground`; to check a client, \
             run `selvedge client ping`"
        ),
        _ => Ok(()),
    }
}

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn is_unreachable(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<crate::api::Error>(), Some(crate::api::Error::Unreachable(_)))
}

fn needs_root(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied && !is_root()
}
