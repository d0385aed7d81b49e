//! rsyslog, which stores lines in a disk queue while their receiver is down, and forwards them when it is back.

use std::io::{BufWriter, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use selvedge_benches::audit::{Drained, Sink};
use selvedge_benches::machine::{Moment, cpu_seconds};
use selvedge_e2e::{Process, free_ports, install_tool, wait};

/// Time limit for storing the lines.
const STORE: Duration = Duration::from_secs(300);

pub struct Program {
    path: PathBuf,
    pub version: String,
}

/// Installs rsyslog under `target/tools`.
pub fn program() -> anyhow::Result<Program> {
    let path = install_tool("rsyslogd");
    let version = Command::new(&path).arg("-v").output()?.stdout;
    let version = String::from_utf8_lossy(&version).split(" (").next().unwrap_or_default().replace("  ", " ");
    Ok(Program { path, version })
}

/// A running server.
pub struct Rsyslog {
    process: Process,
    input: SocketAddr,
    output: SocketAddr,
    dir: tempfile::TempDir,
}

impl Rsyslog {
    pub fn start(program: &Program) -> anyhow::Result<Self> {
        let (dir, [input, output]) = (tempfile::tempdir()?, free_ports());
        let (config, work) = (dir.path().join("conf"), dir.path().display());
        std::fs::write(
            &config,
            format!(
                "global(workDirectory=\"{work}\" maxMessageSize=\"1m\")\n\
                 module(load=\"imptcp\")\n\
                 template(name=\"same\" type=\"string\" string=\"%rawmsg%\")\n\
                 input(type=\"imptcp\" address=\"127.0.0.1\" port=\"{}\")\n\
                 action(type=\"omfwd\" target=\"127.0.0.1\" port=\"{}\" protocol=\"tcp\" TCP_Framing=\"octet-counted\"\n\
                 \x20 template=\"same\" action.resumeRetryCount=\"-1\" action.resumeInterval=\"1\"\n\
                 \x20 queue.type=\"Disk\" queue.filename=\"forward\" queue.size=\"10000000\" queue.syncQueueFiles=\"on\")\n",
                input.port(),
                output.port()
            ),
        )?;
        let mut command = Command::new(&program.path);
        command.arg("-n").arg("-f").arg(&config).arg("-i").arg(dir.path().join("pid"));
        let process = Process::spawn_quiet(&mut command);
        wait("rsyslog", || TcpStream::connect(input).is_ok());
        Ok(Self { process, input, output, dir })
    }

    /// Stores the lines, then forwards them.
    pub fn drained(self, lines: &[String]) -> anyhow::Result<Drained> {
        let mut stream = BufWriter::new(TcpStream::connect(self.input)?);
        for line in lines {
            write!(stream, "{} {line}", line.len())?;
        }
        stream.flush()?;
        self.stored()?;
        Sink::open(self.output)?.drained(self.process.id())
    }

    /// Waits until the queue has stopped growing, and the process rests.
    fn stored(&self) -> anyhow::Result<()> {
        let (begun, mut before) = (Moment::now(), (0, f64::MAX));
        loop {
            std::thread::sleep(Duration::from_secs(2));
            let now = (queued_bytes(self.dir.path())?, cpu_seconds(self.process.id())?);
            if now.0 == before.0 && now.1 - before.1 < 0.05 {
                return Ok(());
            }
            ensure!(begun.elapsed() < STORE, "rsyslog did not store the lines within {} s", STORE.as_secs());
            before = now;
        }
    }
}

fn queued_bytes(dir: &Path) -> std::io::Result<u64> {
    std::fs::read_dir(dir)?.map(|file| Ok(file?.metadata()?.len())).sum()
}
