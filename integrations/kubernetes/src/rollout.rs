//! Whether a rolling update of the brokers' StatefulSet is safe.
//!
//! With `podManagementPolicy: Parallel`, Kubernetes replaces pods from the highest number down, and waits only for those
//! that it has replaced. So a pod that is down is a danger only if one with a higher number is ready.
//!
//! [`blocking_pods`] lets Helm refuse an upgrade before any pod is deleted. [`wait_to_stop`] covers every other deletion, but
//! only for the pod's grace period. `OrderedReady` would recreate no pod while an earlier one is down, and `OnDelete` breaks
//! `kubectl rollout status`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use tokio::net::lookup_host;
use tokio::time::sleep;

use crate::{Error, connect, in_time};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive checks that must allow a stop. They outlast a failed DNS query, and give Services time to drop the pod.
const CHECKS_MIN: u32 = 8;

/// The pods of a StatefulSet in this namespace that would still be down when a rolling update stops a ready one.
pub async fn blocking_pods(stateful_set: &str) -> Result<Vec<String>, Error> {
    let api = Api::<Pod>::default_namespaced(connect().await?);
    let of_stateful_sets = ListParams::default().labels("statefulset.kubernetes.io/pod-name");
    let pods = in_time(api.list(&of_stateful_sets)).await?;
    Ok(blocking(stateful_set, &pods.items))
}

/// Returns when the deleted pod `number` may stop. `domain` is that of the namespace's Services.
///
/// Uses the DNS names of the chart's Services, because a broker's container has no token for the API.
pub async fn wait_to_stop(stateful_set: &str, number: u16, domain: &str) {
    let mut passed = 0;
    while passed < CHECKS_MIN {
        sleep(CHECK_INTERVAL).await;
        let mut earlier = Vec::new();
        for other in 0..number {
            // Lowering `replicas` deletes the Service of a pod that will not return.
            if !resolve(format!("{stateful_set}-{other}.{domain}")).await.is_empty() {
                earlier.push(resolve(format!("{stateful_set}-{other}.{stateful_set}-pods.{domain}")).await);
            }
        }
        let ready = resolve(format!("{stateful_set}-ready.{domain}")).await;
        passed = if may_stop(&earlier, &ready) { passed + 1 } else { 0 };
    }
}

/// Empty after any error: the resolver does not tell a failure from a Service without pods.
async fn resolve(name: String) -> BTreeSet<IpAddr> {
    lookup_host(format!("{name}.:0")).await.into_iter().flatten().map(|address| address.ip()).collect()
}

/// If no pod is ready, the quorum is already lost, or all pods are being deleted on purpose.
fn may_stop(earlier: &[BTreeSet<IpAddr>], ready: &BTreeSet<IpAddr>) -> bool {
    ready.is_empty() || earlier.iter().all(|pod| !pod.is_disjoint(ready))
}

fn blocking(stateful_set: &str, pods: &[Pod]) -> Vec<String> {
    let prefix = format!("{stateful_set}-");
    let number = |pod: &Pod| pod.metadata.name.as_deref()?.strip_prefix(prefix.as_str())?.parse::<u16>().ok();
    let ready: BTreeSet<u16> = pods.iter().filter(|pod| is_ready(pod)).filter_map(number).collect();
    let Some(&highest) = ready.last() else { return Vec::new() };
    (0..highest).filter(|number| !ready.contains(number)).map(|number| format!("{prefix}{number}")).collect()
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none() && conditions.any(|it| it.type_ == "Ready" && it.status == "True")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// One letter for each pod: ready, down, terminating, or of another StatefulSet.
    fn blocking_among(states: &str) -> String {
        let pod = |(number, state): (usize, char)| {
            let name = if state == 'o' { format!("one-1-{number}") } else { format!("one-{number}") };
            let deleted = (state == 't').then_some("2026-01-01T00:00:00Z");
            let ready = if state == 'd' { "False" } else { "True" };
            serde_json::from_value::<Pod>(json!({
                "metadata": { "name": name, "deletionTimestamp": deleted },
                "status": { "conditions": [{ "type": "Ready", "status": ready }] },
            }))
            .unwrap()
        };
        blocking("one", &states.char_indices().map(pod).collect::<Vec<_>>()).join(" ")
    }

    #[test]
    fn a_pod_that_is_down_terminating_or_missing_blocks_the_update_of_later_ones() {
        for (states, expected) in [("drr", "one-0"), ("rtr", "one-1"), ("orr", "one-0"), ("drdrd", "one-0 one-2")] {
            assert_eq!(blocking_among(states), expected, "{states}");
        }
    }

    #[test]
    fn a_deleted_pod_waits_for_earlier_ones_unless_none_is_ready() {
        let at = |hosts: &[u8]| hosts.iter().map(|host| IpAddr::from([10, 0, 0, *host])).collect::<BTreeSet<_>>();
        assert!(may_stop(&[at(&[1]), at(&[2])], &at(&[1, 2])));
        assert!(!may_stop(&[at(&[1]), at(&[2])], &at(&[2])));
        assert!(!may_stop(&[at(&[]), at(&[2])], &at(&[2])), "a pending pod has no address");
        assert!(may_stop(&[at(&[1]), at(&[2])], &at(&[])));
    }

    #[test]
    fn an_update_that_replaces_the_broken_pods_first_may_start() {
        for states in ["", "rrr", "rrd", "rdd", "ddd"] {
            assert_eq!(blocking_among(states), "", "{states}");
        }
    }
}
