//! `selvedge ca trust`: makes this machine accept a certificate authority that no root key has signed.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use selvedge_link::authorities;
use selvedge_proto::identity::Pin;

use crate::args::Global;
use crate::{install, output};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Fingerprint of the new CA, from `selvedge ca status`
    #[arg(value_name = "FINGERPRINT")]
    fingerprint: Pin,
    /// State directory of a connector, gateway, agent, portal or client; may be repeated (default: those of the installed
    /// services)
    #[arg(long, value_name = "DIR")]
    state: Vec<PathBuf>,
}

pub(crate) async fn run(args: Args, _: &Global) -> anyhow::Result<ExitCode> {
    let dirs = if args.state.is_empty() { install::enrolled_dirs() } else { args.state };
    ensure!(
        !dirs.is_empty(),
        "no service is enrolled on this machine: pass `--state`, or run `selvedge client trust` for your own client"
    );
    let mut failures = Vec::new();
    // A service of another cluster must not hold up the rest.
    for dir in dirs {
        match trust(&dir, args.fingerprint).await {
            Ok(()) => output::line(format_args!("`{}` now trusts the CA {}", dir.display(), args.fingerprint))?,
            Err(error) => failures.push(format!("`{}`: {}", dir.display(), output::chain(&error))),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(ExitCode::SUCCESS)
}

async fn trust(dir: &Path, pin: Pin) -> anyhow::Result<()> {
    let file = authorities::trust(dir, pin).await?;
    match dir.metadata().and_then(|dir| lchown(&file, Some(dir.uid()), None)) {
        // The running service has applied it already.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot give `{}` to the service's account", file.display())),
    }
}
