//! Keeps a publisher from breaking the tests of policies.

use std::collections::BTreeMap;

use super::expected::{check_expected, endpoint};
use crate::command::{Publish, Service};
use crate::rows::{JoinRule, Segment, Transport};
use crate::{Actor, Body, Changes, Command, State};

/// Leaves each service as it is in the state if publishing it would break a test, and returns why, by its name. A service that
/// is gone stays published if its host would fall to a broader segment against a test that expects a denial.
pub fn keep_tests(
    state: &State,
    rule: &JoinRule,
    publish: &mut Publish,
    proposer: u64,
    now_ms: u64,
) -> BTreeMap<String, String> {
    let mut refused = BTreeMap::new();
    let Some(publishing) = &rule.spec.publish else { return refused };
    let mut after = state.clone();
    // If this is rejected, so is the real command.
    after.apply(
        now_ms,
        &Command::new(Actor::BROKER, proposer, None, Body::Publish(publish.clone())),
        &mut Changes::default(),
    );
    let failing_anyway = check_expected(state, now_ms).unmet;
    let published = state.published_by(rule);
    for failure in check_expected(&after, now_ms).unmet {
        // A published segment has one exact host, so it bears only on the tests about that host.
        let Some(host) = endpoint(&failure.expected.to).map(|to| to.host.to_string()) else { continue };
        let Some(name) = host.strip_suffix(&format!(".{}", publishing.domain)) else { continue };
        let is_gone = publish.services.iter().all(|service| service.name != name);
        if failing_anyway.iter().any(|old| old.expected == failure.expected) || (is_gone && failure.expected.allowed) {
            continue;
        }
        publish.services.retain(|service| service.name != name);
        publish.services.extend(published.iter().find(|row| row.name == host).map(|row| service(name, row)));
        // The publisher may not read policies, so the test's user stays out of the message.
        refused.insert(name.to_owned(), format!("it would break a test of policy `{}`", failure.policy));
    }
    refused
}

fn service(name: &str, segment: &Segment) -> Service {
    let ports = |transport| segment.ports.iter().filter(|it| it.transport() == transport).map(|it| it.first).collect();
    Service { name: name.to_owned(), tcp: ports(Transport::Tcp), udp: ports(Transport::Udp) }
}
