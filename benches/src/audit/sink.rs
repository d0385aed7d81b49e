//! The receiver: stores octet-counted messages in memory. While it is closed, nothing listens on its address.

use std::fmt;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::ensure;

use crate::machine::{Moment, cpu_seconds};

/// Without a message for this long, the sender has sent everything.
const QUIET: Duration = Duration::from_secs(5);
/// Time limit for the first message.
const FIRST: Duration = Duration::from_secs(60);
/// The first bytes of a line contain its kind.
const HEAD: usize = 120;
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// An open receiver.
pub struct Sink {
    address: SocketAddr,
    shared: Arc<Mutex<Shared>>,
    accepting: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    lines: Vec<String>,
    /// How many of them record a change.
    changes: usize,
    connections: Vec<TcpStream>,
    last: Option<Moment>,
    is_closed: bool,
}

/// What arrived, and what that cost the sender.
pub struct Drained {
    /// The messages, without their framing.
    pub lines: Vec<String>,
    /// Recorded changes per second.
    pub rate: f64,
    cpu_s: f64,
}

impl Drained {
    /// Lines per CPU second of the sender.
    pub fn per_cpu_second(&self) -> f64 {
        self.lines.len() as f64 / self.cpu_s
    }
}

impl fmt::Display for Drained {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lines, rate, cpu_s } = self;
        write!(out, "{} lines in {cpu_s:.2} CPU s ({rate:.0} changes/s)", lines.len())
    }
}

impl Sink {
    /// Starts listening.
    pub fn open(address: SocketAddr) -> std::io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        let shared = Arc::new(Mutex::new(Shared::default()));
        let accepting = std::thread::spawn({
            let shared = shared.clone();
            move || accept(&listener, &shared)
        });
        Ok(Self { address, shared, accepting })
    }

    /// Receives until nothing more arrives from the process `pid`.
    pub fn drained(self, pid: u32) -> anyhow::Result<Drained> {
        self.measured(pid, |_, quiet| quiet >= QUIET)
    }

    /// Receives until at most a hundredth of the changes is missing.
    pub fn caught_up(self, pid: u32, changes: impl Fn() -> u64) -> anyhow::Result<Drained> {
        self.measured(pid, |received, _| received as u64 >= changes() / 100 * 99)
    }

    fn measured(self, pid: u32, is_over: impl Fn(usize, Duration) -> bool) -> anyhow::Result<Drained> {
        let opened = Moment::now();
        while self.last().is_none() {
            ensure!(opened.elapsed() < FIRST, "nothing arrived within {} s", FIRST.as_secs());
            std::thread::sleep(LOOK_EVERY);
        }
        let (first, cpu) = (Moment::now(), cpu_seconds(pid)?);
        let (mut changes, mut spent, mut last) = (0, 0.0, first);
        loop {
            std::thread::sleep(LOOK_EVERY);
            let now = self.changes();
            if now > changes {
                (changes, spent, last) = (now, cpu_seconds(pid)? - cpu, Moment::now());
            }
            if is_over(changes, last.elapsed()) {
                break;
            }
        }
        let rate = changes as f64 / last.since(first).as_secs_f64();
        Ok(Drained { lines: self.close(), rate, cpu_s: spent })
    }

    /// Returns true if something has arrived, but nothing lately.
    pub fn is_quiet(&self) -> bool {
        self.last().is_some_and(|last| last.elapsed() >= QUIET)
    }

    /// Closes the listener and all connections, and returns all lines.
    pub fn close(self) -> Vec<String> {
        let with = |shared: &mut Shared| {
            shared.is_closed = true;
            shared.connections.iter().for_each(|one| drop(one.shutdown(Shutdown::Both)));
            std::mem::take(&mut shared.lines)
        };
        let lines = with(&mut self.shared.lock().unwrap_or_else(PoisonError::into_inner));
        // Wakes the listener.
        let _ = TcpStream::connect(self.address);
        let _ = self.accepting.join();
        lines
    }

    /// Number of records of changes that have arrived.
    pub fn changes(&self) -> usize {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).changes
    }

    fn last(&self) -> Option<Moment> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).last
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Mutex<Shared>>) {
    for stream in listener.incoming().flatten() {
        let Ok(reader) = stream.try_clone() else { continue };
        {
            let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
            if shared.is_closed {
                return;
            }
            shared.connections.push(stream);
        }
        let shared = shared.clone();
        std::thread::spawn(move || receive(reader, &shared));
    }
}

/// Reads until the connection ends or a message is incomplete.
fn receive(stream: TcpStream, shared: &Mutex<Shared>) -> Option<()> {
    let mut stream = BufReader::with_capacity(1 << 20, stream);
    loop {
        let mut count = Vec::new();
        stream.read_until(b' ', &mut count).ok()?;
        let count: usize = std::str::from_utf8(&count).ok()?.trim_end().parse().ok()?;
        let mut line = vec![0; count];
        stream.read_exact(&mut line).ok()?;
        let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
        if shared.is_closed {
            return None;
        }
        let line = String::from_utf8(line).ok()?;
        // The kind is in the header.
        shared.changes += usize::from(line.get(..HEAD).is_some_and(|head| head.contains(" admin.change ")));
        shared.lines.push(line);
        shared.last = Some(Moment::now());
    }
}
