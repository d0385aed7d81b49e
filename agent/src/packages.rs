//! Asks dpkg's and RPM's databases which package installed a file.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};

use parking_lot::Mutex;

use super::files::{Root, Stamp, stamp, through};

/// Answers that are remembered; with more, all are forgotten.
const KNOWN_MAX: usize = 16_384;
/// Most bytes to read from a database, which in a container may be anything.
const DATABASE_BYTES_MAX: u64 = 256 << 20;
/// What changes with each installation.
const DPKG: [&str; 2] = ["/var/lib/dpkg/status", "/var/lib/dpkg/info"];
/// The same for RPM's formats: SQLite, Berkeley DB, and SUSE's NDB.
const RPM_FILES: [&str; 4] = ["rpmdb.sqlite", "rpmdb.sqlite-wal", "Packages", "Packages.db"];
/// Where RPM's database may be. A system that has moved it does not always leave a link at the first path.
const RPM_DIRS: [&str; 3] = ["/var/lib/rpm", "/usr/lib/sysimage/rpm", "/usr/share/rpm"];

/// What a package has installed at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Installed {
    pub(super) package: String,
    pub(super) version: String,
    /// MD5 or SHA-256, in hexadecimal digits.
    pub(super) digest: String,
}

/// The state of the databases, and a path.
type Question = (Vec<Stamp>, String);

#[derive(Default)]
pub(super) struct Packages(Mutex<HashMap<Question, Vec<Installed>>>);

impl Packages {
    /// The packages that claim a path. RPM is asked only about the host, because that runs a program on its database.
    pub(super) fn of(&self, root: &Root, is_host: bool, path: &str) -> Vec<Installed> {
        let mut stamps: Vec<Stamp> = DPKG.iter().filter_map(|path| stamp(&root.place(Path::new(path))?)).collect();
        let database = if is_host { rpm_database(|path| stamp(&root.place(path)?)) } else { None };
        stamps.extend(database.iter().flat_map(|(_, stamps)| stamps));
        let key = (stamps, path.to_owned());
        if let Some(known) = self.0.lock().get(&key) {
            return known.clone();
        }
        let mut found = dpkg(root, path).unwrap_or_default();
        if found.is_empty()
            && let Some((dir, _)) = database
        {
            found = rpm(dir, path).unwrap_or_default();
        }
        let mut known = self.0.lock();
        if known.len() > KNOWN_MAX {
            known.clear();
        }
        known.insert(key, found.clone());
        found
    }
}

/// The names under which a package may list a file: `/bin` is a link to `/usr/bin`, and so on.
fn spellings(path: &str) -> impl Iterator<Item = &str> {
    let is_merged = |rest: &&str| ["/bin/", "/sbin/", "/lib/", "/lib64/"].iter().any(|start| rest.starts_with(start));
    [Some(path), path.strip_prefix("/usr").filter(is_merged)].into_iter().flatten()
}

fn dpkg(root: &Root, path: &str) -> Option<Vec<Installed>> {
    let info = Path::new(DPKG[1]);
    let mut left = DATABASE_BYTES_MAX;
    let mut read = |file: File| {
        let mut bytes = Vec::new();
        // Each file counts for something, so that their number is limited too.
        left = left.checked_sub(file.take(left).read_to_end(&mut bytes).ok()? as u64 + 4_096)?;
        Some(bytes)
    };
    let lines: Vec<String> = spellings(path).map(|path| format!("  {}\n", path.trim_start_matches('/'))).collect();
    let mut claims = Vec::new();
    for entry in fs::read_dir(through(&root.place(info)?)).ok()?.flatten() {
        let name = entry.file_name();
        let Some(package) = name.to_str().and_then(|name| name.strip_suffix(".md5sums")) else { continue };
        let Some(file) = root.file(&info.join(&name)) else { continue };
        let sums = read(file)?;
        for at in lines.iter().filter_map(|line| memchr::memmem::find(&sums, line.as_bytes())) {
            // Without the architecture.
            let package = package.split(':').next().unwrap_or_default().to_owned();
            claims.push((package, String::from_utf8_lossy(&sums[at.saturating_sub(32)..at]).into_owned()));
        }
    }
    let status = if claims.is_empty() { Vec::new() } else { read(root.file(DPKG[0].as_ref())?)? };
    let status = String::from_utf8_lossy(&status);
    let installed = |(package, digest): (String, String)| {
        let first_line = format!("Package: {package}");
        let entry = status.split("\n\n").find(|entry| entry.lines().next() == Some(&first_line));
        let version = entry.and_then(|entry| entry.lines().find_map(|line| line.strip_prefix("Version: ")));
        Installed { version: version.unwrap_or_default().to_owned(), package, digest }
    };
    Some(claims.into_iter().map(installed).collect())
}

/// The directory of RPM's database, and the state of its files.
fn rpm_database(stamp_of: impl Fn(&Path) -> Option<Stamp>) -> Option<(&'static str, Vec<Stamp>)> {
    RPM_DIRS.into_iter().find_map(|dir| {
        let stamps = RPM_FILES.iter().filter_map(|name| stamp_of(&Path::new(dir).join(name)));
        // Reading the database touches its empty log.
        let stamps: Vec<Stamp> = stamps.filter(|stamp| stamp[2] != 0).collect();
        (!stamps.is_empty()).then_some((dir, stamps))
    })
}

fn rpm(dir: &str, path: &str) -> Option<Vec<Installed>> {
    let format = "[%{=NAME} %{=VERSION}-%{=RELEASE} %{FILEDIGESTS} %{FILENAMES}\n]";
    let mut rpm = Command::new("rpm");
    rpm.args(["--dbpath", dir, "--query", "--queryformat", format, "--file", path]).stdin(Stdio::null());
    let output = rpm.output().inspect_err(|error| tracing::warn!(%error, "cannot run `rpm`")).ok()?;
    let installed = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        [package, version, digest, file]
            if [32, 64].contains(&digest.len()) && spellings(path).any(|path| path == file) =>
        {
            Some(Installed { package: package.into(), version: version.into(), digest: digest.into() })
        }
        _ => None,
    };
    Some(String::from_utf8_lossy(&output.stdout).lines().filter_map(installed).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rpm_database_is_found_in_every_format_and_place() {
        for (dir, name) in [
            ("/var/lib/rpm", "Packages"),
            ("/var/lib/rpm", "Packages.db"),
            ("/usr/lib/sysimage/rpm", "Packages.db"),
            ("/usr/share/rpm", "rpmdb.sqlite"),
        ] {
            let file = Path::new(dir).join(name);
            // Every other file is empty.
            let found = rpm_database(|path| Some([1, 1, i64::from(path == file), 1, 1]));
            assert_eq!(found, Some((dir, vec![[1; 5]])));
        }
        assert_eq!(rpm_database(|_| None), None);
    }
}
