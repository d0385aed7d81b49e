//! The folder of packages, named as `make dist` names them: `selvedge_VERSION_ARCHITECTURE.FORMAT`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use selvedge_update::{Manifest, Version};
use tokio::fs::{self, File};

use crate::Site;

/// Endings of names, and whom they are for.
const FORMATS: [(&str, System, &str); 6] = [
    ("deb", System::Linux, "Debian, Ubuntu"),
    ("rpm", System::Linux, "Fedora, RHEL"),
    ("tar.gz", System::Linux, "Other Linux"),
    ("oci.tar", System::Linux, "Container image"),
    ("msi", System::Windows, "Windows 10 or later"),
    ("macos.tar.gz", System::Macos, "macOS 13 or later"),
];
/// The file by which apt finds the repository.
pub const APT_INDEX: &str = "InRelease";
/// The file by which dnf finds the repository.
pub const DNF_INDEX: &str = "repodata/repomd.xml";
/// Checksums, public keys and repository indexes, which cover every version in the folder.
const SHARED_FILES: [&str; 11] = [
    "SHA256SUMS",
    "SHA256SUMS.minisig",
    "release.pub",
    "release.asc",
    APT_INDEX,
    "Packages",
    DNF_INDEX,
    "repodata/repomd.xml.asc",
    "repodata/primary.xml.gz",
    "repodata/filelists.xml.gz",
    "repodata/other.xml.gz",
];
/// Entries of the folder that are looked at.
const ENTRIES_MAX: usize = 1_000;

/// What the name of a package says about it.
#[derive(Clone, Debug, PartialEq)]
pub struct Package {
    /// Has no character that means something to a shell, a URL or a path.
    pub name: String,
    /// Need not be a semantic version.
    pub version: String,
    /// Where it is installed.
    pub system: System,
    /// The distributions or versions that it is for.
    pub label: &'static str,
    /// `amd64` or `arm64`.
    pub architecture: &'static str,
}

impl Package {
    /// None unless it is the name of a package.
    pub fn parse(name: &str) -> Option<Self> {
        let (version, rest) = name.strip_prefix("selvedge_")?.split_once('_')?;
        let (architecture, format) = rest.split_once('.')?;
        let (_, system, label) = FORMATS.into_iter().find(|(ending, ..)| *ending == format)?;
        let is_plain = version.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        is_plain.then_some(Self {
            name: name.to_owned(),
            version: version.to_owned(),
            system,
            label,
            architecture: ["amd64", "arm64"].into_iter().find(|known| *known == architecture)?,
        })
    }

    /// The architecture, in the words of the system's users.
    pub fn processor(&self) -> &'static str {
        match (self.system, self.architecture) {
            (System::Macos, "arm64") => "Apple silicon",
            (System::Macos, _) => "Intel",
            (System::Windows, "amd64") => "x64",
            _ => self.architecture,
        }
    }
}

/// An operating system.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum System {
    Windows,
    Macos,
    Linux,
}

impl System {
    /// Its name for users.
    pub fn name(self) -> &'static str {
        match self {
            Self::Windows => "Windows",
            Self::Macos => "macOS",
            Self::Linux => "Linux",
        }
    }
}

/// Orders versions, including those of unsigned packages and unknown builds, which need not be semantic versions.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionOrder {
    numbers: Vec<u64>,
    semantic: Option<Version>,
}

impl VersionOrder {
    /// Parses a version as far as possible.
    pub fn of(version: &str) -> Self {
        let numbers = version.split(['.', '-', ' ']).map_while(|part| part.parse().ok());
        let semantic: Option<Version> = version.parse().ok();
        // Any further numbers of a semantic version belong to its pre-release.
        Self { numbers: numbers.take(if semantic.is_some() { 3 } else { usize::MAX }).collect(), semantic }
    }
}

/// A file that may be served.
pub struct Opened {
    /// Open for reading.
    pub file: File,
    /// Its size.
    pub bytes: u64,
}

