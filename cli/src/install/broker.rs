//! What the first broker and later ones share: configuration, checks and start.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use selvedge_api::enrolment::Site;
use selvedge_broker::config::{Config, Sources, Valid};
use selvedge_broker::node;
use selvedge_link::login::Server;
use selvedge_proto::http_client;
use selvedge_proto::identity::{Authorities, Authority, Pin};
use serde_json::json;

use super::checks;
use super::files::Files;
use super::join::{Certificate, Place};
use super::service::{Service, has_systemd};
use super::token::JoinToken;
use crate::command::cluster::member::join_with;
use crate::command::people::keys::Kind;
use crate::command::policy::app::create::DEFAULT_REGION;
use crate::output;

const PORT_DEFAULT: u16 = 443;

/// Asks the brokers of a token, one after the other.
pub(super) async fn site_of(token: &JoinToken) -> anyhow::Result<Site> {
    let ask = async |address: &str| {
        Ok(Server::pinned(address.to_owned(), token.secret.pin()).ask("/enrol/v1/site", &json!({})).await?)
    };
    token.present(ask).await.map_err(|failure| failure.error)
}

/// Writes the configuration file, or reads the one that exists. For a broker of no cluster, checks the machine.
pub(super) async fn prepare(
    files: &mut Files,
    host: Option<&str>,
    place: &Place,
    certificate: &Certificate,
    site: Site,
) -> anyhow::Result<Valid> {
    let service = Service::of(Kind::Broker);
    let (path, web) = (service.config(), certificate.settings(&service)?);
    let mut given =
        json!({ "data_dir": service.state(), "host": host, "name": place.name, "region": place.region, "web": web });
    let mut usual = json!({ "region": DEFAULT_REGION });
    if let Some(url) = site.public_url {
        usual["login"] = json!({ "public_url": url });
    }
    if let Some(directory) = site.acme_directory.filter(|_| !certificate.is_given() && !place.behind.terminates()) {
        usual["acme"] = json!({ "agree_to_terms": true, "directory": directory });
    }
    if let Some(host) = host.filter(|_| (place.port.is_some() && !place.behind.is_given()) || !path.exists()) {
        ensure!(host.parse::<IpAddr>().is_err(), "a broker needs a DNS name, not an address");
        let port = place.port.unwrap_or(PORT_DEFAULT);
        let has_v4 = checks::addresses(host, port).await?.iter().any(SocketAddr::is_ipv4);
        let any = if has_v4 { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
        given["listen"] = json!(SocketAddr::new(any, port));
        place.behind.configure(&mut given, host, port, false)?;
        usual["name"] = host.split('.').next().into();
    }
    let is_new = !path.exists();
    files.configure(&path, &given, &usual)?;
    // Without this shell's variables, like the service.
    let config = Config::read(&Sources::file(&path))?.config;
    place.behind.check(&config, place.port)?;
    if is_new {
        certificate.check_name(reqwest::Url::parse(&config.login_url())?.host_str().unwrap_or(&config.host))?;
    }
    if node::pin(&config)?.is_none() {
        if let Some((listen, local)) = config.listen.zip(config.listen_local) {
            // The name leads to the web server, which may not know of the broker yet.
            for address in [listen, local] {
                checks::free(address).await.context("the port of `--listen`, and the next one")?;
            }
            checks::free(config.peer.bind).await.context("the port for other brokers (`peer.bind`)")?;
        } else if let Some(listen) = config.listen {
            checks::name_leads_here(&config.host, listen).await?;
        }
        checks::free(config.ops.bind).await.context("the port for health checks and metrics (`ops.bind`)")?;
        checks::clock();
        files.expect(&config.data_dir);
    } else if is_new {
        // It runs with the file that was removed.
        files.keep();
        service.stop()?;
    }
    Ok(config)
}

/// The pins that this broker's cluster has had; empty until it has published its CA.
pub(super) fn pins(config: &Valid) -> anyhow::Result<Vec<Pin>> {
    let history = Authorities::load(&config.node_dir()).context("cannot read the broker's certificate authorities")?;
    Ok(history.iter().flat_map(|history| &history.all).map(Authority::pin).collect())
}

pub(super) async fn join(files: &mut Files, token: &JoinToken, config: &Valid) -> anyhow::Result<()> {
    match node::pin(config)? {
        Some(pin) => {
            let dir = config.data_dir.display();
            let is_own = pin == token.secret.pin() || pins(config)?.contains(&token.secret.pin());
            ensure!(is_own, "`{dir}` holds a broker of another cluster");
            output::line(format_args!(
                "this broker has joined before, so the token is not used. If it was removed since, stop it and move `{dir}` away"
            ))?;
        }
        None => {
            let joined = token.present(async |via| join_with(config, token.secret.text(), via).await).await;
            super::join::settle(files, joined)?;
            output::line(format_args!("joined as broker `{}`", config.name))?;
        }
    }
    files.keep();
    start(config).await
}

/// Starts the service, and waits until the broker holds its lease.
pub(super) async fn start(config: &Valid) -> anyhow::Result<()> {
    let service = Service::of(Kind::Broker);
    if has_systemd() && !service.is_active() {
        // Another broker would answer in its place.
        checks::free(config.ops.bind).await?;
    }
    if !service.start()? {
        return Ok(());
    }
    service.confirm(async || http_client::is_ready(config.ops.bind, Duration::from_secs(2)).await).await
}
