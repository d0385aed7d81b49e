//! `selvedge-client.exe` under Wine, against real brokers.

#[path = "../system/person.rs"]
mod person;
#[path = "../system/provider.rs"]
#[expect(dead_code, reason = "shared with the tests for Linux, which use more of it")]
mod provider;
mod rollout;
mod system_proxy;
mod wine;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;

use selvedge_e2e::shop::{Shop, exchange, is_cut, session};
use selvedge_e2e::{DEADLINE, Signal, free_ports, http_get, said, wait, wait_for};

use wine::{HOME, Laptop, client, exits, feed, ok, program, relay, setting, unix_path};

#[test]
fn the_state_is_in_the_users_profile_and_must_stay_private() {
    let shop = Shop::open(1);
    let (web, code) =
        (shop.deployment.brokers[0].web.to_string(), shop.deployment.secret("device", "ann@test.example"));
    let enrolled = feed(client(&["enrol", "--web", &web, "--code", "-"]), format!("{code}\r\n").as_bytes());
    assert!(said(&enrolled).contains(r"Zoë Öz\AppData\Local\Selvedge\client"), "{}", said(&enrolled));
    let nc = || feed(client(&["nc", "shop.internal", &shop.app.port().to_string()]), b"hello\n");
    wait("a session", || nc().stdout == b"HELLO\n");

    // Wine keeps access lists as modes. It would give others access to a file that has no list of its own.
    let state = unix_path(&format!(r"{HOME}\AppData\Local\Selvedge\client"));
    for path in [state.join("identity.pem"), state.join("state.json"), state.clone()] {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o007, 0, "{}", path.display());
    }
    fs::set_permissions(&state, fs::Permissions::from_mode(0o755)).unwrap();
    assert!(said(&nc()).contains("is accessible to other users (account S-1-1-0)"), "{}", said(&nc()));
}

#[test]
fn commands_share_a_running_client_and_take_over_after_it_was_killed() {
    let mut shop = Shop::open(1);
    let laptop = Laptop::enrol(&shop.deployment, "shared");
    laptop.listener(&mut shop);
    // The listener has the lock, so these work only through its pipe.
    assert_eq!(said(&laptop.nc("shop.internal", shop.app.port())), "HELLO\n");
    assert_eq!(laptop.nc("other.internal", 80).status.code(), Some(1));
    assert!(ok(laptop.command(&["status"])).contains("ann@test.example"));

    shop.deployment.kill("listener");
    assert_eq!(said(&laptop.nc("shop.internal", shop.app.port())), "HELLO\n");
    assert!(exits(laptop.command(&["up"]), 2).contains("wintun.dll` is missing"));
}

#[test]
fn windows_refuses_the_clusters_own_certificate_without_a_fingerprint() {
    let shop = Shop::prepare(1);
    let web = shop.deployment.brokers[0].web.to_string();
    let mut login = client(&["login", &web, "--code", "--state", &format!(r"{HOME}\untrusted")]);
    login.env_remove("SSL_CERT_FILE").env_remove("SSL_CERT_DIR");
    let refusal = exits(login, 2);
    assert!(refusal.contains("does not trust the certificate"), "{refusal}");
}

#[test]
fn ctrl_c_ends_a_client_in_order() {
    let mut shop = Shop::open(1);
    let laptop = Laptop::enrol(&shop.deployment, "interrupted");
    laptop.listener(&mut shop);
    let pipe = unix_path(&laptop.state).join("client.pipe");
    assert!(pipe.exists());
    shop.deployment.signal("listener", Signal::INT);
    wait("the client to remove its file", || !pipe.exists());
}

