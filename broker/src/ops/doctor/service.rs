//! Checks that apply to every role: whether its service runs, and whether the service's user owns its files.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Report;

/// A connector, gateway, agent or portal that is installed on this machine.
#[derive(Debug)]
pub struct Service {
    /// Its role, such as `connector`.
    pub role: &'static str,
    /// Its state directory.
    pub state: PathBuf,
    /// The user that systemd runs it as; `None` without a unit.
    pub uid: Option<u32>,
    /// True if its unit is enabled, but not active.
    pub is_stopped: bool,
}

impl Service {
    /// Adds the findings about this service.
    pub fn examine(&self, report: &mut Report) {
        let role = self.role;
        if self.is_stopped {
            let next = format!(
                "run `sudo systemctl start selvedge-{role}`; `journalctl -u selvedge-{role}` shows why it stopped"
            );
            report.warn("SE0420", "service", format!("the {role} is not running"), next);
        }
        owners(role, &self.state, self.uid, report);
        // An agent carries no sessions.
        if role != "agent" {
            super::machine::congestion_control(report);
        }
    }
}

/// Without `uid`, the directory's owner counts as the service's user.
pub(super) fn owners(role: &str, dir: &Path, uid: Option<u32>, report: &mut Report) {
    const CODE: &str = "SE0302";
    const CHECK: &str = "file owners";
    // A missing directory has its own finding.
    let Ok(metadata) = fs::metadata(dir) else { return };
    let uid = uid.unwrap_or(metadata.uid());
    let shown = dir.display();
    if uid == 0 {
        return report.note(CODE, CHECK, format!("`{shown}` is not checked, assuming that the {role} runs as root"));
    }
    match wrongly_owned(dir, &metadata, uid) {
        Ok(None) => report.fine(CODE, CHECK, format!("everything in `{shown}` belongs to user {uid}")),
        Ok(Some(path)) => {
            let message = format!("`{}` does not belong to the {role}'s user ({uid})", path.display());
            report.error(CODE, CHECK, message, format!("run `sudo chown -R {uid} {shown}/`, then restart the {role}"));
        }
        Err(error) => report.warn(CODE, CHECK, format!("cannot list `{shown}`: {error}"), "run `sudo selvedge doctor`"),
    }
}

/// The first file or directory at or below `path` that has another owner. Symbolic links are not followed.
fn wrongly_owned(path: &Path, metadata: &fs::Metadata, uid: u32) -> io::Result<Option<PathBuf>> {
    if metadata.is_symlink() || path.ends_with("lost+found") {
        return Ok(None);
    }
    if metadata.uid() != uid {
        return Ok(Some(path.to_owned()));
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            match entry.metadata().and_then(|metadata| wrongly_owned(&entry.path(), &metadata, uid)) {
                Ok(None) => {}
                // A running service deletes files.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                found => return found,
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn files_of_another_user_are_an_error_that_names_the_cure() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("state.json"), "{}").unwrap();
        let finding = |uid| {
            let mut report = Report::default();
            owners("connector", dir.path(), uid, &mut report);
            report.findings.remove(0)
        };
        assert!(finding(None).level <= Level::Note);
        let other = rustix::process::geteuid().as_raw() + 1;
        assert!(finding(Some(other)).next.unwrap().contains(&format!("chown -R {other} ")));
        // Only root can give a directory away.
        if std::os::unix::fs::chown(dir.path(), Some(other), None).is_ok() {
            let found = finding(None);
            assert!(found.level == Level::Error && found.message.contains("state.json"), "{found:?}");
        }
    }
}
