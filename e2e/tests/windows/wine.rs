//! Windows programs, in the Wine prefix that `scripts/test-desktops` has prepared.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use selvedge_e2e::shop::{Shop, session};
use selvedge_e2e::{Deployment, free_ports, said, without_settings};

/// The profile of the user.
pub const HOME: &str = r"C:\Users\Zoë Öz";

/// A client with a state directory of its own.
pub struct Laptop {
    pub state: String,
}

impl Laptop {
    /// Enrols a device of Ann.
    pub fn enrol(deployment: &Deployment, name: &str) -> Self {
        let laptop = Self { state: format!(r"{HOME}\{name}\state") };
        let (web, code) = (deployment.brokers[0].web.to_string(), deployment.secret("device", "ann@test.example"));
        ok(laptop.command(&["enrol", "--web", &web, "--code", &code, "--name", name]));
        laptop
    }

    pub fn command(&self, args: &[&str]) -> Command {
        client(&[args, &["--state", &self.state]].concat())
    }

    /// Starts `connect` as the child `listener`, and returns its address once it works.
    pub fn listener(&self, shop: &mut Shop) -> SocketAddr {
        let [address] = free_ports();
        shop.deployment.keep("listener", self.command(&["connect", &shop.target(), "--listen", &address.to_string()]));
        drop(session(address));
        address
    }

    /// Sends one line with `nc`.
    pub fn nc(&self, host: &str, port: u16) -> Output {
        feed(self.command(&["nc", host, &port.to_string()]), b"hello\n")
    }
}

/// Prepares `selvedge-client.exe`.
pub fn client(args: &[&str]) -> Command {
    program(&setting("SELVEDGE_WINDOWS_BIN"), args)
}

/// Prepares any Windows program.
pub fn program(name: &str, args: &[&str]) -> Command {
    let mut command = Command::new(setting("SELVEDGE_WINE"));
    without_settings(&mut command).arg(name).args(args).stdin(Stdio::null());
    command
}

/// Runs a program with some input.
pub fn feed(mut command: Command, input: &[u8]) -> Output {
    // Not pipes: Wine's desktop process inherits them from the program that starts it, and may outlive that program.
    let [stdout, stderr] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
    command.stdin(Stdio::piped()).stdout(stdout.reopen().unwrap()).stderr(stderr.reopen().unwrap());
    let mut child = command.spawn().unwrap();
    // Fails if the program has ended already.
    let _ = child.stdin.take().unwrap().write_all(input);
    let status = child.wait().unwrap();
    Output { status, stdout: std::fs::read(stdout).unwrap(), stderr: std::fs::read(stderr).unwrap() }
}

/// What a port answers to a Windows program.
pub fn relay(address: SocketAddr, request: &[u8]) -> String {
    said(&feed(program("relay.exe", &[&address.port().to_string()]), request))
}

/// Runs a program that must succeed, and returns what it prints.
#[track_caller]
pub fn ok(command: Command) -> String {
    exits(command, 0)
}

/// Runs a program that must end with this code, and returns what it prints.
#[track_caller]
pub fn exits(command: Command, code: i32) -> String {
    let (shown, output) = (format!("{command:?}"), feed(command, b""));
    assert_eq!(output.status.code(), Some(code), "{shown}: {}", said(&output));
    said(&output)
}

/// Where a file on drive C is on this machine.
pub fn unix_path(path: &str) -> PathBuf {
    let path = path.strip_prefix(r"C:\").unwrap().replace(r"Users\", r"users\").replace('\\', "/");
    PathBuf::from(setting("WINEPREFIX")).join("drive_c").join(path)
}

pub fn setting(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set: run `make test-desktops`"))
}
