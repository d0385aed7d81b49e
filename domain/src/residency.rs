//! Keeps the decrypted traffic and the audit records of an application in its regions.

use std::collections::{BTreeMap, BTreeSet};

use crate::State;
use crate::command::Apply;
use crate::register::is_same_name;
use crate::rows::{Broker, PortalGroup, Region, Segment, WebApplication};
use crate::spec::{Key, Kind, Object};
use crate::state::IndexKey;

/// Where brokers may store copies of their audit records, at one policy revision.
#[derive(Debug)]
pub struct CopyRules {
    /// Each distinct `regions` of an application. Disabled ones count, because their records remain.
    restrictions: BTreeSet<Vec<String>>,
    /// Each `audit_boundary`, by region.
    boundaries: BTreeMap<IndexKey, String>,
}

impl CopyRules {
    /// Reads every application and region.
    pub fn of(state: &State) -> Self {
        Self {
            restrictions: state.rows::<Segment>().map(|row| row.regions).filter(|all| !all.is_empty()).collect(),
            boundaries: state.rows::<Region>().map(|row| (IndexKey::name(&row.name), row.audit_boundary)).collect(),
        }
    }

    /// Returns true if the region `to` is within the `audit_boundary` of `from`, and in the `regions` of every application
    /// that `from` may carry.
    pub fn allow(&self, from: &str, to: &str) -> bool {
        let boundary = |region: &str| self.boundaries.get(&IndexKey::name(region));
        let has = |regions: &[String], region: &str| regions.iter().any(|own| own.eq_ignore_ascii_case(region));
        boundary(from).is_none_or(|own| own.is_empty() || boundary(to).is_some_and(|to| to.eq_ignore_ascii_case(own)))
            && self.restrictions.iter().all(|regions| !has(regions, from) || has(regions, to))
    }
}

impl Segment {
    /// Returns true if the portals of a group may decrypt its traffic. A group without a region is outside all `regions`.
    pub fn admits_portals(&self, group: &PortalGroup) -> bool {
        self.admits(&group.spec.region)
    }
}

/// The web applications that no portal would serve after a change, because their application has `regions` and their
/// portal group has no `region`. Each comes with its error message.
pub fn portals_without_region(state: &State, change: &Apply) -> Vec<(Key, String)> {
    // The portal group and the application of each web application.
    let mut web = BTreeMap::new();
    for row in state.rows::<WebApplication>() {
        let group = state.by_id::<PortalGroup>(row.group).map(|group| group.spec.name);
        let segment = state.by_id::<Segment>(row.segment).map(|segment| segment.name);
        web.extend(group.zip(segment).map(|names| (row.spec.name.to_lowercase(), names)));
    }
    for delete in change.deletes.iter().filter(|delete| delete.kind() == Kind::WebApplication) {
        web.remove(&delete.name.to_lowercase());
    }
    let (mut has_region, mut is_restricted) = (BTreeMap::new(), BTreeMap::new());
    for object in change.puts.iter().filter_map(|put| put.object.as_ref()) {
        match object {
            Object::WebApplication(new) => {
                web.insert(new.name.to_lowercase(), (new.portal_group.clone(), new.segment.clone()));
            }
            Object::PortalGroup(new) => {
                has_region.insert(new.name.to_lowercase(), !new.region.is_empty());
            }
            Object::Segment(new) => {
                if !new.renamed_from.is_empty() && !is_same_name(&new.renamed_from, &new.name) {
                    is_restricted.entry(new.renamed_from.to_lowercase()).or_insert(!new.regions.is_empty());
                }
                is_restricted.insert(new.name.to_lowercase(), !new.regions.is_empty());
            }
            _ => {}
        }
    }
    let unserved = |(name, (group, segment)): (String, (String, String))| {
        let stored_group = || state.find::<PortalGroup>(IndexKey::name(&group)).map(|row| !row.spec.region.is_empty());
        let stored_segment = || state.find::<Segment>(IndexKey::name(&segment)).map(|row| !row.regions.is_empty());
        if has_region.get(&group.to_lowercase()).copied().or_else(stored_group)?
            || !is_restricted.get(&segment.to_lowercase()).copied().or_else(stored_segment)?
        {
            return None;
        }
        let message = format!(
            "web application `{name}`: application `{segment}` has `regions`, so portal group `{group}` needs a \
             `region` among them"
        );
        Some((Key { kind: Kind::WebApplication, name }, message))
    };
    web.into_iter().filter_map(unserved).collect()
}

