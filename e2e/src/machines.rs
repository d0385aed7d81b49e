//! Simulated machines: each has its own network, mount and host name namespace, and bridges connect them. Everything
//! exists only during the run; nothing outside is changed, and nothing outside gets an address.
//!
//! A test runs itself again inside namespaces ([`inside`]). There it is root, can create more namespaces ([`Machine`]),
//! and has addresses on the bridges, in the role of the rest of the internet.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::{Process, binary, without_settings};

/// Set in the environment of the inner run.
const MARK: &str = "SELVEDGE_TEST_INSIDE";
/// Files that a machine copies from this one's `/etc`, needed to start programs and to resolve names.
const ETC: [&str; 5] = ["passwd", "group", "nsswitch.conf", "ld.so.cache", "host.conf"];

/// Whether the test is running inside its namespaces.
pub enum Inside {
    /// Inside.
    Yes,
    /// Outside; this is the result of the same test run inside.
    Ran(Output),
    /// Outside, and namespaces cannot be created here without this.
    No(&'static str),
}

/// Runs the test `name` of this binary again in new namespaces, unless this is that run.
pub fn inside(name: &str) -> Inside {
    if std::env::var_os(MARK).is_some() {
        return Inside::Yes;
    }
    if ip().is_none() {
        return Inside::No("ip (iproute2)");
    }
    let own = ["--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let user = ["--user", "--map-root-user"];
    // Root needs no user namespace; other users may be allowed to create one.
    let user = if rustix::process::geteuid().is_root() { &[][..] } else { &user[..] };
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(user).args(own).stdin(Stdio::null());
        command
    };
    let probe = unshare()
        .args(["sh", "-c", "\"$1\" link add internet type bridge", "sh"])
        .arg(ip().unwrap_or_default())
        .output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return Inside::No("root, or unprivileged user namespaces");
    }
    let this = std::env::current_exe().expect("the path of this test binary");
    let output = unshare()
        .arg(this)
        .args(["--exact", name, "--include-ignored", "--nocapture"])
        .env(MARK, "1")
        .env(binary::VARIABLE, binary())
        .output();
    Inside::Ran(output.expect("`unshare` worked before"))
}

/// Returns the path of `ip`.
fn ip() -> Option<PathBuf> {
    let usual = ["/usr/sbin/ip", "/sbin/ip", "/usr/bin/ip", "/bin/ip"];
    usual.map(PathBuf::from).into_iter().find(|path| path.exists())
}

/// Runs `ip`, which must succeed.
fn ip_run(line: &str) {
    let output = Command::new(ip().expect("`ip` was found before")).args(line.split(' ')).output().expect("`ip` runs");
    assert!(output.status.success(), "ip {line}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Creates a bridge, and gives this run an address on it.
pub fn bridge(name: &str, address: &str) {
    ip_run(&format!("link add {name} type bridge"));
    ip_run(&format!("addr add {address} dev {name}"));
    ip_run(&format!("link set {name} up"));
}

/// A simulated machine. Its namespaces exist until this is dropped.
pub struct Machine {
    name: String,
    dir: PathBuf,
    holder: Process,
    cards: usize,
}

impl Machine {
    /// Creates a machine whose `/etc`, `/var/lib` and home are directories in `dir`. Installs `bin` as `selvedge`.
    pub fn new(name: &str, dir: &Path, bin: &Path) -> Self {
        let dir = dir.join(name);
        for sub in ["etc", "var-lib", "home", "bin"] {
            std::fs::create_dir_all(dir.join(sub)).expect("a directory");
        }
        for file in ETC {
            // Ignored: a file that does not exist here is not needed there either.
            let _ = std::fs::copy(Path::new("/etc").join(file), dir.join("etc").join(file));
        }
        std::fs::write(dir.join("etc/hosts"), format!("127.0.0.1 localhost {name}\n")).expect("the file is written");
        std::os::unix::fs::symlink(bin, dir.join("bin/selvedge")).expect("a link");
        let script = "hostname \"$1\" && mount --bind \"$2/etc\" /etc && mount --bind \"$2/var-lib\" /var/lib && echo made && exec cat";
        let mut holder = Process::spawn(
            Command::new("unshare")
                .args(["--net", "--mount", "--uts", "sh", "-c", script, "sh", name])
                .arg(&dir)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        );
        let mut line = String::new();
        BufReader::new(holder.stdout.take().expect("piped")).read_line(&mut line).expect("the script prints a line");
        assert_eq!(line, "made\n", "cannot create the machine `{name}`");
        let machine = Self { name: name.to_owned(), dir, holder, cards: 0 };
        machine.enter(&ip().expect("`ip` was found before").display().to_string(), &["link", "set", "lo", "up"]);
        machine
    }

    /// Adds a network interface with an address, connected to a bridge.
    pub fn plug(&mut self, bridge: &str, address: &str) {
        let (pid, card) = (self.holder.id(), format!("eth{}", self.cards));
        // Interface names are limited to 15 characters.
        let cable = format!("{}-{}", self.name, self.cards);
        self.cards += 1;
        ip_run(&format!("link add {cable} type veth peer name {card} netns {pid}"));
        ip_run(&format!("link set {cable} master {bridge} up"));
        let ip = ip().expect("`ip` was found before").display().to_string();
        self.enter(&ip, &["addr", "add", address, "dev", &card]);
        self.enter(&ip, &["link", "set", &card, "up"]);
    }

    /// Writes a file. `path` is as seen from inside the machine, and relative to its home.
    pub fn write(&self, path: &str, text: &str) {
        let path = match path.strip_prefix("/etc/") {
            Some(rest) => self.dir.join("etc").join(rest),
            None if path.starts_with('/') => {
                panic!("`{path}` is neither in /etc nor in the home directory of the machine")
            }
            None => self.dir.join("home").join(path),
        };
        std::fs::create_dir_all(path.parent().expect("the path has a parent")).expect("a directory");
        if path.ends_with("etc/hosts") {
            let lines = std::fs::read_to_string(&path).expect("the file exists");
            return std::fs::write(&path, lines + text).expect("the file is written");
        }
        std::fs::write(&path, text).expect("the file is written");
    }

    /// Prepares a shell on this machine that runs `line`; a single command replaces the shell.
    pub fn shell(&self, line: &str) -> Command {
        let line = if line.contains('|') { line.to_owned() } else { format!("exec {line}") };
        let mut command = self.program("sh");
        command.args(["-c", &line]);
        command
    }

    /// Returns the path of a log file for a program.
    pub fn log(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn enter(&self, program: &str, args: &[&str]) {
        let output = self.program(program).args(args).output().expect("the program runs");
        assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Prepares a program in this machine's namespaces. It replaces `nsenter`, so the child is the program itself.
    fn program(&self, program: &str) -> Command {
        let home = self.dir.join("home");
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.holder.id())).args(["--net", "--mount", "--uts"]);
        command.arg(format!("--wd={}", home.display())).arg(program);
        without_settings(&mut command);
        let path =
            format!("{}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", self.dir.join("bin").display());
        command.env("HOME", &home).env("PATH", path).env_remove("XDG_CONFIG_HOME").stdin(Stdio::null());
        command
    }
}
