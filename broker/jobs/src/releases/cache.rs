//! A broker's copies of the release files that its operator's folder lacks, or has only damaged.
//!
//! **Invariant:** a file gets its name in the cache only after it has been verified.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use selvedge_storage::room::Usage;
use selvedge_update::{File, Keys, Manifest, Version};
use tokio::fs;

use super::folder::{self, Package};
use super::origin::{Error, Origin, find_manifest};
use crate::Site;

/// Size limit for all copies together.
const BYTES_MAX: u64 = 2 << 30;
/// What a copy leaves for the broker's data, before the disk counts as full.
const HEADROOM_BYTES: u64 = 512 << 20;

pub(crate) struct Cache {
    dir: PathBuf,
    /// The operator's folder, which is never written.
    packages: PathBuf,
    /// Files that need not be hashed again while they stay the same.
    verified: BTreeMap<PathBuf, Verified>,
    /// Tests replace this to simulate a full disk.
    pub measure_disk: fn(&Path) -> Result<Usage, selvedge_storage::Error>,
}

#[derive(PartialEq)]
struct Verified {
    sha256: String,
    modified: SystemTime,
}

impl Cache {
    pub(crate) fn new(site: &Site) -> Self {
        Self {
            dir: site.release_cache.clone(),
            packages: site.packages.clone(),
            verified: BTreeMap::new(),
            measure_disk: Usage::of,
        }
    }

    /// Removes other versions and unfinished copies; everything if the disk is full.
    pub(crate) async fn retain(&mut self, versions: &[Version]) -> io::Result<()> {
        let is_full = (self.measure_disk)(&self.dir).is_ok_and(|usage| usage.is_full());
        for name in folder::names(&self.dir).await {
            if is_full || folder::version_of(&name).is_none_or(|version| !versions.contains(&version)) {
                self.remove(&name).await?;
            }
        }
        Ok(())
    }

    /// Copies a release. Packages that no origin has are left out: operators may provide only the formats that they use.
    ///
    /// **Errors** with the first failure, after trying every package.
    pub(crate) async fn fill(&mut self, origins: &[Origin], keys: &Keys, version: &Version) -> Result<(), Error> {
        let signed = find_manifest(origins, keys, version).await?;
        self.store(&Manifest::signature_name(version), &signed.signature).await?;
        self.store(&Manifest::name(version), &signed.json).await?;
        let mut outcome = Ok(());
        for file in &signed.manifest.files {
            if Package::parse(&file.name).is_some() && !file.name.ends_with(".oci.tar") {
                let copied = self.copy(origins, file).await;
                outcome = outcome.and(copied);
            }
        }
        outcome
    }

    async fn store(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        if has_content(&self.packages.join(name), content).await {
            return self.remove(name).await;
        }
        let path = self.dir.join(name);
        if !has_content(&path, content).await {
            let partial = self.dir.join("partial");
            fs::create_dir_all(&self.dir).await?;
            fs::write(&partial, content).await?;
            fs::rename(partial, path).await?;
        }
        Ok(())
    }

    async fn copy(&mut self, origins: &[Origin], file: &File) -> Result<(), Error> {
        let path = self.dir.join(&file.name);
        if self.is_intact(self.packages.join(&file.name), file).await {
            return Ok(self.remove(&file.name).await?);
        }
        if self.is_intact(path.clone(), file).await {
            return Ok(());
        }
        self.remove(&file.name).await?;
        let mut failure = None;
        for origin in origins {
            match origin.open(&file.name).await {
                Ok(chunks) => {
                    self.check_room(file).await?;
                    let Err(cause) = file.save(chunks, &path).await else { return Ok(()) };
                    failure = failure.or(Some(origin.rejected(cause)));
                }
                Err(error) if error.is_missing(&file.name) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn is_intact(&mut self, path: PathBuf, file: &File) -> bool {
        let metadata = fs::metadata(&path).await.ok().filter(|it| it.is_file() && it.len() == file.bytes);
        let Some(modified) = metadata.and_then(|it| it.modified().ok()) else { return false };
        let verified = Verified { sha256: file.sha256.clone(), modified };
        if self.verified.get(&path) != Some(&verified) {
            let file = file.clone();
            let checked = tokio::task::spawn_blocking(move || file.check(&path).is_ok().then_some(path)).await;
            let Ok(Some(path)) = checked else { return false };
            self.verified.insert(path, verified);
        }
        true
    }

    async fn check_room(&self, file: &File) -> Result<(), Error> {
        fs::create_dir_all(&self.dir).await?;
        let mut total_bytes = file.bytes;
        for name in folder::names(&self.dir).await {
            total_bytes = total_bytes.saturating_add(fs::metadata(self.dir.join(name)).await?.len());
        }
        if total_bytes > BYTES_MAX {
            return Err(Error::CacheFull(file.name.clone()));
        }
        if (self.measure_disk)(&self.dir).map_err(io::Error::other)?.usable_bytes() < file.bytes + HEADROOM_BYTES {
            return Err(Error::DiskFull(file.name.clone()));
        }
        Ok(())
    }

    async fn remove(&mut self, name: &str) -> io::Result<()> {
        let path = self.dir.join(name);
        self.verified.remove(&path);
        match fs::remove_file(path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }
}

async fn has_content(path: &Path, content: &[u8]) -> bool {
    let has_size = fs::metadata(path).await.is_ok_and(|it| it.is_file() && it.len() == content.len() as u64);
    has_size && fs::read(path).await.is_ok_and(|found| found == content)
}
