//! Resource use of this process, and the descriptions of metrics that have no component of their own.

use metrics::{Unit, describe_counter, describe_gauge, gauge};
use rustix::process::{Resource, getrlimit};

/// Files and sockets that this process has open.
pub const OPEN_FILES: &str = "selvedge_process_open_files";
/// Maximum number of open files and sockets.
pub const OPEN_FILES_LIMIT: &str = "selvedge_process_open_files_limit";

/// Connections that the shared port closed before a listener got them.
pub const SHARED_PORT_REFUSED_TOTAL: &str = "selvedge_shared_port_refused_total";

/// Describes the metrics that are not described where their component starts.
pub(crate) fn describe() {
    selvedge_storage::metrics::describe();
    describe_counter!(SHARED_PORT_REFUSED_TOTAL, "connections to the shared port that reached no listener, by reason");
    describe_gauge!(OPEN_FILES, Unit::Count, "files and sockets that this process has open");
    describe_gauge!(OPEN_FILES_LIMIT, Unit::Count, "files and sockets that this process may have open");
}

/// Updates the gauges. Blocks.
pub(crate) fn measure() {
    if let Some(open) = open_files() {
        gauge!(OPEN_FILES).set(open as f64);
    }
    gauge!(OPEN_FILES_LIMIT).set(getrlimit(Resource::Nofile).current.map_or(f64::INFINITY, |limit| limit as f64));
}

fn open_files() -> Option<u64> {
    let dir = "/proc/self/fd";
    // Newer kernels report the number of entries as the directory's size.
    match std::fs::metadata(dir).ok()?.len() {
        0 => u64::try_from(std::fs::read_dir(dir).ok()?.count()).ok(),
        size => Some(size),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_opened_file_is_counted() {
        let before = super::open_files().unwrap();
        let files: Vec<_> = (0..50).map(|_| std::fs::File::open("/dev/null").unwrap()).collect();
        let after = super::open_files().unwrap();
        assert!(after >= before + 40, "{before} and then {after}, with {} more", files.len());
    }
}
