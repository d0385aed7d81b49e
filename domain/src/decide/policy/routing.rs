//! Validates an application's health check and the weights of its connector groups.

use std::collections::{BTreeMap, BTreeSet};

use crate::Rejected;
use crate::decide::invalid;
use crate::limits::{CHECK_PATH_BYTES_MAX, WEIGHT_MAX};
use crate::rows::Segment;
use crate::spec::{self, CheckProtocol, HealthChecks};

/// Rejects a health check that could never run, or never pass.
pub(super) fn validate_check(segment: &Segment) -> Result<(), Rejected> {
    let Some(check) = &segment.check else { return Ok(()) };
    let ports = BTreeSet::from_iter(segment.checked_ports());
    let has_request = !check.path.is_empty() || check.status != 0;
    let is_path = check.path.starts_with('/') && check.path.bytes().all(|byte| byte.is_ascii_graphic());
    let why = if CheckProtocol::try_from(check.protocol).is_err() {
        "`check.protocol` must be `http`, `https` or `tls`"
    } else if segment.internet || segment.health_checks() == HealthChecks::Never {
        "`check` cannot be combined with `internet` or `health_checks: never`"
    } else if segment.checked_hosts().next().is_none() || ports.is_empty() {
        "`check` needs a single host and TCP port: wildcards, networks and port ranges are not checked"
    } else if !(ports.contains(&check.port) || (check.port == 0 && ports.len() == 1)) {
        "`check.port` must be one of the application's single TCP ports"
    } else if check.protocol() == CheckProtocol::Tls && has_request {
        "`check.path` and `check.status` need the protocol `http` or `https`"
    } else if !check.path.is_empty() && !is_path {
        "`check.path` must begin with `/`; percent-encode spaces and characters outside ASCII"
    } else if check.path.len() > CHECK_PATH_BYTES_MAX {
        &format!("`check.path` can have at most {CHECK_PATH_BYTES_MAX} characters")
    } else if !matches!(check.status, 0 | 200..600) {
        "`check.status` must be from 200 to 599"
    } else {
        return Ok(());
    };
    Err(invalid(format!("segment `{}`: {why}", segment.name)))
}

/// The weights in the order of the connector groups; empty if there are none.
pub(super) fn weights(segment: &spec::Segment) -> Result<Vec<u32>, Rejected> {
    if segment.weights.is_empty() {
        return Ok(Vec::new());
    }
    let given = BTreeMap::from_iter(segment.weights.iter().map(|(group, weight)| (group.to_lowercase(), *weight)));
    let groups = BTreeSet::from_iter(segment.connector_groups.iter().map(|group| group.to_lowercase()));
    let why = if let Some(group) = given.keys().find(|group| !groups.contains(*group)) {
        format!("`weights` names `{group}`, which is not in `connector_groups`: change or remove the weights too")
    } else if let Some(group) = groups.iter().find(|group| !given.contains_key(*group)) {
        format!("`weights` lacks the connector group `{group}`; 0 makes it a standby")
    } else if given.len() < segment.weights.len() {
        "`weights` names a connector group twice".to_owned()
    } else if !given.values().max().is_some_and(|most| (1..=WEIGHT_MAX).contains(most)) {
        format!("`weights` must be from 0 to {WEIGHT_MAX}, and not all 0")
    } else if !segment.preferred_regions.is_empty() {
        "`weights` cannot be combined with `preferred_regions`: give a standby group the weight 0".to_owned()
    } else {
        return Ok(segment.connector_groups.iter().map(|group| given[&group.to_lowercase()]).collect());
    };
    Err(invalid(format!("segment `{}`: {why}", segment.name)))
}

#[cfg(test)]
mod tests {
    use crate::testing::{Replica, apply, group_objects, objects};
    use crate::{Body, Outcome};

    fn file(fields: &str) -> Body {
        apply(objects(&format!(
            "{{kind: ConnectorGroup, name: h, region: eu}}\n---\n\
             {{kind: Segment, name: app, hosts: [app.test], connector_groups: [g, h], {fields}}}"
        )))
    }

    #[test]
    fn checks_and_weights_that_cannot_work_are_refused_with_their_cause() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(group_objects()));
        for (fields, expected) in [
            ("tcp: ['80'], check: {protocol: http}", ""),
            ("tcp: ['22', '443'], check: {protocol: https, port: 443, path: '/up?a=1', status: 401}", ""),
            ("tcp: ['22', '443'], check: {protocol: tls}", "`check.port`"),
            ("tcp: ['80-81'], check: {protocol: http}", "port ranges"),
            ("tcp: ['80'], health_checks: never, check: {protocol: http}", "`health_checks: never`"),
            ("tcp: ['80'], check: {protocol: tls, path: /}", "need the protocol"),
            (r#"tcp: ['80'], check: {protocol: http, path: "/\r\nX:y"}"#, "percent-encode"),
            ("tcp: ['80'], check: {protocol: http, status: 99}", "`check.status`"),
            ("tcp: ['80'], balance: true", ""),
            ("tcp: ['80'], weights: {G: 90, h: 0}", ""),
            ("tcp: ['80'], weights: {g: 90}", "lacks the connector group `h`"),
            ("tcp: ['80'], weights: {g: 1, h: 1, i: 1}", "names `i`"),
            ("tcp: ['80'], weights: {g: 0, h: 0}", "not all 0"),
            ("tcp: ['80'], weights: {g: 1, h: 1}, preferred_regions: [eu]", "`preferred_regions`"),
        ] {
            match replica.propose(replica.owner(), file(fields)) {
                Outcome::Done { .. } => assert_eq!(expected, "", "{fields}"),
                Outcome::Refused(it) => assert!(!expected.is_empty() && it.to_string().contains(expected), "{it}"),
            }
        }
    }
}
