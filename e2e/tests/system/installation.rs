//! Follows `docs/how-to/run-a-cluster.md`: six machines, the binary, and the commands and files on the page.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use selvedge_e2e::machines::bridge;
use selvedge_e2e::wait;

use crate::site::{Site, application, isolated};

const NAME: &str = "installation::the_how_to_page_sets_up_a_cluster_on_six_machines";
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/how-to/run-a-cluster.md");

/// Each machine on the page, with its networks and its address in each.
const MACHINES: [(&str, &[(&str, &str)]); 6] = [
    ("fra-1", &[("internet", "198.51.100.11/24")]),
    ("iad-1", &[("internet", "198.51.100.12/24")]),
    ("sin-1", &[("internet", "198.51.100.13/24")]),
    ("fra-c1", &[("internet", "198.51.100.21/24"), ("apps-fra", "10.20.0.2/24")]),
    ("iad-c1", &[("internet", "198.51.100.22/24"), ("apps-iad", "10.30.0.2/24")]),
    ("laptop", &[("internet", "198.51.100.31/24")]),
];
/// Where the directory sends its requests.
const SCIM: &str = "https://iad-1.brokers.example.com/scim/v2";

#[test]
fn the_how_to_page_sets_up_a_cluster_on_six_machines() {
    isolated(NAME, walk);
}

fn walk() {
    let dir = tempfile::tempdir().expect("a directory");
    bridge("internet", "198.51.100.1/24");
    bridge("apps-fra", "10.20.0.10/24");
    bridge("apps-iad", "10.30.0.10/24");
    application(Ipv4Addr::new(10, 20, 0, 10), "the crm");
    application(Ipv4Addr::new(10, 30, 0, 10), "the wiki");
    let mut site = Site::new(dir.path(), &MACHINES, SCIM);
    let commands = site.follow(&std::fs::read_to_string(PAGE).expect("the page"));
    assert!(commands > 20, "found only {commands} commands on the page");

    // Ports 443 and, on loopback, 9443.
    let sockets = site.said("fra-1", "cat /proc/net/tcp").1;
    let sockets = sockets.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let listening: BTreeSet<_> = sockets.filter(|fields| fields[3] == "0A").map(|fields| fields[1]).collect();
    assert_eq!(listening, ["00000000:01BB", "0100007F:24E3"].into());
    // By its name, the port is a web server. To anyone else it says nothing.
    let fetch = |host: &str| site.said("laptop", &format!("curl -ksS --noproxy '*' https://{host}/scim/v2/Users"));
    assert!(fetch("fra-1.brokers.example.com").1.contains("401"), "{:?}", fetch("fra-1.brokers.example.com"));
    assert_eq!(fetch("198.51.100.11").0, Some(35), "{:?}", fetch("198.51.100.11"));

    // Without a session, the application is unreachable.
    let straight = site.machine("laptop").shell("ip route get 10.20.0.10").output().expect("a shell");
    assert!(!straight.status.success());
    let unknown = site.said("laptop", "printf 'x' | selvedge client nc payroll.corp.internal 8080");
    assert_eq!(unknown.0, Some(1), "{}", unknown.1);

    // One machine is lost without any warning to the others.
    site.lose("fra-1", "selvedge broker");
    wait("a session without fra-1", || {
        site.said("laptop", "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | selvedge client nc crm.corp.internal 8080")
            .1
            .contains("the crm")
    });
    wait("the other two brokers to elect a leader", || {
        let (code, said) = site.said("fra-1", "selvedge cluster status");
        code == Some(0) && (said.contains("leader iad-1") || said.contains("leader sin-1"))
    });
}
