//! `selvedge container`

use std::io::Read as _;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use selvedge_client::up::Running;
use selvedge_proto::{http_client, text_file};

use super::volume::{self, RECOVERY_KEY, ROOT_KEY, Volume};
use crate::command::people::keys::Kind;
use crate::{NO, output};

pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(3);
const KEY_BYTES_MAX: u64 = 64 * 1024;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Health check: exits with 1 unless this container's service is ready
    Ready,
    /// Delete `root.key` or `recovery.key` from the volume, given your copy of it on standard input
    RemoveKey,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let volume = Volume::from_environment();
    match command {
        Command::RemoveKey => remove_key(&volume).map(|()| ExitCode::SUCCESS),
        Command::Ready => match check_ready(&volume).await {
            Ok(()) => output::line("ready").map(|()| ExitCode::SUCCESS),
            // Docker reserves exit code 2.
            Err(error) => output::line(output::chain(&error)).map(|()| ExitCode::from(NO)),
        },
    }
}

/// The health port of a connector, gateway, portal or agent, unless its settings name another.
pub(super) fn default_health(kind: Kind) -> SocketAddr {
    match kind {
        // The other gateway of a pair asks too.
        Kind::Gateway => ([0, 0, 0, 0], 8_091).into(),
        Kind::Portal => ([127, 0, 0, 1], 8_092).into(),
        Kind::Agent => ([127, 0, 0, 1], 8_093).into(),
        _ => ([127, 0, 0, 1], 8_090).into(),
    }
}

async fn check_ready(volume: &Volume) -> anyhow::Result<()> {
    // The built-in portal has no identity while it is idle.
    let kind = volume.role().or_else(|| volume.config(Kind::Portal).exists().then_some(Kind::Portal));
    let kind = kind.context("not enrolled yet: see the container's log")?;
    let is_ready = match kind {
        Kind::Device | Kind::Workload => Running::find().await.is_some_and(|client| client.status.machine.is_some()),
        #[cfg(feature = "broker")]
        Kind::Broker => {
            let address = super::broker::load(volume)?.ops.bind;
            !volume.path(super::setup::UNFINISHED).exists() && http_client::is_ready(address, READY_TIMEOUT).await
        }
        _ => {
            let settings = volume::read_settings(&volume.config(kind))?;
            let address = settings["health"].as_str().map_or(Ok(default_health(kind)), str::parse)?;
            http_client::is_ready(address, READY_TIMEOUT).await
        }
    };
    anyhow::ensure!(is_ready, "the {} is not ready: see the container's log", kind.name());
    Ok(())
}

fn remove_key(volume: &Volume) -> anyhow::Result<()> {
    let mut copy = String::new();
    std::io::stdin().take(KEY_BYTES_MAX).read_to_string(&mut copy).context("cannot read standard input")?;
    for name in [ROOT_KEY, RECOVERY_KEY] {
        let path = volume.path(name);
        if path.exists() && text_file::read(&path)?.split_whitespace().eq(copy.split_whitespace()) {
            volume::remove(&path)?;
            return output::line(format_args!("removed {name} from the volume; keep your copy off this machine"));
        }
    }
    bail!("standard input matches no key in the volume, so nothing was removed")
}
