//! The block lists of a connector or gateway: files of internet names and networks, reloaded when they change.
//!
//! **Invariant:** a file that becomes damaged, empty or missing unblocks nothing, not even after a restart: the state directory
//! has a copy of its last good version.

mod list;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, RwLock};
use selvedge_types::name::Host;
use tracing::{info, warn};

pub use list::{Error, List};

use crate::metrics::{BLOCK_LIST_ENTRIES, BLOCKED};

/// A file is read once it has been the same at two looks, so that a download in progress does not count.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Lists of one machine.
const LISTS_MAX: usize = 64;
const FILE_BYTES_MAX: u64 = 512 << 20;
/// In the state directory.
const COPIES: &str = "block-lists";

/// Modification time and length; `None` for a file that cannot be read.
type Version = Option<(Option<SystemTime>, u64)>;

/// The lists in use.
pub struct BlockLists {
    copies: PathBuf,
    /// By name.
    lists: RwLock<BTreeMap<String, List>>,
    files: Mutex<BTreeMap<PathBuf, Watched>>,
}

struct Watched {
    seen: Version,
    read: Version,
    problem: Option<String>,
}

impl BlockLists {
    /// Validates the setting `block_lists`.
    ///
    /// **Errors:** a message for the administrator.
    pub fn check(paths: &[PathBuf]) -> Result<(), String> {
        let names = std::collections::BTreeSet::from_iter(paths.iter().map(|path| name_of(path)));
        if paths.len() > LISTS_MAX {
            Err(format!("`block_lists` can have at most {LISTS_MAX} files"))
        } else if let Some(path) = paths.iter().find(|path| !path.is_absolute() || name_of(path).is_empty()) {
            Err(format!("`block_lists`: `{}` is not the absolute path of a file", path.display()))
        } else if names.len() < paths.len() {
            Err("`block_lists`: the files need different names, because records name a list by its file".to_owned())
        } else {
            Ok(())
        }
    }

    /// Reads the lists. Blocks.
    ///
    /// **Errors:** if there has never been a good version of a file.
    pub fn open(state_dir: &Path, paths: &[PathBuf]) -> Result<Arc<Self>, String> {
        let lists = Self { copies: state_dir.join(COPIES), lists: RwLock::default(), files: Mutex::default() };
        let trouble = lists.refresh(paths);
        if lists.lists.read().len() < paths.len() { Err(trouble) } else { Ok(Arc::new(lists)) }
    }

    /// The name of a list that has one of these hosts. Counts that as a blocked attempt.
    pub fn blocking(&self, hosts: impl IntoIterator<Item = Host>) -> Option<String> {
        self.listing(hosts).inspect(|list| metrics::counter!(BLOCKED, "list" => list.clone()).increment(1))
    }

    /// The same without counting.
    pub fn listing(&self, hosts: impl IntoIterator<Item = Host>) -> Option<String> {
        let lists = self.lists.read();
        let listing = |host: Host| Some(lists.iter().find(|(_, list)| list.has(&host))?.0.clone());
        hosts.into_iter().find_map(listing)
    }

    /// Returns true if a list has an address.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.listing([Host::Address(address.to_canonical())]).is_some()
    }

    /// Follows the files that `paths` returns, and passes what is wrong with them to `report`. Never returns.
    pub async fn follow(self: Arc<Self>, paths: impl Fn() -> Vec<PathBuf>, report: impl Fn(String)) {
        loop {
            let (lists, paths) = (self.clone(), paths());
            if let Ok(trouble) = tokio::task::spawn_blocking(move || lists.refresh(&paths)).await {
                report(trouble);
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Reads the files that are new or have changed, and returns what is wrong with any. Blocks.
    fn refresh(&self, paths: &[PathBuf]) -> String {
        let mut files = self.files.lock();
        for path in paths {
            let now = fs::metadata(path).ok().map(|it| (it.modified().ok(), it.len()));
            let Some(file) = files.get_mut(path) else {
                files.insert(path.clone(), Watched { seen: now, read: now, problem: self.load(path) });
                continue;
            };
            if std::mem::replace(&mut file.seen, now) == now && std::mem::replace(&mut file.read, now) != now {
                file.problem = self.load(path);
            }
        }
        files.retain(|path, _| paths.contains(path));
        for (name, _) in self.lists.write().extract_if(.., |name, _| paths.iter().all(|path| name_of(path) != *name)) {
            metrics::gauge!(BLOCK_LIST_ENTRIES, "list" => name).set(0);
        }
        Vec::from_iter(files.values().filter_map(|file| file.problem.clone())).join("; ")
    }

    /// Returns what is wrong with the file.
    fn load(&self, path: &Path) -> Option<String> {
        let name = name_of(path);
        let copy = self.copies.join(format!("{name}.list"));
        let error = match self.read_and_keep(path, &copy) {
            Ok(list) => {
                self.put(name, list);
                return None;
            }
            Err(error) => error,
        };
        if !self.lists.read().contains_key(&name)
            && let Ok(list) = File::open(&copy).map_err(Error::from).and_then(List::parse)
        {
            self.put(name.clone(), list);
        }
        let effect =
            if self.lists.read().contains_key(&name) { "keeps its last good version" } else { "cannot be used" };
        let problem = format!("block list `{}` {effect}: {error}", path.display());
        warn!("{problem}");
        Some(problem)
    }

    fn read_and_keep(&self, path: &Path, copy: &Path) -> Result<List, Error> {
        let file = fs::metadata(path)?;
        if !file.is_file() || file.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!("it is not a file of at most {} MiB", FILE_BYTES_MAX >> 20)).into());
        }
        fs::create_dir_all(&self.copies)?;
        let draft = copy.with_extension("new");
        let mut written = File::create(&draft)?;
        io::copy(&mut File::open(path)?, &mut written)?;
        let list = List::parse(File::open(&draft)?)?;
        written.sync_all()?;
        drop(written);
        fs::rename(draft, copy)?;
        Ok(list)
    }

    fn put(&self, name: String, list: List) {
        info!(list = name, entries = list.len(), "loaded a block list");
        metrics::gauge!(BLOCK_LIST_ENTRIES, "list" => name.clone()).set(list.len() as f64);
        let replaced = self.lists.write().insert(name, list);
        drop(replaced);
    }
}

fn name_of(path: &Path) -> String {
    path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_keeps_its_last_good_version_even_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let paths = [dir.path().join("ads.txt")];
        let listing =
            |lists: &BlockLists| ["one.example", "second.example"].map(|it| lists.listing(Host::parse(it)).is_some());
        assert!(BlockLists::open(dir.path(), &paths).err().unwrap().contains("ads.txt` cannot be used"));
        fs::write(&paths[0], "one.example").unwrap();
        let lists = BlockLists::open(dir.path(), &paths).unwrap();
        assert_eq!(lists.listing(Host::parse("one.example")).unwrap(), "ads");

        fs::write(&paths[0], "second.example").unwrap();
        lists.refresh(&paths);
        assert_eq!(listing(&lists), [true, false], "the file may still be growing");
        assert_eq!((lists.refresh(&paths), listing(&lists)), (String::new(), [false, true]));

        fs::write(&paths[0], "").unwrap();
        lists.refresh(&paths);
        assert!(lists.refresh(&paths).contains("keeps its last good version"));
        assert_eq!(listing(&lists), [false, true]);
        assert_eq!(listing(&BlockLists::open(dir.path(), &paths).unwrap()), [false, true]);
        assert_eq!((lists.refresh(&[]), listing(&lists)), (String::new(), [false, false]));
    }
}
