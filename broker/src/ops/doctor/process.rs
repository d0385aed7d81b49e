//! Reports a broker that has stopped, and whether a full disk is the likely cause.

use std::path::Path;

use selvedge_storage::inspect;
use selvedge_storage::room::BALLAST_FILE;

use super::Report;

/// A broker that runs out of space deletes its ballast and exits, so its disk no longer looks full afterwards.
pub(super) fn stopped(dir: &Path, boot: u64, report: &mut Report) {
    const START: &str =
        "run `sudo systemctl start selvedge-broker`; `journalctl -u selvedge-broker` shows why it stopped";
    // A restore writes an audit record in the first boot, but no ballast.
    let has_run = boot > 1 && std::fs::read_dir(inspect::audit(dir)).is_ok_and(|mut streams| streams.next().is_some());
    if has_run && !dir.join(BALLAST_FILE).exists() {
        let message = "the broker is not running, probably because its disk filled up: its `ballast` file is gone";
        let next = format!("free up space on the disk of `{}`, outside that directory, then {START}", dir.display());
        report.error("SE0111", "service", message, next);
    } else {
        report.warn("SE0420", "service", "the broker is not running", START);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_blamed_only_if_the_broker_has_lost_its_ballast() {
        let dir = tempfile::tempdir().unwrap();
        let code = |boot| {
            let mut report = Report::default();
            stopped(dir.path(), boot, &mut report);
            report.findings[0].code
        };
        assert_eq!(code(2), "SE0420", "it has never run");
        std::fs::create_dir_all(inspect::audit(dir.path()).join("stream")).unwrap();
        assert_eq!(code(2), "SE0111");
        assert_eq!(code(1), "SE0420", "it has just been restored");
        std::fs::write(dir.path().join(BALLAST_FILE), [0]).unwrap();
        assert_eq!(code(2), "SE0420");
    }
}
