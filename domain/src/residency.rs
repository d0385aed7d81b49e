//! Whether the portals and audit records of an application stay in its regions.

use std::collections::BTreeMap;

use crate::State;
use crate::rows::{Broker, PhoneAccess, PortalGroup, Region, Segment, WebApplication};
use crate::state::IndexKey;

impl State {
    /// Returns true if a broker in the region `from` may store a copy of its audit records in the region `to`.
    pub fn may_copy_audit(&self, from: &str, to: &str) -> bool {
        let boundary = |region: &str| self.find::<Region>(IndexKey::name(region)).map(|it| it.audit_boundary);
        boundary(from).is_none_or(|own| own.is_empty() || boundary(to).is_some_and(|it| it.eq_ignore_ascii_case(&own)))
    }
}

impl Segment {
    /// Returns true if the portals of a group may decrypt its traffic. A group without a region may, with a warning.
    pub fn admits_portals(&self, group: &PortalGroup) -> bool {
        group.spec.region.is_empty() || self.admits(&group.spec.region)
    }
}

/// What may leave the `regions` of an application, and which brokers' audit records have no copy.
pub fn warnings(state: &State) -> Vec<String> {
    let restricted = state.rows::<Segment>().filter(|it| !it.regions.is_empty() && !it.disabled);
    let restricted = BTreeMap::from_iter(restricted.map(|it| (it.id(), it)));
    let mut warnings = Vec::new();
    for group in state.rows::<PortalGroup>().filter(|it| it.spec.region.is_empty()) {
        let served = |it: &WebApplication| restricted.get(&it.segment);
        let offered = |it: PhoneAccess| restricted.values().find(|segment| it.covers(state, segment.id()));
        let exposed = state.web_applications_of(group.id()).iter().find_map(served);
        if let Some(segment) = exposed.or_else(|| offered(state.phone_access(group.id())?)) {
            warnings.push(format!(
                "portal group `{}` can decrypt the traffic of application `{}` outside its `regions`: set the group's \
                 `region`",
                group.spec.name, segment.name
            ));
        }
    }
    let brokers = Vec::from_iter(state.rows::<Broker>().filter(|it| !it.removed));
    let mut leaks = BTreeMap::new();
    for broker in &brokers {
        let may_hold = |it: &&Broker| it.node != broker.node && state.may_copy_audit(&broker.region, &it.region);
        let holders = Vec::from_iter(brokers.iter().filter(may_hold));
        if holders.is_empty() && brokers.len() > 1 {
            warnings.push(format!(
                "the audit records of broker `{}` have no copy: add a broker within the `audit_boundary` of region `{}`",
                broker.name, broker.region
            ));
        }
        let mut carried = restricted.values().filter(|it| it.admits(&broker.region));
        let leak = carried.find_map(|it| Some((&it.name, holders.iter().find(|holder| !it.admits(&holder.region))?)));
        leaks.extend(leak.map(|(application, holder)| (&broker.region, (application, &holder.region))));
    }
    warnings.extend(leaks.into_iter().map(|(from, (application, to))| {
        format!(
            "audit records of application `{application}` can be copied to `{to}`, outside its `regions`: give region \
             `{from}` an `audit_boundary` that `{to}` does not have"
        )
    }));
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Apply, PutBroker};
    use crate::spec::{Key, Kind};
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
    fn a_portal_group_without_a_region_gets_a_warning_and_one_elsewhere_is_refused() {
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
        replica.done(replica.owner(), web);
        assert!(warnings(&replica.state)[0].starts_with("portal group `web` can decrypt"));
        assert_eq!(replica.refused(replica.owner(), group("us")), RejectedCode::Invalid);
        replica.done(replica.owner(), group("EU"));
        assert_eq!(warnings(&replica.state), [""; 0]);
    }

    #[test]
    fn a_boundary_keeps_copies_in_and_lets_others_in() {
        let mut replica = restricted_application();
        let add = |replica: &mut Replica, node, region: &str| {
            replica.done(replica.owner(), Body::PutBroker(PutBroker { region: region.into(), ..broker_fields(node) }));
        };
        add(&mut replica, NODE, "eu");
        add(&mut replica, 8, "us");
        assert!(warnings(&replica.state)[0].contains("can be copied to `us`"));
        let bounded = objects("{kind: Region, name: eu, latitude: 0, longitude: 0, audit_boundary: europe}");
        replica.done(replica.owner(), apply(bounded));
        let ways = [("eu", "eu"), ("eu", "us"), ("eu", "unknown"), ("us", "eu")];
        assert_eq!(ways.map(|(from, to)| replica.state.may_copy_audit(from, to)), [true, false, false, true]);
        assert!(warnings(&replica.state)[0].contains("have no copy"));
        add(&mut replica, 9, "eu");
        assert_eq!(warnings(&replica.state), [""; 0]);
    }
}
