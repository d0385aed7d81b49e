//! `selvedge app create`: everything that one application needs, as one revision of the configuration.

use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use ipnet::IpNet;
use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::cluster::ClusterView;
use selvedge_api::config::{ApplyAnswer, ApplyRequest};
use selvedge_api::enrolment::{KeyKind, KeyMade, NewKey};
use selvedge_api::machines::{ConnectorList, ConnectorView, PortalList};
use selvedge_api::publish::Publication;
use selvedge_domain::document::known_region;
use selvedge_domain::name::{Host, is_in_zone};
use selvedge_domain::spec::{
    Action, ConnectorGroup, Kind, Object, Policy, Region, Rule, Segment, WebApplication, Zone,
};
use selvedge_domain::words::host_and_port;

use crate::api::{Client, Wait};
use crate::args::Global;
use crate::command::cluster::server_keys;
use crate::command::people::{delegation, keys};
use crate::command::policy::policy_rules::Accounts;
use crate::command::policy::{apply, object};
use crate::command::{self, warn};
use crate::install::JoinToken;
use crate::output;
use selvedge_domain::spec::ServerKind;

/// The connector group that is created if there is none.
pub const DEFAULT_GROUP: &str = "default";
/// The region of brokers that were given none.
pub const DEFAULT_REGION: &str = "default";

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Create {
    /// URL, or host and ports: `https://wiki.internal`, `git.internal:22,443`, `10.1.2.3:8000-8099`.
    /// A name may come first
    #[arg(value_name = "URL|HOST:PORTS", num_args = 1..=2, required_unless_present_any = ["host", "exit"])]
    target: Vec<String>,
    /// The URL or host, as an option
    #[arg(long)]
    host: Option<String>,
    /// Ports, if the host is given without them
    #[arg(long)]
    port: Option<String>,
    /// A group that may use it; may be repeated
    #[arg(long, value_name = "GROUP")]
    allow: Vec<String>,
    /// A user who may use it; may be repeated
    #[arg(long)]
    user: Vec<String>,
    /// Name of the application and its policy (default: the host)
    #[arg(long)]
    name: Option<String>,
    /// Connector group that reaches it; may be repeated (default: the only one)
    #[arg(long, value_name = "GROUP")]
    connectors: Vec<String>,
    /// Application group to put it in (default for a team lead: their only one)
    #[arg(long, value_name = "GROUP")]
    app_group: Option<String>,
    /// Also publish it to browsers under this public host name; the portal's server can read that traffic
    #[arg(long, value_name = "NAME", conflicts_with = "udp")]
    web: Option<String>,
    /// With `--web`: the portal group that serves it (default: the only one, or `built-in` on the broker's server)
    #[arg(long, value_name = "GROUP", requires = "web")]
    portal_group: Option<String>,
    /// The ports are UDP ports
    #[arg(long)]
    udp: bool,
    /// It is a service on the internet, which then sees the connectors' address; the host may be `*.DOMAIN`
    #[arg(long, conflicts_with = "web")]
    internet: bool,
    /// Make the connector group an exit for `client up --exit`: takes only a name, and has every port unless `--port` is given
    #[arg(long, conflicts_with_all = ["web", "internet", "host", "udp"])]
    exit: bool,
    /// With `--exit`: record allowed sessions without their destinations
    #[arg(long, requires = "exit")]
    hide_destinations: bool,
    /// Sign users in to it without keys or passwords: `ssh`, `kubernetes` or `postgres`
    #[arg(long, value_name = "KIND", value_parser = server_keys::kind, conflicts_with_all = ["exit", "internet", "udp"])]
    credential: Option<ServerKind>,
    #[command(flatten)]
    accounts: Accounts,
    #[command(flatten)]
    routing: super::routing::Routing,
    /// Show what would change without changing it
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(args: Create, global: &Global) -> anyhow::Result<ExitCode> {
    let words = Vec::from_iter(args.name.iter().chain(&args.target).chain(&args.host));
    let (name, address) = match (&words[..], args.exit) {
        ([], true) => (Some("internet".to_owned()), ""),
        ([name], true) => (Some((*name).clone()), ""),
        (_, true) => bail!("an exit takes only a name"),
        ([address], false) => (None, address.as_str()),
        ([name, address], false) => (Some((*name).clone()), address.as_str()),
        _ => bail!("expected one name and one URL or HOST:PORT"),
    };
    let (mut segment, host) = destinations(&args, address)?;
    let ports = if args.udp { &segment.udp } else { &segment.tcp };
    let has_one_port = matches!(&ports[..], [port] if !port.contains('-'));
    ensure!(args.web.is_none() || has_one_port, "`--web` needs an application with one port");
    // A pasted URL may contain a password.
    let reason = match segment.hosts.iter().chain(&segment.networks).next() {
        Some(written) => format!("selvedge app create {written}:{}", ports.join(",")),
        None => "selvedge app create --exit".to_owned(),
    };
    let client = command::client(global)?;
    let existing = apply::all(&client, &[]).await?;
    let name = name.or_else(|| Some(host.as_ref()?.to_string().replace(':', "-"))).context("expected a name")?;
    let mut objects = Vec::new();
    if let Some(host) = &host
        && let Some(wider) = wider_segment(&existing.objects, host)
    {
        bail!(
            "application `{wider}` covers `{host}`, and a more specific one would override its access: change the configuration with `selvedge get` and `apply`"
        );
    }
    let led = delegation::of_caller(&client, args.app_group.as_deref()).await?;
    let mut connectors = args.connectors.clone();
    if connectors.is_empty() {
        connectors = led
            .as_ref()
            .map_or_else(|| names(&existing.objects, Kind::ConnectorGroup), |it| it.connector_groups.clone());
        ensure!(
            connectors.len() <= 1,
            "there are several connector groups: add `--connectors` with one of {}",
            output::some_of(&connectors)
        );
    }
    if connectors.is_empty() {
        objects.extend(default_group(&client.read("/api/v1/cluster", &[]).await?, &existing.objects)?);
        connectors.push(DEFAULT_GROUP.to_owned());
    }
    segment.name.clone_from(&name);
    segment.connector_groups.clone_from(&connectors);
    segment.groups.extend(led.as_ref().map(|it| &it.segment_group).or(args.app_group.as_ref()).cloned());
    args.routing.apply_to(&mut segment)?;
    if let Some(host) = host.as_ref().filter(|_| led.is_none() && !segment.internet) {
        objects.extend(missing_zone(&existing.objects, host));
    }
    let action = if segment.internet { Action::Egress } else { Action::Unspecified } as i32;
    let allow = Rule {
        segments: vec![name.clone()],
        groups: args.allow.clone(),
        users: args.user.clone(),
        action,
        ..args.accounts.rule()
    };
    segment.set_credential(args.credential.unwrap_or_default());
    ensure!(args.credential.is_some() || !allow.has_accounts(), "`--account` needs `--credential`");
    let policy = Policy { name: name.clone(), allow: Some(allow.into()), ..Policy::default() };
    objects.push(Object::Segment(segment));
    // A rule without groups and users would allow everybody.
    let has_policy = !(args.allow.is_empty() && args.user.is_empty());
    objects.extend(has_policy.then_some(Object::Policy(policy)));
    let mut notes = Vec::new();
    if let Some(hostname) = &args.web {
        ensure!(led.is_none(), "only administrators can publish an application to browsers");
        let application = WebApplication {
            name: name.clone(),
            segment: name.clone(),
            hostname: hostname.clone(),
            portal_group: args.portal_group.clone().unwrap_or_default(),
            tls: address.to_ascii_lowercase().starts_with("https://"),
            ..WebApplication::default()
        };
        let portals: PortalList = client.read("/api/v1/portals", &[]).await?;
        let publication = Publication::plan(application, &existing.objects, &portals).map_err(anyhow::Error::msg)?;
        objects.extend(publication.objects);
        notes = publication.notes;
    }

    let expect_revision = Some(existing.revision);
    let mut body = ApplyRequest { objects, dry_run: true, reason, expect_revision, ..ApplyRequest::default() };
    let mut answer: Verbatim<ApplyAnswer> =
        client.change_with(Method::POST, "/api/v1/apply", &[object::current_names()], &body, Wait::default()).await?;
    if let Some(taken) = answer.changed.iter().find(|one| one.change != "created") {
        let kind = output::cell(&taken.kind).replace("Segment", "Application");
        bail!(
            "{kind} `{name}` exists with other settings: choose another `--name`, or change it with `selvedge app set` or `apply`"
        );
    }
    if !args.dry_run {
        body.dry_run = false;
        answer = client
            .change_with(Method::POST, "/api/v1/apply", &[object::current_names()], &body, Wait::default())
            .await?;
    }
    let exit = object::tell(answer, args.dry_run)?;
    for note in notes {
        warn(output::clean(&format!("note: {note}")));
    }
    if args.exit || args.internet {
        let or_allow = if args.internet { ", or an `allow` list that has these addresses" } else { "" };
        warn(format_args!("note: the group's connectors need `exit = true` in their configuration files{or_allow}"));
    }
    if args.credential.is_some() {
        warn(format_args!("note: `selvedge app server-config {name}` prints what the server needs"));
        if !args.accounts.rule().has_accounts() {
            warn(format_args!("note: nobody has an account yet: run `selvedge app allow {name} GROUP --account NAME`"));
        }
    }
    if !has_policy {
        warn(format_args!("note: to give access, run `selvedge policy create NAME --app {name} --allow GROUP`"));
    }
    if let ([group], false) = (&connectors[..], args.dry_run || output::is_json() || led.is_some()) {
        offer_connector(&client, group, global).await?;
    }
    Ok(exit)
}

/// An application with only its hosts and ports, and its host without `*.`. An exit has none.
fn destinations(args: &Create, address: &str) -> anyhow::Result<(Segment, Option<Host>)> {
    let Create { exit, hide_destinations, .. } = *args;
    let mut segment = Segment { internet: args.internet || exit, exit, hide_destinations, ..Segment::default() };
    if exit {
        segment.tcp = args.port.as_deref().unwrap_or("1-65535").split(',').map(str::to_owned).collect();
        segment.udp.clone_from(&segment.tcp);
        return Ok((segment, None));
    }
    ensure!(args.port.is_none() || !address.contains('/'), "write the port in the URL, without `--port`");
    let wildcard = if args.internet && address.contains("*.") { "*." } else { "" };
    let address = address.replacen(wildcard, "", 1);
    let (host, ports) =
        target(&args.port.as_ref().map_or_else(|| address.clone(), |port| format!("{address}:{port}")))?;
    *if args.udp { &mut segment.udp } else { &mut segment.tcp } = ports;
    let listed = if matches!(host, Host::Name(_)) { &mut segment.hosts } else { &mut segment.networks };
    listed.push(format!("{wildcard}{host}"));
    Ok((segment, Some(host)))
}

/// Announces and returns a zone for a host name that is in none.
pub(super) fn missing_zone(existing: &[Object], host: &Host) -> Option<Object> {
    let Host::Name(host) = host else { return None };
    if names(existing, Kind::Zone).iter().any(|zone| is_in_zone(host, zone)) {
        return None;
    }
    warn(format_args!(
        "`{host}` becomes a private DNS zone: clients resolve it and its subdomains only through Selvedge"
    ));
    // Only the name itself: a zone takes every name below it away from public DNS.
    Some(Object::Zone(Zone { name: host.clone(), ..Zone::default() }))
}

/// Prints the line for a group's first connector, unless it has one.
async fn offer_connector(client: &Client, group: &str, global: &Global) -> anyhow::Result<()> {
    let all: ConnectorList = client.read("/api/v1/connectors", &[]).await?;
    let is_in_it = |row: &ConnectorView| !row.machine.revoked && row.group.eq_ignore_ascii_case(group);
    if all.connectors.iter().any(is_in_it) {
        return Ok(());
    }
    let body = NewKey::single_use(KeyKind::Connector, group, group, 3_600);
    let made: KeyMade = client.change(Method::POST, "/api/v1/keys", &body, Wait::Committed).await?;
    output::line("The application needs a connector on a machine that can reach it. Within an hour,")?;
    keys::say_how_to_join(&JoinToken::of(keys::Kind::Connector, &global.context()?.endpoints, &made)?, &made, None)
}

fn target(text: &str) -> anyhow::Result<(Host, Vec<String>)> {
    ensure!(
        text.contains("://") || !text.contains(['/', '*']),
        "expected a URL or HOST:PORT, such as `wiki.internal:443`; for networks and wildcards, use `selvedge apply`"
    );
    let parts =
        text.rsplit_once(':').filter(|(host, _)| !text.contains('/') && (!host.contains(':') || host.ends_with(']')));
    let (host, ports) = match parts {
        Some((host, ports)) => (host.to_owned(), ports.split(',').map(str::to_owned).collect()),
        None => {
            let (host, port) = host_and_port(text)?;
            let port = port.with_context(|| format!("`{host}` needs a port, such as `wiki.internal:443`"))?;
            (host, vec![port.to_string()])
        }
    };
    Ok((Host::parse(host.trim_matches(['[', ']'])).with_context(|| format!("`{host}` is not a valid host"))?, ports))
}

/// The name of a segment with a wildcard or a network that contains the host.
pub(super) fn wider_segment<'a>(objects: &'a [Object], host: &Host) -> Option<&'a str> {
    let text = host.to_string();
    let has_name =
        |pattern: &String| pattern.strip_prefix('*').is_some_and(|domain| text.ends_with(&domain.to_ascii_lowercase()));
    let has_address = |network: &String| {
        let both = network.parse::<IpNet>().ok().zip(text.parse::<IpAddr>().ok());
        both.is_some_and(|(network, address)| {
            network.prefix_len() < network.max_prefix_len() && network.contains(&address)
        })
    };
    objects.iter().find_map(|object| match object {
        Object::Segment(segment) if !segment.internet => {
            let covers = segment.hosts.iter().any(has_name) || segment.networks.iter().any(has_address);
            covers.then_some(segment.name.as_str())
        }
        _ => None,
    })
}

