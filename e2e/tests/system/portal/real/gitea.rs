//! Gitea behind the portal, and the programs that use it: git, curl and its own webhooks.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use selvedge_e2e::{free_ports, http_get, said, text, wait};
use serde_json::{Value, json};

use crate::portal::{APP, Front};

/// Where the test application takes webhooks.
pub const OPEN_PATHS: &str = "open_paths: [{path: /hooks/*, from: [127.0.0.1], methods: [POST]}]\n";
const GITEA: &str = "code.portal.test";
/// Beyond 1 MiB, git sends a push without announcing its length.
const LARGE_BYTES: u64 = 6 << 20;

impl Front {
    pub(super) fn publish_gitea(&mut self, program: &Path) {
        let [address] = free_ports();
        let dir = self.shop.deployment.path("gitea");
        std::fs::create_dir_all(dir.join("custom/conf")).expect("a directory");
        let config = format!(
            "I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
ROOT_URL = {url}
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[service]
ENABLE_REVERSE_PROXY_AUTHENTICATION = true
ENABLE_REVERSE_PROXY_AUTHENTICATION_API = true
ENABLE_REVERSE_PROXY_AUTO_REGISTRATION = true
ENABLE_REVERSE_PROXY_EMAIL = true
[webhook]
ALLOWED_HOST_LIST = *
PROXY_URL = http://{proxy}
PROXY_HOSTS = **
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = MEMORY
[security]
INSTALL_LOCK = true
[oauth2]
JWT_SIGNING_ALGORITHM = ES256
[cron.update_checker]
ENABLED = false
",
            url = self.url(GITEA, "/"),
            port = address.port(),
            proxy = proxy_to(self.listen),
        );
        std::fs::write(dir.join("custom/conf/app.ini"), config).expect("a file");
        let mut command = Command::new(program);
        command.arg("web").env("GITEA_WORK_DIR", &dir).env("GITEA_CUSTOM", dir.join("custom")).env("HOME", &dir);
        command.env("SSL_CERT_FILE", self.shop.deployment.path("public.crt"));
        self.shop.deployment.keep("gitea", command);
        wait("Gitea", || http_get(address, "/api/healthz").is_some());
        // Gitea allows no colon in a name.
        let settings = "title: Gitea\ndescription: Source code and reviews\ntoken_life_s: 2592000\nidentity_headers: \
            {directories: [guests], user: X-WEBAUTH-USER, email: X-WEBAUTH-EMAIL, strip_domain: test.example, workload_prefix: bot-}";
        self.present("code", address.port(), settings);
    }

    /// Calls Gitea's API with curl. Returns `null` if the call fails.
    fn gitea_api(&self, token: &str, path: &str, body: Option<Value>) -> Value {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "--noproxy", "*", "--resolve", &self.gitea_address(), "--oauth2-bearer", token]);
        curl.arg("--cacert").arg(self.shop.deployment.path("public.crt"));
        if let Some(body) = body {
            curl.args(["--json", &body.to_string()]);
        }
        let output = curl.arg(self.url(GITEA, &format!("/api/v1/{path}"))).output().expect("curl runs");
        println!("{path}: {}", said(&output));
        serde_json::from_slice(&output.stdout).unwrap_or(Value::Null)
    }

    /// In place of DNS, for curl and git.
    fn gitea_address(&self) -> String {
        format!("{GITEA}:{}:127.0.0.1", self.listen.port())
    }
}

pub fn a_workload_calls_the_api(front: &Front) {
    let token = front.workload_token("code");
    wait("the workload's account", || front.gitea_api(&token, "user", None)["login"] == "bot-ci");
    let created = front.gitea_api(&token, "user/repos", Some(json!({ "name": "builds" })));
    assert_eq!(created["clone_url"], front.url(GITEA, "/bot-ci/builds.git"));
}

/// The git of a user who has created the private repository `plans`.
pub struct Git<'a> {
    pub front: &'a Front,
    pub user: &'a str,
    pub token: &'a str,
    pub http_version: &'a str,
}

