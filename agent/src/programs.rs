//! Identifies the program that a process runs.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_domain::agent::Program;
use selvedge_proto::state_file;

use super::files::{Hasher, Root, through};
use super::launches::{Launches, in_command_line};
use super::packages::Packages;
use super::process::{Process, file_id};
use super::script::is_interpreter;

/// Processes, users and packaged files that are remembered; with more, all are forgotten.
const KNOWN_MAX: usize = 8_192;
/// A longer fact counts as unknown.
const FACT_BYTES_MAX: usize = 512;
/// The name of a container that its cgroup does not name.
const UNNAMED: &str = "unnamed";

pub(super) struct Programs {
    hasher: Hasher,
    packages: Packages,
    launches: Launches,
    running: Mutex<HashMap<(Process, u32), Arc<Program>>>,
    users: Mutex<HashMap<u32, String>>,
    /// Package and version of files that were seen intact, by hash and path. An upgrade replaces the file of a program
    /// that goes on running, and its entry in the package manager's database.
    intact: Mutex<BTreeMap<String, (String, String)>>,
    intact_file: PathBuf,
}

impl Programs {
    pub(super) fn new(state: &Path) -> Self {
        let intact_file = state.join("packaged.json");
        let intact = state_file::or_report(state_file::json(&intact_file, state_file::REBUILT));
        Self {
            hasher: Hasher::default(),
            packages: Packages::default(),
            launches: Launches::new(state),
            running: Mutex::default(),
            users: Mutex::default(),
            intact: Mutex::new(intact.unwrap_or_default()),
            intact_file,
        }
    }

    /// Describes the owner of a socket. Of a process that has ended, only the user is known.
    pub(super) fn of(&self, process: Option<Process>, uid: Option<u32>) -> Arc<Program> {
        let key = process.zip(uid);
        if let Some(known) = key.and_then(|key| self.running.lock().get(&key).cloned()) {
            return known;
        }
        let found = process.and_then(|process| self.identify(process));
        let user = uid.map(|uid| self.user(uid)).unwrap_or_default();
        let program = Arc::new(Program { user, ..found.unwrap_or_default() });
        // A file looks modified for a moment while it is being upgraded.
        if let Some(key) = key.filter(|_| !program.modified && !program.path.is_empty()) {
            let mut running = self.running.lock();
            if running.len() > KNOWN_MAX {
                running.clear();
            }
            running.insert(key, program.clone());
        }
        program
    }

    fn identify(&self, process: Process) -> Option<Program> {
        let executable = File::open(process.path("exe")).ok()?;
        let root = Root::open(&process.path("root"))?;
        let file = script_of(process, &root, &executable, &self.launches).unwrap_or(executable);
        let (path, is_deleted) = path_of(&file)?;
        let (unit, mut container) = process.unit_and_container();
        let hashes = self.hasher.of(&file);
        let sha256 = hashes.as_ref().map(|hashes| hashes.sha256.clone()).unwrap_or_default();
        let key = format!("{sha256} {path}");
        let earlier = is_deleted.then(|| self.intact.lock().get(&key).cloned()).flatten();
        // In namespaces of its own, any user can put any file at any path.
        let is_hosts = file_id(&path) == file_id(through(&file))
            || (process.shares("root") && (process.shares("ns/user") || earlier.is_some()));
        if container.is_empty() && !is_hosts {
            container = UNNAMED.to_owned();
        }
        let parent = fs::read_link(format!("/proc/{}/exe", process.parent)).unwrap_or_default();
        let parent = fact(parent.to_string_lossy().trim_end_matches(" (deleted)"));
        let (unit, container) = (fact(&unit), fact(&container));
        let mut program = Program { path: fact(&path), sha256, unit, container, parent, ..Program::default() };

        let root = if is_hosts { Root::open("/".as_ref())? } else { root };
        let claims = self.packages.of(&root, is_hosts, &path);
        let is_it = |digest: &String| hashes.as_ref().is_some_and(|it| [&it.md5, &it.sha256].contains(&digest));
        let installed = claims.iter().find(|claim| is_it(&claim.digest));
        let package = installed.map(|it| (it.package.clone(), it.version.clone()));
        if let Some(package) = package.as_ref().filter(|_| is_hosts) {
            self.remember(key, package);
        }
        if let Some((package, version)) = package.or(earlier) {
            (program.package, program.version) = (fact(&package), fact(&version));
        } else if let Some(claim) = claims.first().filter(|_| !is_deleted && hashes.is_some()) {
            (program.package, program.modified) = (fact(&claim.package), true);
        }
        // It may have become another program meanwhile.
        Process::read(process.pid).is_none_or(|now| now.runs_the_same(process)).then_some(program)
    }

    fn remember(&self, key: String, package: &(String, String)) {
        let mut intact = self.intact.lock();
        if intact.len() > KNOWN_MAX {
            intact.clear();
        }
        if intact.insert(key, package.clone()).as_ref() != Some(package) {
            let new = self.intact_file.with_extension("new");
            let written = fs::write(&new, serde_json::to_vec(&*intact).unwrap_or_default());
            if let Err(error) = written.and_then(|()| fs::rename(new, &self.intact_file)) {
                tracing::warn!(%error, "cannot save the list of packaged programs");
            }
        }
    }

    /// The name in `/etc/passwd`, or else the number. Asking a directory service would open a connection that waits for us.
    fn user(&self, uid: u32) -> String {
        let mut users = self.users.lock();
        if let Some(name) = users.get(&uid) {
            return name.clone();
        }
        let (passwd, number) = (fs::read_to_string("/etc/passwd").unwrap_or_default(), uid.to_string());
        let line = passwd.lines().find(|line| line.split(':').nth(2) == Some(&number));
        match line.and_then(|line| line.split(':').next()) {
            Some(name) => users.entry(uid).or_insert(fact(name)).clone(),
            None => number,
        }
    }
}

/// The script that a process runs, if its executable is an interpreter that only root can have put there.
fn script_of(process: Process, root: &Root, executable: &File, launches: &Launches) -> Option<File> {
    let (path, _) = path_of(executable).filter(|(path, _)| is_interpreter(path))?;
    executable.metadata().ok().filter(|it| it.uid() == 0 && it.mode() & 0o022 == 0)?;
    let named = in_command_line(process, &path).and_then(|script| root.file(&script));
    named.or_else(|| root.file(&launches.script(process)?))
}

/// The path of an open file, and whether it has been deleted or replaced.
fn path_of(file: &File) -> Option<(String, bool)> {
    let path = fs::read_link(through(file)).ok()?.to_string_lossy().into_owned();
    match path.strip_suffix(" (deleted)").filter(|_| file_id(&path) != file_id(through(file))) {
        Some(former) => Some((former.to_owned(), true)),
        None => Some((path, false)),
    }
}

fn fact(text: &str) -> String {
    Some(text.replace(char::is_control, "\u{fffd}")).filter(|text| text.len() <= FACT_BYTES_MAX).unwrap_or_default()
}
