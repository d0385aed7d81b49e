//! Loads the kernel module for BBR, which unprivileged services cannot do themselves.

use std::path::Path;

use anyhow::Context as _;
use selvedge_proto::congestion::MissingBbr;

use super::files::write_public;
use super::service::run;
use crate::output;

const DIR: &str = "/etc/modules-load.d";
const PACKAGED: &str = "/usr/lib/modules-load.d/selvedge.conf";

/// Loads it now and at every boot. Services work without it, so a failure is only printed.
pub(super) fn load() -> anyhow::Result<()> {
    if let Err(error) = load_at_boot() {
        output::line(format_args!("BBR congestion control will not be loaded at boot (SE0423): {error:#}"))?;
    }
    if MissingBbr::find() == Some(MissingBbr::NotLoaded)
        && let Err(error) = run(&["modprobe", "tcp_bbr"])
    {
        return output::line(format_args!("{} (SE0423): {error:#}", MissingBbr::NotLoaded));
    }
    match MissingBbr::find() {
        Some(missing) => output::line(format_args!("{missing} (SE0423): {}", missing.remedy())),
        None => Ok(()),
    }
}

fn load_at_boot() -> anyhow::Result<()> {
    let file = Path::new(DIR).join("selvedge.conf");
    if file.exists() || Path::new(PACKAGED).exists() {
        return Ok(());
    }
    std::fs::create_dir_all(DIR).with_context(|| format!("cannot create `{DIR}`"))?;
    write_public(&file, include_str!("../../../deploy/packages/modules-load.conf"))
}
