//! `selvedge setup` and `selvedge join`, on machines without systemd.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use selvedge_e2e::machines::bridge;
use selvedge_e2e::wait;

use crate::site::{Site, application, isolated};

const PAGE: &str = include_str!("../../../docs/how-to/install.md");
const HOSTS: &str = "198.51.100.11 access.example.com\n198.51.100.12 iad-1.example.com\n198.51.100.13 sin-1.example.com\n\
                     198.51.100.21 office.example.com\n198.51.100.1 elsewhere.example.com\n";
const MACHINES: [(&str, &[(&str, &str)]); 5] = [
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

#[test]
fn the_install_page_leads_to_a_session_that_outlives_the_first_broker() {
    isolated("setup::the_install_page_leads_to_a_session_that_outlives_the_first_broker", || {
        let dir = tempfile::tempdir().expect("a directory");
        let mut site = site(dir.path());
        assert!(site.follow(PAGE) > 10);
        wait("three voters", || {
            let status = site.said("access", "selvedge cluster status --json").1;
            let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
            status["brokers"].as_array().into_iter().flatten().filter(|row| row["raft"] == "voter").count() == 3
        });
        site.lose("access", "selvedge broker");
        wait("a session without the first broker", || {
            site.said("laptop", "curl -sm 5 wiki.internal:8080").1.contains("the wiki")
        });
    });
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

        let setup = "selvedge setup access.example.com --connector 10.20.0.0/24";
        site.carry_out("access", setup);
        let (code, again) = site.said("access", setup);
        assert!(code == Some(0) && !again.contains("created") && !again.contains("enrolled"), "{again}");
        assert!(site.said("access", "selvedge setup elsewhere.example.com").1.contains("with another `host`"));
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
