//! Notices when the directory of the backups is only the mount point of a share that is not mounted.
//!
//! The share is known from `/etc/fstab`, or from having been mounted before.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// In the broker's own directory: the mount point on which the backups were last seen.
const REMEMBERED: &str = "backup.mount";

/// **Errors** if `dir` should be on another file system than it is. Blocks.
pub(super) fn check(dir: &Path, node_dir: &Path) -> io::Result<()> {
    let dir = dir.canonicalize()?;
    let current = mount_point(&dir)?;
    let memory = node_dir.join(REMEMBERED);
    // Either file may be missing.
    let remembered = fs::read_to_string(&memory).map(PathBuf::from).ok();
    let fstab = fs::read_to_string("/etc/fstab").unwrap_or_default();
    if let Some(missing) = unmounted(&dir, &current, remembered.iter().cloned().chain(listed_in(&fstab))) {
        let (missing, memory) = (missing.display(), memory.display());
        return Err(io::Error::other(format!(
            "`{missing}` is not mounted: mount it, or remove it from `/etc/fstab` and delete `{memory}`"
        )));
    }
    if remembered.as_ref() != Some(&current) {
        // Without it, backups still work.
        let _ = fs::write(&memory, current.as_os_str().as_encoded_bytes());
    }
    Ok(())
}

/// The highest directory above `dir`, or `dir` itself, that is on the same device.
fn mount_point(dir: &Path) -> io::Result<PathBuf> {
    let device = fs::metadata(dir)?.dev();
    let same = dir.ancestors().take_while(|it| fs::metadata(it).is_ok_and(|it| it.dev() == device));
    Ok(same.last().unwrap_or(dir).to_owned())
}

/// An expected mount point that contains `dir`, and is below the one that it is really on.
fn unmounted(dir: &Path, current: &Path, mut expected: impl Iterator<Item = PathBuf>) -> Option<PathBuf> {
    expected.find(|point| dir.starts_with(point) && !current.starts_with(point))
}

/// The mount points in `/etc/fstab`. A bind mount may be on the same device, so it cannot be recognised.
fn listed_in(fstab: &str) -> impl Iterator<Item = PathBuf> {
    fstab.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let fields = Vec::from_iter(line.split_whitespace());
        let is_bind = fields.get(3).is_some_and(|options| options.split(',').any(|it| ["bind", "rbind"].contains(&it)));
        fields.get(1).filter(|_| !is_bind).map(|point| point.replace("\\040", " ").into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_share_must_be_mounted() {
        let fstab =
            "/dev/a / ext4 rw\n# nas:/a /srv nfs rw\nnas:/b /mnt/our\\040nas nfs rw 0 0\n/data /var/b none bind\n";
        let missing = |dir: &str, current: &str| unmounted(Path::new(dir), Path::new(current), listed_in(fstab));
        assert_eq!(missing("/mnt/our nas/selvedge", "/"), Some("/mnt/our nas".into()));
        assert_eq!(missing("/mnt/our nas/selvedge", "/mnt/our nas"), None);
        assert_eq!([missing("/srv/backups", "/"), missing("/var/b", "/")], [None, None]);
    }

    #[test]
    fn a_share_that_was_mounted_before_must_be_mounted() {
        let [share, own] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        check(share.path(), own.path()).unwrap();
        fs::write(own.path().join(REMEMBERED), share.path().canonicalize().unwrap().to_str().unwrap()).unwrap();
        assert!(check(share.path(), own.path()).unwrap_err().to_string().contains("is not mounted"));
    }
}
