//! Canonical and reverse names through `client up`, `client run` and a gateway.

use std::path::Path;
use std::process::Command;

use selvedge_e2e::network::{is_inside, provide, sh};
use selvedge_e2e::sites::{self, inside, on, within};
use selvedge_e2e::{Deployment, Signal, binary, said, text, tool, wait};

use crate::gateway::web_server;

const FILES: &str = "
{kind: Region, name: here, latitude: 50.1, longitude: 8.7}
{kind: ConnectorGroup, name: dc, region: here}
{kind: Zone, name: ad.internal}
{kind: Site, name: branch, resolvers: [10.0.1.53]}
{kind: Workload, name: server, site: branch, addresses: [10.0.1.10]}
{kind: Segment, name: ad, hosts: [ad.internal, '*.ad.internal'], tcp: ['88', '389'], udp: ['88'], connector_groups: [dc], health_checks: never}
{kind: Segment, name: web, hosts: [www.ad.internal, unused.ad.internal], tcp: ['80'], connector_groups: [dc], health_checks: never}
{kind: Segment, name: lan, networks: [10.1.0.0/24, 'fd00:1::/64'], tcp: ['389'], connector_groups: [dc]}
{kind: Segment, name: secret, hosts: [secret.ad.internal, hidden.ad.internal], tcp: ['389'], connector_groups: [dc], health_checks: never}
{kind: Policy, name: ann, allow: {users: [ann@test.example], segments: [ad, web, lan]}}
{kind: Policy, name: server, allow: {workloads: [server], segments: [ad, web, lan]}}";

const RECORDS: &str = "
--host-record=dc1.ad.internal,ad.internal,10.1.0.5 --host-record=six.ad.internal,also-six.ad.internal,fd00:1::5
--host-record=secret.ad.internal,10.1.0.6 --host-record=far.ad.internal,10.2.0.5
--host-record=down.ad.internal,both.ad.internal,10.1.0.7 --host-record=up.ad.internal,both.ad.internal,10.1.0.8
--cname=directory.ad.internal,dc1.ad.internal --cname=hidden.ad.internal,directory.ad.internal
--cname=www.ad.internal,hidden.ad.internal --cname=front.ad.internal,secret.ad.internal";

/// `server` is behind the gateway, and `run` is a guest of the laptop's `client up`.
const PLACES: [&str; 3] = ["laptop", "run", "server"];

struct Office {
    deployment: Deployment,
}

impl Office {
    /// Returns none outside the namespaces. The machine `dc` has the connector, and still needs a DNS server.
    fn start(test: &str) -> Option<Self> {
        let [nft, dig] = ["nft", "dig"].map(tool);
        is_inside(test).then_some(())?;
        provide("nft", text(&nft));
        provide("dig", text(&dig));
        let mut deployment = Deployment::start(binary(), 1);
        deployment.ok(&["user", "add", "ann@test.example"]);
        deployment.apply_lines(FILES);
        sites::internet(&deployment);
        sites::machine("dc", "10.1.0.5", &[("wan", "203.0.113.30"), ("office", "10.1.0.5")], "203.0.113.1");
        sites::enrol(&deployment, "connector", "c1", "dc", "allow = ['10.1.0.5', '10.1.0.8']");
        deployment.keep("c1", sites::command(&deployment, "connector", "c1", "dc"));
        sites::host("server", "branch", &["10.0.1.10", "10.0.1.53"]);
        sites::gateway(&deployment, "gw", "branch", ("10.0.1.2", "203.0.113.2"), "");
        sites::start_gateway(&mut deployment, "gw");
        sites::machine("laptop", "203.0.113.1", &[("wan", "203.0.113.10")], "203.0.113.1");
        sh("cp /etc/netns/laptop/resolv.conf /etc/resolv.conf; rm /etc/netns/laptop/resolv.conf");
        deployment.client("ann", "ann@test.example");
        let mut office = Self { deployment };
        let up = office.client("up");
        office.deployment.keep("up", up);
        Some(office)
    }

    fn client(&self, command: &str) -> Command {
        let state = self.deployment.path("ann");
        let via = format!("b1=203.0.113.1:{}", self.deployment.brokers[0].edge.port());
        inside("laptop", &self.deployment.command(&["client", command, "--state", text(&state), "--via", &via]))
    }

    fn output(&self, place: &str, script: &str) -> String {
        match place {
            "run" => said(&self.client("run").args(["--", "bash", "-ec", script]).output().expect("a client")),
            machine => on(machine, script).1,
        }
    }

    /// Retries, because on a busy machine the first response may come without the private network's names.
    fn expect(&self, place: &str, script: &str, expected: &str) {
        let mut previous = String::new();
        wait(&format!("`{expected}` from `{script}` ({place})"), || {
            let output = self.output(place, script);
            if output != previous {
                println!("{place}: {script}: {output}");
            }
            previous = output;
            previous.starts_with(expected)
        });
    }
}

