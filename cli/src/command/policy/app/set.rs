//! `selvedge app set`: changes an application's hosts, ports, connectors or routing, or gives it a public name.

use std::process::ExitCode;

use anyhow::{Context as _, bail};
use selvedge_api::config::ApplyRequest;
use selvedge_api::machines::PortalList;
use selvedge_api::publish::{Publication, for_browsers};
use selvedge_domain::dependents::Deletion;
use selvedge_domain::name::Host;
use selvedge_domain::spec::{Key, Kind, Object, Segment};

use super::create::{missing_zone, wider_segment};
use super::{routing, target};
use crate::args::Global;
use crate::command;
use crate::command::people::delegation::{led_groups, replaced};
use crate::command::policy::{apply, object};
use crate::output;

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("what").required(true).multiple(true).args(routing::OPTIONS))]
pub struct Set {
    #[arg(help = target::HELP)]
    name: String,
    /// Host names or IP addresses, instead of all its hosts and networks
    #[arg(long, group = "what", value_delimiter = ',', value_parser = host)]
    host: Vec<Host>,
    /// TCP ports or ranges; '' removes them
    #[arg(long, group = "what", value_delimiter = ',')]
    port: Vec<String>,
    /// UDP ports or ranges; '' removes them
    #[arg(long, group = "what", value_name = "PORT", value_delimiter = ',')]
    udp_port: Vec<String>,
    /// Connector group that reaches it; may be repeated
    #[arg(long, group = "what", value_name = "GROUP")]
    connectors: Vec<String>,
    /// Sign users in to it without keys or passwords: `ssh`, `kubernetes`, `postgres` or `none`
    #[arg(long, group = "what", value_name = "KIND", value_parser = command::cluster::server_keys::kind)]
    credential: Option<selvedge_domain::spec::ServerKind>,
    /// Add a public host name under which browsers open it through a portal; it keeps any others
    #[arg(long, group = "what", value_name = "NAME")]
    web: Option<String>,
    /// With `--web`: the portal group (default: the only one, or the built-in portal)
    #[arg(long, value_name = "GROUP", requires = "web")]
    portal_group: Option<String>,
    #[command(flatten)]
    routing: routing::Routing,
    /// Change the hosts even if another application, such as a wildcard or a network, covers an old or new one
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    change: object::Change,
}

pub(crate) async fn run(args: Set, global: &Global) -> anyhow::Result<ExitCode> {
    let client = command::client(global)?;
    let existing = apply::all(&client, &[]).await?;
    let mut app = args.changed(&existing.objects)?;
    app.set_credential(args.credential.unwrap_or(app.credential()));
    if !output::is_json() {
        replacements(target::find(&existing.objects, &args.name)?, &app).into_iter().for_each(command::warn);
    }
    let mut objects = Vec::new();
    if !app.internet && led_groups(&client).await?.is_empty() {
        objects.extend(args.host.iter().filter_map(|host| missing_zone(&existing.objects, host)));
    }
    let mut notes = Vec::new();
    if let Some(hostname) = &args.web {
        let mut application = for_browsers(&app, hostname, &existing.objects);
        if let Some(group) = &args.portal_group {
            application.portal_group.clone_from(group);
        }
        let portals: PortalList = client.read("/api/v1/portals", &[]).await?;
        let publication = Publication::plan(application, &existing.objects, &portals).map_err(anyhow::Error::msg)?;
        objects.extend(publication.objects);
        notes = publication.notes;
    }
    objects.push(Object::Segment(app));
    let request = ApplyRequest { objects, expect_revision: Some(existing.revision), ..ApplyRequest::default() };
    let exit = args.change.apply(&client, request).await?;
    notes.iter().for_each(|note| command::warn(output::clean(&format!("note: {note}"))));
    Ok(exit)
}