pub fn names(objects: &[Object], kind: Kind) -> Vec<String> {
    objects.iter().map(Object::key).filter(|key| key.kind == kind).map(|key| key.name).collect()
}

/// Creates the broker's region and the default connector group, unless they exist.
#[cfg(feature = "broker")]
pub(crate) async fn create_defaults(client: &Client) -> anyhow::Result<()> {
    let existing = apply::all(client, &[]).await?;
    let mut objects = default_group(&client.read("/api/v1/cluster", &[]).await?, &existing.objects)?;
    objects.retain(|object| existing.objects.iter().all(|other| other.key() != object.key()));
    if !objects.is_empty() {
        let body = ApplyRequest {
            objects,
            reason: "selvedge setup".to_owned(),
            expect_revision: Some(existing.revision),
            ..ApplyRequest::default()
        };
        client.change::<ApplyAnswer>(Method::POST, "/api/v1/apply", &body, Wait::Committed).await?;
    }
    Ok(())
}

/// A connector group in the first broker's region, and that region if it is missing.
fn default_group(cluster: &ClusterView, existing: &[Object]) -> anyhow::Result<Vec<Object>> {
    let broker = cluster.brokers.iter().find(|row| !row.removed);
    let name = broker.context("the cluster has no broker")?.region.clone();
    let mut objects =
        vec![Object::ConnectorGroup(ConnectorGroup { name: DEFAULT_GROUP.to_owned(), region: name.clone() })];
    if !names(existing, Kind::Region).iter().any(|region| region.eq_ignore_ascii_case(&name)) {
        objects.push(Object::Region(known_region(&name).unwrap_or_else(|| {
            if name != DEFAULT_REGION {
                warn(format_args!(
                    "region `{name}` is not a well-known place: give it coordinates before you add another"
                ));
            }
            Region { name, latitude: 0.0, longitude: 0.0, ..Default::default() }
        })));
    }
    Ok(objects)
}
