//! Brokers in separate processes, which write and read continuously until they are told to leave or are killed.
//!
//! Each process is this test binary, or that of another build. It takes commands as lines on stdin, and reports what it
//! observes as lines on stdout.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use selvedge_cluster::{Cluster, LogLimits, ProposeError};
#[cfg(feature = "next")]
use selvedge_domain::command::RenameToken;
use selvedge_domain::command::{PutBroker, RaiseMinVersion};
use selvedge_domain::rows::Token;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Body, Credential, State};
use tempfile::TempDir;

use crate::brokers::{Authority, CLUSTER_ID, PATIENCE, Setup, init, listen, owner_of, token};

/// The directory that the processes of a cluster share.
const SHARED: &str = "SELVEDGE_PROCESS_DIR";
/// Place of a process in the cluster, and the number of its life.
const PLACE: &str = "SELVEDGE_PROCESS_PLACE";
/// Longer than the slowest operation of a process takes.
const LIFE_PATIENCE: Duration = Duration::from_secs(60);

/// A cluster of processes.
pub struct Processes {
    dir: TempDir,
    told: Arc<Mutex<Told>>,
    lives: u64,
}

/// What all processes have reported.
#[derive(Default)]
pub struct Told {
    /// Acknowledged writes, by name, with the ID that each created.
    pub acknowledged: BTreeMap<String, String>,
    /// Linearizable reads that were answered.
    pub reads: usize,
    /// Violations that were reported.
    pub wrong: Vec<String>,
    /// The hashes after each entry, as first reported.
    hashes: BTreeMap<u64, String>,
    /// Writes that failed at the first attempt, by brokers that had caught up.
    pub again: Vec<String>,
    /// How often a process reported the hashes of an entry that another had reported before.
    pub compared: usize,
}

/// One process.
pub struct Process {
    child: Ended,
    stdin: ChildStdin,
    heard: Arc<Mutex<Heard>>,
    told: Arc<Mutex<Told>>,
    asked: u64,
    pub place: usize,
    pub node: u64,
    pub address: String,
}

/// What one process has reported.
#[derive(Default)]
struct Heard {
    listens: Option<(u64, String)>,
    ready: bool,
    leads: bool,
    answers: BTreeMap<u64, Result<String, String>>,
    /// Why it stopped or did not start: a code and its meaning.
    fatal: Option<String>,
    done: usize,
    /// Why its last write has to be retried.
    again: String,
    ended: bool,
}

impl Processes {
    pub fn new() -> Self {
        let dir = TempDir::new().unwrap();
        Authority::new(CLUSTER_ID).save(dir.path());
        Self { dir, told: Arc::default(), lives: 0 }
    }

    /// The executable of this build.
    pub fn this_build() -> PathBuf {
        std::env::current_exe().unwrap()
    }

    /// Starts this many brokers of this build, all voters, and waits until all are working.
    pub fn voters(&mut self, count: usize) -> Vec<Process> {
        let mut processes: Vec<_> = (0..count).map(|place| self.start(place, &Self::this_build())).collect();
        let (first, others) = processes.split_first_mut().expect("at least one");
        first.ask("initialize").unwrap();
        first.ask(&format!("enrol {} {}", first.node, first.address)).unwrap();
        for other in others.iter_mut() {
            self.join(other, first).unwrap();
            first.ask(&format!("promote {}", other.node)).unwrap();
        }
        for process in &mut processes {
            process.until("it is working", |heard| heard.ready);
        }
        processes
    }

    /// Makes a broker a learner.
    pub fn join(&self, process: &mut Process, through: &mut Process) -> Result<String, String> {
        through.ask(&format!("enrol {} {}", process.node, process.address))?;
        let (own, other) = (process.address.clone(), through.address.clone());
        process.ask(&format!("join {other} {own}"))
    }

    /// Starts a broker, for the first time or again on its existing data.
    pub fn start(&mut self, place: usize, build: &Path) -> Process {
        self.lives += 1;
        let mut process = Process::spawn(build, self.dir.path(), place, self.lives, self.told.clone());
        process.until("it listens or reports why not", |heard| heard.listens.is_some() || heard.fatal.is_some());
        if let Some((node, address)) = process.heard.lock().unwrap().listens.clone() {
            (process.node, process.address) = (node, address);
        }
        process
    }

