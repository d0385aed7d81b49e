//! Users' internet traffic: applications by name, exits, block lists, and what is recorded.

mod world;

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use selvedge_e2e::network::sh;
use selvedge_e2e::shop::is_cut;
use selvedge_e2e::sites::{self, PUBLIC, on, within};
use selvedge_e2e::{DEADLINE, said, text, tool, wait};
use world::{Capture, EXIT, EXIT_V6, HOTEL, PUBLIC_V6, SAAS, World, assert_fails, curl, wait_for_page};

use crate::gateway::{DIG_ALL, udp_echo, udp_script, web_server, works};

const PROXY: &str = "--noproxy '' -x socks5h://127.0.0.1:1080";

#[test]
fn an_internet_application_sees_the_connector_and_never_the_laptop_of_a_permitted_user() {
    let test = "exits::an_internet_application_sees_the_connector_and_never_the_laptop_of_a_permitted_user";
    let Some(mut world) = World::start(test, "") else { return };
    let created =
        world.deployment.says("app create crm *.crm.example:80 --internet --connectors saas --user ann@test.example");
    assert!(created.contains("Policy `crm` created"), "{created}");
    world.run("bob", "up");
    world.client_says("status", "private names work");
    assert!(curl("-4 eu.crm.example").contains(HOTEL));
    world.deployment.stop("up");

    world.run("ann", "up");
    world.run("ann", "proxy");
    wait_for_page("eu.crm.example", SAAS);
    wait_for_page(&format!("{PROXY} us.crm.example"), SAAS);
    assert!(curl("-4 crm.example").contains(HOTEL));
    world.client_says("apps", "*.crm.example");

    world.deployment.kill("saas");
    world.client_says("why eu.crm.example", "no connector can reach it");
    assert!(!curl("-4 asia.crm.example").contains(" sees "));
    world.deployment.kill_broker(0);
    world.client_says("status", "no broker is connected");
    assert_fails("-4 africa.crm.example");
    assert!(curl("-4 news.example").contains(HOTEL));
}

#[test]
fn nothing_leaks_past_an_exit_whatever_is_killed_and_down_restores_the_machine() {
    let test = "exits::nothing_leaks_past_an_exit_whatever_is_killed_and_down_restores_the_machine";
    let Some(mut world) = World::with_exit(test, "name_servers = ['198.51.100.53']") else { return };
    udp_echo(&format!("{PUBLIC}:7"));
    udp_echo(&format!("[{PUBLIC_V6}]:7"));
    let machine =
        || on("laptop", "cat /etc/resolv.conf; nft list ruleset; ip rule; ip -6 rule; ip route show table all").1;
    let before = machine();
    world.run("ann", "up --exit out");
    wait_for_page("-4 news.example", EXIT);
    let capture = Capture::start();
    let exempt = [format!("203.0.113.1:{}", world.deployment.brokers[0].edge.port()), "broker.test".to_owned()];
    let assert_no_leak = |when: &str| {
        let attempts = format!(
            "for target in news.example {PUBLIC} '[{PUBLIC_V6}]' 192.168.1.1; do curl -s -m 1 \"$target\" & done
             for server in 192.168.1.1 198.51.100.53; do dig +time=1 +tries=1 @$server secret.example & done
             echo secret >/dev/udp/{PUBLIC}/7 || true; wait"
        );
        on("laptop", &attempts);
        assert_eq!(Vec::from_iter(capture.take().into_iter().filter(|it| !exempt.contains(it))), [""; 0], "{when}");
    };

    for (arguments, expected) in [("-6 news.example", EXIT_V6), (PUBLIC, EXIT), ("wiki.internal", "wiki sees")] {
        assert!(curl(arguments).contains(expected), "{arguments}: {}", curl(arguments));
    }
    works("laptop", &udp_script("news.example"), "hello");
    works("laptop", &udp_script(PUBLIC_V6), "hello");
    works("laptop", "dig +short txt.test TXT", "hello");
    world.client_says("status", "out (in use): your organisation records every site");
    assert!(capture.take().contains(&exempt[0]), "the capture works");
    assert_no_leak("while it works");
    // A route from DHCP, as in TunnelVision; a reloaded firewall; and a network manager that deletes rules.
    on("laptop", &format!("ip route add {PUBLIC} via 192.168.1.1"));
    for (damage, repaired) in [("nft flush ruleset", "selvedge-exit"), ("ip rule delete priority 9400", "lookup 94")] {
        on("laptop", damage);
        assert_no_leak(damage);
        wait(repaired, || machine().contains(repaired));
    }
    on("laptop", &format!("ip route delete {PUBLIC}"));

    world.deployment.kill("out");
    assert_no_leak("without the connector");
    world.start_connector("out");
    wait_for_page("-4 news.example", EXIT);
    world.deployment.kill_broker(0);
    assert_no_leak("without the broker");
    world.client_says("status", "the internet is blocked");
    world.deployment.start_broker(0);
    wait_for_page("-4 news.example", EXIT);
    world.deployment.kill("up");
    assert_no_leak("without the client");
    world.client_says("restore", "restored");
    assert_no_leak("after `ExecStopPost`");
    world.run("ann", "up --exit out");
    wait_for_page("-4 news.example", EXIT);
    world.deployment.stop("up");
    assert_no_leak("between two versions");

    world.client_says("down", "no longer blocked");
    assert_eq!(machine(), before);

    // As at boot.
    world.client_says("block", "");
    assert_eq!(machine(), before);
    world.client_says("block --exit out", "");
    capture.take();
    assert_no_leak("before the client has started");
    world.run("ann", "up --exit out");
    wait_for_page("-4 news.example", EXIT);
    world.deployment.stop("up");
    world.client_says("down", "no longer blocked");
    assert_eq!(machine(), before);
    assert!(curl("-4 news.example").contains(HOTEL));
}

