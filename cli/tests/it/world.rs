//! A small deployment of real processes, set up only with documented commands. Shared by tests and benchmarks.

use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Time limit for every wait.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Brokers, connectors and clients in one directory. Dropping this ends them and deletes the directory.
pub struct World {
    bin: PathBuf,
    dir: tempfile::TempDir,
    pub brokers: Vec<Broker>,
    children: Vec<(String, Child)>,
    /// Preset for the timing of Raft.
    preset: String,
    /// Additional environment variables for every command.
    pub env: Vec<(String, String)>,
}

/// A broker: its addresses, and its process while it is running.
pub struct Broker {
    pub name: String,
    pub edge: SocketAddr,
    pub web: SocketAddr,
    pub peer: SocketAddr,
    pub ops: SocketAddr,
    config: PathBuf,
    process: Option<Child>,
}

impl World {
    /// Starts a cluster of `brokers` brokers, with a context for the command line.
    pub fn start(bin: &Path, brokers: usize) -> Self {
        Self::start_with(bin, brokers, Vec::new())
    }

    /// The same, with additional environment variables for every command.
    pub fn start_with(bin: &Path, brokers: usize, env: Vec<(String, String)>) -> Self {
        Self::start_preset(bin, brokers, "test", env)
    }

    /// The same, with a preset for the timing of Raft.
    pub fn start_preset(bin: &Path, brokers: usize, preset: &str, env: Vec<(String, String)>) -> Self {
        let (mut world, pin) = Self::init(bin, brokers, preset, env);
        let token = world.start_first();
        world.go_on(&pin, &token);
        world
    }

    /// Initialises a cluster without starting a broker; also returns the pin.
    pub fn init(bin: &Path, brokers: usize, preset: &str, env: Vec<(String, String)>) -> (Self, String) {
        let dir = tempfile::tempdir().expect("a directory for the world");
        let preset = preset.to_owned();
        let mut world = Self { bin: bin.to_owned(), dir, brokers: Vec::new(), children: Vec::new(), preset, env };
        for number in 1..=brokers {
            world.add_broker(number);
        }
        let config = world.brokers[0].config.clone();
        let root_key = world.path("root.key");
        let init = [
            "cluster",
            "init",
            "--config",
            text(&config),
            "--trust-domain",
            "test.example",
            "--root-key-out",
            text(&root_key),
            "--json",
        ];
        let init = world.json(&init);
        let pin = init["pin"].as_str().expect("`cluster init` prints the pin").to_owned();
        (world, pin)
    }

    /// Adds a context for the command line, and starts the other brokers.
    pub fn go_on(&mut self, pin: &str, token: &str) {
        let endpoints: Vec<String> = self.brokers.iter().map(|broker| format!("https://{}", broker.web)).collect();
        let mut add = vec!["context", "add", "test", "--pin", pin, "--token", token];
        for endpoint in &endpoints {
            add.extend(["--endpoint", endpoint]);
        }
        self.ok(&add);
        for number in 1..self.brokers.len() {
            let key = self.json(&["key", "create", "--kind", "broker", "--name", "join", "--uses", "1", "--json"]);
            let secret = key["secret"].as_str().expect("a join token").to_owned();
            let config = self.brokers[number].config.clone();
            let via = self.brokers[0].web.to_string();
            self.ok(&["cluster", "join", "--config", text(&config), "--token", &secret, "--via", &via]);
            self.start_broker(number);
        }
        // Brokers start to serve before they become voters.
        wait("every broker to become a voter", || {
            let status = self.json(&["cluster", "status", "--json"]);
            status["brokers"].as_array().is_some_and(|brokers| brokers.iter().all(|broker| broker["raft"] == "voter"))
        });
    }

    /// Writes the configuration of broker `b<number>`, which is not yet part of a cluster.
    pub fn add_broker(&mut self, number: usize) {
        let [edge, web, peer, ops] = free_ports();
        let name = format!("b{number}");
        let config = self.path(&format!("{name}.toml"));
        let (data, preset) = (self.path(&name), &self.preset);
        let toml = format!(
            "data_dir = {data:?}\nname = \"{name}\"\nregion = \"here\"\nhost = \"{name}.brokers.test\"\npreset = \"{preset}\"\n\
             edge = {{ bind = \"{edge}\" }}\nweb = {{ bind = \"{web}\" }}\npeer = {{ bind = \"{peer}\" }}\nops = {{ bind = \"{ops}\" }}\n"
        );
        std::fs::write(&config, toml).expect("a broker's configuration");
        self.brokers.push(Broker { name, edge, web, peer, ops, config, process: None });
    }

