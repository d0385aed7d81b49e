//! A terminal that runs one program, for tests that type, read the screen and close the window like a user.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::Timespec;

/// Time limit for every wait.
const DEADLINE: Duration = Duration::from_secs(120);
/// Interval between checks while waiting.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A terminal and the program running in it.
pub struct Terminal {
    screen: File,
    said: String,
    program: Child,
}

impl Terminal {
    /// Opens a terminal and runs `command` in it as session leader.
    pub fn open(command: &Command) -> Self {
        let (ours, theirs) = open_pty();
        let side = || theirs.try_clone().expect("a descriptor");
        let mut session = Command::new("setsid");
        session.arg("--ctty").arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => session.env(name, value),
                None => session.env_remove(name),
            };
        }
        session.stdin(side()).stdout(side()).stderr(side());
        let program = session.spawn().expect("a program in a terminal");
        Self { screen: File::from(ours), said: String::new(), program }
    }

    /// Reads until `text` appears on the screen, and returns all output so far.
    pub fn read_until(&mut self, text: &str) -> &str {
        let begun = Instant::now();
        while !self.said.contains(text) {
            assert!(begun.elapsed() < DEADLINE, "`{text}` did not appear:\n{}", self.said);
            let mut ready = [PollFd::new(&self.screen, PollFlags::IN)];
            let wait = Timespec { tv_sec: 1, tv_nsec: 0 };
            if poll(&mut ready, Some(&wait)).expect("the terminal can be polled") == 0 {
                continue;
            }
            let mut bytes = [0; 4_096];
            match self.screen.read(&mut bytes) {
                Ok(count) => self.said.push_str(&String::from_utf8_lossy(&bytes[..count]).replace('\r', "")),
                // The other side of the terminal is closed.
                Err(error) => panic!("the program ended before it printed `{text}` ({error}):\n{}", self.said),
            }
        }
        &self.said
    }

    /// Presses Ctrl-C.
    pub fn interrupt(&mut self) {
        self.screen.write_all(&[3]).expect("the terminal accepts input");
    }

    /// Closes the terminal while the program is running, and returns the program's exit status.
    pub fn close(self) -> ExitStatus {
        let Self { screen, mut program, .. } = self;
        drop(screen);
        ended(&mut program)
    }

    /// Waits for the program to end, and returns its exit status.
    pub fn ended(&mut self) -> ExitStatus {
        ended(&mut self.program)
    }
}

fn ended(program: &mut Child) -> ExitStatus {
    let begun = Instant::now();
    loop {
        if let Some(status) = program.try_wait().expect("the child's status is available") {
            return status;
        }
        if begun.elapsed() > DEADLINE {
            let _ = program.kill();
            panic!("the program did not end in time");
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Opens a new terminal and returns both sides: ours and the program's.
#[expect(unsafe_code, reason = "the standard library cannot open terminals")]
fn open_pty() -> (OwnedFd, OwnedFd) {
    let (mut ours, mut theirs) = (-1, -1);
    let none = std::ptr::null_mut();
    // SAFETY: both descriptors are written before they are read; name and settings may be null.
    let made = unsafe { libc::openpty(&raw mut ours, &raw mut theirs, none, std::ptr::null(), std::ptr::null()) };
    assert_eq!(made, 0, "cannot open a terminal: {}", std::io::Error::last_os_error());
    // SAFETY: the call above succeeded, so both descriptors are open and have no other owner.
    let sides = unsafe { (OwnedFd::from_raw_fd(ours), OwnedFd::from_raw_fd(theirs)) };
    // The program must not inherit our side, because the terminal could then not be closed.
    rustix::io::fcntl_setfd(&sides.0, rustix::io::FdFlags::CLOEXEC).expect("a flag");
    rustix::io::fcntl_setfd(&sides.1, rustix::io::FdFlags::CLOEXEC).expect("a flag");
    sides
}