/// The brokers whose audit records have no copy, because no other broker may hold one.
pub fn warnings(state: &State) -> Vec<String> {
    let brokers = Vec::from_iter(state.rows::<Broker>().filter(|broker| !broker.removed));
    if brokers.len() < 2 {
        return Vec::new();
    }
    let rules = CopyRules::of(state);
    let has_holder =
        |own: &Broker| brokers.iter().any(|other| other.node != own.node && rules.allow(&own.region, &other.region));
    let warning = |Broker { name, region, .. }: &Broker| {
        format!(
            "the audit records of broker `{name}` have no copy, because `regions` or an `audit_boundary` keeps them \
             from every other broker: add a broker in region `{region}`"
        )
    };
    brokers.iter().filter(|broker| !has_holder(broker)).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::PutBroker;
    use crate::testing::{NODE, Replica, apply, broker_fields, group_objects, objects};
    use crate::{Body, RejectedCode};

    fn restricted_application() -> Replica {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(group_objects()));
        let file = "{kind: Region, name: us, latitude: 0, longitude: 0}\n---\n\
             {kind: Segment, name: hr, hosts: [hr.test], tcp: ['80'], connector_groups: [g], regions: [eu]}";
        replica.done(replica.owner(), apply(objects(file)));
        replica
    }

    #[test]
    fn only_a_portal_group_in_an_applications_regions_may_serve_it() {
        let mut replica = restricted_application();
        let group = |region: &str| apply(objects(&format!("{{kind: PortalGroup, name: web, region: '{region}'}}")));
        let web =
            apply(objects("{kind: WebApplication, name: hr, hostname: hr.example, portal_group: web, segment: hr}"));
        assert_eq!(replica.refused(replica.owner(), group("mars")), RejectedCode::NotFound);
        replica.done(replica.owner(), group("us"));
        assert_eq!(replica.refused(replica.owner(), web.clone()), RejectedCode::Invalid);
        let deletes = vec![Key { kind: Kind::Region, name: "us".into() }.into()];
        assert_eq!(
            replica.refused(replica.owner(), Body::Apply(Apply { deletes, ..Apply::default() })),
            RejectedCode::InUse
        );
        replica.done(replica.owner(), group(""));
        let is_refused = |replica: &Replica, change: &Body| {
            let Body::Apply(change) = change else { unreachable!() };
            !portals_without_region(&replica.state, change).is_empty()
        };
        let is_admitted = |replica: &Replica| {
            let segment: Segment = replica.state.find(IndexKey::name("hr")).unwrap();
            segment.admits_portals(&replica.state.find(IndexKey::name("web")).unwrap())
        };
        assert!(is_refused(&replica, &web) && !is_admitted(&replica));
        replica.done(replica.owner(), web);
        assert!(crate::mistakes::stored(&replica.state)[0].1.contains("portal group `web` needs a `region`"));
        assert_eq!(replica.refused(replica.owner(), group("us")), RejectedCode::Invalid);
        assert!(!is_refused(&replica, &group("EU")));
        replica.done(replica.owner(), group("EU"));
        assert!(is_admitted(&replica) && is_refused(&replica, &group("")));
    }

    #[test]
    fn regions_and_boundaries_keep_copies_in_and_let_others_in() {
        let mut replica = restricted_application();
        let add = |replica: &mut Replica, node, region: &str| {
            replica.done(replica.owner(), Body::PutBroker(PutBroker { region: region.into(), ..broker_fields(node) }));
        };
        let allowed = |replica: &Replica| {
            let ways = [("eu", "eu"), ("eu", "us"), ("eu", "unknown"), ("us", "eu"), ("us", "us")];
            ways.map(|(from, to)| CopyRules::of(&replica.state).allow(from, to))
        };
        add(&mut replica, NODE, "eu");
        add(&mut replica, 8, "us");
        assert_eq!(allowed(&replica), [true, false, false, true, true]);
        assert!(warnings(&replica.state)[0].contains("have no copy"));
        add(&mut replica, 9, "eu");
        assert_eq!(warnings(&replica.state), [""; 0]);
        let bounded = objects("{kind: Region, name: us, latitude: 0, longitude: 0, audit_boundary: america}");
        replica.done(replica.owner(), apply(bounded));
        assert_eq!(allowed(&replica), [true, false, false, false, true]);
    }
}
