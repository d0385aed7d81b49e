//! Machines on which a test follows a how-to page, as an operator would.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};

use selvedge_e2e::machines::{Inside, Machine, inside};
use selvedge_e2e::{DEADLINE, Process, binary, print_log_tail, wait};
use serde_json::{Value, json};

use crate::page::{Step, steps};

/// What `setup` and `join` print before the command that a service would run.
const START: &str = "start it yourself: ";

/// Runs the body of the test `name` in namespaces of its own.
pub fn isolated(name: &str, body: fn()) {
    match inside(name) {
        Inside::Yes => body(),
        Inside::No(needs) => panic!("this test needs {needs}"),
        Inside::Ran(output) => {
            let said = [output.stdout, output.stderr].concat();
            // Indented, so that it is not mistaken for the results of this run.
            let said = String::from_utf8_lossy(&said).replace('\n', "\n    ");
            assert!(output.status.success() && said.contains("1 passed"), "inside the namespaces:\n    {said}");
        }
    }
}

/// The machines, their running programs, and the printed values that later steps need.
pub struct Site {
    /// Where the directory sends its requests.
    scim: &'static str,
    machines: BTreeMap<String, Machine>,
    running: Vec<(String, String, Process)>,
    pin: String,
    secret: String,
    pub token: String,
    /// The last invitation that was printed.
    pub link: String,
    /// Variables of every command.
    pub env: Vec<(&'static str, String)>,
}

impl Site {
    /// Creates machines with their bridges and addresses.
    pub fn new(dir: &Path, machines: &[(&str, &[(&str, &str)])], scim: &'static str) -> Self {
        let machine = |(name, cards): &(&str, &[(&str, &str)])| {
            let mut machine = Machine::new(name, dir, binary());
            cards.iter().for_each(|(bridge, address)| machine.plug(bridge, address));
            // Out of reach of this machine's own service manager.
            assert!(machine.shell("mount -t tmpfs run /run").status().expect("a shell").success());
            ((*name).to_owned(), machine)
        };
        let [pin, secret, token, link] = Default::default();
        Self {
            scim,
            machines: machines.iter().map(machine).collect(),
            running: Vec::new(),
            pin,
            secret,
            token,
            link,
            env: Vec::new(),
        }
    }

    /// Carries out a page, and returns how many commands it has.
    pub fn follow(&mut self, page: &str) -> usize {
        let mut commands = 0;
        for step in steps(page) {
            match step {
                Step::File { path, machines, text } => {
                    machines.iter().for_each(|name| self.machine(name).write(&path, &text))
                }
                Step::Command { machine, line } => {
                    commands += 1;
                    self.carry_out(&machine, &line);
                }
            }
        }
        commands
    }

    pub fn machine(&self, name: &str) -> &Machine {
        self.machines.get(name).unwrap_or_else(|| panic!("the page refers to an unknown machine `{name}`"))
    }

    pub fn shell(&self, machine: &str, line: &str) -> Command {
        let mut command = self.machine(machine).shell(line);
        command.envs(self.env.iter().cloned());
        command
    }

    /// Runs a line of the page as an operator would, inserting printed values where the page says so.
    pub fn carry_out(&mut self, machine: &str, line: &str) {
        let line = line.replace("sudo ", "").replace(" PIN ", &format!(" {} ", self.pin)).replace("TOKEN", &self.token);
        if ["selvedge broker ", "selvedge connector run "].iter().any(|program| line.starts_with(program)) {
            return self.leave_running(machine, &line);
        }
        // Newly started connectors and brokers take a moment to appear everywhere, so repeat these commands until the
        // output is complete.
        let wanted: &[&str] = match line.split(" --").next().unwrap_or_default() {
            "selvedge cluster status" => &["fra-1", "iad-1", "sin-1", "leader"],
            "selvedge connector list" => &["fra-c1", "iad-c1"],
            "selvedge health" => &["healthy"],
            "selvedge explain" => &["allowed"],
            "selvedge client status" => &["spiffe://example.com/client/", "internal"],
            "selvedge audit tail" => &["opened wiki.corp.internal:8080"],
            _ if line.starts_with("curl ") => &["the wiki"],
            _ if line.ends_with("client nc crm.corp.internal 8080") => &["HTTP/1.0 200 OK", "the crm"],
            _ if line.ends_with("client nc wiki.corp.internal 8080") => &["HTTP/1.0 200 OK", "the wiki"],
            _ => {
                let (code, said) = self.said(machine, &line);
                assert_eq!(code, Some(0), "on {machine}: {line}\n{said}");
                for (_, service) in said.lines().filter_map(|line| line.split_once(START)) {
                    self.leave_running(machine, service);
                }
                return self.keep(&line, &said);
            }
        };
        let mut said = (None, String::new());
        let begun = std::time::Instant::now();
        while said.0 != Some(0) || !wanted.iter().all(|text| said.1.contains(text)) {
            assert!(
                begun.elapsed() < DEADLINE,
                "on {machine}: {line}\nexpected {wanted:?}, exit code {:?}\n{}",
                said.0,
                said.1
            );
            said = self.said(machine, &line);
        }
    }

