//! Reads the configuration file again while the connector runs.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::Notify;
use tracing::{info, warn};

use super::{Config, Role, Valid};

/// Reloads `file` whenever `reload` is notified.
pub(super) async fn run(role: &Role, file: &Path, reload: &Notify) {
    loop {
        reload.notified().await;
        match Config::load(file).and_then(Config::validate) {
            Ok(new) => apply(role, new),
            Err(error) => warn!(%error, "configuration not reloaded: nothing has changed"),
        }
    }
}

fn apply(role: &Role, new: Valid) {
    let old = role.config.load_full();
    let fixed = [
        ("state", new.state != old.state),
        ("via", new.via != old.via),
        ("parked_hops", new.parked_hops != old.parked_hops),
    ];
    let fixed: Vec<_> = fixed.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect();
    if !fixed.is_empty() {
        warn!(settings = fixed.join(", "), "these settings change only when the connector is restarted");
    }
    let (state, via, parked_hops) = (old.state.clone(), old.via.clone(), old.parked_hops);
    role.config.store(Arc::new(Valid { state, via, parked_hops, ..new }));
    let cut = role.cut_disallowed();
    role.health.again();
    info!(name = role.name(), sessions_cut = cut, "configuration reloaded");
}
