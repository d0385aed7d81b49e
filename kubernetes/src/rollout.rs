//! Whether a rolling update of the brokers' StatefulSet is safe.
//!
//! With `podManagementPolicy: Parallel`, Kubernetes replaces pods from the highest number down, and waits only for those
//! that it has replaced. So a pod that is down is a danger only if one with a higher number is ready.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;

use crate::{Error, connect, in_time};

/// The pods of a StatefulSet in this namespace that would still be down when a rolling update stops a ready one.
pub async fn blocking_pods(stateful_set: &str) -> Result<Vec<String>, Error> {
    let api = Api::<Pod>::default_namespaced(connect().await?);
    let of_stateful_sets = ListParams::default().labels("statefulset.kubernetes.io/pod-name");
    let pods = in_time(api.list(&of_stateful_sets)).await?;
    Ok(blocking(stateful_set, &pods.items))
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
    fn an_update_that_replaces_the_broken_pods_first_may_start() {
        for states in ["", "rrr", "rrd", "rdd", "ddd"] {
            assert_eq!(blocking_among(states), "", "{states}");
        }
    }
}
