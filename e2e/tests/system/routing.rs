//! Health checks and balancing against nginx, audit boundaries, and the doctor on other machines than brokers.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use selvedge_e2e::network::{is_inside, sh};
use selvedge_e2e::shop::{Shop, session};
use selvedge_e2e::{fake_clock, said, text, tool, wait};

/// The address of the instance that answers.
fn instance(listener: &SocketAddr) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(listener).unwrap(), String::new());
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer.lines().last().unwrap().to_owned()
}

#[test]
#[ignore = "interop"]
fn users_are_balanced_over_the_nginx_servers_that_pass_their_check() {
    let nginx = tool("nginx");
    if !is_inside("routing::users_are_balanced_over_the_nginx_servers_that_pass_their_check") {
        return;
    }
    sh("for n in 2 3 4; do echo 127.0.0.$n shop.internal; done >>/etc/hosts");
    let own = rcgen::generate_simple_self_signed(["shop.internal".to_owned()]).unwrap();
    std::fs::write("/mnt/web.pem", own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path /mnt/nginx;"));
    let server = "listen 80; listen 443 ssl; ssl_certificate /mnt/web.pem; ssl_certificate_key /mnt/web.pem;
        location / { return 200 $server_addr; }
        location /up { if (-f /mnt/$server_addr) { return 503; } return 204; }";
    let http = format!("http {{ access_log off; {} server {{ {server} }} }}", paths.concat());
    let config = format!("user root; daemon off; master_process off; pid /mnt/nginx.pid; events {{}} {http}");
    std::fs::write("/mnt/nginx.conf", config).unwrap();
    let mut web_server = Command::new(nginx);
    web_server.args(["-e", "stderr", "-c", "/mnt/nginx.conf"]);
    let mut shop = Shop::prepare(1);
    shop.deployment.keep("nginx", web_server);
    shop.app.set_port(80);
    shop.set_segment("balance: true, check: {protocol: http, path: /up}");
    shop.deployment.apply_lines("{kind: Policy, name: all, allow: {directories: [people], segments: [shop]}}");
    let state = shop.deployment.enrol("connector", "c1", "here");
    std::fs::write("/mnt/c1.toml", format!("state = {state:?}\nallow = ['127.0.0.0/29']\ncheck_ms = 500")).unwrap();
    shop.deployment.spawn("c1", &["connector", "run", "--config", "/mnt/c1.toml"]);
    shop.deployment.wait_until_it_says("explain ann@test.example shop.internal:80", "responds to health checks");
    let listeners = Vec::from_iter((0..12).map(|number| {
        let user = format!("user-{number}");
        shop.deployment.user(&shop.token, &user);
        let (state, address) = (shop.deployment.client(&user, &user), SocketAddr::from(([127, 0, 0, 1], 900 + number)));
        let listen = address.to_string();
        shop.deployment
            .spawn(&user, &["client", "connect", "shop.internal:80", "--listen", &listen, "--state", text(&state)]);
        wait("the listener", || TcpStream::connect(address).is_ok());
        address
    }));
    let assigned = || Vec::from_iter(listeners.iter().map(instance));
    let (deployment, before) = (&shop.deployment, assigned());
    assert!(BTreeSet::from_iter(&before).len() > 1 && assigned() == before, "{before:?}");

    let sick = &before[0];
    sh(&format!("touch /mnt/{sick}"));
    let reason = |port| format!("instance {sick} for `shop.internal:{port}`: the health check got HTTP status 503");
    deployment.wait_until_it_says("path ann@test.example shop.internal:80", &reason(80));
    assert!(before.iter().zip(assigned()).all(|(old, new)| (old == sick) == (*old != new)));
    deployment.wait_for_finding(&reason(80));
    deployment.record("availability.change", |it| it["status"] == "ejected");

    deployment.ok(&["app", "set", "shop", "--port", "80,443", "--check", "https", "--check-port", "443"]);
    deployment.wait_until_it_says("explain ann@test.example shop.internal:443", &reason(443));
    deployment.ok(&["app", "set", "shop", "--check", "tls", "--check-port", "80"]);
    deployment.wait_until_it_says("path ann@test.example shop.internal:80", "has no healthy peer");
    assert!(assigned().iter().all(|it| it.starts_with("127.0.0.")), "the last connector stays in use");
}

#[test]
fn audit_records_are_copied_only_within_their_boundary() {
    let mut shop = Shop::prepare(1);
    let deployment = &mut shop.deployment;
    deployment.apply_lines("{kind: Region, name: here, latitude: 50, longitude: 9, audit_boundary: eu}");
    for (number, region) in [(1, "\"there\""), (2, "\"here\"")] {
        deployment.add_broker(number + 1);
        let config = deployment.path(&format!("b{}.toml", number + 1));
        std::fs::write(&config, std::fs::read_to_string(&config).unwrap().replace("\"here\"", region)).unwrap();
        deployment.join_broker(number);
        deployment.start_broker(number);
    }
    let has_copies = |name: &str| {
        std::fs::read_dir(deployment.path(name).join("audit-copies")).is_ok_and(|mut entries| entries.next().is_some())
    };
    // Without a receiver, only what is recorded after a holder was chosen is copied.
    let mut longitudes = (0..90).cycle();
    wait("a copy in the same region", || {
        let longitude = longitudes.next().unwrap();
        deployment.apply_lines(&format!(
            "{{kind: Region, name: here, latitude: 50, longitude: {longitude}, audit_boundary: eu}}"
        ));
        has_copies("b3")
    });
    assert!(!has_copies("b2"));
}

#[test]
fn the_doctor_names_the_failing_step_and_disturbs_no_session() {
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let _open = session(shop.listener(&ann));
    let config = shop.deployment.path("connector.toml");
    let commands = [["cluster", "doctor", "--config", text(&config)], ["client", "doctor", "--state", text(&ann)]];
    let expect = |shop: &Shop, code, expected: &str| {
        for command in &commands {
            let output = shop.deployment.run(command);
            assert!(output.status.code() == Some(code) && said(&output).contains(expected), "{}", said(&output));
        }
    };
    expect(&shop, 0, "this identity is accepted");
    assert!(shop.deployment.records(0).iter().all(|it| !it.to_string().contains("session.move")));
    assert_eq!(shop.deployment.sessions().len(), 1);
    let late = shop.deployment.command(&commands[0]).envs(fake_clock(&tool("faketime"), "+5m")).output();
    assert!(said(&late.unwrap()).contains("ahead of the broker's"));

    shop.deployment.ok(&["revoke", "connector", "connector"]);
    shop.deployment.ok(&["revoke", "device", "ann"]);
    expect(&shop, 2, "was revoked");
    shop.deployment.kill_broker(0);
    expect(&shop, 2, "cannot connect");
}

#[test]
fn a_thousand_aborted_sessions_and_a_silent_one_eject_nobody() {
    let mut shop = Shop::open(1);
    shop.deployment.connector("second", &["shop.internal"]);
    wait("both connectors", || shop.deployment.attachments().len() == 2);
    let address = shop.listener(&shop.deployment.client("ann", "ann@test.example"));
    let _silent = TcpStream::connect(address).unwrap();
    for number in 0..1_000 {
        let mut stream = TcpStream::connect(address).unwrap();
        rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
        stream.write_all(b"x").unwrap();
        // Resets them at different stages of opening.
        std::thread::sleep(Duration::from_millis(number % 25));
    }
    let _open = session(address);
    let path = shop.deployment.json(&["path", "ann@test.example", &shop.target(), "--json"]);
    assert_eq!(path["failing"], serde_json::json!([]));
}
