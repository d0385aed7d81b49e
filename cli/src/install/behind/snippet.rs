//! The web server's side of the configuration.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context as _, bail};
use selvedge_broker::config::Valid;
use selvedge_proto::os::portal_socket::PROXIED_NAME;

use super::Server;

pub(super) fn template(server: Server, is_terminated: bool) -> anyhow::Result<&'static str> {
    Ok(match (server, is_terminated) {
        (Server::Nginx, false) => include_str!("nginx-passthrough.txt"),
        (Server::Nginx, true) => include_str!("nginx-terminate.txt"),
        (Server::Caddy, false) => bail!("Caddy's standard build cannot pass TLS through: it needs `--tls terminate`"),
        (Server::Caddy, true) => include_str!("caddy-terminate.txt"),
        (Server::Traefik, false) => include_str!("traefik-passthrough.txt"),
        (Server::Traefik, true) => include_str!("traefik-terminate.txt"),
    })
}

pub(super) fn render(server: Server, config: &Valid, portal_names: &[String]) -> anyhow::Result<String> {
    let is_terminated = config.is_tls_terminated();
    let mut upstream = config.listen.context("the broker has no `listen`")?;
    if upstream.ip().is_unspecified() {
        upstream.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let advertised = config.web.advertised();
    let (_, port) = advertised.rsplit_once(':').context("`web.advertise` has no port")?;
    let hosts = config.web_hosts();
    let name = hosts.first().context("the broker has no name")?;
    let placeholder = "your-app.example.com".to_owned();
    let mut portal: BTreeSet<&String> = portal_names.iter().filter(|name| !hosts.contains(name)).collect();
    if portal.is_empty() {
        portal.insert(&placeholder);
    }
    let (form, separator) = match (server, is_terminated) {
        (Server::Nginx, false) => ("@ONE@ @UPSTREAM@;", "\n        "),
        (Server::Nginx, true) => ("@ONE@", " "),
        (Server::Caddy, _) if port == "443" => ("@ONE@", ", "),
        (Server::Caddy, _) => ("@ONE@:@PORT@", ", "),
        (Server::Traefik, false) => ("HostSNI(`@ONE@`)", " || "),
        (Server::Traefik, true) => ("Host(`@ONE@`)", " || "),
    };
    let list = |names: BTreeSet<&String>| {
        names.into_iter().map(|name| form.replace("@ONE@", name)).collect::<Vec<_>>().join(separator)
    };
    Ok(template(server, is_terminated)?
        .replace("@BROKER@", &list(hosts.iter().collect()))
        .replace("@PORTAL@", &list(portal))
        .replace("@PORTAL_SNI@", PROXIED_NAME)
        .replace("@NAME@", name)
        .replace("@PORT@", port)
        .replace("@UPSTREAM@", &upstream.to_string())
        .replace("@SITES@", &format!("127.0.0.1:{}", upstream.port().saturating_add(2))))
}
