//! `selvedge setup --foreground`

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use selvedge_api::enrolment::Site;
use selvedge_broker::config::Valid;
use selvedge_broker::node::{self, InitOptions};
use selvedge_broker::web::backup::RecoveryKey;
use selvedge_proto::http_client;
use selvedge_proto::identity::Pin;
use selvedge_proto::tls::Identity;

use super::command::READY_TIMEOUT;
use super::volume::{self, RECOVERY_KEY, ROOT_KEY, Volume};
use super::{OFFERED_TOKEN, POLL, broker, retry};
use crate::args::Global;
use crate::command::people::keys::Kind;
use crate::command::policy::app::create::create_defaults;
use crate::command::warn;
use crate::install::setup::{Setup, add_endpoint, connector_token, owner, plain_name, portal_names, save_context};
use crate::{output, shutdown};

/// Exists from before the cluster is created until it has its default objects.
pub(super) const UNFINISHED: &str = "setup.unfinished";
/// Once this exists, the connector's container gets no further token, so a revoked connector stays revoked.
pub(super) const TOKEN_OFFERED: &str = "connector.offered";

/// Creates the cluster if necessary, and runs the broker.
pub(crate) async fn setup(args: Setup, global: Global) -> anyhow::Result<ExitCode> {
    // Process 1 ignores signals that it does not handle.
    let (stop, _) = shutdown::on_signals()?;
    let volume = Volume::from_environment();
    let _lock = volume.lock()?;
    volume.check_role(Kind::Broker)?;
    if let Some((file, key)) = args.restore.as_ref().zip(args.recovery_key.as_ref()) {
        return super::restore::restore(file, key, &args, &volume).await;
    }
    let (config, pin) = prepare(&args, &volume)?;
    if stop.is_cancelled() {
        return Ok(ExitCode::SUCCESS);
    }
    let mut serving = std::pin::pin!(super::join::serve(Kind::Broker, &volume, global));
    tokio::select! {
        biased;
        code = &mut serving => return code,
        finished = finish(&args, &config, pin, &volume) => {
            if let Err(error) = finished {
                warn(format_args!("warning: {}", output::chain(&error)));
            }
        }
    }
    serving.await
}

fn prepare(args: &Setup, volume: &Volume) -> anyhow::Result<(Valid, Pin)> {
    let name = plain_name(args.public_name.as_ref().context("set `SELVEDGE_SETUP_PUBLIC_NAME`")?)?;
    let host = plain_name(args.host.as_ref().unwrap_or(&name))?;
    ensure!(!args.no_portal, "`--no-portal` does not apply: leave out the portal's container instead");
    args.certificate.check_name(&name)?;
    let port = args.place.port.filter(|port| *port != 443).map(|port| format!(":{port}")).unwrap_or_default();
    let given = args.acme.clone().filter(|url| !url.is_empty());
    // Public CAs check port 443 only.
    let acme_directory = given.or_else(|| port.is_empty().then(selvedge_acme::lets_encrypt)).filter(|_| !args.no_acme);
    let site = Site { public_url: Some(format!("https://{name}{port}")), acme_directory };
    let config = broker::configure(volume, &host, &args.place, &args.certificate, site)?;
    forget_interrupted(&config, volume)?;
    let pin = match node::pin(&config)? {
        Some(pin) => pin,
        None => create(&config, args.trust_domain.as_ref().unwrap_or(&name), volume)?,
    };
    if let Some(wanted) = &args.trust_domain {
        let own = Identity::load(&config.node_dir().join("identity.pem"))?.peer()?.id;
        ensure!(own.trust_domain() == wanted, "the trust domain is `{}`, and cannot be changed", own.trust_domain());
    }
    add_endpoint(&config, pin)?;
    Ok((config, pin))
}

/// Removes a cluster whose keys may not have been saved. Its broker has never run.
fn forget_interrupted(config: &Valid, volume: &Volume) -> anyhow::Result<()> {
    if !volume.path(UNFINISHED).exists()
        || (node::pin(config)?.is_some() && node::unshown_owner_token(config)?.is_none())
    {
        return Ok(());
    }
    if config.data_dir.exists() {
        fs::remove_dir_all(&config.data_dir).context("cannot remove the remains of an interrupted setup")?;
    }
    [ROOT_KEY, RECOVERY_KEY].into_iter().try_for_each(|name| volume::remove(&volume.path(name)))
}

fn create(config: &Valid, trust_domain: &str, volume: &Volume) -> anyhow::Result<Pin> {
    for path in [config.data_dir.clone(), volume.path(ROOT_KEY), volume.path(RECOVERY_KEY)] {
        ensure!(!path.exists(), "`{}` is left from another cluster: use an empty volume", path.display());
    }
    volume::write(&volume.path(UNFINISHED), "")?;
    let made = node::init(config, &InitOptions::new(trust_domain))
        .with_context(|| format!("cannot create a cluster with the trust domain `{trust_domain}`"))?;
    volume::write(&volume.path(ROOT_KEY), made.root_key.reveal())?;
    RecoveryKey::create(&volume.path(RECOVERY_KEY), &made.pin)
        .and_then(|public| public.store(&config.node_dir()))
        .context("cannot create the recovery key")?;
    let pin: Pin = made.pin.parse()?;
    save_context(config, pin, &node::unshown_owner_token(config)?.context("the owner's token is missing")?)?;
    node::never_show_owner_token(config)?;
    output::line(format_args!("created the cluster; its fingerprint is {pin}"))?;
    Ok(pin)
}

/// The steps that need the running broker.
async fn finish(args: &Setup, config: &Valid, pin: Pin, volume: &Volume) -> anyhow::Result<()> {
    while !http_client::is_ready(config.ops.bind, READY_TIMEOUT).await {
        tokio::time::sleep(POLL).await;
    }
    if volume.path(UNFINISHED).exists() {
        let advice = || format!("cannot finish the setup (inside this container, `{}` must lead to it)", config.host);
        retry(|_| true, async || create_defaults(&owner(pin)?).await.with_context(advice)).await?;
        output::line(format_args!(
            "to create the owner's account, run in this container: selvedge user create {} --owner",
            args.owner
        ))?;
    }
    output::line(format_args!("the console is at {}/console", config.login_url()))?;
    for path in [ROOT_KEY, RECOVERY_KEY].map(|name| volume.path(name)).iter().filter(|path| path.exists()) {
        output::line(format_args!(
            "copy {} off this machine, then pass the copy to `selvedge container remove-key`",
            path.display()
        ))?;
    }
    if args.place.behind.is_given() {
        let names = async { portal_names(&owner(pin)?).await }.await.unwrap_or_else(|error| {
            warn(format_args!("warning: add the web applications' names yourself: {}", output::chain(&error)));
            Vec::new()
        });
        args.place.behind.print(config, &names)?;
    }
    volume::remove(&volume.path(UNFINISHED))?;
    if !args.connector.is_empty() && !volume.path(TOKEN_OFFERED).exists() {
        let token = retry(|_| true, async || connector_token(config, pin).await).await?;
        volume::write(Path::new(OFFERED_TOKEN), &token.reveal())
            .context("cannot give the connector's container a join token")?;
        volume::write(&volume.path(TOKEN_OFFERED), "")?;
    }
    Ok(())
}
