//! A deployment with one application that responds in upper case, and users with and without access to it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;

use crate::{DEADLINE, Deployment, binary, free_ports, http_get, text, wait, wait_for};

/// A deployment with one application that the group `sales` may use, and the directory's token.
pub struct Shop {
    /// Its processes.
    pub deployment: Deployment,
    /// The directory's SCIM token.
    pub token: String,
    /// The application's address.
    pub app: SocketAddr,
    /// The ID of the user `ann`, who is in `sales`.
    pub ann: String,
    /// The ID of `sales`.
    pub group: String,
}

impl Shop {
    /// Starts a shop with one connector.
    pub fn open(brokers: usize) -> Self {
        Self::prepare(brokers).with_connector()
    }

    /// Starts a shop with one connector, and three brokers that replace a lost leader quickly.
    pub fn for_failover() -> Self {
        Self::on(Deployment::for_failover(binary())).with_connector()
    }

    fn with_connector(mut self) -> Self {
        self.deployment.connector("connector", &["shop.internal"]);
        self
    }

    /// Starts a shop without a connector.
    pub fn prepare(brokers: usize) -> Self {
        Self::prepare_with(brokers, Vec::new())
    }

    /// The same, with additional environment variables for every command.
    pub fn prepare_with(brokers: usize, env: Vec<(String, String)>) -> Self {
        Self::on(Deployment::start_with(binary(), brokers, env))
    }

    /// Sets up a shop without a connector on a running cluster.
    pub fn on(deployment: Deployment) -> Self {
        let app = upper_case_server();
        let token = deployment.directory("people");
        let ann = deployment.user(&token, "ann@test.example");
        deployment.user(&token, "bob@test.example");
        let group = deployment.group(&token, "sales", &[&ann]);
        deployment.apply_segments(&[("shop", "shop.internal", app.port())]);
        let policy = "kind: Policy\nname: sales-shop\ncedar: |\n  permit(principal in Group::\"sales\", action == Action::\"connect\", resource in Segment::\"shop\");\n";
        let output = deployment.apply(policy);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self { deployment, token, app, ann, group }
    }

    /// Lets users sign in at a real OpenID Connect provider, and also returns its address. `node` is the tool
    /// `oidc-provider`, and `more` is added to the directory's settings. The deployment needs [`provider_env`].
    pub fn with_provider(mut self, node: &Path, more: &str) -> (Self, SocketAddr) {
        let [address] = free_ports();
        let mut provider = Command::new(node);
        provider.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/provider.js")).arg(address.port().to_string());
        provider.args(self.deployment.brokers.iter().map(|one| format!("https://{}/login/callback", one.web)));
        self.deployment.keep("provider", provider);
        for user in self.deployment.json(&["user", "list", "--json"])["users"].as_array().expect("users") {
            let name = user["user_name"].as_str().and_then(|name| name.split('@').next()).expect("a name");
            let path = format!("/scim/v2/Users/{}", user["id"].as_str().expect("an ID"));
            self.patch(0, &path, json!([{ "op": "replace", "path": "externalId", "value": format!("id-{name}") }]));
        }
        wait("the provider", || http_get(address, "/control/nothing").is_some());
        let settings = format!(
            "kind: Directory\nname: people\nissuer: http://{address}\nclient_id: selvedge\nclient_secret: {{env: OIDC_SECRET}}\ncodes: sign_in\n{more}"
        );
        wait("the cluster's first key", || self.deployment.apply(&settings).status.success());
        (self, address)
    }

    /// Applies the application's segment again, with more fields.
    pub fn set_segment(&self, more: &str) {
        let port = self.app.port();
        let applied = self.deployment.apply(&format!(
            "{{kind: Segment, name: shop, hosts: [shop.internal], tcp: ['{port}'], connector_groups: [here], {more}}}"
        ));
        assert!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));
    }

    /// Returns the application's name and port.
    pub fn target(&self) -> String {
        format!("shop.internal:{}", self.app.port())
    }

    /// Sends one line with `client nc`, and returns its output, its errors and its exit code.
    pub fn nc(&self, state: &Path, host: &str, port: u16) -> (String, String, Option<i32>) {
        let mut child = self
            .deployment
            .command(&["client", "nc", host, &port.to_string(), "--state", text(state)])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("a client");
        let _ = child.stdin.take().expect("piped").write_all(b"hello\n");
        let output = child.wait_with_output().expect("the process ends");
        let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
        (text(output.stdout), text(output.stderr), output.status.code())
    }

    /// Starts a client that forwards a local port to the application, and returns its address.
    pub fn listener(&mut self, state: &Path) -> SocketAddr {
        self.listener_via("listener", state, &[])
    }

    /// The same, with a name for the child process and with other addresses for some brokers.
    pub fn listener_via(&mut self, name: &str, state: &Path, via: &[(&str, SocketAddr)]) -> SocketAddr {
        let [address] = free_ports();
        let (target, listen) = (self.target(), address.to_string());
        let via: Vec<String> = via.iter().map(|(broker, address)| format!("{broker}={address}")).collect();
        let mut args = vec!["client", "connect", &target, "--listen", &listen, "--state", text(state)];
        via.iter().for_each(|via| args.extend(["--via", via]));
        self.deployment.spawn(name, &args);
        drop(session(address));
        address
    }

    /// Changes a SCIM resource through broker `number`.
    pub fn patch(&self, number: usize, path: &str, operations: serde_json::Value) {
        let body = json!({"schemas": ["urn:ietf:params:scim:api:messages:2.0:PatchOp"], "Operations": operations});
        let (status, answer) = self.deployment.http(number, "PATCH", path, &self.token, Some(body));
        assert!(status == 200 || status == 204, "{status} {answer}");
    }
}

/// Returns the environment variables for [`Shop::with_provider`].
pub fn provider_env() -> Vec<(String, String)> {
    let env = [("SELVEDGE_BROKER_LOGIN_PRIVATE_PROVIDERS", "true"), ("OIDC_SECRET", "a secret")];
    env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
}

/// Opens a session, sends a line and checks that it comes back in upper case.
pub fn exchange(address: SocketAddr) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"hello\n")?;
    let mut answer = [0; 6];
    stream.read_exact(&mut answer)?;
    assert_eq!(&answer, b"HELLO\n");
    Ok(stream)
}

/// The same, with retries as users would do.
pub fn session(address: SocketAddr) -> TcpStream {
    wait_for("a session", || exchange(address).ok())
}

/// Checks that an open session still works.
pub fn talk(stream: &mut TcpStream) {
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(b"still\n").unwrap();
    let mut answer = [0; 6];
    stream.read_exact(&mut answer).expect("the session continues");
    assert_eq!(&answer, b"STILL\n");
}

/// Removes the random ID of a denial.
pub fn without_denial(answer: &str) -> String {
    let (before, after) = answer.split_once("denial ID ").expect("a denial ID");
    format!("{before}{}", &after[after.find(')').expect("its end")..])
}

/// Returns true if the stream ends or is reset without another byte.
pub fn is_cut(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0]) {
        Ok(read) => read == 0,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

/// Tells threads to stop when dropped, so also when a test fails.
pub struct Stop(pub Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Starts a server that echoes each line in upper case.
pub fn upper_case_server() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let mut writer = stream.try_clone()?;
                let mut reader = BufReader::new(stream);
                let mut line = Vec::new();
                while reader.read_until(b'\n', &mut line)? > 0 {
                    line.make_ascii_uppercase();
                    writer.write_all(&line)?;
                    line.clear();
                }
                Ok::<(), std::io::Error>(())
            });
        }
    });
    address
}
