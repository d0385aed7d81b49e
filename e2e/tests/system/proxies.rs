//! Networks whose only way out is an HTTP proxy: tinyproxy, or Squid with TLS inspection.

use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;

use selvedge_e2e::network::{is_inside, sh};
use selvedge_e2e::shop::{session, talk, upper_case_server};
use selvedge_e2e::sites::{self, inside, within};
use selvedge_e2e::{DEADLINE, Deployment, Process, binary, fake_clock, said, text, tool, wait};

use crate::web_server::WebServer;

const PROXY: &str = "http://ann:p4ss@10.0.1.1:3128";

/// A broker on port 443 of the internet, and an office from which only the machine `proxy` gets there.
struct Office {
    deployment: Deployment,
    port: u16,
}

impl Office {
    fn open() -> Self {
        sh("ip link add wan up type bridge; ip address add 203.0.113.1/24 dev wan
            echo 203.0.113.1 b1.brokers.test >>/etc/hosts");
        sites::machine("proxy", "203.0.113.1", &[("lan", "10.0.1.1"), ("wan", "203.0.113.2")], "203.0.113.1");
        sites::machine("office", "10.0.1.1", &[("lan", "10.0.1.10")], "10.0.1.1");
        let env = ["LISTEN", "EDGE_BIND", "WEB_BIND"].map(|it| (format!("SELVEDGE_BROKER_{it}"), "0.0.0.0:443".into()));
        let (mut deployment, pin) = Deployment::init(binary(), 1, "test", env.into());
        deployment.brokers[0].web = ([127, 0, 0, 1], 443).into();
        let token = deployment.start_first();
        deployment.go_on(&pin, &token);
        let port = within("office", upper_case_server).port();
        deployment.ok(&["user", "add", "ann@test.example"]);
        deployment.apply_segments(&[("shop", "shop.internal", port)]);
        deployment.apply_lines("{kind: Policy, name: shop, allow: {users: [ann@test.example], segments: [shop]}}");
        Self { deployment, port }
    }

    fn command(&self, proxy: &str, words: &str) -> Command {
        let mut command = inside("office", &self.deployment.command(&words.split(' ').collect::<Vec<_>>()));
        command.env("HTTPS_PROXY", proxy).current_dir(self.deployment.path(""));
        command
    }

    fn says(&self, proxy: &str, words: &str) -> String {
        said(&self.command(proxy, words).output().expect("it runs"))
    }

    fn enrolment(&self) -> String {
        let code = self.deployment.secret("device", "ann@test.example");
        format!("client enrol --web b1.brokers.test:443 --code {code} --name ann --state ann")
    }

    /// A client and a connector enrol, renew their certificates, and carry a session through a restart of the proxy and of the broker.
    fn works(&mut self, start_proxy: impl Fn() -> Process, faketime: &Path, way: &str) {
        let proxy = start_proxy();
        let secret = self.deployment.secret("connector", "here");
        let connector = format!("connector enrol --web b1.brokers.test:443 --secret {secret} --name c1 --state c1");
        for words in [self.enrolment(), connector] {
            let output = self.command(PROXY, &words).output().expect("it runs");
            assert!(output.status.success(), "{}", said(&output));
        }
        let config = "state = 'c1'\nallow = ['127.0.0.1']\nhosts = { 'shop.internal' = '127.0.0.1' }";
        std::fs::write(self.deployment.path("c1.toml"), config).expect("a file");
        let identity = |name| std::fs::read(self.deployment.path(name).join("identity.pem")).expect("a certificate");
        let before = ["c1", "ann"].map(identity);
        let connect = format!("client connect shop.internal:{} --listen 7000 --state ann", self.port);
        let _ends = ["connector run --config c1.toml", &connect]
            .map(|words| Process::spawn(self.command(PROXY, words).envs(fake_clock(faketime, "+3d"))));
        wait("both renewals", || ["c1", "ann"].map(identity).iter().zip(&before).all(|(now, before)| now != before));

        // `localhost` is both.
        drop(within("office", || session("[::1]:7000".parse().expect("an address"))));
        let mut live = within("office", || session(([127, 0, 0, 1], 7_000).into()));
        let ping = self.says(PROXY, "client ping shop.internal --state ann");
        assert!(ping.contains(&format!("ms, {way}")) && ping.contains("ok    session"), "{ping}");
        self.deployment.wait_until_it_says("health", &format!("note: `c1` connects {way}"));
        let opened = self.deployment.record("session.open", |_| true);
        assert!(opened.to_string().contains("203.0.113.2"), "{opened}");
        assert!(self.says(PROXY, "client status --state ann").contains(way));

        drop(proxy);
        let _proxy = start_proxy();
        talk(&mut live);
        self.deployment.kill_broker(0);
        self.deployment.start_broker(0);
        talk(&mut live);
    }
}

fn start_on_proxy(program: &Path, arguments: &[&str]) -> Process {
    let proxy = Process::spawn(&mut inside("proxy", Command::new(program).args(arguments)));
    wait("the proxy", || within("proxy", || TcpStream::connect("10.0.1.1:3128")).is_ok());
    proxy
}

fn start_tinyproxy(program: &Path) -> Process {
    let config = "Port 3128\nBasicAuth ann p4ss\nMaxClients 100\nLogLevel Connect\nLogFile \"/mnt/proxy.log\"\n";
    std::fs::write("/mnt/proxy.conf", config).expect("a file");
    start_on_proxy(program, &["-d", "-c", "/mnt/proxy.conf"])
}

#[test]
#[ignore = "interop"]
fn everything_gets_through_a_proxy_with_a_password() {
    const NAME: &str = "proxies::everything_gets_through_a_proxy_with_a_password";
    let [tinyproxy, faketime] = ["tinyproxy", "faketime"].map(tool);
    if !is_inside(NAME) {
        return;
    }
    let mut office = Office::open();
    {
        // Direct attempts fail at once here, and are swallowed later.
        sh("ip -n office route del default");
        let (_proxy, enrol) = (start_tinyproxy(&tinyproxy), office.enrolment());
        for (proxy, cause) in [
            ("", "set HTTPS_PROXY"),
            ("10.0.1.1:3128", "requires a password"),
            ("http://ann:wrong@10.0.1.1:3128", "rejected the user and password"),
            ("socks5://10.0.1.1:3128", "are not supported"),
            ("http://10.0.1.1:1", "through proxy 10.0.1.1:1: Connection refused"),
        ] {
            let told = office.says(proxy, &enrol);
            assert!(told.contains(cause) && !told.contains(":wrong"), "{proxy}: {told}");
        }
        let exempt = office.command(PROXY, &enrol).env("NO_PROXY", ".brokers.test").output().expect("it runs");
        assert!(!exempt.status.success(), "{}", said(&exempt));
        sh("ip -n office route add default via 10.0.1.1");
    }
    office.works(|| start_tinyproxy(&tinyproxy), &faketime, "through proxy 10.0.1.1:3128");
    let _proxy = start_tinyproxy(&tinyproxy);
    let listed = office.command(PROXY, "user list").env("SELVEDGE_ENDPOINT", "https://b1.brokers.test").output();
    let listed = said(&listed.expect("it runs"));
    assert!(listed.contains("ann@test.example"), "{listed}");
}

#[test]
#[ignore = "interop"]
fn everything_gets_through_a_proxy_that_inspects_tls() {
    const NAME: &str = "proxies::everything_gets_through_a_proxy_that_inspects_tls";
    let [squid, faketime] = ["squid", "faketime"].map(tool);
    if !is_inside(NAME) {
        return;
    }
    let mut office = Office::open();
    // Squid gives up root, and then cannot read the directories of the build. The office resolves no public name.
    sh(&format!(
        "cp -a {} /mnt/squid; mount -t tmpfs none /dev/shm; : >/etc/netns/office/hosts; cd /mnt/squid
         openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=inspection -keyout ca.pem -out ca.crt; cat ca.crt >>ca.pem
         echo ann:$(openssl passwd -apr1 p4ss) >users; mkdir pages; chown -R 65534 .",
        text(&squid.with_file_name("root"))
    ));
    let start = |more: &str| {
        let config = format!(
            "http_port 3128 ssl-bump tls-cert=/mnt/squid/ca.pem generate-host-certificates=on
             sslcrtd_program /mnt/squid/usr/lib/squid/security_file_certgen\nsslcrtd_children 1
             auth_param basic program /mnt/squid/usr/lib/squid/basic_ncsa_auth /mnt/squid/users
             acl known proxy_auth REQUIRED\nacl secure port 443\nhttp_access allow known secure\nhttp_access deny all
             acl first at_step SslBump1\nssl_bump peek first\nssl_bump bump all\nsslproxy_cert_error allow all
             cache_effective_user nobody\npid_filename none\naccess_log none\ncache_log /mnt/squid/log\npinger_enable off
             mime_table /dev/null\nicon_directory /mnt/squid\nerror_directory /mnt/squid/pages\nvisible_hostname proxy
             unlinkd_program /bin/true\nlogfile_daemon /bin/true\ncache deny all\n{more}"
        );
        std::fs::write("/mnt/squid/conf", config).expect("a file");
        start_on_proxy(&squid, &["-N", "-f", "/mnt/squid/conf"])
    };
    let closed = start("");
    let told = office.says(PROXY, &office.enrolment());
    assert!(told.contains("must permit WebSockets"), "{told}");
    drop(closed);
    let open = || start("http_upgrade_request_protocols websocket allow all");
    office.works(open, &faketime, "in a WebSocket through proxy 10.0.1.1:3128");
}

#[test]
#[ignore = "interop"]
fn brokers_reach_identity_providers_and_receivers_through_a_proxy() {
    const NAME: &str = "proxies::brokers_reach_identity_providers_and_receivers_through_a_proxy";
    let [tinyproxy, haproxy, node] = ["tinyproxy", "haproxy", "oidc-provider"].map(tool);
    if !is_inside(NAME) {
        return;
    }
    sites::machine("proxy", "203.0.113.1", &[("lan", "10.0.1.1"), ("wan", "203.0.113.2")], "203.0.113.1");
    sites::machine("cloud", "203.0.113.1", &[("wan", "203.0.113.1")], "203.0.113.2");
    sh("ip address add 10.0.1.10/24 dev lan; echo 203.0.113.1 idp.cloud.test siem.cloud.test >/etc/netns/proxy/hosts");
    let _proxy = start_tinyproxy(&tinyproxy);
    let env = [("HTTPS_PROXY", PROXY), ("SELVEDGE_BROKER_LOGIN_PROXY_NAMES", "idp.cloud.test"), ("SECRET", "a secret")];
    let mut deployment =
        Deployment::start_with(binary(), 1, env.map(|(name, value)| (name.into(), value.into())).into());

    let (sender, received) = mpsc::sync_channel(1_024);
    let (events, syslog) = (sender.clone(), within("cloud", || TcpListener::bind("0.0.0.0:514")).expect("a free port"));
    let splunk = within("cloud", || {
        WebServer::start(move |request| {
            let _ = events.send(("hec", request.body.clone()));
            (200, r#"{"text": "Success", "code": 0}"#.to_owned())
        })
    });
    std::thread::spawn(move || {
        for mut stream in syslog.incoming().flatten() {
            let mut first = [0; 4_096];
            let length = stream.read(&mut first).unwrap_or(0);
            let _ = sender.send(("syslog", String::from_utf8_lossy(&first[..length]).into_owned()));
        }
    });
    let names = ["idp.cloud.test", "siem.cloud.test"].map(str::to_owned);
    let made = rcgen::generate_simple_self_signed(names).expect("a certificate");
    std::fs::write("/mnt/cloud.pem", made.cert.pem() + &made.signing_key.serialize_pem()).expect("a file");
    let front = |port: u16, to: &str| {
        format!(
            "listen {port}\n mode http\n bind :{port} ssl crt /mnt/cloud.pem\n server one {to}\n \
             http-request set-header X-Forwarded-Proto https\n"
        )
    };
    std::fs::write("/mnt/cloud.cfg", front(443, "127.0.0.1:8000") + &front(8_088, &splunk.address.to_string()))
        .expect("a file");
    deployment.keep("cloud", inside("cloud", Command::new(haproxy).args(["-db", "-f", "/mnt/cloud.cfg"])));
    let mut provider = Command::new(node);
    provider.args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/provider.js"), "8000"]);
    provider
        .arg(format!("https://{}/login/callback", deployment.brokers[0].web))
        .env("ISSUER", "https://idp.cloud.test");
    deployment.keep("provider", inside("cloud", &provider));

    deployment.directory("people");
    let ca = format!("{:?}", made.cert.pem());
    let directory = |host: &str| {
        format!(
            "{{kind: Directory, name: people, issuer: 'https://{host}', client_id: selvedge, client_secret: {{env: SECRET}}, ca: {ca}}}"
        )
    };
    wait("the cluster's first key", || deployment.apply(&directory("idp.cloud.test")).status.success());
    deployment.apply_lines(&format!(
        "{{kind: Receiver, name: syslog, address: 'siem.cloud.test:514', tls: false, format: json}}
         {{kind: Receiver, name: hec, address: 'siem.cloud.test:8088', protocol: hec, format: json, tls: true, tls_ca: {ca}, token: {{env: SECRET}}}}"
    ));
    let mut waiting = vec!["hec", "syslog"];
    while !waiting.is_empty() {
        let (name, records) = received.recv_timeout(DEADLINE).unwrap_or_else(|_| panic!("nothing for {waiting:?}"));
        waiting.retain(|one| *one != name || !records.contains("\"kind\""));
    }
    wait("the provider", || {
        let tested = deployment.run(&["directory", "test", "people"]);
        println!("{}", said(&tested));
        tested.status.success()
    });

    // The proxy would take a broker to addresses that it may not connect to.
    sh("echo 10.0.1.1 inside.cloud.test >>/etc/hosts");
    for (host, cause) in [("inside.cloud.test", "may not connect"), ("other.cloud.test", "`login.proxy_names`")] {
        deployment.apply_lines(&directory(host));
        let told = deployment.says("directory test people");
        assert!(told.contains(cause) && !sh("cat /mnt/proxy.log").contains(host), "{told}");
    }
}
