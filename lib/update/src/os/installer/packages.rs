//! dpkg, rpm and tarballs.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::files;
use super::system::run;
use crate::installation::{Format, Installation};
use crate::{Error, Unsupported};

/// Tells the package's `after-install.sh` that the services run the new version already.
const NO_RESTART: &str = "SELVEDGE_NO_RESTART";
/// The signed manifest has vouched for the package, and rpm may not have the repository's key.
const NO_OPENPGP: &str = "--nosignature";
const VERSION_LOCKS: [&str; 2] = ["/etc/dnf/plugins/versionlock.list", "/etc/dnf/versionlock.toml"];

pub(super) fn lock(format: Format) -> Result<Option<File>, Error> {
    match format {
        Format::Deb => {
            let frontend = lock_file("/var/lib/dpkg/lock-frontend")?;
            lock_file("/var/lib/dpkg/lock")?;
            Ok(Some(frontend))
        }
        // rpm has no lock that a caller can hold on its behalf.
        Format::Rpm => lock_file(&run(Command::new("rpm").args(["--eval", "%{_rpmlock_path}"]))?).map(|_| None),
        Format::Tar => Ok(None),
    }
}

pub(super) fn check(format: Format, package: &Path) -> Result<(), Error> {
    match format {
        Format::Deb => {
            let status = run(Command::new("dpkg-query").args(["--show", "--showformat=${Status}", "selvedge"]))?;
            if status.starts_with("hold") { Err(Error::Held) } else { check_dependencies(package) }
        }
        Format::Rpm => {
            run(Command::new("rpm").args(["--query", "selvedge"])).map_err(|_| Unsupported::NoPackage)?;
            if VERSION_LOCKS.iter().any(|path| fs::read_to_string(path).is_ok_and(|text| locks_version(&text))) {
                return Err(Error::Held);
            }
            run(Command::new("rpm").args(["--upgrade", NO_OPENPGP, "--test"]).arg(package)).map(drop)
        }
        Format::Tar => Ok(()),
    }
}

pub(super) fn unpack(format: Format, package: &Path, dir: &Path) -> Result<(), Error> {
    files::remove(dir)?;
    let usr = dir.join("usr");
    fs::create_dir_all(&usr).map_err(Error::io("create", dir))?;
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--no-same-owner", "--file"]);
    match format {
        Format::Deb => run(Command::new("dpkg-deb").arg("--extract").arg(package).arg(dir)),
        Format::Rpm => {
            let archive = dir.join("archive");
            let input = File::open(package).map_err(Error::io("read", package))?;
            let output = File::create(&archive).map_err(Error::io("write", &archive))?;
            run(Command::new("rpm2archive").arg("-").stdin(input).stdout(output))?;
            run(tar.arg(archive).arg("--directory").arg(dir))
        }
        Format::Tar => run(tar.arg(package).args(["--strip-components=1", "--directory"]).arg(usr)),
    }
    .map(drop)
}

pub(super) fn install(installation: &Installation, package: &Path, unpacked: &Path) -> Result<(), Error> {
    match installation.format()? {
        Format::Deb => {
            let args = ["--force-confold", "--install"];
            run(Command::new("dpkg").args(args).arg(package).env("DPKG_FRONTEND_LOCKED", "1").env(NO_RESTART, "1"))
                .map(drop)
        }
        Format::Rpm => {
            lock(Format::Rpm)?;
            // Without `_flush_io`, a power cut could leave an empty program.
            let args = ["--upgrade", NO_OPENPGP, "--replacepkgs", "--define", "_flush_io 1"];
            run(Command::new("rpm").args(args).arg(package).env(NO_RESTART, "1")).map(drop)
        }
        Format::Tar => {
            // The trial has installed the program.
            files::remove(&unpacked.join("usr/bin/selvedge"))?;
            copy_tree(&unpacked.join("usr"), &installation.prefix)
        }
    }
}

/// dpkg notices a missing dependency only after it has replaced the files. apt would refuse while any package is broken.
fn check_dependencies(package: &Path) -> Result<(), Error> {
    let depends = run(Command::new("dpkg-deb").arg("--field").arg(package).arg("Depends"))?;
    let mut all = depends.split(',').map(str::trim).filter(|it| !it.is_empty());
    let missing = all.find(|dependency| !dependency.split('|').any(is_installed));
    missing.map_or(Ok(()), |dependency| Err(Error::Dependency(dependency.to_owned())))
}

/// Checks a dependency such as `libc6 (>= 2.28)`.
fn is_installed(dependency: &str) -> bool {
    let mut words = dependency.split([' ', '(', ')']).filter(|word| !word.is_empty());
    let format = "--showformat=${db:Status-Status} ${Version}\\n";
    let listed = run(Command::new("dpkg-query").args(["--show", format]).args(words.next())).unwrap_or_default();
    let condition = Vec::from_iter(words);
    listed.lines().filter_map(|line| line.strip_prefix("installed ")).any(|version| {
        condition.is_empty() || run(Command::new("dpkg").args(["--compare-versions", version]).args(&condition)).is_ok()
    })
}

fn lock_file(path: &str) -> Result<File, Error> {
    let path = Path::new(path);
    let file = files::create(path, 0o640).map_err(Error::io("open", path))?;
    match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::AGAIN | Errno::ACCESS) => Err(Error::Busy),
        locked => locked.map(|()| file).map_err(Error::io("lock", path)),
    }
}

/// Reads the version locks of dnf 4 or 5.
fn locks_version(text: &str) -> bool {
    text.lines().map(str::trim).any(|line| {
        let is_entry =
            line.strip_prefix("selvedge-").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        is_entry || line.replace(' ', "") == "name=\"selvedge\""
    })
}

/// Unlike `tar`, never leaves a unit or the release key half written.
fn copy_tree(from: &Path, to: &Path) -> Result<(), Error> {
    if !from.is_dir() {
        return files::copy(from, to);
    }
    for entry in fs::read_dir(from).map_err(Error::io("read", from))? {
        let name = entry.map_err(Error::io("read", from))?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_needs_an_installed_package_of_its_version() {
        if !Path::new("/var/lib/dpkg/status").exists() {
            return;
        }
        assert!(is_installed("dpkg") && is_installed(" dpkg (>= 1.0)"));
        assert!(!is_installed("dpkg (>= 1:1)") && !is_installed("selvedge-no-such-package"));
    }

    #[test]
    fn only_a_version_lock_on_this_package_holds_it() {
        assert!(locks_version("# Added lock\nselvedge-0:0.3.0-1.*\n"));
        assert!(locks_version("[[packages]]\nname = \"selvedge\"\n"));
        assert!(!locks_version("# selvedge-0:0.3.0-1.*\nselvedge-tools-0:1-1.*\nname = \"other\"\n"));
    }
}