    /// Starts the first broker for the first time, or again if that was interrupted; returns the owner's token.
    pub fn start_first(&mut self) -> String {
        let mut command = self.command(&["broker", "--config", text(&self.brokers[0].config)]);
        let mut child = command.stdout(Stdio::piped()).stderr(self.broker_log(0)).spawn().expect("a broker");
        let stdout = child.stdout.take().expect("piped");
        self.brokers[0].process = Some(child);
        let mut lines = BufReader::new(stdout).lines();
        let token = lines
            .by_ref()
            .map_while(Result::ok)
            .find_map(|line| line.split_whitespace().find(|word| word.starts_with("svt_")).map(str::to_owned))
            .expect("the first start prints the owner's token");
        std::thread::spawn(move || lines.for_each(drop));
        self.wait_ready(0);
        token
    }

    /// Starts or restarts a broker, and waits until it is ready.
    pub fn start_broker(&mut self, number: usize) {
        self.spawn_broker(number);
        self.wait_ready(number);
    }

    /// Starts a broker's process.
    pub fn spawn_broker(&mut self, number: usize) {
        let config = self.brokers[number].config.clone();
        let log = self.broker_log(number);
        let child = self.command(&["broker", "--config", text(&config)]).stdout(Stdio::null()).stderr(log).spawn();
        self.brokers[number].process = Some(child.expect("a broker"));
    }

    fn broker_log(&self, number: usize) -> std::fs::File {
        let path = self.path(&format!("{}.log", self.brokers[number].name));
        std::fs::File::options().create(true).append(true).open(path).expect("a log file")
    }

    /// Waits until a broker's `/readyz` returns 200.
    pub fn wait_ready(&self, number: usize) {
        let ops = self.brokers[number].ops;
        wait("the broker to be ready", || {
            http_get(ops, "/readyz").is_some_and(|answer| answer.starts_with("HTTP/1.1 200"))
        });
    }

    /// Sends SIGKILL to a broker.
    pub fn kill_broker(&mut self, number: usize) {
        if let Some(mut child) = self.brokers[number].process.take() {
            child.kill().expect("the broker runs");
            child.wait().expect("a killed child ends");
        }
    }

    /// Sends SIGTERM to a broker, which then shuts down gracefully.
    pub fn ask_broker_to_stop(&mut self, number: usize) {
        let pid = i32::try_from(self.broker_pid(number)).ok().and_then(rustix::process::Pid::from_raw);
        let signal = rustix::process::Signal::TERM;
        rustix::process::kill_process(pid.expect("a process id"), signal).expect("the broker runs");
    }

    /// Waits until a broker that was asked to stop has exited successfully.
    pub fn wait_stopped(&mut self, number: usize) {
        let mut child = self.brokers[number].process.take().expect("the broker runs");
        let mut ended = None;
        wait("the broker to stop", || {
            ended = child.try_wait().expect("the child has a status");
            ended.is_some()
        });
        assert!(ended.is_some_and(|status| status.success()), "{ended:?}");
    }

    /// Returns the log of a broker.
    pub fn log_of(&self, number: usize) -> String {
        std::fs::read_to_string(self.path(&format!("{}.log", self.brokers[number].name))).expect("a log file")
    }

    /// Returns the process ID of a running broker.
    pub fn broker_pid(&self, number: usize) -> u32 {
        self.brokers[number].process.as_ref().expect("the broker runs").id()
    }

    /// Waits for a leader, and returns its number.
    pub fn leader(&self) -> usize {
        let mut leader = None;
        wait("a leader", || {
            let status = self.json(&["cluster", "status", "--json"]);
            leader = self.brokers.iter().position(|broker| status["leader_name"] == broker.name);
            leader.is_some()
        });
        leader.expect("found while waiting")
    }

