//! Diagnoses a broker from its configuration, data directory, machine and peers.
//!
//! Works whether or not the broker is running: the files of a running one are only read, and nothing is locked. Each
//! finding has the code of a runbook.
//!
//! **Invariant:** nothing is changed; the only thing written is an unnamed file, to time the data disk.

mod cluster;
mod machine;
mod network;
mod node;
mod process;
mod service;

pub use selvedge_types::doctor::{Finding, Level, Report};

pub use self::service::Service;
use crate::config::{self, Config, Sources, Valid};

/// Runs every check. `uid` is the user that the broker's service runs as, if known.
pub async fn examine(sources: &Sources, uid: Option<u32>) -> Report {
    let mut report = Report::default();
    let config = match Config::read(sources) {
        Ok(loaded) => loaded.config,
        Err(error) => {
            for problem in error.problems {
                report.error(config::Error::CODE, "configuration", problem.to_string(), "correct the file");
            }
            return report;
        }
    };
    report.fine(config::Error::CODE, "configuration", format!("{} is valid", sources.file.display()));
    service::owners("broker", &config.data_dir, uid, &mut report);
    // The other checks would mistake files that they cannot open for damage.
    if report.worst() < Level::Error || rustix::process::geteuid().is_root() {
        of_config(&config, &mut report).await;
    }
    report
}

async fn of_config(config: &Valid<Config>, report: &mut Report) {
    let Some(node) = node::examine(config, report) else {
        machine::examine(config, None, &[], report);
        return;
    };
    report.running = node.running;
    report.node = Some(node.id.to_string());
    if node.running.is_none() {
        process::stopped(&config.data_dir, node.boot, report);
    }
    let stored = cluster::stored(config, &node, report).await;
    node::web_without_files(config, &node, stored.as_ref(), report);
    network::listeners(config, &node, report).await;
    let offsets = network::peers(config, &node, stored.as_ref(), report).await;
    machine::examine(config, node.running, &offsets, report);
    cluster::shape(config, &node, stored.as_ref(), report);
    cluster::journal(config, report).await;
}

/// Formats a number of bytes for people.
fn bytes(bytes: u64) -> String {
    match bytes {
        0..=10_239 => format!("{bytes} B"),
        10_240..=10_485_759 => format!("{} KiB", bytes >> 10),
        10_485_760..=10_737_418_239 => format!("{} MiB", bytes >> 20),
        _ => format!("{} GiB", bytes >> 30),
    }
}