    /// Remembers the values that an operator would copy from the terminal.
    fn keep(&mut self, line: &str, said: &str) {
        let after =
            |word: &str| said.lines().find_map(|line| line.strip_prefix(word)).map(|rest| rest.trim().to_owned());
        if let Some(pin) = after("pin ") {
            self.pin = pin;
        }
        if let Some(secret) = after("secret ") {
            self.secret = secret;
        }
        if let Some(command) = after("on that machine, run: echo ") {
            self.token = command.split(' ').next().expect("a token").to_owned();
        }
        if let Some(link) = said.lines().find(|line| line.contains("/login/invitation")) {
            link.clone_into(&mut self.link);
        }
        if line.starts_with("selvedge directory create ") {
            let token = after("token ").expect("a directory's token");
            // The requests that the directory would send from then on.
            let ann = self.push(&token, "User", json!({"userName": "ann@example.com", "active": true}));
            self.push(&token, "Group", json!({"displayName": "sales", "members": [{"value": ann}]}));
        }
    }

    /// Creates a resource over SCIM, and returns its ID.
    fn push(&self, token: &str, kind: &str, mut resource: Value) -> Value {
        resource["schemas"] = json!([format!("urn:ietf:params:scim:schemas:core:2.0:{kind}")]);
        let headers = format!("-H 'Authorization: Bearer {token}' -H 'Content-Type: application/scim+json'");
        let (code, said) =
            self.said("laptop", &format!("curl -kfsS --noproxy '*' {headers} -d '{resource}' {}/{kind}s", self.scim));
        assert_eq!(code, Some(0), "{said}");
        serde_json::from_str::<Value>(&said).expect("the resource")["id"].take()
    }

    /// Starts a program in the foreground, and waits until it reports that it is serving.
    pub fn leave_running(&mut self, machine: &str, line: &str) {
        let log = self.machine(machine).log("program.log");
        let file = std::fs::File::options().create(true).append(true).open(&log).expect("a log file");
        let mut command = self.shell(machine, line);
        let mut child = Process::spawn(command.stdout(Stdio::piped()).stderr(file));
        let stdout = if self.running.is_empty() && !self.pin.is_empty() { child.stdout.take() } else { None };
        self.running.push((machine.to_owned(), line.to_owned(), child));
        let said = || std::fs::read_to_string(&log).unwrap_or_default();
        if line.starts_with("selvedge broker ") {
            wait(&format!("`serving` of {machine}"), || said().contains("serving"));
        }
        if let Some(stdout) = stdout {
            let token = BufReader::new(stdout).lines().map_while(Result::ok);
            let token = token.map(|line| line.trim().to_owned()).find(|line| line.starts_with("svt_"));
            self.secret = token.expect("the first start prints the owner's token");
        }
    }

    /// Runs a line with the last printed secret on standard input, and returns its exit code and output.
    pub fn said(&self, machine: &str, line: &str) -> (Option<i32>, String) {
        let mut command = self.shell(machine, line);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a shell");
        // Ignored: commands that read no input may end first.
        let _ = child.stdin.take().expect("piped").write_all(format!("{}\n", self.secret).as_bytes());
        let output = child.wait_with_output().expect("the process ends");
        let said = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&said).into_owned())
    }

    /// Sends SIGKILL to a program.
    pub fn lose(&mut self, machine: &str, program: &str) {
        let at = self.running.iter().position(|(on, line, _)| on == machine && line.starts_with(program));
        self.running.remove(at.expect("the process is running"));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (machine, line, process) in self.running.drain(..) {
            drop(process);
            if std::thread::panicking() {
                print_log_tail(&format!("{machine}: {line}"), &self.machines[&machine].log("program.log"));
            }
        }
    }
}

/// Starts a small HTTP server that responds with its name.
pub fn application(address: Ipv4Addr, what: &'static str) {
    let listener = TcpListener::bind((address, 8_080)).expect("the address exists in this namespace");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let mut head = Vec::new();
                let mut byte = [0];
                while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte)? == 1 {
                    head.push(byte[0]);
                }
                write!(stream, "HTTP/1.0 200 OK\r\ncontent-length: {}\r\n\r\n{what}\n", what.len() + 1)
            });
        }
    });
}