#[test]
fn an_exit_reaches_nothing_private_and_ends_with_its_permit() {
    let Some(mut world) = World::with_exit("exits::an_exit_reaches_nothing_private_and_ends_with_its_permit", "")
    else {
        return;
    };
    world.deployment.ok(&["app", "allow", "internet", "--user", "bob@test.example"]);
    let users = world.deployment.says("policy who-can news.example:443 --exit out");
    assert!(users.contains("ann@") && users.contains("bob@"), "{users}");
    assert!(world.deployment.says("policy what-can bob@test.example").contains("internet"));
    world.run("bob", "proxy --exit out");
    wait_for_page(&format!("{PROXY} news.example"), "internet sees");
    let by_name = "wiki.internal hr.corp.test alias.test rebound.test nat64.test neighbour.test broker.test localhost";
    let by_address = "10.1.0.5 198.51.100.77 203.0.113.20 203.0.113.30 127.0.0.1 [::ffff:10.1.0.5] [::ffff:203.0.113.20] [2002:a01:5::1]";
    for target in by_name.split(' ').chain(by_address.split(' ')) {
        assert_fails(&format!("{PROXY} 'http://{target}'"));
    }
    assert!(curl("127.0.0.1:1080/proxy.pac").contains(r#""broker.test""#));
    world.deployment.stop("proxy");

    world.run("bob", "up --exit out");
    wait_for_page("-4 news.example", EXIT);
    // The name that a program claims does not change where its connection leads.
    for address in ["10.1.0.5", "198.51.100.77", "203.0.113.20"] {
        assert_fails(&format!("--resolve news.example:80:{address} news.example"));
    }
    assert_eq!(on("laptop", "dig +short rebound.test wiki.internal nat64.test AAAA").1, "");
    // The connector uses its machine's DNS servers, which may know internal names.
    assert_eq!(on("laptop", "dig +short txt.test TXT").1, "");
    for name in ["rebound.test", "missing.test"] {
        works("laptop", &format!("dig {name}"), "status: NOERROR");
    }
    let position = || {
        let position = world.deployment.get("cluster")["position"].take();
        position.as_str().and_then(|it| it.rsplit('-').next()?.parse::<usize>().ok()).expect("a position")
    };
    let before = position();
    let found = on("laptop", &format!("seq -f 'site-%g.example' 200 | {DIG_ALL} +short")).1;
    assert_eq!(found.matches(PUBLIC).count(), 200);
    assert!(position() < before + 20, "only a new device's reports are written");

    let mut open = within("laptop", || TcpStream::connect((PUBLIC, 80))).expect("a connection");
    open.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    open.write_all(b"GET / HTTP/1.1\r\nhost: casino.example\r\n\r\n").expect("it is open");
    assert!(open.read(&mut [0; 512]).expect("a response") > 0);
    world.deployment.apply_lines(
        "{kind: Segment, name: casino, internet: true, hosts: [casino.example], networks: [198.51.100.66], tcp: ['1-65535']}
         {kind: Policy, name: no-casino, deny: {segments: [casino]}}",
    );
    assert!(is_cut(&mut open));
    for arguments in ["casino.example", "bad.test", &format!("--resolve casino.example:80:{PUBLIC} casino.example")] {
        assert_fails(arguments);
    }
    world.client_says("why casino.example", "a policy denies it through the exit `out`");
    world.client_says("why news.example", "you may use it through the exit `out`");
    let explained = world.deployment.says("explain --user bob@test.example --exit out casino.example:443");
    assert!(explained.contains("no-casino"), "{explained}");
    world.deployment.ok(&["policy", "delete", "internet-bob"]);
    world.client_says("status", "the exit `out` is not available to you");
    assert_fails("news.example");

    let wide = "{kind: Segment, name: all, networks: [0.0.0.0/1, 128.0.0.0/1], tcp: ['443'], connector_groups: [saas]}";
    assert!(said(&world.deployment.apply(wide)).contains("use `exit: true` instead"));
}

#[test]
fn only_a_connector_whose_file_says_so_is_an_exit() {
    let Some(mut world) = World::start("exits::only_a_connector_whose_file_says_so_is_an_exit", "") else { return };
    world.deployment.ok(&["app", "create", "--exit", "--connectors", "out", "--user", "ann@test.example"]);
    world.deployment.wait_for_finding("exit_not_enabled");
    world.run("ann", "up --exit out");
    wait_for_page("wiki.internal", "wiki sees");
    ["news.example", PUBLIC].into_iter().for_each(assert_fails);
}

#[test]
fn block_lists_are_followed_and_named_and_allowed_destinations_can_be_hidden() {
    let test = "exits::block_lists_are_followed_and_named_and_allowed_destinations_can_be_hidden";
    let Some(mut world) = World::with_exit(test, "") else { return };
    let [ads, malware] = ["ads.txt", "malware.netset"].map(|name| world.deployment.path(name));
    std::fs::write(&ads, "0.0.0.0 ads.example\n").expect("a file");
    std::fs::write(&malware, "198.51.100.64/29 ; a feed\n").expect("a file");
    let lists = format!("block_lists = [{ads:?}, {malware:?}]\n");
    sh(&format!("echo '{lists}' >>{}", text(&world.deployment.path("out.toml"))));
    world.deployment.stop("out");
    world.start_connector("out");
    world.deployment.apply_lines(
        "{kind: Segment, name: internet, exit: true, hide_destinations: true, tcp: ['80', '443'], connector_groups: [out]}
         {kind: Site, name: vpc}
         {kind: Workload, name: web, site: vpc, addresses: [10.0.1.10]}
         {kind: Segment, name: all, internet: true, networks: [0.0.0.0/0], tcp: ['80']}
         {kind: Policy, name: web, allow: {action: egress, workloads: [web], segments: [all]}}",
    );
    world.run("ann", "up --exit out");
    wait_for_page("-4 private-matter.example", EXIT);
    world.client_says("status", "records blocked sites, but not the others");
    let claimed = format!("--resolve ads.example:80:{PUBLIC} ads.example");
    ["ads.example", &claimed, "cloaked.test", "198.51.100.66"].into_iter().for_each(assert_fails);
    for (host, list) in [("ads.example", "`ads`"), ("cloaked.test", "`malware`"), ("198.51.100.66", "`malware`")] {
        let denied = world.deployment.record("session.denied", |it| it["host"] == host && it["reason"] == "blocked");
        assert_eq!(denied["detail"], format!("block list {list}"));
        world.client_says(&format!("why {host}"), &format!("on the block list {list}"));
        let explained = world.deployment.says(&format!("explain --id {}", denied["denial"].as_str().expect("an ID")));
        assert!(explained.contains(list), "{explained}");
        let explained = world.deployment.says(&format!("explain --user ann@test.example --exit out {host}:80"));
        assert!(explained.contains(&format!("on the block list {list}")), "{explained}");
    }

    std::fs::write(&ads, "||tracker.example^\n").expect("a file");
    wait_for_page("-4 ads.example", EXIT);
    std::fs::write(&ads, "<html>Too many requests</html>").expect("a file");
    world.deployment.wait_for_finding("block_list_unreadable");
    assert_fails("a.tracker.example");

    sites::host("server", "vpc", &["10.0.1.10"]);
    std::fs::write(&ads, "ads.example").expect("a file");
    sites::gateway(&world.deployment, "gateway", "vpc", ("10.0.1.2", "203.0.113.22"), &lists);
    sites::start_gateway(&mut world.deployment, "gateway");
    works("server", "curl -sS news.example", "sees 203.0.113.22");
    assert!(!on("server", "curl -sS a.ads.example").0 && !on("server", "curl -sS 198.51.100.66").0);
    world.deployment.record("session.denied", |it| it["party"]["name"] == "web" && it["detail"] == "block list `ads`");

    let mut open = within("laptop", || TcpStream::connect((PUBLIC, 80))).expect("a connection");
    open.write_all(b"GET / HTTP/1.1\r\nhost: private-matter.example\r\n\r\n").expect("it is open");
    wait("the session", || world.deployment.sessions().iter().any(|it| it["host"] == "hidden.invalid"));
    let mut records = world.deployment.records(0);
    // The session outlives its broker, and the connector does not.
    world.deployment.kill_broker(0);
    world.deployment.start_broker(0);
    world.deployment.record("session.move", |it| it["host"] == "hidden.invalid");
    world.deployment.kill("out");
    assert_fails(&format!("--resolve private-matter.example:80:{PUBLIC} private-matter.example"));
    records.extend(world.deployment.records(0));
    records.retain(|it| it["party"]["name"] != "web");
    let revealing =
        records.iter().map(ToString::to_string).find(|it| it.contains("private-matter") || it.contains(PUBLIC));
    assert_eq!(revealing, None);
}

#[test]
fn the_local_network_and_a_sign_in_page_are_reached_only_by_choice() {
    let Some(mut world) =
        World::with_exit("exits::the_local_network_and_a_sign_in_page_are_reached_only_by_choice", "")
    else {
        return;
    };
    world.run("ann", "up --exit out --allow-lan");
    wait_for_page("-4 news.example", EXIT);
    assert!(curl("192.168.1.1").contains("hotel sees"));
    assert!(!on("laptop", "dig +time=1 +tries=1 @192.168.1.1 news.example").0);
    world.client_says("bypass wifi.hotel.test", "the exit works");
    world.deployment.stop("up");

    let redirects = within("hotel", || TcpListener::bind("0.0.0.0:8080")).expect("a free port");
    std::thread::spawn(move || {
        for mut stream in redirects.incoming().flatten() {
            let _ = stream
                .read(&mut [0; 512])
                .and(stream.write(b"HTTP/1.0 302 Found\r\nLocation: http://wifi.hotel.test/Login\r\n\r\n"));
        }
    });
    let captive = "table ip captive { chain pages { type nat hook prerouting priority dstnat; ip daddr != 192.168.1.1 tcp dport 80 redirect to 8080; }
        chain rest { type filter hook forward priority 0; reject; }; }";
    works("hotel", &format!("nft '{captive}'"), "");
    world.run("ann", "up --exit out");
    world.client_says("status", "the internet is blocked");
    ["wifi.hotel.test", "192.168.1.1"].into_iter().for_each(assert_fails);
    world.client_says("bypass", "http://wifi.hotel.test/Login");
    assert!(curl("wifi.hotel.test").contains("hotel sees"));
    assert_fails("news.example");
    on("hotel", "nft delete table ip captive");
    wait_for_page("-4 news.example", EXIT);
    wait("the end of the bypass", || !curl("wifi.hotel.test").contains(" sees "));

    // The brokers' pages are direct, but not another site at their address, as in TunnelCrack.
    web_server("203.0.113.1:8443", "broker");
    assert!(curl("broker.test:8443").contains(HOTEL));
    assert_fails("--resolve bank.example:80:203.0.113.1 bank.example");
}

#[test]
#[ignore = "interop"]
fn chromium_and_an_http3_client_are_seen_with_the_address_of_the_exit() {
    let [chromium, python] = ["chromium", "aioquic"].map(tool);
    let test = "exits::chromium_and_an_http3_client_are_seen_with_the_address_of_the_exit";
    let Some(mut world) = World::with_exit(test, "") else { return };
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params = rcgen::CertificateParams::new(["quic.example".to_owned()]).expect("a name");
    // aioquic requires it.
    params.use_authority_key_identifier_extension = true;
    let certificate = params.self_signed(&key).expect("a certificate");
    let pem = world.deployment.path("quic.pem");
    std::fs::write(&pem, certificate.pem() + &key.serialize_pem()).expect("a file");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/exits/http3.py");
    let mut server = std::process::Command::new(&python);
    server.args([script, "serve", PUBLIC, text(&pem)]);
    world.deployment.keep("http3", server);
    world.run("ann", "up --exit out");
    wait_for_page("-4 news.example", EXIT);

    let capture = Capture::start();
    let profile = world.deployment.path("chromium");
    let browse =
        format!("{} --headless --no-sandbox --no-proxy-server --user-data-dir={}", text(&chromium), text(&profile));
    let page = on("laptop", &format!("{browse} --dump-dom http://news.example")).1;
    assert!(page.contains(EXIT) || page.contains(EXIT_V6), "{page}");
    works("laptop", &format!("{} {script} get quic.example {}", text(&python), text(&pem)), EXIT);
    world.deployment.record("session.open", |it| it["host"] == "quic.example" && it["transport"] == "udp");
    assert!(capture.take().iter().all(|it| it.starts_with("203.0.113.1:") || it == "broker.test"));
}
