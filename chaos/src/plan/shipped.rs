//! The deployment and the scenarios that are part of the program.

/// The `chaos.yaml` that is used without `--config`.
pub const DEPLOYMENT: &str = include_str!("../../deployment/chaos.yaml");
/// Its policy.
pub const POLICY: &str = include_str!("../../deployment/policy/policy.yaml");

macro_rules! scenarios {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../../scenarios/", $name, ".yaml")))),*]
    };
}

/// The name and text of each scenario.
pub const SCENARIOS: &[(&str, &str)] = scenarios![
    "leader-killed",
    "all-brokers-killed",
    "region-lost",
    "two-regions-lost",
    "leaver-without-quorum",
    "offline-region-cut",
    "minority-partition",
    "one-way-partition",
    "two-brokers-apart",
    "flapping-link",
    "packet-loss",
    "large-packets-dropped",
    "leader-loses-large-packets",
    "thin-link-catch-up",
    "thin-links-large-change",
    "frozen-broker",
    "broker-overloaded",
    "power-loss",
    "power-loss-everywhere",
    "full-disk",
    "slow-disk",
    "stalled-disk",
    "stalled-disks-everywhere",
    "corrupt-file",
    "corrupt-journal",
    "broker-lost",
    "cluster-restored",
    "restored-after-renewal",
    "restored-from-s3",
    "disks-rolled-back",
    "clock-ahead",
    "ca-rotated",
    "rolling-restart",
    "rolling-upgrade",
    "connector-killed",
    "connector-frozen",
    "connector-loses-large-packets",
    "uploads-lose-large-packets",
    "application-frozen",
    "connectors-offline",
    "connectors-restarted",
    "brokers-offline",
    "single-broker-site-cut",
    "single-broker-handover",
    "single-broker-offline",
    "single-broker-overloaded",
    "single-broker-stalled-disk",
    "laptop-moves",
    "revoked-while-moving",
    "receiver-down",
    "random-mix",
];
