//! Remembers which script an interpreter was started with, because servers overwrite their command line with a title.
//!
//! **Source** `fanotify(7)`, `getauxval(3)`.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use parking_lot::Mutex;
use selvedge_proto::state_file;

use super::process::{Image, Process, file_id};
use super::script::{is_interpreter, script};
use crate::filter::vital_thread;

/// Interpreters are looked for on the file systems of these directories.
const WATCHED: [&str; 4] = ["/", "/usr", "/usr/local", "/opt"];
/// Launches that are remembered; with more, those of processes that have ended are forgotten.
const KNOWN_MAX: usize = 8_192;
/// The kernel reports an `exec` when it begins, and the new command line is there a moment later.
const EXEC_POLL: Duration = Duration::from_millis(1);
const EXEC_TIMEOUT: Duration = Duration::from_millis(100);
const AT_EXECFN: usize = 31;

pub(super) struct Launches {
    known: Arc<Mutex<HashMap<Image, PathBuf>>>,
    /// Those that were needed. They are kept on disk, for the agent's next start.
    needed: Mutex<HashMap<Image, PathBuf>>,
    file: PathBuf,
}

impl Launches {
    pub(super) fn new(state: &Path) -> Self {
        let file = state.join("launches.json");
        let stored = state_file::or_report(state_file::json::<Vec<_>>(&file, state_file::REBUILT));
        let known = Arc::<Mutex<HashMap<Image, PathBuf>>>::default();
        if let Err(error) = watch(known.clone()) {
            tracing::warn!(%error, "cannot monitor process starts; a script that changes its process title may be \
                identified as its interpreter");
        }
        Self { known, needed: Mutex::new(stored.into_iter().flatten().collect()), file }
    }

    /// The script that a process, or the one that it was forked from, was started with.
    pub(super) fn script(&self, process: Process) -> Option<PathBuf> {
        let mut needed = self.needed.lock();
        if let Some(script) = needed.get(&process.image()) {
            return Some(script.clone());
        }
        let Some(script) = self.known.lock().get(&process.image()).cloned() else { return executed(process) };
        needed.insert(process.image(), script.clone());
        forget_ended(&mut needed, KNOWN_MAX / 16);
        let new = self.file.with_extension("new");
        let written = fs::write(&new, serde_json::to_vec(&Vec::from_iter(&*needed)).unwrap_or_default());
        if let Err(error) = written.and_then(|()| fs::rename(new, &self.file)) {
            tracing::warn!(%error, "cannot save the list of scripts");
        }
        Some(script)
    }
}

/// The script in a process's command line as it is now.
pub(super) fn in_command_line(process: Process, interpreter: &str) -> Option<PathBuf> {
    let line = fs::read(process.path("cmdline")).ok()?;
    let line = String::from_utf8_lossy(&line);
    absolute(process, script(interpreter, &line.split('\0').skip(1).collect::<Vec<_>>())?)
}

fn absolute(process: Process, path: &str) -> Option<PathBuf> {
    let directory = if path.starts_with('/') { PathBuf::new() } else { fs::read_link(process.path("cwd")).ok()? };
    Some(directory.join(path))
}

/// The file that `exec` was given, which is the script if that begins with `#!` and the interpreter's path.
fn executed(process: Process) -> Option<PathBuf> {
    let vector = fs::read(process.path("auxv")).ok()?;
    let words: Vec<usize> = vector.as_chunks().0.iter().copied().map(usize::from_ne_bytes).collect();
    let address = words.as_chunks::<2>().0.iter().find(|[kind, _]| *kind == AT_EXECFN)?[1];
    let mut bytes = [0; 4_096];
    File::open(process.path("mem")).ok()?.read_at(&mut bytes, address as u64).ok()?;
    let path = std::ffi::CStr::from_bytes_until_nul(&bytes).ok()?.to_str().ok()?;
    absolute(process, path).filter(|_| !is_interpreter(path))
}

fn watch(known: Arc<Mutex<HashMap<Image, PathBuf>>>) -> io::Result<()> {
    let group = Fanotify::init(InitFlags::FAN_CLOEXEC, EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC)?;
    for directory in WATCHED.into_iter().filter_map(|path| File::open(path).ok()) {
        group.mark(
            MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM,
            MaskFlags::FAN_OPEN_EXEC,
            &directory,
            None::<&str>,
        )?;
    }
    let (sender, begun) = mpsc::sync_channel(KNOWN_MAX);
    let listen = move || {
        loop {
            let events = group.read_events().inspect_err(|_| std::thread::sleep(EXEC_TIMEOUT));
            for launch in events.iter().flatten().filter_map(Launch::of) {
                // If too many are waiting, it is not remembered.
                let _ = sender.try_send(launch);
            }
        }
    };
    vital_thread("execs", listen)?;
    vital_thread("launches", move || follow(&begun, &known))
}

/// Looks at all launches in turn, so that none waits for another.
fn follow(begun: &mpsc::Receiver<Launch>, known: &Mutex<HashMap<Image, PathBuf>>) {
    let mut pending = Vec::new();
    loop {
        pending.extend(if pending.is_empty() { begun.recv().ok() } else { begun.recv_timeout(EXEC_POLL).ok() });
        pending.extend(begun.try_iter());
        pending.retain(|launch| {
            let Some(process) = launch.loaded() else { return launch.at.elapsed() < EXEC_TIMEOUT };
            let is_still_it = |_: &PathBuf| Process::read(launch.pid).is_some_and(|now| now.runs_the_same(process));
            if let Some(script) = in_command_line(process, &launch.interpreter).filter(is_still_it) {
                let mut known = known.lock();
                known.insert(process.image(), script);
                forget_ended(&mut known, KNOWN_MAX);
            }
            false
        });
    }
}

/// A process that has begun to execute an interpreter.
struct Launch {
    pid: u32,
    interpreter: String,
    file: (u64, u64),
    at: Instant,
}

impl Launch {
    fn of(event: &FanotifyEvent) -> Option<Self> {
        let file = format!("/proc/self/fd/{}", event.fd()?.as_raw_fd());
        let interpreter =
            fs::read_link(&file).ok()?.into_os_string().into_string().ok().filter(|it| is_interpreter(it))?;
        Some(Self { pid: event.pid() as u32, interpreter, file: file_id(&file)?, at: Instant::now() })
    }

    /// The process, once it has its new command line.
    fn loaded(&self) -> Option<Process> {
        let process = Process::read(self.pid).filter(|process| process.image().executable == self.file)?;
        fs::read(process.path("cmdline")).ok().filter(|line| !line.is_empty())?;
        // Until then, it had no stack.
        Process::read(self.pid).filter(|now| now.runs_the_same(process))
    }
}

fn forget_ended(launches: &mut HashMap<Image, PathBuf>, kept_max: usize) {
    if launches.len() > kept_max {
        let running: std::collections::HashSet<Image> =
            super::process::all(None).into_iter().filter_map(Process::read).map(Process::image).collect();
        launches.retain(|image, _| running.contains(image));
    }
}
