//! `selvedge setup` and `selvedge join`, on machines without systemd.

mod first_run;
mod foreground;

use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use selvedge_e2e::machines::bridge;
use selvedge_e2e::{Process, tool, wait};
use serde_json::{Value, json};

use crate::page::{Step, steps};
use crate::site::{Site, application, isolated};

const PAGE: &str = include_str!("../../../docs/how-to/install.md");
const HOSTS: &str = "198.51.100.11 access.example.com\n198.51.100.12 iad-1.example.com\n198.51.100.13 sin-1.example.com\n\
                     198.51.100.21 office.example.com\n198.51.100.1 elsewhere.example.com\n";
const ANN: &str = "ann@example.com";
const INSTALL: &str = "curl -fsS https://access.example.com/download/install.sh | sudo sh";
const MACHINES: [(&str, &[(&str, &str)]); 6] = [
    ("acme", &[("internet", "198.51.100.2/24")]),
    ("access", &[("internet", "198.51.100.11/24"), ("apps", "10.20.0.3/24")]),
    ("iad-1", &[("internet", "198.51.100.12/24")]),
    ("sin-1", &[("internet", "198.51.100.13/24")]),
    ("office", &[("internet", "198.51.100.21/24"), ("apps", "10.20.0.2/24")]),
    ("laptop", &[("internet", "198.51.100.31/24")]),
];

fn site(dir: &Path) -> Site {
    bridge("internet", "198.51.100.1/24");
    bridge("apps", "10.20.0.10/24");
    application(Ipv4Addr::new(10, 20, 0, 10), "the wiki");
    let site = Site::new(dir, &MACHINES, "https://access.example.com/scim/v2");
    for (name, _) in MACHINES {
        site.machine(name).write("/etc/hosts", HOSTS);
    }
    for name in ["access", "office"] {
        site.machine(name).write("/etc/hosts", "10.20.0.10 wiki.internal\n");
    }
    site.machine("laptop").write("/etc/resolv.conf", "nameserver 127.0.0.2\n");
    site
}

/// Starts an ACME authority, which all machines trust and `setup` uses.
fn start_authority(site: &mut Site, pebble: &Path, dir: &Path) {
    let own = rcgen::generate_simple_self_signed(["198.51.100.2".to_owned()]).expect("a certificate");
    let settings = json!({ "pebble": {
        "listenAddress": "0.0.0.0:443", "managementListenAddress": "0.0.0.0:15000", "tlsPort": 443,
        "certificate": "acme.crt", "privateKey": "acme.key", "profiles": { "default": { "validityPeriod": 864_000 } },
    }});
    for (file, text) in [
        ("acme.crt", own.cert.pem()),
        ("acme.key", own.signing_key.serialize_pem()),
        ("acme.json", settings.to_string()),
    ] {
        site.machine("acme").write(file, &text);
    }
    site.leave_running(
        "acme",
        &format!("env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 {} -config acme.json >&2", pebble.display()),
    );
    let root = || site.said("acme", "curl -ks --noproxy '*' https://127.0.0.1:15000/roots/0").1;
    wait("the authority", || root().contains("CERTIFICATE"));
    let trusted = dir.join("trusted.pem").display().to_string();
    std::fs::write(&trusted, own.cert.pem() + &root()).expect("a file");
    site.env = vec![
        ("SELVEDGE_ACME_DIRECTORY", "https://198.51.100.2/dir".to_owned()),
        ("SSL_CERT_FILE", trusted.clone()),
        ("CURL_CA_BUNDLE", trusted),
        ("no_proxy", "*".to_owned()),
    ];
}

/// The laptop's browser.
struct Browser {
    playwright: PathBuf,
    chromium: PathBuf,
}

impl Browser {
    /// Accepts an invitation or signs in, and returns the last page. `how` is `passkey` or `password`.
    fn open(&self, site: &Site, how: &str, user: &str, url: &str) -> String {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/accounts.js");
        let (playwright, chromium) = (self.playwright.display(), self.chromium.display());
        site.said("laptop", &format!("{playwright} {script} {chromium} {user}.json {how} {user} '{url}'")).1
    }

    /// Runs a command that waits for a sign-in, and signs in.
    fn sign_in(&self, site: &Site, line: &str, how: &str, user: &str) {
        let mut child = Process::spawn(site.shell("laptop", line).stdout(Stdio::null()).stderr(Stdio::piped()));
        let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines().map_while(Result::ok);
        let url = lines.find(|line| line.contains("/login?request=")).expect("a link");
        let page = self.open(site, how, user, url.trim());
        assert!(page.contains("You are signed in"), "{page}");
        assert!(child.wait().expect("it ends").success(), "{:?}", lines.collect::<Vec<_>>());
    }
}

fn account(site: &Site, user: &str) -> Value {
    let said = site.said("access", &format!("selvedge user list --name {user} --json")).1;
    serde_json::from_str::<Value>(&said).expect("JSON")["users"][0]["account"].take()
}