impl Site {
    /// One package of each format and architecture: the newest that is not ahead of `brokers`, or else the oldest.
    pub async fn offered(&self, brokers: &VersionOrder) -> Vec<Package> {
        let mut packages = Vec::new();
        for name in [names(&self.packages).await, names(&self.release_cache).await].concat() {
            if let Some(package) = Package::parse(&name)
                && self.open(&name).await.is_ok()
            {
                packages.push(package);
            }
        }
        packages.sort_by_cached_key(|package| VersionOrder::of(&package.version));
        let mut by_kind = BTreeMap::new();
        for package in packages {
            let kind = (package.architecture, package.label);
            if VersionOrder::of(&package.version) <= *brokers || !by_kind.contains_key(&kind) {
                by_kind.insert(kind, package);
            }
        }
        by_kind.into_values().collect()
    }

    /// Prefers the cache, which has a file only if the operator's is missing or damaged.
    pub async fn open(&self, name: &str) -> io::Result<Opened> {
        match open(&self.release_cache, name).await {
            Ok(opened) => Ok(opened),
            Err(_) => open(&self.packages, name).await,
        }
    }
}

/// The names in a folder; none if it cannot be read.
pub(crate) async fn names(folder: &Path) -> Vec<String> {
    let Ok(mut entries) = fs::read_dir(folder).await else { return Vec::new() };
    let mut names = Vec::new();
    for _ in 0..ENTRIES_MAX {
        let Ok(Some(entry)) = entries.next_entry().await else { break };
        names.extend(entry.file_name().into_string());
    }
    names
}

/// Opens a file of a release. Any other counts as not found.
pub(crate) async fn open(folder: &Path, name: &str) -> io::Result<Opened> {
    let is_served = SHARED_FILES.contains(&name) || Package::parse(name).is_some() || version_of(name).is_some();
    let path = folder.join(name);
    // Before opening: that would wait for ever at a named pipe.
    if !is_served || !fs::metadata(&path).await?.is_file() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let file = File::open(&path).await.inspect_err(|error| tracing::warn!(name, %error, "cannot read a package"))?;
    let bytes = file.metadata().await?.len();
    Ok(Opened { file, bytes })
}

/// The release to which a package, a manifest or its signature belongs.
pub(crate) fn version_of(name: &str) -> Option<Version> {
    match Package::parse(name) {
        Some(package) => package.version.parse().ok(),
        None => Manifest::version_of(name.strip_suffix(".minisig").unwrap_or(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site_with(dir: &Path, names: &[&str]) -> Site {
        for name in names {
            std::fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            std::fs::write(dir.join(name), "x").unwrap();
        }
        Site { packages: dir.to_owned(), release_cache: dir.join("cache"), ..Site::default() }
    }

    #[tokio::test]
    async fn only_the_files_of_releases_are_served() {
        let dir = tempfile::tempdir().unwrap();
        let served = ["selvedge_1_amd64.deb", "selvedge_1.0.0.manifest.json.minisig", "release.pub", DNF_INDEX];
        let others = [
            "release.key",
            "repodata/notes",
            "repodata/../release.pub",
            "selvedge_1_amd64.deb.part",
            "selvedge_9;x_amd64.deb",
            "selvedge_9'_amd64.rpm",
            "selvedge_/1.0.0.manifest.json",
            "selvedge_/../selvedge_1_amd64.deb",
        ];
        let names = [&served[..], &others[..]].concat();
        let site = site_with(dir.path(), &names);
        for name in names {
            assert_eq!(site.open(name).await.is_ok(), served.contains(&name), "{name}");
        }
        assert_eq!(site.offered(&VersionOrder::of("9.0.0")).await.len(), 1);
    }

    #[tokio::test]
    async fn the_newest_package_that_is_not_ahead_of_the_brokers_is_offered() {
        let dir = tempfile::tempdir().unwrap();
        let names = [
            "selvedge_0.9.0_amd64.deb",
            "selvedge_0.10.0-1_amd64.deb",
            "cache/selvedge_0.10.0_amd64.deb",
            "selvedge_0.9.0_arm64.deb",
        ];
        let site = site_with(dir.path(), &names);
        for (brokers, amd64) in
            [("0.1.0", "0.9.0"), ("0.9.5", "0.9.0"), ("0.10.0-rc.1", "0.10.0-1"), ("0.10.0", "0.10.0")]
        {
            let offered = site.offered(&VersionOrder::of(brokers)).await;
            assert_eq!(Vec::from_iter(offered.into_iter().map(|it| it.version)), [amd64, "0.9.0"], "{brokers}");
        }
    }
}