impl Git<'_> {
    pub fn clones_and_pushes(&self) {
        self.ok(&["clone", &self.repository(), "first"]);
        self.commit("small", 100);
        self.ok(&["-C", "first", "push"]);
        self.commit("large", LARGE_BYTES);
        let pushed = self.ok(&["-C", "first", "push", "--verbose"]);
        assert!(pushed.contains("(chunked)"), "{pushed}");
        self.ok(&["clone", &self.repository(), "second"]);
        let read = |clone: &str| std::fs::read(self.home().join(clone).join("large")).expect("the file");
        assert!(read("first") == read("second"), "the file comes back unchanged");
    }

    pub fn push_calls_a_webhook(&self) {
        self.front.apply("kind: Policy\nname: webhooks\nallow: {anonymous: true, segments: [app]}");
        let config = json!({ "url": self.front.url(APP, "/hooks/gitea"), "content_type": "json" });
        let hook = json!({ "type": "gitea", "active": true, "events": ["push"], "config": config });
        let created = self.front.gitea_api(self.token, &format!("repos/{}/plans/hooks", self.user), Some(hook));
        assert_eq!(created["active"], true);
        self.front.application.seen();
        self.commit("announced", 100);
        self.ok(&["-C", "first", "push"]);
        let mut seen = Vec::new();
        wait("the webhook", || {
            seen.extend(self.front.application.seen());
            seen.contains(&String::new())
        });
        assert_eq!(seen[0], "POST /hooks/gitea HTTP/1.1");
        assert!(seen.iter().any(|line| line == "X-Gitea-Event: push"), "{seen:?}");
    }

    pub fn is_locked_out(&self) {
        let is_refused = |arguments: &[&str]| said(&self.run(arguments)).contains("Authentication failed");
        wait("the end of the token", || is_refused(&["ls-remote", &self.repository()]));
        self.commit("late", 100);
        assert!(is_refused(&["-C", "first", "push"]));
        assert!(is_refused(&["clone", &self.repository(), "third"]));
    }

    pub fn repository(&self) -> String {
        self.front.url(GITEA, &format!("/{}/plans.git", self.user))
    }

    #[track_caller]
    pub fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "git {arguments:?}: {}", said(&output));
        said(&output)
    }

    pub fn run(&self, arguments: &[&str]) -> Output {
        std::fs::create_dir_all(self.home()).expect("a directory");
        let mut git = Command::new("git");
        git.current_dir(self.home()).env_clear().env("HOME", self.home()).env("GIT_CONFIG_NOSYSTEM", "1");
        git.env("PATH", std::env::var_os("PATH").expect("a path")).env("GIT_TERMINAL_PROMPT", "0");
        for setting in [
            format!("user.name={}", self.user),
            format!("user.email={}@test.example", self.user),
            format!("http.version={}", self.http_version),
            format!("http.curloptResolve={}", self.front.gitea_address()),
            format!("http.sslCAInfo={}", text(&self.front.shop.deployment.path("public.crt"))),
            format!("credential.helper=!f() {{ echo username=anybody; echo password={}; }}; f", self.token),
        ] {
            git.args(["-c", &setting]);
        }
        git.args(arguments).output().expect("git runs")
    }

    /// Commits a file that cannot be compressed.
    fn commit(&self, name: &str, bytes: u64) {
        let mut random = File::open("/dev/urandom").expect("random bytes").take(bytes);
        let mut file = File::create(self.home().join("first").join(name)).expect("a file");
        io::copy(&mut random, &mut file).expect("it is written");
        self.ok(&["-C", "first", "add", name]);
        self.ok(&["-C", "first", "commit", "--message", name]);
    }

    fn home(&self) -> PathBuf {
        self.front.shop.deployment.path(self.user)
    }
}

/// Starts a proxy that connects everybody to the portal. Gitea has no other way to reach a name that is not in DNS.
fn proxy_to(portal: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let mut from_client = BufReader::new(client.try_clone()?);
                from_client.by_ref().lines().map_while(Result::ok).find(String::is_empty);
                let mut server = TcpStream::connect(portal)?;
                let mut to_server = server.try_clone()?;
                client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
                std::thread::spawn(move || io::copy(&mut from_client, &mut to_server));
                io::copy(&mut server, &mut client)
            });
        }
    });
    address
}