#[test]
#[ignore = "interop"]
fn the_install_page_leads_to_a_session_that_outlives_the_first_broker() {
    const NAME: &str = "setup::the_install_page_leads_to_a_session_that_outlives_the_first_broker";
    isolated(NAME, || {
        let [pebble, playwright, chromium] = ["pebble", "playwright-core", "chromium"].map(tool);
        let (dir, browser) = (tempfile::tempdir().expect("a directory"), Browser { playwright, chromium });
        let mut site = site(dir.path());
        start_authority(&mut site, &pebble, dir.path());
        follow_the_page(&mut site, &browser);
        wait("three voters", || {
            let status = site.said("access", "selvedge cluster status --json").1;
            let status: Value = serde_json::from_str(&status).unwrap_or_default();
            status["brokers"].as_array().into_iter().flatten().filter(|row| row["raft"] == "voter").count() == 3
        });
        for broker in [12, 13] {
            let line = format!(
                "curl -fs --resolve access.example.com:443:198.51.100.{broker} https://access.example.com/download"
            );
            wait("a new broker to get the key to the certificate", || site.said("laptop", &line).0 == Some(0));
        }
        guesses_add_up_across_brokers(&mut site, &browser);

        let certificate =
            || site.said("laptop", "curl -so /dev/null -w '%{certs}' https://access.example.com/download").1;
        let first = certificate();
        site.said("access", "selvedge cluster secret-keys --rotate");
        wait("another certificate", || {
            Some(certificate()).is_some_and(|now| now.contains("CERTIFICATE") && now != first)
        });

        site.lose("access", "selvedge broker");
        wait("a session without the first broker", || {
            site.said("laptop", "curl -sm 5 wiki.internal:8080").1.contains("the wiki")
        });
        site.said("laptop", "sed -i 's/.* access/198.51.100.12 access/' /etc/hosts");
        wait("a leader", || {
            site.said("laptop", "curl -s https://access.example.com/login/invitation").1.contains("was used")
        });
        browser.sign_in(&site, "selvedge join access.example.com", "passkey", ANN);
    });
}

fn follow_the_page(site: &mut Site, browser: &Browser) {
    for step in steps(PAGE) {
        let Step::Command { machine, line } = step else { panic!("the page has a file to edit") };
        // `make test-packages` installs packages.
        if line == INSTALL || line.contains("selvedge_") {
            continue;
        }
        let line = line.replace(&format!("{INSTALL} && "), "").replace("sudo ", "");
        if line == "selvedge join access.example.com" {
            browser.sign_in(site, &line, "passkey", ANN);
            site.leave_running("laptop", "selvedge client up --state /var/lib/selvedge-client");
            continue;
        }
        site.carry_out(&machine, &line);
        let (user, page) = match line.split(' ').nth(1) {
            Some("setup") => ("owner", "https://access.example.com/console/start "),
            Some("user") => (ANN, "sudo selvedge join access.example.com\n"),
            _ => continue,
        };
        wait("a trusted certificate", || {
            site.said("laptop", "curl -fs https://access.example.com/download").0 == Some(0)
        });
        let shown = browser.open(site, "passkey", user, &site.link);
        assert!(shown.contains(page), "{shown}");
        assert!(site.said("laptop", &format!("curl -s {}", site.link)).1.contains("was used"));
    }
}

fn guesses_add_up_across_brokers(site: &mut Site, browser: &Browser) {
    site.carry_out("access", "selvedge user create bob --owner");
    assert!(browser.open(site, "password", "bob", &site.link).contains("/console "));
    let page = site.said("laptop", "curl -sL https://access.example.com/console/sign-in/organisation").1;
    let state = page.split("name=\"state\" value=\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a form");
    let guess = |user: &str, broker: u8| {
        let to = format!("--resolve access.example.com:443:198.51.100.{broker} https://access.example.com/login/local");
        let (code, said) =
            site.said("laptop", &format!("curl -sS -d 'state={state}&user={user}&password=x&code=1' {to}"));
        assert!(code == Some(0) && said.contains("or code is wrong"), "{said}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| guess("nobody", 11));
        for broker in [11, 12, 13, 11, 12, 13, 11, 12] {
            scope.spawn(move || guess("bob", broker));
        }
    });
    assert_eq!(account(site, "bob"), "locked");
    site.carry_out("access", "selvedge user unlock bob");
    browser.sign_in(site, "selvedge login https://access.example.com", "password", "bob");
    // Only owners may.
    site.carry_out("laptop", "selvedge token list");
    site.carry_out("access", "selvedge user groups bob --add sales");
    site.carry_out("access", "selvedge user delete bob");
    assert_eq!(site.said("laptop", "selvedge token list").0, Some(2));
}

