//! The installer of automatic updates, and its units.

use std::process::ExitCode;

use super::service::run;

const PATH_UNIT: &str = "selvedge-update.path";

/// `selvedge update apply`, which `selvedge-update.service` runs.
pub fn apply() -> anyhow::Result<ExitCode> {
    anyhow::ensure!(rustix::process::geteuid().is_root(), "only root can install updates");
    selvedge_update::os::installer::apply()?;
    Ok(ExitCode::SUCCESS)
}

/// Lets the services request updates, unless the unit is masked or no package has installed it.
pub(super) fn enable() -> anyhow::Result<()> {
    if run(&["systemctl", "show", "--property=LoadState", "--value", PATH_UNIT])? == "loaded" {
        run(&["systemctl", "enable", "--now", PATH_UNIT])?;
    }
    Ok(())
}