#[test]
fn the_proxy_serves_only_programs_of_its_user_and_knows_their_names() {
    let mut shop = Shop::open(1);
    let laptop = Laptop::enrol(&shop.deployment, "proxy");
    let [address] = free_ports();
    shop.deployment.keep("proxy", laptop.command(&["proxy", "--listen", &address.to_string()]));
    let socks =
        [b"\x05\x01\x00\x05\x01\x00\x03\x0dshop.internal", &shop.app.port().to_be_bytes()[..], b"hello\n"].concat();
    wait("a session through SOCKS5", || relay(address, &socks).ends_with("HELLO\n"));
    let pac =
        relay(address, format!("GET /proxy.pac HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes());
    assert!(pac.contains(r#"["internal"]"#), "{pac}");

    // No user of Windows has this process.
    assert_eq!(http_get(address, "/proxy.pac").unwrap_or_default(), "");

    shop.deployment.apply_lines("{kind: Policy, name: no, deny: {when: {platform: [windows], program: [ssh]}}}");
    assert!(relay(address, &socks).ends_with("HELLO\n"));
    shop.deployment.apply_lines("{kind: Policy, name: no, deny: {when: {platform: [windows], program: [relay]}}}");
    wait("a refusal", || relay(address, &socks).starts_with("\x05\x00\x05\x04"));
}

#[test]
fn a_session_survives_its_broker_but_not_the_revocation_of_its_device() {
    let mut shop = Shop::for_failover();
    let laptop = Laptop::enrol(&shop.deployment, "survivor");
    let address = laptop.listener(&mut shop);
    let mut live = session(address);
    let carrier = wait_for("one session", || {
        let listed = shop.deployment.json(&["session", "list", "--json"]);
        let [only] = listed["sessions"].as_array()?.as_slice() else { return None };
        let endpoint = only["endpoint"].as_str()?;
        shop.deployment.brokers.iter().position(|broker| endpoint.ends_with(&broker.web.to_string()))
    });
    shop.deployment.kill_broker(carrier);
    talk(&mut live);
    shop.deployment.start_broker(carrier);

    shop.deployment.ok(&["revoke", "device", "survivor", "--wait", "enforced"]);
    assert!(is_cut(&mut live));
    assert!(exchange(address).is_err());
}

#[test]
fn a_connector_on_windows_carries_tcp_and_udp() {
    let mut shop = Shop::prepare(1);
    let config = enrol_connector(&shop, &format!(r"{HOME}\connector"));
    assert!(ok(client(&["connector", "check", "--config", &config])).contains("valid"));
    shop.deployment.keep("connector", client(&["connector", "run", "--config", &config]));
    let ann = shop.deployment.client("ann", "ann@test.example");
    let mut live = session(shop.listener(&ann));
    talk(&mut live);

    let (application, caller) = (UdpSocket::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let port = application.local_addr().unwrap().port();
    shop.set_segment(&format!("udp: ['{port}']"));
    let [address] = free_ports();
    let args = ["connect", &format!("shop.internal:{port}"), "--udp", "--listen", &address.to_string()];
    shop.deployment.keep("udp", Laptop::enrol(&shop.deployment, "udp").command(&args));
    application.set_nonblocking(true).unwrap();
    caller.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut packet = [0; 4];
    let (_, from) = wait_for("a packet", || {
        caller.send_to(b"ping", address).unwrap();
        application.recv_from(&mut packet).ok()
    });
    application.send_to(&packet.to_ascii_uppercase(), from).unwrap();
    caller.recv(&mut packet).unwrap();
    assert_eq!(&packet, b"PING");

    shop.deployment.signal("connector", Signal::INT);
    assert!(is_cut(&mut live));
}

#[test]
fn a_connector_runs_as_a_service_until_that_is_removed() {
    let mut shop = Shop::prepare(1);
    let (installed, state) = (r"C:\Program Files\connector.exe", r"C:\ProgramData\Selvedge\connector");
    fs::copy(setting("SELVEDGE_WINDOWS_BIN"), unix_path(installed)).unwrap();
    let install = |config: &str| program(installed, &["connector", "install", "--config", config]);
    let of_user = enrol_connector(&shop, &format!(r"{HOME}\misplaced"));
    assert!(exits(install(&of_user), 2).contains("has to be a directory in"));
    let config = enrol_connector(&shop, state);
    assert!(exits(client(&["connector", "install", "--config", &config]), 2).contains("program has to be in"));
    ok(install(&config));
    assert!(exits(install(&config), 2).contains("installed already"));
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);

    ok(client(&["connector", "uninstall"]));
    let log = fs::read_to_string(unix_path(&format!(r"{state}\connector.log"))).unwrap();
    assert!(log.contains("draining") && log.contains("connector stopped"), "{log}");
    assert!(exchange(address).is_err());
    assert!(exits(client(&["connector", "uninstall"]), 2).contains("not installed"));
}

#[test]
fn name_resolution_rules_of_a_killed_client_are_removed_and_those_of_others_stay() {
    let _setting = system_proxy::SETTING.lock();
    let table = r"HKLM\SYSTEM\CurrentControlSet\Services\Dnscache\Parameters\DnsPolicyConfig";
    for rule in ["selvedge.0", "OtherVpn"] {
        ok(program(
            "reg.exe",
            &["add", &format!(r"{table}\{rule}"), "/v", "GenericDNSServers", "/d", "127.0.0.1", "/f"],
        ));
    }
    ok(client(&["restore"]));
    let rules = ok(program("reg.exe", &["query", table]));
    assert!(rules.contains("OtherVpn") && !rules.contains("selvedge."), "{rules}");
}

#[test]
fn the_self_test_passes_the_steps_that_need_no_driver() {
    let _setting = system_proxy::SETTING.lock();
    let before = system_proxy::settings();
    let shown = exits(client(&["selftest", "--all"]), 1);
    let passed = shown.lines().filter_map(|line| line.strip_prefix("ok")?.split_whitespace().next());
    // Whether Wine finds a network depends on this machine.
    let passed: Vec<_> = passed.filter(|step| *step != "network").collect();
    assert_eq!(passed, ["state", "socket", "caller", "posture", "proxy"], "{shown}");
    assert!(shown.contains("wintun.dll` is missing"), "{shown}");
    assert_eq!(system_proxy::settings(), before);
}

#[test]
fn posture_comes_from_the_registry_and_what_wine_cannot_tell_is_unknown() {
    let mut shop = Shop::open(1);
    let limit = |seconds| {
        let key = r"HKLM\SOFTWARE\Microsoft\Windows\CurrentVersion\Policies\System";
        ok(program("reg.exe", &["add", key, "/v", "InactivityTimeoutSecs", "/t", "REG_DWORD", "/d", seconds, "/f"]));
    };
    limit("900");
    shop.deployment.apply_lines(
        r#"{kind: Posture, name: locks, facts: {os: windows, os_version: ">=10.0.10000", screen_lock: true}}
        {kind: Policy, name: locks, cedar: 'forbid(principal, action, resource) unless { context.posture.contains("locks") };'}"#,
    );
    let mut live = session(Laptop::enrol(&shop.deployment, "posture").listener(&mut shop));
    let known = shop.deployment.ok(&["device", "posture", "posture"]);
    assert!(
        known.contains("os: windows") && !known.contains("disk_encrypted") && !known.contains("firewall"),
        "{known}"
    );
    limit("0");
    live.set_read_timeout(Some(DEADLINE)).unwrap();
    assert!(is_cut(&mut live));
}

/// Enrols a connector, and returns the path of its configuration.
fn enrol_connector(shop: &Shop, state: &str) -> String {
    let (web, secret) = (shop.deployment.brokers[0].web.to_string(), shop.deployment.secret("connector", "here"));
    let name = state.rsplit('\\').next().unwrap();
    let config = format!(r"{HOME}\{name}-{}.toml", shop.app.port());
    ok(client(&["connector", "enrol", "--web", &web, "--secret", &secret, "--name", name, "--state", state]));
    let text = format!("state = '{state}'\r\nallow = ['127.0.0.1']\r\n[hosts]\r\n'shop.internal' = '127.0.0.1'\r\n");
    fs::write(unix_path(&config), text).unwrap();
    config
}

fn talk(stream: &mut TcpStream) {
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(b"still\n").unwrap();
    let mut answer = [0; 6];
    stream.read_exact(&mut answer).expect("the session continues");
    assert_eq!(&answer, b"STILL\n");
}