#[test]
fn mistakes_are_named_and_leave_nothing_behind() {
    isolated("setup::mistakes_are_named_and_leave_nothing_behind", || {
        let dir = tempfile::tempdir().expect("a directory");
        let mut site = site(dir.path());
        let refused = |site: &Site, machine: &str, line: &str, why: &str| {
            let (code, said) = site.said(machine, &format!("selvedge {line}"));
            assert!(code == Some(2) && said.contains(why), "{line}: {said}");
            let left = site.said(machine, "find /etc /var/lib -name 'selvedge*'").1;
            assert_eq!(left, "", "{line}");
        };
        let _other_server = TcpListener::bind("198.51.100.1:443").expect("the address exists in this namespace");
        refused(&site, "access", "setup elsewhere.example.com", "does not arrive at this machine");
        refused(&site, "access", "setup 198.51.100.11", "needs a DNS name");
        refused(&site, "access", "setup nowhere.example.com", "does not resolve");
        refused(&site, "access", "setup https://access.example.com", "give only a name");
        refused(&site, "access", "setup access.example.com --connector everything", "everything");
        refused(&site, "access", "setup access.example.com --trust-domain 'a b'", "trust domain");
        refused(&site, "access", "setup access.example.com --certificate no.pem --key no.key", "no.pem");

        refused(&site, "access", "setup access.example.com --owner a/b", "--owner");
        let [own, other] = ["access", "other"]
            .map(|name| rcgen::generate_simple_self_signed([format!("{name}.example.com")]).expect("a certificate"));
        site.machine("access").write("other.crt", &other.cert.pem());
        site.machine("access").write("other.key", &other.signing_key.serialize_pem());
        site.machine("access").write("own.crt", &own.cert.pem());
        refused(
            &site,
            "access",
            "setup access.example.com --certificate other.crt --key other.key",
            "is not for `access",
        );
        refused(&site, "access", "setup access.example.com --certificate own.crt --key other.key", "with `--key`");

        let setup = "selvedge setup access.example.com --connector 10.20.0.0/24 --acme https://127.0.0.1:1/dir";
        site.carry_out("access", setup);
        wait("a finding", || site.said("access", "selvedge health").1.contains("cannot obtain a certificate"));
        assert!(
            site.said("laptop", "curl -ks --noproxy '*' https://access.example.com/download").1.contains(" --pin ")
        );
        site.carry_out("access", "selvedge user create late --life 1s");
        wait("the end of an invitation", || {
            site.said("laptop", &format!("curl -ks --noproxy '*' {}", site.link)).1.contains("has expired")
        });
        refused(&site, "laptop", "join access.example.com", "--pin");
        let (code, again) = site.said("access", setup);
        assert!(code == Some(0) && !again.contains("created") && !again.contains("enrolled"), "{again}");
        assert!(
            site.said("access", "selvedge setup elsewhere.example.com").1.contains("with another `login.public_url`")
        );
        assert!(site.said("access", "selvedge setup access.example.com --no-acme").1.contains("with another `acme`"));
        wait("the connector", || site.said("access", "selvedge connector list --json").1.contains("\"up\": true"));
        assert!(!site.said("access", "cat ../program.log").1.contains("svt_"));

        site.carry_out("access", "selvedge key create --kind connector --target default");
        let token = site.token.clone();
        let join = |token: &str| format!("join {token} --allow 10.20.0.0/24");
        refused(&site, "iad-1", &format!("join {token}"), "needs `--allow`");
        refused(&site, "iad-1", &format!("{} --host a.example", join(&token)), "does not apply");
        refused(&site, "iad-1", &format!("join {token} --allow NETWORK"), "NETWORK");
        refused(&site, "iad-1", &join(&token[..token.len() - 3]), "copy all of it");
        refused(&site, "iad-1", &join(&token.replace(":443", ":444")), "cannot reach");
        let own = "state = '/var/lib/selvedge-connector'\nallow = ['10.20.0.0/24']\nhealth = '0.0.0.0:443'\n";
        site.machine("office").write("/etc/selvedge/connector.toml", own);
        let second_address = token.replace('@', "@access.example.com:444,");
        site.carry_out("office", &format!("selvedge {}", join(&second_address)));
        assert_eq!(site.said("office", &format!("selvedge {}", join(&token))).0, Some(0));
        refused(&site, "iad-1", &join(&token), "the cluster refused");
        wait("the port of the file that was there", || {
            site.said("office", "curl -sf 127.0.0.1:443/livez").0 == Some(0)
        });
        assert!(site.said("office", "selvedge setup office.example.com").1.contains("port 443 is taken"));
        assert_eq!(site.said("office", "ls /etc/selvedge").1, "connector.toml\n");

        site.carry_out("access", "selvedge key create --kind broker");
        let token = site.token.clone();
        refused(&site, "sin-1", &format!("join {token} --host iad-1.example.com"), "does not arrive at this machine");
        site.carry_out("iad-1", "selvedge join TOKEN --host iad-1.example.com");
        refused(&site, "sin-1", &format!("join {token} --host sin-1.example.com"), "the cluster refused");
    });
}
