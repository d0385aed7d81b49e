//! The installer, the machine's service, and signing in on the page.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{free_ports, http_get, said, wait, wait_for};

use crate::person::Person;
use crate::system_proxy::{SETTING, settings};
use crate::wine::{HOME, client, exits, feed, ok, program, relay, unix_path};

const MSI: &str = r"C:\selvedge-client.msi";
const INSTALLED: &str = r"C:\Program Files\Selvedge\selvedge-client.exe";

/// One test, because a machine has one installation.
#[test]
fn a_user_signs_in_to_what_the_installer_has_set_up_and_its_removal_leaves_only_the_state() {
    let (mut shop, _) = crate::provider::shop(1, "");
    let mut ann = Person::start();
    shop.deployment.connector("connector", &["shop.internal"]);
    let without_cluster = exits(in_home("none", client(&["login", "--code"])), 2);
    let contexts = shop.deployment.json(&["context", "list", "--json"]);
    let pin = format!("PIN={}", contexts["contexts"][0]["pin"].as_str().unwrap());
    ok(program("msiexec.exe", &["/i", MSI, "/qn", &format!("CLUSTER={}", shop.deployment.brokers[0].web), &pin]));
    let at_logon = || {
        // Fails if the key has no value left.
        said(&feed(program("reg.exe", &["query", r"HKLM\Software\Microsoft\Windows\CurrentVersion\Run"]), b""))
    };
    assert!(at_logon().contains("page --detach --quiet"), "{}", at_logon());

    let setting = SETTING.lock();
    let (before, [proxy]) = (settings(), free_ports());
    let page = Page::start(&mut shop, "own", &["--proxy", &proxy.to_string()]);
    assert_eq!(http_get(page.address, &page.path).unwrap_or_default(), "", "no user of Windows has this process");
    page.sign_in(&mut ann);
    wait("the system's proxy setting", || settings().contains(&format!("http://{proxy}/proxy.pac")));
    let nc = in_home("own", program(INSTALLED, &["nc", "shop.internal", &shop.app.port().to_string()]));
    assert_eq!(said(&feed(nc, b"hello\n")), "HELLO\n");
    page.quit();
    assert_eq!(settings(), before);
    drop(setting);

    // The installed package again, which keeps the other settings.
    ok(program("msiexec.exe", &["/i", MSI, "/qn", "PROXY=none"]));
    ok(program("msiexec.exe", &["/i", MSI, "/qn", "SERVICE=1"]));
    assert!(ok(program("reg.exe", &["query", r"HKLM\Software\Selvedge", "/v", "Proxy"])).contains("none"));
    let page = Page::start(&mut shop, "guest", &[]);
    wait("the service", || page.ask("GET", "").contains("All users of this machine"));
    page.sign_in(&mut ann);
    // Wine has no drivers.
    wait("the reason why names do not work", || page.ask("GET", "").contains("wintun.dll is missing"));
    let status = || said(&feed(in_home("guest", program(INSTALLED, &["status"])), b""));
    ok(program("net.exe", &["stop", "SelvedgeClient"]));
    assert!(!status().contains("ann@test.example"), "{}", status());
    ok(program("net.exe", &["start", "SelvedgeClient"]));
    wait("the same login", || status().contains("ann@test.example"));
    page.quit();

    ok(program("msiexec.exe", &["/x", MSI, "/qn"]));
    assert!(!unix_path(INSTALLED).exists() && !at_logon().contains("Selvedge"));
    assert!(ok(client(&["service", "uninstall"])).contains("not installed"));
    assert!(unix_path(r"C:\ProgramData\Selvedge\client\identity.pem").exists());
    // Otherwise an administrator's `login` would find the cluster in that state.
    fs::remove_dir_all(unix_path(r"C:\ProgramData\Selvedge\client")).unwrap();
    assert_eq!(exits(in_home("none", client(&["login", "--code"])), 2), without_cluster);
}

fn in_home(name: &str, mut command: Command) -> Command {
    command.env("SELVEDGE_HOME", format!(r"{HOME}\{name}"));
    command
}

/// A running `page`.
struct Page {
    address: SocketAddr,
    path: String,
    file: std::path::PathBuf,
}

impl Page {
    fn start(shop: &mut Shop, home: &str, more: &[&str]) -> Self {
        let mut command = in_home(home, program(INSTALLED, &[&["page", "--quiet"], more].concat()));
        // Wine would open this machine's browser.
        command.env("BROWSER", "relay.exe");
        shop.deployment.keep(home, command);
        let file = unix_path(&format!(r"{HOME}\{home}\client\page.url"));
        let url = wait_for("the page", || fs::read_to_string(&file).ok());
        let (address, secret) = url.trim_start_matches("http://").split_once('/').unwrap();
        Self { address: address.parse().unwrap(), path: format!("/{secret}"), file }
    }

    fn ask(&self, method: &str, name: &str) -> String {
        let Self { address, path, .. } = self;
        let headers = format!("Host: {address}\r\nOrigin: http://{address}\r\nConnection: close");
        relay(*address, format!("{method} {path}{name} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())
    }

    fn sign_in(&self, person: &mut Person) {
        let answer = self.ask("POST", "sign-in");
        let url = answer.lines().find_map(|line| line.strip_prefix("location: ")).expect(&answer);
        person.does(&["signInAt", url, "ann"]);
        wait("the applications", || self.ask("GET", "").contains("shop.internal"));
    }

    fn quit(self) {
        assert!(self.ask("POST", "quit").contains("has quit"));
        wait("the page to end", || !self.file.exists());
    }
}
