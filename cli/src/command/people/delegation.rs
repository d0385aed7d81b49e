//! `selvedge delegation`

use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use selvedge_api::access::CallerView;
use selvedge_api::config::ApplyRequest;
use selvedge_domain::name::{Pattern, is_in_zone};
use selvedge_domain::spec::{Delegation, Kind, Object, SegmentGroup, Zone};
use serde_json::json;

use crate::api::Client;
use crate::args::Global;
use crate::command::policy::app::create::names;
use crate::command::policy::{apply, object};
use crate::command::warn;
use crate::lookup::{Show, is_same};
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List delegations and their team leads
    #[command(arg = output::json_flag())]
    List,
    /// Show a delegation
    Show(Show),
    /// Let team leads manage the applications of one application group
    ///
    /// Creates the application group and DNS zones if they are missing.
    Create(Settings),
    /// Change a delegation: each option replaces its list, and '' empties it
    Set(Settings),
    /// End a delegation; its applications and policies stay
    Delete(object::Delete),
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Settings {
    /// Name of the delegation
    name: String,
    /// A user who is a team lead; may be repeated
    #[arg(long, value_name = "USER")]
    lead: Vec<String>,
    /// A group whose members are team leads; may be repeated
    #[arg(long, value_name = "GROUP")]
    lead_group: Vec<String>,
    /// A host name or wildcard that the applications may use; may be repeated
    #[arg(long, value_delimiter = ',')]
    host: Vec<String>,
    /// A network that contains the applications' servers; may be repeated
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    network: Vec<String>,
    /// A connector group that the applications may use; may be repeated (default: the only one)
    #[arg(long, value_name = "GROUP")]
    connectors: Vec<String>,
    /// The application group (default: the name of the delegation)
    #[arg(long, value_name = "GROUP")]
    app_group: Option<String>,
    #[command(flatten)]
    change: object::Change,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::List => list(&crate::command::client(global)?).await.map(|()| ExitCode::SUCCESS),
        Command::Show(args) => object::show(Kind::Delegation, args, global).await,
        Command::Create(settings) => put(settings, true, global).await,
        Command::Set(settings) => put(settings, false, global).await,
        Command::Delete(args) => args.run(Kind::Delegation, global).await,
    }
}

/// The delegation in which the caller creates applications; none unless they are a team lead.
pub(crate) async fn of_caller(client: &Client, app_group: Option<&str>) -> anyhow::Result<Option<Delegation>> {
    let groups = led_groups(client).await?;
    if groups.is_empty() {
        return Ok(None);
    }
    let hint = || format!("add `--app-group` with one of your application groups: {}", output::some_of(&groups));
    let mut matching = groups.iter().filter(|group| app_group.is_none_or(|name| is_same(name, group)));
    let (Some(group), None) = (matching.next(), matching.next()) else { anyhow::bail!(hint()) };
    let objects = object::list(client, Kind::Delegation).await?.objects;
    let found = delegations(&objects).find(|it| it.segment_group == *group).cloned();
    found.context("your delegation has ended").map(Some)
}

/// The application groups to which the caller's changes are limited.
pub(crate) async fn led_groups(client: &Client) -> anyhow::Result<Vec<String>> {
    Ok(client.read::<CallerView>("/api/v1/whoami", &[]).await?.scopes)
}

async fn list(client: &Client) -> anyhow::Result<()> {
    let objects = object::list(client, Kind::Delegation).await?.objects;
    if output::is_json() {
        return output::json(&json!({ "delegations": Vec::from_iter(delegations(&objects)) }));
    }
    let row = |it: &Delegation| output::cells![it.name, it.segment_group, it.users, it.groups, it.hosts, it.networks];
    output::table(
        &["name", "application group", "leads", "lead groups", "hosts", "networks"],
        delegations(&objects).map(row),
    )
}

async fn put(settings: Settings, is_new: bool, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let existing = apply::all(&client, &[]).await?;
    let name = &settings.name;
    let stored = delegations(&existing.objects).find(|it| is_same(&it.name, name)).cloned();
    let old = if is_new {
        ensure!(stored.is_none(), "delegation `{name}` already exists: change it with `selvedge delegation set`");
        ensure!(
            !settings.lead.is_empty() || !settings.lead_group.is_empty(),
            "add `--lead USER` or `--lead-group GROUP`"
        );
        let connector_groups = names(&existing.objects, Kind::ConnectorGroup);
        ensure!(
            connector_groups.len() <= 1 || !settings.connectors.is_empty(),
            "there are several connector groups: add `--connectors` with one of {}",
            output::some_of(&connector_groups)
        );
        Delegation { name: name.clone(), segment_group: name.clone(), connector_groups, ..Delegation::default() }
    } else {
        stored.with_context(|| format!("delegation `{name}` not found: see `selvedge delegation list`"))?
    };
    let delegation = Delegation {
        name: old.name,
        segment_group: settings.app_group.unwrap_or(old.segment_group),
        users: replaced(old.users, &settings.lead),
        groups: replaced(old.groups, &settings.lead_group),
        hosts: replaced(old.hosts, &settings.host),
        networks: replaced(old.networks, &settings.network),
        connector_groups: replaced(old.connector_groups, &settings.connectors),
    };
    ensure!(
        !delegation.networks.is_empty(),
        "add `--network` with the addresses of the team's servers, such as `10.1.0.0/24`"
    );
    let mut objects = prerequisites(&existing.objects, &delegation)?;
    for zone in names(&objects, Kind::Zone) {
        warn(format_args!(
            "`{zone}` becomes a private DNS zone: clients resolve it and its subdomains only through Selvedge"
        ));
    }
    objects.push(Object::Delegation(delegation));
    let request = ApplyRequest { objects, expect_revision: Some(existing.revision), ..ApplyRequest::default() };
    settings.change.apply(&client, request).await
}

/// A list after an option that replaces it, if it was given.
pub fn replaced(old: Vec<String>, given: &[String]) -> Vec<String> {
    if given.is_empty() { old } else { given.iter().filter(|it| !it.is_empty()).cloned().collect() }
}

/// The missing application group and zones, which leads cannot create themselves.
fn prerequisites(existing: &[Object], delegation: &Delegation) -> anyhow::Result<Vec<Object>> {
    let mut objects = Vec::new();
    if !names(existing, Kind::SegmentGroup).iter().any(|name| is_same(name, &delegation.segment_group)) {
        objects.push(Object::SegmentGroup(SegmentGroup {
            name: delegation.segment_group.clone(),
            ..SegmentGroup::default()
        }));
    }
    let mut zones = names(existing, Kind::Zone);
    for host in &delegation.hosts {
        let (Pattern::Exact(name) | Pattern::Below(name)) = Pattern::parse(host)?;
        if !zones.iter().any(|zone| is_in_zone(&name, zone)) {
            zones.push(name.clone());
            objects.push(Object::Zone(Zone { name, ..Zone::default() }));
        }
    }
    Ok(objects)
}

fn delegations(objects: &[Object]) -> impl Iterator<Item = &Delegation> {
    objects
        .iter()
        .filter_map(|object| if let Object::Delegation(delegation) = object { Some(delegation) } else { None })
}
