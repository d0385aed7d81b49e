//! HAProxy and nginx in front of a broker, and HAProxy behind a connector.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use selvedge_e2e::network::{is_inside, sh};
use selvedge_e2e::sites::{self, inside, within};
use selvedge_e2e::{Deployment, binary, http_get, said, text, tool, wait};

#[test]
#[ignore = "interop"]
fn policies_records_and_applications_see_the_user_behind_a_load_balancer() {
    const NAME: &str = "balancers::policies_records_and_applications_see_the_user_behind_a_load_balancer";
    let haproxy = tool("haproxy");
    if !is_inside(NAME) {
        return;
    }
    sites::machine("cafe", "203.0.113.1", &[("wan", "203.0.113.7")], "203.0.113.1");
    sites::machine("home", "203.0.113.1", &[("wan", "203.0.113.8")], "203.0.113.1");
    // At home, there is only IPv6.
    sh("ip address add 203.0.113.1/24 dev wan; ip address add 2001:db8::1/64 dev wan nodad
        ip -n home address flush dev eth0; ip -n home address add 2001:db8::8/64 dev eth0 nodad
        printf '203.0.113.1 b1.brokers.test\\n2001:db8::1 b1.brokers.test\\n' >>/etc/hosts; echo multi on >/etc/host.conf");
    let env = [
        ("LISTEN", "127.0.0.1:8443"),
        ("EDGE_BIND", "127.0.0.1:8443"),
        ("WEB_BIND", "127.0.0.1:8443"),
        ("EDGE_ADVERTISE", "b1.brokers.test:443"),
        ("WEB_ADVERTISE", "b1.brokers.test:443"),
        ("PROXY_PROTOCOL_FROM", "127.0.0.2"),
    ];
    let env = env.map(|(name, value)| (format!("SELVEDGE_BROKER_{name}"), value.to_owned()));
    let (mut deployment, pin) = Deployment::init(binary(), 1, "test", env.into());
    deployment.brokers[0].web = ([127, 0, 0, 1], 8_443).into();
    let token = deployment.start_first();
    deployment.go_on(&pin, &token);
    deployment.wait_until_it_says("health", "advertises b1.brokers.test:443, but no machine has connected");

    let listen = |name: &str, bind: &str, more: &str| format!("listen {name}\n bind {bind}\n {more}\n");
    let to_broker = |how: &str| format!("server b1 127.0.0.1:8443 source 127.0.0.2 {how}");
    let application = "mode http\n http-request return status 200 content-type text/plain lf-string \"sees %[src]\"";
    let config = [
        listen("v4", "203.0.113.1:443", &to_broker("send-proxy check inter 100")),
        listen("v6", "[2001:db8::1]:443", &to_broker("send-proxy-v2 check inter 100")),
        listen("forgetful", "127.0.0.1:444", &to_broker("")),
        listen("one", "127.0.0.1:81 accept-proxy", application),
        listen("two", "127.0.0.1:82 accept-proxy", application),
    ];
    std::fs::write("/mnt/haproxy.cfg", config.concat()).expect("a file");
    let mut balancer = Command::new(haproxy);
    balancer.args(["-db", "-f", "/mnt/haproxy.cfg"]);
    deployment.keep("haproxy", balancer);
    wait("the finding to go", || !deployment.says("health").contains("advertises"));

    deployment.ok(&["user", "add", "ann@test.example"]);
    deployment.apply_segments(&[]);
    deployment.apply_lines(
        "{kind: Segment, name: shop, hosts: [shop.internal], tcp: ['81', '82'], connector_groups: [here]}
         {kind: Policy, name: shop, allow: {users: [ann@test.example], segments: [shop]}}",
    );
    deployment.connector("connector", &["shop.internal"]);
    deployment.kill("connector");
    let config = deployment.path("connector.toml");
    sh(&format!("printf '[proxy_protocol]\\nv1 = [\"127.0.0.1:81\"]\\nv2 = [\"127.0.0.1:82\"]' >>{}", text(&config)));
    deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
    for laptop in ["cafe", "home"] {
        let (code, state) = (deployment.secret("device", "ann@test.example"), deployment.path(laptop));
        let enrol = ["client", "enrol", "--web", "b1.brokers.test:443", "--code", &code, "--state", text(&state)];
        let enrolled = inside(laptop, deployment.command(&enrol).args(["--name", laptop])).output().expect("it runs");
        assert!(enrolled.status.success(), "{}", said(&enrolled));
    }
    let visit = |laptop: &str, port: u16| {
        let nc =
            format!("{} client nc shop.internal {port} --state {}", text(binary()), text(&deployment.path(laptop)));
        sites::on(laptop, &format!("(printf 'GET / HTTP/1.0\\r\\n\\r\\n'; sleep 0.2) | {nc}")).1
    };
    for (laptop, address) in [("cafe", "203.0.113.7"), ("home", "2001:db8::8")] {
        for port in [81, 82] {
            wait(&format!("{address} at port {port}"), || visit(laptop, port).ends_with(&format!("sees {address}")));
        }
        deployment.record("session.open", |record| {
            record["party"]["source"].as_str().is_some_and(|source| source.contains(address))
        });
    }
    deployment.apply_lines("{kind: Policy, name: not-there, deny: {when: {network: [203.0.113.7]}}}");
    assert!(!visit("cafe", 81).contains("sees") && visit("home", 81).contains("sees"));

    if selvedge_e2e::is_long() {
        // The balancer keeps the connection of a laptop that is gone.
        let mut nc = inside(
            "home",
            &deployment.command(&["client", "nc", "shop.internal", "81", "--state", text(&deployment.path("home"))]),
        );
        let _nc = selvedge_e2e::Process::spawn(nc.stdin(std::process::Stdio::piped()));
        deployment.wait_until_it_says("session list", "shop.internal:81");
        sh("ip link set home-0 nomaster");
        deployment.wait_until_it_says("session list", "paused");
    }

    // A header from anybody else is not believed: the balancer puts its own in front.
    let mut forged = within("cafe", || TcpStream::connect("203.0.113.1:443")).expect("a connection");
    forged.write_all(b"PROXY TCP4 203.0.113.8 203.0.113.1 1 443\r\n").expect("it is open");
    assert_eq!(forged.read(&mut [0]).unwrap_or(0), 0);
    let refused =
        Command::new("curl").args(["-sSk", "--connect-to", "::127.0.0.1:444", "https://b1.brokers.test"]).output();
    assert!(!refused.expect("curl").status.success());
    let metrics = http_get(deployment.brokers[0].ops, "/metrics").expect("metrics");
    assert!(metrics.contains("selvedge_proxy_headers_refused_total{reason=\"invalid\"} 1"), "{metrics}");
}

#[test]
#[ignore = "interop"]
fn administration_works_through_a_web_server_that_terminates_tls() {
    let nginx = tool("nginx");
    if !is_inside("balancers::administration_works_through_a_web_server_that_terminates_tls") {
        return;
    }
    sh("echo 127.0.0.1 b1.brokers.test >>/etc/hosts");
    let env = [
        ("LISTEN", "127.0.0.1:8443"),
        ("LISTEN_LOCAL", "127.0.0.1:8444"),
        ("EDGE_BIND", "127.0.0.1:8443"),
        ("WEB_BIND", "127.0.0.1:8443"),
        ("EDGE_ADVERTISE", "b1.brokers.test:443"),
        ("WEB_ADVERTISE", "b1.brokers.test:443"),
        ("WEB_FORWARDED_FOR_FROM", "127.0.0.1"),
        ("WEB_ADMIN_FROM", "127.0.0.1"),
    ];
    let env = env.map(|(name, value)| (format!("SELVEDGE_BROKER_{name}"), value.to_owned()));
    let (mut deployment, pin) = Deployment::init(binary(), 1, "test", env.into());
    deployment.brokers[0].web = ([127, 0, 0, 1], 8_444).into();
    let token = deployment.start_first();
    deployment.go_on(&pin, &token);
    deployment.wait_until_it_says("health", "did not report its health");

    let own = rcgen::generate_simple_self_signed(["b1.brokers.test".to_owned()]).expect("a certificate");
    std::fs::write("/mnt/web.pem", own.cert.pem() + &own.signing_key.serialize_pem()).expect("a file");
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path /mnt/nginx;"));
    let server = "listen 443 ssl; ssl_certificate /mnt/web.pem; ssl_certificate_key /mnt/web.pem;
        proxy_ssl_server_name on; proxy_ssl_name b1.brokers.test; proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $http_connection;
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; location / { proxy_pass https://127.0.0.1:8443; }";
    let http = format!("http {{ access_log off; {} server {{ {server} }} }}", paths.concat());
    let config = format!("user root; daemon off; master_process off; pid /mnt/nginx.pid; events {{}} {http}");
    std::fs::write("/mnt/nginx.conf", config).expect("a file");
    let mut web_server = Command::new(nginx);
    web_server.args(["-e", "stderr", "-c", "/mnt/nginx.conf"]);
    deployment.keep("nginx", web_server);
    wait("the CLI and the broker's self-test to get through", || {
        !deployment.says("health").contains("b1.brokers.test")
    });

    for (options, expected) in [
        ("--interface 127.0.0.1", "unauthenticated"),
        ("--interface 127.0.0.9 -H X-Forwarded-For:127.0.0.1", "admin_from"),
        ("--interface 127.0.0.9 -H X-Forwarded-For:127.0.0.1 --connect-to :::8443", "forwarded_for_from"),
        ("--connect-to :::8443", "X-Forwarded-For"),
    ] {
        let words = format!("-ksS --noproxy * https://b1.brokers.test/api/v1/cluster {options}");
        let answer = said(&Command::new("curl").args(words.split(' ')).output().expect("it runs"));
        assert!(answer.contains(expected), "{options}: {answer}");
    }
}
