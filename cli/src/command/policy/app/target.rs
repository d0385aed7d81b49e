//! Converts between the name of an application and its URL or `HOST:PORT`, so that commands accept either.

use anyhow::{Context as _, anyhow, bail};
use selvedge_domain::spec::{Kind, Object, Segment};
use selvedge_domain::words::host_and_port;

use super::segments;
use crate::api::Client;
use crate::command::policy::object;
use crate::lookup::is_same;
use crate::output;

pub const HELP: &str = "Application: its name, URL or HOST:PORT";

/// The application with this name, or the only one that lists this host and port.
pub fn find<'a>(objects: &'a [Object], text: &str) -> anyhow::Result<&'a Segment> {
    if let Some(named) = segments(objects).find(|app| is_same(&app.name, text)) {
        return Ok(named);
    }
    let (host, port) = host_and_port(text).unwrap_or_else(|_| (text.to_owned(), None));
    let has_port =
        |app: &&Segment| port.is_none_or(|port| app.tcp.iter().chain(&app.udp).any(|range| includes(range, port)));
    match Vec::from_iter(segments(objects).filter(|app| hosts(app).any(|it| is_same(it, &host))).filter(has_port))[..] {
        [only] => Ok(only),
        [] => bail!("application `{host}` not found: see `selvedge app list`"),
        ref several => {
            let names: Vec<String> = several.iter().map(|app| app.name.clone()).collect();
            bail!("several applications have the host `{host}`: name one of {}", output::some_of(&names))
        }
    }
}

/// The name of an application. An unknown name is left to the broker, which may have records of a deleted one.
pub(crate) async fn name(client: &Client, text: Option<String>) -> anyhow::Result<Option<String>> {
    let Some(text) = text else { return Ok(None) };
    if !text.contains(['.', ':']) {
        return Ok(Some(text));
    }
    let objects = object::list(client, Kind::Segment).await?.objects;
    Ok(Some(find(&objects, &text).map_or(text, |app| app.name.clone())))
}

/// The host and port of a target. Without a port, they come from the application, if it has only one of each.
pub(crate) async fn endpoint(
    client: &Client,
    text: &str,
    port: Option<u16>,
    transport: &str,
) -> anyhow::Result<(String, u16)> {
    let parsed = host_and_port(text);
    if let Ok((host, own_port)) = &parsed
        && let Some(port) = port.or(*own_port)
    {
        return Ok((host.clone(), port));
    }
    if let Some(port) = port {
        return Ok((text.to_owned(), port));
    }
    if text.contains(':') {
        parsed?;
    }
    let objects = object::list(client, Kind::Segment).await?.objects;
    let app = find(&objects, text).map_err(|error| anyhow!("{error}, or write HOST:PORT"))?;
    let is_single = app.hosts.len() + app.networks.len() == 1;
    let host = hosts(app).find(|host| is_single || is_same(host, text)).filter(|host| !host.contains(['*', '/']));
    let ports = if transport == "udp" { &app.udp } else { &app.tcp };
    let found = host.map(str::to_owned).zip(ports.join(",").parse().ok());
    found
        .with_context(|| format!("application `{}` has no single host and {transport} port: write HOST:PORT", app.name))
}

/// The host of a URL or `HOST:PORT`; other text is returned as it is.
pub fn host(text: String) -> String {
    host_and_port(&text).ok().filter(|_| text.contains(':')).map_or(text, |(host, _)| host)
}

fn hosts(app: &Segment) -> impl Iterator<Item = &str> {
    let addresses = app.networks.iter().map(|it| it.trim_end_matches(if it.contains(':') { "/128" } else { "/32" }));
    app.hosts.iter().map(String::as_str).chain(addresses)
}

fn includes(range: &str, port: u16) -> bool {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    first.parse().ok().zip(last.parse().ok()).is_some_and(|(first, last): (u16, u16)| (first..=last).contains(&port))
}