    /// What has been reported so far; panics if any of it is a violation.
    pub fn told(&self) -> std::sync::MutexGuard<'_, Told> {
        let told = self.told.lock().unwrap();
        assert!(told.wrong.is_empty(), "{:?}", told.wrong);
        told
    }

    /// Waits until each of these has had this many more writes acknowledged.
    pub fn work(&self, processes: &mut [Process], writes: usize) {
        for process in processes {
            let before = process.heard.lock().unwrap().done;
            process.until("its writes are acknowledged", |heard| heard.done >= before + writes);
        }
        drop(self.told());
    }

    /// Returns the process that leads.
    pub fn leader(&self, processes: &[Process]) -> usize {
        let begun = Instant::now();
        loop {
            let leaders: Vec<_> = (0..processes.len()).filter(|at| processes[*at].leads()).collect();
            if let [leader] = leaders[..] {
                return leader;
            }
            assert!(begun.elapsed() < LIFE_PATIENCE, "one of them leads, but found {leaders:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Ends the work, and compares what every broker holds with what was acknowledged: each write exists exactly once,
    /// and wherever the states and journals of two brokers can be compared, they were equal after each entry.
    pub fn check(&self, mut processes: Vec<Process>) {
        for process in &mut processes {
            process.ask("rest").unwrap();
        }
        let acknowledged = self.told().acknowledged.clone();
        let mut ends = BTreeSet::new();
        for process in &mut processes {
            let holds = process.ask("tokens").unwrap();
            let holds: Vec<(&str, &str)> = holds.split(' ').filter_map(|pair| pair.split_once('=')).collect();
            let names: BTreeMap<&str, &str> = holds.iter().copied().collect();
            assert_eq!(names.len(), holds.len(), "a write was applied twice");
            for (name, id) in &acknowledged {
                assert_eq!(names.get(name.as_str()), Some(&id.as_str()), "`{name}` was acknowledged, but is missing");
            }
            ends.insert(process.ask("end").unwrap());
        }
        assert_eq!(ends.len(), 1, "the brokers differ: {ends:?}");
        let told = self.told();
        assert!(told.compared > 20, "only {} states were compared", told.compared);
        println!("{} writes, {} reads, {} states compared", acknowledged.len(), told.reads, told.compared);
    }
}

impl Process {
    fn spawn(build: &Path, shared: &Path, place: usize, life: u64, told: Arc<Mutex<Told>>) -> Self {
        let mut child = Command::new(build)
            .args(["process::child_process", "--exact", "--nocapture", "--test-threads=1"])
            .env(SHARED, shared)
            .env(PLACE, format!("{place} {life}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the test binary starts");
        let stdin = child.stdin.take().expect("piped");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        let heard = Arc::new(Mutex::new(Heard::default()));
        let (hears, tells) = (heard.clone(), told.clone());
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                hear(&line, &mut hears.lock().unwrap(), &tells);
            }
            hears.lock().unwrap().ended = true;
        });
        Self { child: Ended(child), stdin, heard, told, asked: 0, place, node: 0, address: String::new() }
    }

    fn until(&mut self, what: &str, is: impl Fn(&Heard) -> bool) {
        let begun = Instant::now();
        loop {
            {
                let heard = self.heard.lock().unwrap();
                if is(&heard) {
                    return;
                }
                assert!(!heard.ended, "process {} ended while waiting until {what}: {:?}", self.place, heard.fatal);
            }
            let wrong = self.told.lock().unwrap().wrong.clone();
            assert!(wrong.is_empty(), "{wrong:?}");
            let again = self.heard.lock().unwrap().again.clone();
            assert!(begun.elapsed() < LIFE_PATIENCE, "process {}: timed out waiting until {what}: {again}", self.place);
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Sends a command, and waits for the answer.
    pub fn ask(&mut self, what: &str) -> Result<String, String> {
        self.asked += 1;
        let number = self.asked;
        writeln!(self.stdin, "{number} {what}").expect("its stdin is open");
        self.until(what, |heard| heard.answers.contains_key(&number));
        self.heard.lock().unwrap().answers.remove(&number).expect("awaited above")
    }

    pub fn ready(&mut self) {
        self.until("it has caught up", |heard| heard.ready);
    }

    pub fn leads(&self) -> bool {
        self.heard.lock().unwrap().leads
    }

    /// Waits until it has reported why it stops, or does not start.
    pub fn fatal(&mut self) -> String {
        self.until("it stops", |heard| heard.fatal.is_some());
        let fatal = self.heard.lock().unwrap().fatal.clone().expect("awaited above");
        self.child.by_itself();
        fatal
    }

    /// Stops it cleanly, as a service manager does.
    pub fn leave(mut self) {
        self.ask("leave").unwrap();
        let ended = self.child.by_itself();
        assert!(ended.success(), "{ended}");
    }

    /// SIGKILL.
    pub fn kill(mut self) {
        let ended = self.child.kill();
        assert_eq!(ended.signal(), Some(9), "it was killed, and had not ended before");
        // What it wrote to the pipe before it died counts.
        let begun = Instant::now();
        while !self.heard.lock().unwrap().ended {
            assert!(begun.elapsed() < PATIENCE, "its last output arrives");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// A child process that does not outlive a failed test.
pub struct Ended(pub Child);

impl Ended {
    /// Waits until it has exited by itself.
    pub fn by_itself(&mut self) -> ExitStatus {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.0.try_wait().expect("our child") {
                return status;
            }
            assert!(begun.elapsed() < LIFE_PATIENCE, "it does not exit by itself");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// SIGKILL.
    pub fn kill(&mut self) -> ExitStatus {
        self.0.kill().expect("it is running");
        self.0.wait().expect("a killed process ends")
    }
}

impl Drop for Ended {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn hear(line: &str, heard: &mut Heard, told: &Mutex<Told>) {
    let words: Vec<&str> = line.split(' ').collect();
    match words[..] {
        ["listens", node, address] => heard.listens = Some((node.parse().unwrap(), address.to_owned())),
        ["ready"] => heard.ready = true,
        ["leads", leads] => heard.leads = leads == "true",
        ["fatal", ..] => heard.fatal = Some(line["fatal ".len()..].to_owned()),
        ["answer", number, "ok", ..] => {
            let rest = words[3..].join(" ");
            drop(heard.answers.insert(number.parse().unwrap(), Ok(rest)));
        }
        ["answer", number, "no", ..] => {
            let rest = words[3..].join(" ");
            drop(heard.answers.insert(number.parse().unwrap(), Err(rest)));
        }
        ["done", name, id] => {
            heard.done += 1;
            told.lock().unwrap().acknowledged.insert(name.to_owned(), id.to_owned());
        }
        ["again", ..] => {
            if heard.ready {
                told.lock().unwrap().again.push(line.to_owned());
            }
            heard.again = line.to_owned();
        }
        ["read"] => told.lock().unwrap().reads += 1,
        ["hash", index, hash] => {
            let mut told = told.lock().unwrap();
            let index = index.parse().unwrap();
            match told.hashes.get(&index) {
                None => drop(told.hashes.insert(index, hash.to_owned())),
                Some(known) if known == hash => told.compared += 1,
                Some(known) => {
                    let wrong = format!("after entry {index} one broker holds {known}, another {hash}");
                    told.wrong.push(wrong);
                }
            }
        }
        ["wrong", ..] => told.lock().unwrap().wrong.push(line.to_owned()),
        // Output of the process's test harness.
        _ => {}
    }
}

/// Entry point of a broker's process; does nothing unless [`Process::spawn`] started it.
#[tokio::test(flavor = "multi_thread")]
async fn child_process() {
    let Some(shared) = std::env::var_os(SHARED).map(PathBuf::from) else { return };
    let place = std::env::var(PLACE).unwrap();
    let (place, life) = place.split_once(' ').unwrap();
    // Ends the line that the test harness has begun.
    say("");
    let setup = Setup {
        authority: Arc::new(Authority::load(&shared)),
        log_limits: LogLimits { snapshot_bytes: 100_000, keep_entries: 50, ..LogLimits::default() },
        ..Setup::new()
    };
    let listener = listen();
    let address = listener.local_addr().unwrap().to_string();
    let mut options = setup.options(&shared.join(place), listener, None).await;
    options.seed = Some(life.parse().unwrap());
    let node = options.dir.node_id();
    // Each process publishes its current address, in one step, so that nobody reads half a line.
    let note = shared.join(format!("{node}.new"));
    std::fs::write(&note, &address).unwrap();
    std::fs::rename(note, shared.join(format!("{node}.address"))).unwrap();
    let addresses = shared.clone();
    options.dial =
        Some(Arc::new(move |node, _| std::fs::read_to_string(addresses.join(format!("{node}.address"))).ok()));
    let cluster = match setup.launch(options).await {
        Ok(cluster) => cluster,
        Err(error) => return say(&format!("fatal {error}")),
    };
    say(&format!("listens {node} {address}"));
    let resting = Arc::new(AtomicBool::new(false));
    let work = tokio::spawn(work(cluster.clone(), format!("W{place}.{life}"), resting.clone()));
    tokio::spawn(tell(cluster.clone()));
    let (ask, mut asked) = tokio::sync::mpsc::channel(16);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if ask.blocking_send(line).is_err() {
                return;
            }
        }
    });
    let mut work = Some(work);
    loop {
        let line = tokio::select! {
            line = asked.recv() => line,
            fatal = cluster.fatal() => {
                say(&format!("fatal {} {fatal}", fatal.code()));
                return cluster.stop().await;
            }
        };
        // The parent is gone.
        let Some(line) = line else { return };
        let (number, what) = line.split_once(' ').unwrap();
        if what == "leave" {
            // As a broker does: while it still writes.
            drop(cluster.hand_over(None).await);
        }
        if matches!(what, "rest" | "leave")
            && let Some(work) = work.take()
        {
            resting.store(true, Ordering::SeqCst);
            work.await.unwrap();
        }
        let answer = match what {
            "leave" => {
                cluster.shutdown().await;
                Ok(String::new())
            }
            "rest" => Ok(String::new()),
            _ => obey(&cluster, &setup, what).await,
        };
        match answer {
            Ok(answer) => say(&format!("answer {number} ok {answer}")),
            Err(answer) => say(&format!("answer {number} no {answer}")),
        }
        if what == "leave" {
            return;
        }
    }
}

async fn obey(cluster: &Cluster, setup: &Setup, what: &str) -> Result<String, String> {
    let words: Vec<&str> = what.split(' ').collect();
    let propose = async |body: Body| {
        let owner = owner_of(&cluster.state()).ok_or("there is no owner")?;
        let done = cluster.propose(owner, body, None).await.map_err(|error| error.to_string())?;
        Ok(done.ids.first().map(ToString::to_string).unwrap_or_default())
    };
    match words[..] {
        ["initialize"] => {
            let done = cluster.initialize(init(setup.cluster_id)).await;
            done.map(|_| String::new()).map_err(|error| error.to_string())
        }
        ["enrol", node, address] => {
            let (node, peer) = (node.parse().unwrap(), address.to_owned());
            let (name, region) = (format!("broker-{node}"), "here".to_owned());
            let (edge, web, host) = (String::new(), String::new(), "localhost".to_owned());
            let roles = vec![1, 2, 3, 4];
            propose(Body::PutBroker(PutBroker { node, name, region, host, edge, web, peer, roles })).await
        }
        ["join", other, own] => {
            let joined = cluster.join(&[other.to_owned()], own).await;
            joined.map(|()| String::new()).map_err(|error| error.to_string())
        }
        ["promote", node] => {
            let owner = owner_of(&cluster.state()).ok_or("there is no owner")?;
            let promoted = cluster.promote(&owner, node.parse().unwrap()).await;
            promoted.map(|()| String::new()).map_err(|error| error.to_string())
        }
        ["raise", version] => {
            propose(Body::RaiseMinVersion(RaiseMinVersion { version: version.parse().unwrap() })).await
        }
        ["create", name] => propose(token(name)).await,
        #[cfg(feature = "next")]
        ["rename", from, to] => {
            let found = cluster.state().find::<Token>(IndexKey::name(from)).ok_or("no such token")?;
            propose(Body::RenameToken(RenameToken { id: found.id(), name: to.to_owned() })).await
        }
        ["has", name] => {
            let state = cluster.linearizable(PATIENCE).await.map_err(|error| error.to_string())?;
            state.find::<Token>(IndexKey::name(name)).map(|token| token.name).ok_or("no".to_owned())
        }
        // The versions that the members support, lowest first, and the one in force.
        ["versions"] => {
            let status = cluster.status();
            let mut known: Vec<_> = status.members.iter().map(|member| member.version.unwrap_or(0)).collect();
            known.sort_unstable();
            Ok(format!("{known:?} {}", status.version))
        }
        ["tokens"] => {
            let state = cluster.linearizable(PATIENCE).await.map_err(|error| error.to_string())?;
            let tokens: Vec<String> =
                state.rows::<Token>().map(|token| format!("{}={}", as_proposed(&token.name), token.id())).collect();
            Ok(tokens.join(" "))
        }
        ["end"] => {
            let state = cluster.linearizable(PATIENCE).await.map_err(|error| error.to_string())?;
            let sound = state.adds_up();
            Ok(format!(
                "{} {} adds up: {sound}",
                hex::encode(state.state_hash()),
                hex::encode(state.meta().journal_hash)
            ))
        }
        _ => Err(format!("`{what}` is not known to this build")),
    }
}

/// Writers' names begin with a capital letter, which the next version of the rules changes to lower case.
fn as_proposed(name: &str) -> String {
    if name.starts_with('w') { name.replacen('w', "W", 1) } else { name.to_owned() }
}

/// Creates tokens and reads them back, one after another; one with an unknown outcome is retried.
async fn work(cluster: Cluster, writer: String, resting: Arc<AtomicBool>) {
    let mut said_ready = false;
    let mut number = 0;
    let mut begun = Instant::now();
    while !resting.load(Ordering::SeqCst) {
        let state = cluster.state();
        let Some(owner) = owner_of(&state).filter(|_| state.broker(cluster.node()).is_some()) else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let name = format!("{writer}-{number}");
        let key = Credential::new(&name).sha256();
        let done = match cluster.propose(owner, token(&name), Some(key)).await {
            Ok(done) => done,
            Err(ProposeError::Refused(rejected)) => return say(&format!("wrong: `{name}` was refused: {rejected}")),
            // It has not caught up yet, or another broker is being replaced.
            Err(error) => {
                say(&format!("again `{name}`: {error}"));
                if said_ready && begun.elapsed() > LIFE_PATIENCE {
                    say(&format!("wrong: `{name}` cannot be written: {error}"));
                }
                // A broker that stops answers at once, and the rest of it needs this thread too.
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            }
        };
        say(&format!("done {name} {}", done.ids[0]));
        match cluster.linearizable(PATIENCE).await {
            Ok(state) if has(&state, &name) => say("read"),
            Ok(_) => say(&format!("wrong: `{name}` is missing after it was acknowledged")),
            Err(error) if said_ready => say(&format!("wrong: read failed: {error}")),
            Err(_) => {}
        }
        if !said_ready {
            say("ready");
            said_ready = true;
        }
        (number, begun) = (number + 1, Instant::now());
    }
}

fn has(state: &State, name: &str) -> bool {
    state.find::<Token>(IndexKey::name(name)).is_some()
}

/// Reports who leads and what the hashes are, as they change.
async fn tell(cluster: Cluster) {
    let (mut led, mut next) = (false, 0);
    loop {
        let leads = cluster.leads();
        if leads != led {
            led = leads;
            say(&format!("leads {leads}"));
        }
        for hashes in cluster.hashes(next) {
            next = hashes.index + 1;
            let (state, journal) = (hex::encode(hashes.state), hex::encode(hashes.journal));
            say(&format!("hash {} {state}/{journal}", hashes.index));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn say(line: &str) {
    // A single write, so that a kill cannot leave half a line that looks complete.
    let mut out = std::io::stdout().lock();
    // The parent may be gone.
    let _ = out.write_all(format!("{line}\n").as_bytes()).and_then(|()| out.flush());
}
