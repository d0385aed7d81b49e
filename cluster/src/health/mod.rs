//! What a broker observes about its disks and the cluster, and when it stops.

pub(crate) mod disks;
pub(crate) mod status;
pub(crate) mod trouble;
pub(crate) mod watchdog;