#[test]
fn names_are_those_of_the_office_unless_they_are_denied() {
    const NAME: &str = "canonical_names::names_are_those_of_the_office_unless_they_are_denied";
    let mut dnsmasq = Command::new(tool("dnsmasq"));
    let Some(mut office) = Office::start(NAME) else { return };
    sh("for address in 10.1.0.7 10.1.0.8; do ip -n dc address add $address dev lo; done");
    dnsmasq.args(["-k", "-C", "/dev/null", "-R", "-h", "-x", "", "--local=/#/", "-u", "root"]);
    office.deployment.keep("dns", inside("dc", dnsmasq.args(RECORDS.split_whitespace())));
    within("dc", || {
        web_server("0.0.0.0:80", "web");
        web_server("0.0.0.0:389", "ldap");
    });
    let reverse = |query: &str| format!("dig +short -x $(dig +short {query} | tail -1)");
    for place in PLACES {
        for (script, expected) in [
            ("dig +short -x 10.1.0.5", "dc1.ad.internal.\n"),
            ("dig +short -x fd00:1::5", "six.ad.internal.\n"),
            ("dig +short www.ad.internal", "directory.ad.internal.\ndc1.ad.internal.\n1"),
            ("dig +short CNAME directory.ad.internal", "dc1.ad.internal.\n"),
            ("getent ahosts www.ad.internal | awk '{print $3}'", "dc1.ad.internal\n"),
            (reverse("ad.internal").as_str(), "dc1.ad.internal.\n"),
            (reverse("also-six.ad.internal").as_str(), "six.ad.internal.\n"),
            // An alias keeps its own ports, and so does its target.
            ("curl -sS --noproxy '*' www.ad.internal", "web sees"),
            ("curl -sS --noproxy '*' dc1.ad.internal:389", "ldap sees"),
        ] {
            office.expect(place, script, expected);
        }
        let denied = format!(
            "{}; dig +short front.ad.internal -x 10.1.0.6 -x 10.2.0.5
             curl -s -m 10 --noproxy '*' www.ad.internal:389 dc1.ad.internal:80",
            reverse("front.ad.internal")
        );
        let output = office.output(place, &denied);
        assert!(output.starts_with("front.ad.internal.\n1"), "{place}: {output}");
        assert!(!["secret", "far.", " sees"].iter().any(|word| output.contains(word)), "{place}: {output}");
    }
    office.expect("laptop", &reverse("AAAA ad.internal"), "dc1.ad.internal.\n");
    let connected = format!("exec 3<>/dev/tcp/both.ad.internal/389; {}", reverse("both.ad.internal"));
    office.expect("laptop", &connected, "up.ad.internal.\n");
    // A site's DNS forwarder gets only the CNAMEs that it can follow without a change of policy.
    office.expect("server", "dig +short -b 10.0.1.53 directory.ad.internal", "dc1.ad.internal.\n");
    office.expect("server", "dig +short -b 10.0.1.53 www.ad.internal", "100.127.");

    office.deployment.signal("dns", Signal::STOP);
    assert_eq!(office.output("laptop", &reverse("unused.ad.internal")), "unused.ad.internal.\n");
    assert!(office.output("laptop", "dig +short www.ad.internal").contains("dc1.ad.internal.\n100.127."));
}

#[test]
#[ignore = "interop"]
fn kerberos_finds_a_samba_domain_controller_under_its_other_names() {
    const NAME: &str = "canonical_names::kerberos_finds_a_samba_domain_controller_under_its_other_names";
    const PASSWORD: &str = "Test-passw0rd";
    let files = tool("samba").with_file_name("root/usr");
    let Some(mut office) = Office::start(NAME) else { return };
    // Samba and SASL load their modules from fixed paths.
    sh(&format!("mount -t overlay none -o lowerdir={}:/usr /usr", text(&files)));
    let mut samba = Command::new("unshare");
    samba.args(["--mount", "--pid", "--kill-child", "sh", "-c", include_str!("samba.sh"), "sh", PASSWORD]);
    office.deployment.keep("samba", inside("dc", &samba));
    // Two deadlines, because provisioning is slow on a busy machine.
    for file in ["/mnt/dc/private/dns_update_list", "/mnt/dc/ready"] {
        wait(file, || Path::new(file).exists());
    }
    for rdns in [true, false] {
        let config =
            format!("[libdefaults]\ndefault_realm = AD.INTERNAL\ndefault_ccache_name = /mnt/tickets\nrdns = {rdns}\n");
        std::fs::write("/etc/krb5.conf", config).expect("a file");
        for place in PLACES {
            office.expect(place, &format!("echo {PASSWORD} | kinit Administrator >/dev/null; echo done"), "done");
            // With `-N`, only Kerberos canonicalises. Without `rdns`, the domain's name then fails in the office too.
            let targets = ["directory.ad.internal", "directory.ad.internal -N", "ad.internal", "10.1.0.5"];
            for target in targets.into_iter().chain(rdns.then_some("ad.internal -N")) {
                let search = format!("ldapsearch -Q -LLL -Y GSSAPI -H ldap://{target} -s base -b dc=ad,dc=internal dn");
                office.expect(place, &search, "dn: DC=ad,DC=internal");
            }
        }
    }
}