    /// Returns a path in the world's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Prepares a command of the binary with this world's context.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.bin);
        command.args(args).env("SELVEDGE_HOME", self.path("home")).env_remove("SELVEDGE_CONTEXT").stdin(Stdio::null());
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Runs a command and waits for it to end.
    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("the binary runs")
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("valid UTF-8")
    }

    /// Runs a command that must succeed and print JSON.
    pub fn json(&self, args: &[&str]) -> serde_json::Value {
        let text = self.ok(args);
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{args:?}: {error}: {text}"))
    }

    /// Starts a child process that ends with the world.
    pub fn spawn(&mut self, name: &str, args: &[&str]) {
        self.keep(name, self.command(args));
    }

    /// Starts a prepared program that ends with the world.
    pub fn keep(&mut self, name: &str, mut command: Command) {
        let log = std::fs::File::create(self.path(&format!("{name}.log"))).expect("a log file");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().expect("a child");
        self.children.push((name.to_owned(), child));
    }

    /// Returns the process ID of a child.
    pub fn pid(&self, name: &str) -> u32 {
        self.children.iter().find(|(child, _)| child == name).expect("a child of this name").1.id()
    }

    /// Sends a signal to a child.
    pub fn signal(&self, name: &str, signal: rustix::process::Signal) {
        let pid = i32::try_from(self.pid(name)).ok().and_then(rustix::process::Pid::from_raw);
        rustix::process::kill_process(pid.expect("a process id"), signal).expect("the child runs");
    }

    /// Sends SIGTERM to a child, and waits until it has exited successfully.
    pub fn stop(&mut self, name: &str) {
        self.signal(name, rustix::process::Signal::TERM);
        let at = self.children.iter().position(|(child, _)| child == name).expect("a child of this name");
        wait("the child to stop", || self.children[at].1.try_wait().expect("it has a status").is_some());
        let status = self.children.remove(at).1.wait().expect("it has ended");
        let log = std::fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default();
        assert!(status.success(), "{status}: {log}");
    }

    /// Sends SIGKILL to a child.
    pub fn kill(&mut self, name: &str) {
        let at = self.children.iter().position(|(child, _)| child == name).expect("a child of this name");
        let (_, mut child) = self.children.remove(at);
        child.kill().expect("the child runs");
        child.wait().expect("a killed child ends");
    }

    /// Applies YAML documents.
    pub fn apply(&self, yaml: &str) -> Output {
        let path = self.path("apply.yaml");
        std::fs::write(&path, yaml).expect("the file is written");
        self.run(&["apply", "-f", text(&path)])
    }

    /// Applies region `here`, connector group `here`, zone `internal`, and a segment for each `(name, host, port)`.
    pub fn apply_segments(&self, segments: &[(&str, &str, u16)]) {
        let mut yaml = "kind: Region\nname: here\nlatitude: 50.1\nlongitude: 8.7\n---\nkind: ConnectorGroup\nname: here\nregion: here\n---\nkind: Zone\nname: internal\n".to_owned();
        for (name, host, port) in segments {
            write!(
                yaml,
                "---\nkind: Segment\nname: {name}\nhosts: [{host}]\ntcp: [\"{port}\"]\nconnector_groups: [here]\n"
            )
            .expect("writing to a string succeeds");
        }
        let output = self.apply(&yaml);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Enrols and starts a connector that reaches `hosts` at 127.0.0.1.
    pub fn connector(&mut self, name: &str, hosts: &[&str]) {
        self.connector_via(name, hosts, &[]);
    }

    /// The same, with other addresses for the brokers in `via`.
    pub fn connector_via(&mut self, name: &str, hosts: &[&str], via: &[(&str, SocketAddr)]) {
        let secret = self.secret("connector", "here");
        let state = self.path(name);
        let web = self.brokers[0].web.to_string();
        self.ok(&["connector", "enrol", "--web", &web, "--secret", &secret, "--name", name, "--state", text(&state)]);
        let config = self.path(&format!("{name}.toml"));
        let mut toml = format!("state = {state:?}\nname = \"{name}\"\nallow = [\"127.0.0.1\"]\n[hosts]\n");
        for host in hosts {
            writeln!(toml, "\"{host}\" = \"127.0.0.1\"").expect("writing to a string succeeds");
        }
        toml.push_str("[via]\n");
        for (broker, address) in via {
            writeln!(toml, "{broker} = \"{address}\"").expect("writing to a string succeeds");
        }
        std::fs::write(&config, toml).expect("a connector's configuration");
        self.spawn(name, &["connector", "run", "--config", text(&config)]);
    }

    /// Creates an enrolment secret for one use.
    pub fn secret(&self, kind: &str, target: &str) -> String {
        let key = self
            .json(&["key", "create", "--kind", kind, "--name", "test", "--target", target, "--uses", "1", "--json"]);
        key["secret"].as_str().expect("a secret").to_owned()
    }

    /// Creates a directory, and returns its SCIM token.
    pub fn directory(&self, name: &str) -> String {
        let directory = self.json(&["directory", "create", name, "--json"]);
        directory["token"].as_str().expect("a token").to_owned()
    }

    /// Sends a request to the web listener of broker `number`, and returns the status and the JSON body.
    pub fn http(
        &self,
        number: usize,
        method: &str,
        path: &str,
        token: &str,
        body: Option<serde_json::Value>,
    ) -> (u16, serde_json::Value) {
        request(self.brokers[number].web, method, path, token, body)
    }

    /// Creates a user over SCIM, and returns its ID.
    pub fn user(&self, token: &str, user_name: &str) -> String {
        scim_user(self.brokers[0].web, token, user_name)
    }

    /// Creates a group over SCIM, and returns its ID.
    pub fn group(&self, token: &str, name: &str, members: &[&str]) -> String {
        scim_group(self.brokers[0].web, token, name, members)
    }

    /// Enrols a user's client, and returns its state directory.
    pub fn client(&self, name: &str, user: &str) -> PathBuf {
        let code = self.secret("device", user);
        let state = self.path(name);
        let web = self.brokers[0].web.to_string();
        self.ok(&["client", "enrol", "--web", &web, "--code", &code, "--name", name, "--state", text(&state)]);
        state
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let brokers = self.brokers.iter_mut().filter_map(|broker| broker.process.take());
        let names: Vec<String> = self.children.iter().map(|(name, _)| name.clone()).collect();
        for mut child in self.children.drain(..).map(|(_, child)| child).chain(brokers) {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            for name in self.brokers.iter().map(|broker| broker.name.clone()).chain(names) {
                let log = std::fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default();
                let tail: Vec<&str> = log.lines().rev().take(20).collect();
                eprintln!("--- {name}");
                tail.into_iter().rev().for_each(|line| eprintln!("{line}"));
            }
        }
    }
}

