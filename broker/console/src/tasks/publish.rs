//! Gives a new or an existing application its public name in one change, like `--web` of `selvedge app`.

use selvedge_api::config::ObjectList;
use selvedge_api::machines::PortalList;
use selvedge_api::publish::{Publication, for_browsers};
use selvedge_domain::name::{Host, is_in_zone};
use selvedge_domain::spec::{Object, Policy, Rule, Segment, WebApplication, Zone};
use selvedge_domain::words::host_and_port;
use serde::Deserialize;

use super::{Outcome, Request};
use crate::form::Mistake;
use crate::frame::sentence;
use crate::review::{self, Draft};

#[derive(Deserialize)]
struct NewWebApplication {
    address: String,
    hostname: String,
    groups: Vec<String>,
    /// The connector group.
    target: String,
    name: Option<String>,
    #[serde(default)]
    portal_group: String,
}

#[derive(Deserialize)]
struct BrowserAccess {
    segment: String,
    hostname: String,
    #[serde(default)]
    host: String,
    port: Option<u32>,
    #[serde(default)]
    tls: bool,
    #[serde(default)]
    portal_group: String,
}

impl Request {
    pub(super) async fn enable_browser_access(&self) -> Outcome {
        if self.values.one("step") == "back" {
            return Ok(self.form(&[]));
        }
        let BrowserAccess { segment, hostname, host, port, tls, portal_group } = self.parse()?;
        let existing = self.read::<ObjectList>("/api/v1/objects").await?.objects;
        let portals: PortalList = self.read("/api/v1/portals").await?;
        let found = existing.iter().find_map(|object| match object {
            Object::Segment(it) if it.name.eq_ignore_ascii_case(&segment) => Some(it),
            _ => None,
        });
        let found =
            found.ok_or_else(|| Mistake::at("segment", "Application not found: pick one of the suggestions"))?;
        let usual = for_browsers(found, &hostname, &existing);
        if existing.iter().any(|it| matches!(it, Object::WebApplication(web) if web.name == usual.name)) {
            return Err(Mistake::at("hostname", "This name is already in use: edit it under Browser access"));
        }
        let application = WebApplication { host, port: port.unwrap_or(usual.port), tls, portal_group, ..usual };
        let publication = Publication::plan(application, &existing, &portals);
        self.review(publication.map_err(|why| Mistake::at("hostname", sentence(&why)))?).await
    }

    pub(super) async fn publish(&self) -> Outcome {
        if self.values.one("step") == "back" {
            return Ok(self.form(&[]));
        }
        let NewWebApplication { address, hostname, groups, target, name, portal_group } = self.parse()?;
        let (host, port) = host_and_port(&address)
            .ok()
            .and_then(|(host, port)| Some((Host::parse(host.trim_matches(['[', ']'])).ok()?, port?)))
            .ok_or_else(|| Mistake::at("address", "Enter a URL, or a host and port such as wiki.internal:8080"))?;
        let name = name.unwrap_or_else(|| host.to_string().replace(':', "-"));
        let existing = self.read::<ObjectList>("/api/v1/objects").await?.objects;
        let portals: PortalList = self.read("/api/v1/portals").await?;
        let application = WebApplication {
            name: name.clone(),
            segment: name.clone(),
            tls: address.to_ascii_lowercase().starts_with("https://"),
            hostname,
            portal_group,
            ..WebApplication::default()
        };
        let Publication { mut objects, mut notes } = Publication::plan(application, &existing, &portals)
            .map_err(|why| Mistake::at("hostname", sentence(&why)))?;

        let mut segment = Segment {
            name: name.clone(),
            connector_groups: vec![target],
            tcp: vec![port.to_string()],
            ..Segment::default()
        };
        match host {
            Host::Name(host) => {
                if !existing.iter().any(|object| matches!(object, Object::Zone(zone) if is_in_zone(&host, &zone.name)))
                {
                    notes.push(format!("clients stop using system DNS for {host} and its subdomains"));
                    objects.push(Object::Zone(Zone { name: host.clone(), ..Zone::default() }));
                }
                segment.hosts.push(host);
            }
            Host::Address(address) => segment.networks.push(address.to_string()),
        }
        let allow = Rule { segments: vec![name.clone()], groups, ..Rule::default() };
        objects.push(Object::Segment(segment));
        objects.push(Object::Policy(Policy { name, allow: Some(allow.into()), ..Policy::default() }));
        let key = |object: &Object| (object.key().kind, object.key().name.to_lowercase());
        let new = Vec::from_iter(objects.iter().map(key));
        if existing.iter().any(|object| new.contains(&key(object))) {
            let why = "An application or policy has this name. Choose another, or “Enable browser access” on its page";
            return Err(Mistake::at("name", why));
        }
        self.review(Publication { objects, notes }).await
    }

    async fn review(&self, Publication { objects, notes }: Publication) -> Outcome {
        let mut values = self.values.clone();
        values.set("next", self.task.section);
        let draft = Draft::of(objects, &[], String::new()).with_form(&values);
        let notes = notes.iter().map(|note| sentence(note)).collect();
        review::of_form(&self.visitor, draft, notes).await.map_err(|refused| self.mistakes(&refused))
    }
}
