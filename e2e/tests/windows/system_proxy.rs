//! `proxy --system`, and the proxy for the client's own connections.

use std::fs;
use std::sync::Mutex;

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{Signal, free_ports, wait};

use crate::wine::{HOME, Laptop, client, exits, ok, program, unix_path};

const KEY: &str = r"HKCU\Software\Microsoft\Windows\CurrentVersion\Internet Settings";
/// Held by a test that needs the user's one setting.
pub static SETTING: Mutex<()> = Mutex::new(());

#[test]
fn the_setting_is_restored_however_the_proxy_ends_and_that_of_others_stays() {
    let _setting = SETTING.lock();
    let mut shop = Shop::prepare(1);
    let laptop = Laptop::enrol(&shop.deployment, "system");
    let [address] = free_ports();
    let ours = format!("http://{address}/proxy.pac");
    let proxy = || laptop.command(&["proxy", "--system", "--listen", &address.to_string()]);
    let journal = unix_path(&format!(r"{HOME}\AppData\Local\Selvedge\system-proxy.json"));
    let start = |shop: &mut Shop| {
        shop.deployment.keep("proxy", proxy());
        wait("the setting", || settings().contains(&ours));
    };
    let end = |shop: &mut Shop, signal| {
        shop.deployment.signal("proxy", signal);
        wait("the journal to be removed", || !journal.exists());
        shop.deployment.kill("proxy");
    };

    let without_value = settings();
    start(&mut shop);
    assert!(exits(client(&["restore"]), 2).contains("is running"));
    let left_by_power_loss = fs::read(&journal).unwrap();
    let text = String::from_utf8_lossy(&left_by_power_loss);
    let whole_url = text.split('"').find(|part| part.starts_with(&ours)).unwrap().to_owned();
    end(&mut shop, Signal::INT);
    assert_eq!(settings(), without_value);

    set_url("");
    let with_empty_value = settings();
    assert_ne!(with_empty_value, without_value);
    start(&mut shop);
    end(&mut shop, Signal::KILL);
    assert_eq!(settings(), with_empty_value);

    start(&mut shop);
    set_url("http://127.0.0.1:9/other.pac");
    end(&mut shop, Signal::KILL);
    assert!(exits(proxy(), 2).contains("already has a proxy"));
    assert!(settings().contains("other.pac"));

    set_url(&whole_url);
    fs::write(&journal, left_by_power_loss).unwrap();
    ok(client(&["restore"]));
    assert_eq!(settings(), without_value);

    set_url(&whole_url);
    ok(client(&["restore"]));
    assert_eq!(settings(), without_value, "without a journal");
}

#[test]
fn the_client_falls_back_to_the_managed_proxy_or_else_that_of_the_system() {
    const POLICY: &str = r"HKLM\Software\Policies\Selvedge";
    let _setting = SETTING.lock();
    let [broker, of_system, managed] = free_ports();
    // This spelling of a loopback address is not exempt from proxies.
    let cluster = format!("[::ffff:{}]:{}", broker.ip(), broker.port());
    let failure_with = |setting: &str| {
        ok(program("reg.exe", &["add", POLICY, "/v", "Proxy", "/d", setting, "/f"]));
        exits(client(&["login", &cluster, "--code", "--state", &format!(r"{HOME}\proxied")]), 2)
    };
    // Version, counter, flags for a proxy server, its address after the length, no exceptions and no PAC file.
    let server = of_system.to_string();
    let header = [0x46, 0, 3, server.len() as u32].map(u32::to_le_bytes).concat();
    let value: String =
        header.iter().chain(server.as_bytes()).chain(&[0; 8]).map(|byte| format!("{byte:02x}")).collect();
    let key = format!(r"{KEY}\Connections");
    ok(program("reg.exe", &["add", &key, "/v", "DefaultConnectionSettings", "/t", "REG_BINARY", "/d", &value, "/f"]));

    assert!(failure_with("system").contains(&format!("through proxy {of_system}")));
    assert!(failure_with(&format!("http://{managed}")).contains(&format!("through proxy {managed}")));
    assert!(!failure_with("none").contains("through proxy"));
    for key in [POLICY, &key] {
        ok(program("reg.exe", &["delete", key, "/f"]));
    }
}

pub fn settings() -> String {
    ok(program("reg.exe", &["query", KEY]))
}

fn set_url(url: &str) {
    ok(program("reg.exe", &["add", KEY, "/v", "AutoConfigURL", "/d", url, "/f"]));
}
