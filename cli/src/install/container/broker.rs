//! The configuration of a broker in a container, and how a further one joins.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, ensure};
use selvedge_api::enrolment::Site;
use selvedge_broker::config::{Config, Sources, Valid};
use selvedge_broker::node;
use selvedge_proto::text_file;
use serde_json::{Value, json};

use super::join::is_temporary;
use super::retry;
use super::volume::{self, Volume};
use crate::command::cluster::member::join_with;
use crate::command::people::keys::Kind;
use crate::command::policy::app::create::DEFAULT_REGION;
use crate::install::JoinToken;
use crate::install::broker::{pins, site_of};
use crate::install::join::{Certificate, Join, Place};
use crate::output;

/// The cluster's shared settings, kept so that this broker can start while no other answers.
const SITE: &str = "site.json";

pub(super) async fn join(args: &Join, token: Option<&JoinToken>, volume: &Volume) -> anyhow::Result<()> {
    let host = args.host.as_deref().context("a broker needs `--host`")?;
    let path = volume.path(SITE);
    if let Some(token) = token.filter(|_| volume.role().is_none() || !path.exists()) {
        let site = retry(is_temporary, async || site_of(token).await).await?;
        volume::write(&path, &serde_json::to_string(&site)?)?;
    }
    let site = text_file::read(&path).context("this broker did not join: start it with `setup --foreground`")?;
    let config = configure(volume, host, &args.place, &args.certificate, serde_json::from_str(&site)?)?;
    if let Some(own) = node::pin(&config)? {
        let earlier = pins(&config)?;
        ensure!(
            token.map(|token| token.secret.pin()).is_none_or(|pin| pin == own || earlier.contains(&pin)),
            "this volume belongs to another cluster than the join token: use an empty volume, or remove the token"
        );
    } else {
        let token = token.context("this broker has not joined yet: set `SELVEDGE_JOIN_TOKEN`")?;
        retry(is_temporary, async || present(token, &config).await).await?;
        output::line(format_args!("joined as broker `{}`", config.name))?;
    }
    args.place.behind.print(&config, &[])
}

/// Writes and loads `broker.toml`.
pub(super) fn configure(
    volume: &Volume,
    host: &str,
    place: &Place,
    certificate: &Certificate,
    site: Site,
) -> anyhow::Result<Valid> {
    ensure!(host.parse::<IpAddr>().is_err(), "a broker needs a DNS name, not an address");
    let port = place.port.unwrap_or(443);
    // After a restore or a change of the DNS name, the defaults would rename or move the broker.
    let path = volume.config(Kind::Broker);
    let earlier = if volume.role().is_some() && path.exists() { volume::read_settings(&path)? } else { Value::Null };
    let acme = site.acme_directory.filter(|_| !certificate.is_given());
    let mut settings = json!({
        "data_dir": volume.state(Kind::Broker),
        "host": host,
        "name": place.name.as_deref().or(earlier["name"].as_str()).or(host.split('.').next()),
        "region": place.region.as_deref().or(earlier["region"].as_str()).unwrap_or(DEFAULT_REGION),
        "listen": SocketAddr::from(([0, 0, 0, 0], port)),
        "web": certificate.files()?,
        "login": site.public_url.map(|url| json!({ "public_url": url })),
        "acme": acme.map(|directory| json!({ "agree_to_terms": true, "directory": directory })),
    });
    place.behind.configure(&mut settings, host, port, true)?;
    volume.configure(Kind::Broker, super::restore::with_restored(volume, settings)?)?;
    let config = load(volume);
    if config.is_err() && !earlier.is_null() {
        // Otherwise the next start would inherit the invalid value.
        volume::write(&path, &toml::to_string(&earlier)?)?;
    }
    config
}

/// Reads `broker.toml` and the `SELVEDGE_BROKER_*` variables, as the broker does.
pub(super) fn load(volume: &Volume) -> anyhow::Result<Valid> {
    let config = Config::read(&Sources::environment(&volume.config(Kind::Broker)))?.config;
    ensure!(config.data_dir == volume.state(Kind::Broker), "`data_dir` cannot be set here: use `SELVEDGE_VOLUME`");
    Ok(config)
}

async fn present(token: &JoinToken, config: &Valid) -> anyhow::Result<()> {
    let joined = token.present(async |via| join_with(config, token.secret.text(), via).await).await;
    joined.map(drop).map_err(|failure| failure.error)
}
