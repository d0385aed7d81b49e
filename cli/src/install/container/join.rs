//! `selvedge join --foreground`

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Parser as _;
use selvedge_client::command::{host_name, say_enrolled};
use selvedge_link::authorities::is_own_cluster;
use selvedge_link::enrol;
use selvedge_link::state::{self, State};
use selvedge_proto::text_file;
use serde_json::json;

use super::command::default_health;
use super::volume::{self, Volume};
use super::{OFFERED_TOKEN, POLL, retry};
use crate::args::{Args, Global};
use crate::command::people::keys::Kind;
use crate::command::warn;
use crate::install::JoinToken;
use crate::install::join::{Join, check_config, enrol_in};
use crate::{output, shutdown};

/// How long a new token may delay a machine that has an identity. Its broker may be starting too.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(40);

/// Enrols if necessary, and runs the service.
pub(crate) async fn join(args: Join, global: Global) -> anyhow::Result<ExitCode> {
    // Process 1 ignores signals that it does not handle.
    let (stop, _) = shutdown::on_signals()?;
    let volume = Volume::from_environment();
    let _lock = volume.lock()?;
    match stop.run_until_cancelled(prepare(&args, &volume)).await.transpose()? {
        Some(kind) if !stop.is_cancelled() => serve(kind, &volume, global).await,
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Runs the command that the role's systemd unit would.
pub(super) async fn serve(kind: Kind, volume: &Volume, global: Global) -> anyhow::Result<ExitCode> {
    let (words, path) = match kind {
        Kind::Device | Kind::Workload => (["selvedge", "client", "up", "--state"], volume.state(kind)),
        _ => (["selvedge", kind.name(), "run", "--config"], volume.config(kind)),
    };
    let command = Args::try_parse_from(words.into_iter().map(OsString::from).chain([path.into_os_string()]))?.command;
    Box::pin(crate::command::run(Args { global, command })).await
}

/// Returns true if no broker has answered, or it cannot decide yet.
pub(super) fn is_temporary(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(enrol::Error::Web(_) | enrol::Error::Refused { status: 429.., .. }))
}

async fn prepare(args: &Join, volume: &Volume) -> anyhow::Result<Kind> {
    let token = find_token(args, volume).await?;
    let kind = token.as_ref().map(|token| token.kind).or_else(|| volume.role()).context("no join token")?;
    volume.check_role(kind)?;
    args.check_options(kind, true)
        .context("invalid options (the variable for `--OPTION` is `SELVEDGE_JOIN_OPTION`)")?;
    let has_shell = Path::new("/bin/sh").exists();
    match kind {
        #[cfg(feature = "broker")]
        Kind::Broker => return super::broker::join(args, token.as_ref(), volume).await.map(|()| kind),
        #[cfg(not(feature = "broker"))]
        Kind::Broker => bail!("this build has no broker"),
        // Checked before the token is spent.
        Kind::Gateway if !has_shell => bail!("a gateway needs `sh`, `nft` and `ip`: use deploy/compose/gateway.yaml"),
        Kind::Agent if !has_shell => bail!("an agent needs the host's files and processes: install it on the host"),
        Kind::Device | Kind::Workload => {}
        Kind::Connector | Kind::Gateway | Kind::Agent | Kind::Portal => {
            let mut settings = args.settings(args.certificate.files()?);
            volume::merge(&mut settings, json!({ "state": volume.state(kind), "health": default_health(kind) }));
            check_config(kind, &volume.configure(kind, settings)?)?;
        }
    }
    ensure_enrolled(token.as_ref(), args.place.name.as_deref(), &volume.state(kind)).await?;
    if Path::new(OFFERED_TOKEN).exists() {
        volume::remove(Path::new(OFFERED_TOKEN))?;
    }
    Ok(kind)
}

/// Waits for a token unless the volume has an identity. The broker's offer never replaces one, which may be revoked.
async fn find_token(args: &Join, volume: &Volume) -> anyhow::Result<Option<JoinToken>> {
    if let Some(text) = args.token.as_deref().filter(|text| !text.trim().is_empty()) {
        ensure!(args.token_file.is_none(), "give either a join token or its file, not both");
        return JoinToken::parse(&selvedge_client::terminal::prompt::secret(text)?).map(Some);
    }
    let is_enrolled = volume.role().is_some_and(|kind| {
        kind == Kind::Broker || !matches!(State::load(&volume.state(kind)), Err(state::Error::NotEnrolled(_)))
    });
    if is_enrolled {
        return args.token_file.as_deref().map_or(Ok(None), read_token);
    }
    let path = args.token_file.as_deref().unwrap_or(Path::new(OFFERED_TOKEN));
    let mut token = read_token(path)?;
    if token.is_none() {
        warn(format_args!(
            "waiting for a join token: `{}` is missing or empty, and `SELVEDGE_JOIN_TOKEN` is not set",
            path.display()
        ));
    }
    while token.is_none() {
        tokio::time::sleep(POLL).await;
        token = read_token(path)?;
    }
    Ok(token)
}

fn read_token(path: &Path) -> anyhow::Result<Option<JoinToken>> {
    match text_file::read(path) {
        Ok(text) if text.trim().is_empty() => Ok(None),
        Ok(text) => JoinToken::parse(&text).map(Some),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => bail!("cannot read `{}` as the container's user: {error}", path.display()),
    }
}

async fn ensure_enrolled(token: Option<&JoinToken>, name: Option<&str>, dir: &Path) -> anyhow::Result<()> {
    let state = match (State::load(dir), token) {
        (Err(state::Error::NotEnrolled(_)), Some(token)) => return present(token, name, dir).await,
        (state, _) => state?,
    };
    if let Some(token) = token.filter(|token| token.secret.sha256() != state.secret_sha256) {
        ensure!(
            is_own_cluster(&state, token.secret.pin()).await,
            "this volume belongs to another cluster than the join token: use an empty volume, or remove the token"
        );
        let replaced = tokio::time::timeout(REPLACE_TIMEOUT, present(token, name, dir)).await;
        match replaced.unwrap_or_else(|_| Err(anyhow::anyhow!("no broker in the join token responded"))) {
            Ok(()) => return Ok(()),
            Err(error) => warn(format_args!("warning: keeping the existing identity: {}", output::chain(&error))),
        }
    }
    if name.is_some_and(|name| name != state.name) {
        warn(format_args!(
            "warning: this {} keeps the name `{}` until it gets a new join token",
            state.kind, state.name
        ));
    }
    Ok(())
}

async fn present(token: &JoinToken, name: Option<&str>, dir: &Path) -> anyhow::Result<()> {
    let name = name.map(str::to_owned).map_or_else(host_name, Ok)?;
    let state = retry(is_temporary, async || enrol_in(dir, token, &name).await.map_err(|it| it.error)).await?;
    say_enrolled(&state, dir)
}
