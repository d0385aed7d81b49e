//! App connector groups, and the server groups that lead to them.

use std::collections::BTreeMap;

use selvedge_domain::spec::{ConnectorGroup, Object, Region};

use super::Imported;
use super::catalog::{Catalog, why_disabled, why_not_found};
use crate::import::report::Report;
use crate::import::source::{Class, Resource};

pub fn translate(catalog: &Catalog<'_>, imported: &mut Imported) {
    let mut regions = BTreeMap::new();
    for group in catalog.of(Class::ConnectorGroup) {
        let name = catalog.name(group).to_owned();
        let degrees = |field: &str, max: f64| {
            group.get(field).known()?.trim().parse().ok().filter(|degrees: &f64| degrees.abs() <= max)
        };
        let place = degrees("latitude", 90.0).zip(degrees("longitude", 180.0));
        if place.is_none() && group.is_lookup {
            imported.report.task(format!("create a `ConnectorGroup` named `{name}`: the input only refers to it"));
            continue;
        } else if place.is_none() {
            imported.report.task(format!("set `latitude` and `longitude` for the region of connector group `{name}`"));
        }
        let (latitude, longitude) = place.unwrap_or_default();
        let region = regions.entry((latitude.to_bits(), longitude.to_bits())).or_insert_with(|| {
            imported
                .add(Object::Region(Region { name: name.clone(), latitude, longitude, ..Default::default() }), None);
            name.clone()
        });
        imported.report.exact("connector group", &name);
        imported.add(Object::ConnectorGroup(ConnectorGroup { name, region: region.clone() }), Some(group));
    }
}

/// The names of the connector groups that serve a segment.
pub fn serving(catalog: &Catalog<'_>, segment: &Resource, report: &mut Report) -> Vec<String> {
    let mut names = Vec::new();
    let mut lost = Vec::new();
    for id in segment.ids("server_groups") {
        let Some(servers) = catalog.find(Class::ServerGroup, id) else {
            lost.push(format!("a server group was skipped: {}", why_not_found(id)));
            continue;
        };
        let label = servers.label();
        if let Some(why) = catalog.why_off(servers) {
            lost.push(format!("server group `{label}` was skipped: {why}"));
            continue;
        }
        if servers.ids("servers").next().is_some() {
            report.task(format!(
                "server group `{label}` lists its servers: add them to `hosts` in each connector's configuration"
            ));
        }
        for id in servers.ids("app_connector_groups") {
            let group = catalog.find(Class::ConnectorGroup, id).ok_or_else(|| why_not_found(id));
            match group.and_then(|group| why_disabled(group.get("enabled"), false).map_or(Ok(group), Err)) {
                Ok(group) if names.iter().any(|name| name == catalog.name(group)) => {}
                Ok(group) => names.push(catalog.name(group).to_owned()),
                Err(why) => lost.push(format!("a connector group of `{label}` was skipped: {why}")),
            }
        }
    }
    lost.into_iter().for_each(|why| report.narrower("segment", catalog.name(segment), why));
    names
}