/// Sends a request to a web listener, and returns the status and the JSON body.
pub fn request(
    web: SocketAddr,
    method: &str,
    path: &str,
    token: &str,
    body: Option<serde_json::Value>,
) -> (u16, serde_json::Value) {
    let url = format!("https://{web}{path}");
    let request = async {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let client = reqwest::Client::builder()
            .tls_danger_accept_invalid_certs(true)
            .user_agent("test")
            .timeout(DEADLINE)
            .build()?;
        let mut request = client.request(method.parse().expect("a method"), url).bearer_auth(token);
        if let Some(body) = body {
            request = request.header("content-type", "application/scim+json").body(body.to_string());
        }
        let answer = request.send().await?;
        let status = answer.status().as_u16();
        let text = answer.text().await?;
        Ok::<_, reqwest::Error>((status, serde_json::from_str(&text).unwrap_or(serde_json::Value::String(text))))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(request).unwrap_or_else(|error| (0, serde_json::Value::String(error.to_string())))
}

/// Creates a user over SCIM, and returns its ID.
pub fn scim_user(web: SocketAddr, token: &str, user_name: &str) -> String {
    let body = serde_json::json!({"schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": user_name, "active": true});
    let (status, user) = request(web, "POST", "/scim/v2/Users", token, Some(body));
    assert_eq!(status, 201, "{user}");
    user["id"].as_str().expect("an id").to_owned()
}

/// Creates a group over SCIM, and returns its ID.
pub fn scim_group(web: SocketAddr, token: &str, name: &str, members: &[&str]) -> String {
    let members: Vec<_> = members.iter().map(|id| serde_json::json!({"value": id})).collect();
    let body = serde_json::json!({"schemas": ["urn:ietf:params:scim:schemas:core:2.0:Group"], "displayName": name, "members": members});
    let (status, group) = request(web, "POST", "/scim/v2/Groups", token, Some(body));
    assert_eq!(status, 201, "{group}");
    group["id"].as_str().expect("an id").to_owned()
}

/// Waits until a condition holds. `what` completes "waiting for".
pub fn wait(what: &str, mut is: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is() {
        assert!(begun.elapsed() < DEADLINE, "timed out after {DEADLINE:?} waiting for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns free loopback addresses, outside the range that systems assign to outgoing connections. So a stopped broker
/// finds its ports still free.
pub fn free_ports<const N: usize>() -> [SocketAddr; N] {
    /// Below the range for outgoing connections.
    const PORTS: std::ops::Range<u16> = 10_000..32_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Processes that search at the same time start at different ports.
    let begin = std::process::id().wrapping_mul(977);
    [(); N].map(|()| {
        let mut tries = PORTS.map(|_| {
            let place = begin.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % PORTS.len() as u32;
            SocketAddr::from((Ipv4Addr::LOCALHOST, PORTS.start + place as u16))
        });
        tries.find(|address| TcpListener::bind(address).is_ok()).expect("a free port")
    })
}

/// Sends an HTTP GET request; returns `None` if there is no response.
pub fn http_get(address: SocketAddr, path: &str) -> Option<String> {
    use std::io::Write as _;
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// Converts a path to a command-line argument.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are valid UTF-8")
}