impl Set {
    fn changed(&self, objects: &[Object]) -> anyhow::Result<Segment> {
        // Repeating `disabled` would turn a lead's decision into an administrator's.
        let mut app = Segment { disabled: None, ..target::find(objects, &self.name)?.clone() };
        if !app.published_by.is_empty() {
            bail!("join rule `{}` publishes `{}`: change its Service in Kubernetes", app.published_by, app.name);
        }
        app.tcp = replaced(app.tcp, &self.port);
        app.udp = replaced(app.udp, &self.udp_port);
        app.connector_groups = replaced(app.connector_groups, &self.connectors);
        self.routing.apply_to(&mut app)?;
        if self.host.is_empty() {
            return Ok(app);
        }
        let key = Key { kind: Kind::Segment, name: app.name.clone() };
        let mut wider = Deletion::plan(objects, &key).wider;
        let others = Vec::from_iter(objects.iter().filter(|object| object.key() != key).cloned());
        wider.extend(self.host.iter().filter_map(|host| wider_segment(&others, host)).map(str::to_owned));
        if let Some(wider) = wider.first().filter(|_| !self.force) {
            bail!(
                "application `{wider}` covers an old or new host, whose access would change: add `--force` to do it anyway"
            );
        }
        app.hosts.clear();
        app.networks.clear();
        for host in &self.host {
            let listed = if matches!(host, Host::Name(_)) { &mut app.hosts } else { &mut app.networks };
            listed.push(host.to_string());
        }
        Ok(app)
    }
}

/// Names what an option removes, since people expect it to add.
fn replacements(old: &Segment, new: &Segment) -> Vec<String> {
    let lists = |app: &Segment| {
        [[&app.hosts[..], &app.networks].concat(), app.tcp.clone(), app.udp.clone(), app.connector_groups.clone()]
    };
    let changes = ["hosts", "TCP ports", "UDP ports", "connector groups"].into_iter().zip(lists(old)).zip(lists(new));
    let note = |((what, old), new): ((&str, Vec<String>), Vec<String>)| {
        let now = if new.is_empty() { "none".to_owned() } else { output::some_of(&new) };
        let is_removal = old.iter().any(|it| !new.contains(it));
        is_removal.then(|| format!("note: {what}: {now}, instead of {}", output::some_of(&old)))
    };
    changes.filter_map(note).collect()
}

fn host(text: &str) -> anyhow::Result<Host> {
    Host::parse(text).context(
        "expected a host name or IP address; for ports, use `--port`, and for wildcards and networks, `selvedge apply`",
    )
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn set(line: &str) -> anyhow::Result<Segment> {
        let objects: Vec<Object> = serde_json::from_value(serde_json::json!([
            { "Segment": { "name": "wiki", "hosts": ["wiki.test"], "tcp": ["80"], "connector_groups": ["dc"] } },
            { "Segment": { "name": "db", "hosts": ["db.lab.test"], "tcp": ["80"], "connector_groups": ["dc"] } },
            { "Segment": { "name": "lab", "hosts": ["*.lab.test"], "tcp": ["80"], "connector_groups": ["dc"] } },
        ]))?;
        let command = Set::augment_args(clap::Command::new("set").no_binary_name(true));
        Set::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)?.changed(&objects)
    }

    #[test]
    fn only_the_given_lists_change() {
        for (line, expected) in [("wiki --port 443,22", "wiki.test  443,22"), ("wiki --host 10.0.0.1", " 10.0.0.1 80")]
        {
            let app = set(line).unwrap();
            assert_eq!([app.hosts, app.networks, app.tcp].map(|list| list.join(",")).join(" "), expected);
        }
    }

    #[test]
    fn replacing_a_port_is_noted_and_adding_one_is_not() {
        let notes = |line| replacements(&set("wiki --port 80").unwrap(), &set(line).unwrap());
        assert_eq!(notes("wiki --port 443"), ["note: TCP ports: 443, instead of 80"]);
        assert_eq!(notes("wiki --port 443,80 --udp-port 53"), [""; 0]);
    }

    #[test]
    fn routing_options_become_the_fields_of_a_file() {
        let app =
            serde_json::json!(set("--balance wiki --check https --check-path /up --weight dc=9,cloud=1").unwrap());
        let expected = serde_json::json!([true, { "protocol": "https", "path": "/up" }, { "dc": 9, "cloud": 1 }]);
        assert_eq!(serde_json::json!([app["balance"], app["check"], app["weights"]]), expected);
        for line in ["wiki --check-path /up", "wiki --weight dc", "wiki --weight dc=-1", "wiki --weight dc=1,dc=2"] {
            set(line).unwrap_err();
        }
    }

    #[test]
    fn moving_into_or_out_of_a_wildcard_needs_force() {
        for line in ["wiki --host wiki.lab.test", "db --host db.test"] {
            assert!(set(line).unwrap_err().to_string().contains("`lab`"), "{line}");
            set(&format!("{line} --force")).unwrap();
        }
    }
}
