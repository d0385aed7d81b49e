//! Tells the edge which versions the download page has, so that clients can tell their users.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::jobs;
use selvedge_update::Version;

use crate::Context;

const INTERVAL: Duration = Duration::from_secs(30);

impl Context {
    /// Keeps the edge's list of client packages up to date.
    pub async fn announce_packages(self: Arc<Self>) {
        let Some(edge) = &self.edge else { return };
        loop {
            let mut newest: BTreeMap<String, Version> = BTreeMap::new();
            for package in super::offered_packages(&self.jobs).await {
                let Ok(version) = package.version.parse::<Version>() else { continue };
                let platform = package.system.name().to_lowercase();
                if newest.get(&platform).is_none_or(|known| *known < version) {
                    newest.insert(platform, version);
                }
            }
            edge.set_client_packages(newest);
            jobs::pause(INTERVAL).await;
        }
    }
}
