//! Agents on hosts in namespaces and cgroups of the test's own, with real programs and packages.

mod deploys;

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};

use rustix::process::Signal;
use selvedge_e2e::hosts::{self, Hosts};
use selvedge_e2e::network::{is_inside, provide, sh};
use selvedge_e2e::{Deployment, binary, is_long, said, text, tool, wait, wait_for};
use serde_json::Value;

const CLIENT: &str = "/mnt/billing/client";
/// Asks nginx for a page, or logs in to PostgreSQL. With `hold`, it waits for the connection to end instead.
const SCRIPT: &str = r#"#!/bin/bash -e
exec 3<>/dev/tcp/$1/$2
if [ "$3" = hold ]; then echo connected; read -r _ <&3 || exit 0; fi
if [ $2 = 5432 ]; then printf '\0\0\0\044\0\003\0\0user\0ann\0database\0postgres\0\0' >&3; read -rn 1 a <&3; [ $a = R ]
else printf 'GET /%s HTTP/1.0\r\n\r\n' "${0##*/}" >&3; read -r _ a _ <&3; [ $a = 200 ]; fi
"#;
const NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";

/// `app` (.10) has the package `billing`, and `web` (.20) runs nginx. `old` (.99) has no agent.
struct Site {
    deployment: Deployment,
    hosts: Hosts,
}

impl Site {
    /// Returns none outside the namespaces.
    fn start(test: &str, app: &str) -> Option<Self> {
        let tools = hosts::tools();
        let nginx = tool("nginx");
        is_inside(test).then_some(())?;
        let mut deployment = Deployment::start(binary(), 1);
        let hosts = Hosts::new(&deployment, &tools);
        assert!(deployment.apply("kind: Site\nname: dc").status.success());
        // Packages are installed in a copy of the database, which goes with the namespace.
        sh("mkdir /mnt/upper /mnt/work
            mount -t overlay none -o lowerdir=/var/lib/dpkg,upperdir=/mnt/upper,workdir=/mnt/work /var/lib/dpkg");
        install("1.0");
        provide("nginx", text(&nginx));
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path /mnt/nginx;"));
        let server = "server { listen 80; listen [::]:80; listen 22; return 200 ok; }";
        let config = format!(
            "daemon off; pid /mnt/nginx.pid; events {{}} http {{ access_log /mnt/access.log; {} {server} }}",
            paths.concat()
        );
        std::fs::write("/mnt/nginx.conf", config).expect("a file");
        for (name, number) in [("app", 10), ("web", 20), ("old", 99)] {
            hosts.add(name, number);
        }
        hosts.enrol(&deployment, "app", app);
        hosts.enrol(&deployment, "web", "");
        ["app", "web"].into_iter().for_each(|name| hosts.start_agent(&mut deployment, name));
        let mut site = Self { deployment, hosts };
        site.serve("web", "web/nginx.service", "nginx -e stderr -c /mnt/nginx.conf");
        Some(site)
    }

    fn serve(&mut self, network: &str, cgroup: &str, script: &str) {
        let mut command = self.hosts.command(network, cgroup);
        command.args(["sh", "-ec", script]);
        self.deployment.keep(&cgroup.replace('/', "-"), command);
    }

    /// Applies objects, one in each line.
    fn apply(&self, lines: &str) {
        let applied = self.deployment.apply(&lines.trim().replace('\n', "\n---\n"));
        assert!(applied.status.success(), "{}", said(&applied));
    }

    fn mode(&self, words: &str) -> String {
        self.deployment.ok(&[vec!["agent"], words.split(' ').collect()].concat())
    }

    fn passes(&self, host: &str, script: &str) -> bool {
        self.hosts.run(host, &format!("timeout 2 {script}")).0
    }

    /// Returns true if the client's own agent refuses.
    fn is_refused(&self, host: &str, script: &str) -> bool {
        let (works, output) = self.hosts.run(host, &format!("timeout 5 {script}"));
        !works && output.contains("Software caused connection abort")
    }

    /// Starts a client that holds its connection.
    fn hold(&self, host: &str, to: &str) -> Child {
        let mut command = self.hosts.command(host, host);
        let mut child =
            command.arg(CLIENT).args(to.split(' ')).arg("hold").stdout(Stdio::piped()).spawn().expect("bash");
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().expect("piped")).read_line(&mut line).expect("a line");
        assert_eq!(line, "connected\n");
        child
    }

    /// The same as [`Self::record`], without waiting.
    fn recorded(&self, kind: &str, fields: &[(&str, &str)]) -> Option<Value> {
        let lines = self.deployment.ok(&["audit", "show", "--json"]);
        let mut all = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")["record"].take());
        let has = |record: &Value, (path, value): &(&str, &str)| {
            record.pointer(path).is_some_and(|it| it.to_string().trim_matches('"') == *value)
        };
        all.find(|record| record["kind"] == kind && fields.iter().all(|field| has(record, field)))
    }

    /// The first record of a kind in which all of these fields have these values, once there is one.
    fn record(&self, kind: &str, fields: &[(&str, &str)]) -> Value {
        wait_for(&format!("a record {kind} with {fields:?}"), || self.recorded(kind, fields))
    }

    fn wait_for_finding(&self, kind: &str) {
        self.deployment.wait_for_finding(kind);
    }
}

/// Installs a version of `billing` with dpkg: the script, and a shell as its `worker`.
fn install(version: &str) {
    std::fs::write("/mnt/client.text", format!("{SCRIPT}# {version}\n")).expect("a file");
    sh(&format!(
        "mkdir -p /mnt/deb/DEBIAN /mnt/deb/mnt/billing; cd /mnt/deb; install /mnt/client.text .{CLIENT}
         install /bin/bash mnt/billing/worker; echo {version} >>mnt/billing/worker; md5sum mnt/billing/* >DEBIAN/md5sums
         printf 'Package: billing\\nVersion: {version}\\nArchitecture: all\\nMaintainer: none\\nDescription: test\\n' >DEBIAN/control
         dpkg-deb -Znone --build . /mnt/billing.deb; PATH=$PATH:/usr/sbin:/sbin dpkg --log=/dev/null --install /mnt/billing.deb"
    ));
}

const IDENTITIES: &str = "
{kind: Software, name: billing, packages: [billing]}
{kind: Software, name: nginx, units: [nginx]}
{kind: Policy, name: billing-web, allow: {software: [billing], to: [nginx], tcp: [80]}}";

#[test]
#[ignore = "interop"]
fn programs_are_observed_simulated_and_then_allowed_or_denied_by_what_they_are() {
    let test = "agent::programs_are_observed_simulated_and_then_allowed_or_denied_by_what_they_are";
    let Some(mut site) = Site::start(test, "") else { return };
    site.hosts.add("db", 30);
    site.hosts.enrol(&site.deployment, "db", "");
    site.hosts.start_agent(&mut site.deployment, "db");
    sh(&format!(
        "install -d -o 65534 /mnt/pg; cd /; {NOBODY} initdb --no-sync --auth=trust --username=ann --locale=C /mnt/pg
         echo 'host all all all trust' >>/mnt/pg/pg_hba.conf; cp {CLIENT} /mnt/copy"
    ));
    site.serve("db", "db/postgresql.service", &format!("cd /; exec {NOBODY} postgres -F -h '*' -k '' -D /mnt/pg"));
    let [to_web, to_db] = ["10.0.1.20 80", "10.0.1.30 5432"].map(|to| format!("{CLIENT} {to}"));

    // Observe: everything passes, and is reported with the programs at both ends.
    let mut suggested = String::new();
    wait("policies for both servers", || {
        let works = site.passes("app", &to_web) && site.passes("app", &to_db);
        suggested = site.deployment.ok(&["suggest", "--only", "software"]);
        works && suggested.contains("name: billing-to-nginx") && suggested.contains("name: billing-to-postgres")
    });
    let ends = [("/from/program/package", "billing"), ("/to/program/unit", "postgresql.service")];
    // The client's agent names the server only for connections made after it has learnt of the listener.
    wait("a record with both programs", || site.passes("app", &to_db) && site.recorded("flow.passed", &ends).is_some());
    let flow = site.record("flow.passed", &ends);
    let facts = ["/from/program/path", "/from/program/version", "/from/program/parent", "/to/program/user", "/to/host"];
    assert_eq!(facts.map(|path| flow.pointer(path).expect(path)), [CLIENT, "1.0", "/usr/bin/timeout", "nobody", "db"]);
    assert!(
        sh(&format!("sha256sum {CLIENT}")).starts_with(flow["from"]["program"]["sha256"].as_str().expect("a hash"))
    );
    let applied = site.deployment.apply(&suggested);
    assert!(applied.status.success() && !said(&applied).contains("warning"), "{suggested}{}", said(&applied));
    assert!(site.passes("old", "curl -sS 10.0.1.20"));
    site.record("flow.passed", &[("/from/address", "10.0.1.99"), ("/to/program/unit", "nginx.service")]);
    assert!(site.deployment.ok(&["flows", "--unpermitted"]).contains("10.0.1.99 (unmanaged)"));

    // The name depends on how PostgreSQL was installed.
    let rest = suggested.lines().find_map(|line| line.strip_prefix("name: billing-to-postgres")).expect("a policy");
    for (object, warning) in [
        (&*format!("kind: Software, name: postgres{rest}, users: [x]"), "no longer matches"),
        ("kind: Software, name: x, addresses: [10.0.1.10]", "write `hosts: [app]`"),
        ("kind: Software, name: x, hosts: [ap]", "no agent has that name"),
        ("kind: Policy, name: x, deny: {software: [billing], udp: [50-55]}", "no effect on 53/udp"),
    ] {
        std::fs::write("/mnt/draft.yaml", format!("{{{object}}}")).expect("a file");
        let output = said(&site.deployment.run(&["apply", "--dry-run", "-f", "/mnt/draft.yaml"]));
        assert!(output.contains(warning), "{output}");
    }

    // Simulate: everything still passes.
    site.mode("mode simulate --site dc");
    wait("a simulated denial", || {
        assert!(site.passes("app", "curl -sS 10.0.1.20"));
        let flows = site.deployment.json(&["flows", "--program", "curl", "--json"]);
        flows["flows"][0]["would_deny"].as_u64() > Some(0)
    });

    site.mode("mode enforce --site dc");
    site.mode("confirm --site dc");
    assert!(site.deployment.ok(&["audit", "query", "--kind", "admin.change"]).contains("set site dc to enforce"));
    wait("the client's host to enforce", || site.is_refused("app", "/mnt/copy 10.0.1.20 80"));
    wait("the servers to enforce", || !site.passes("old", &to_web) && !site.passes("old", &to_db));
    site.record("flow.denied", &[("/from/address", "10.0.1.99"), ("/side", "server"), ("/port", "5432")]);
    assert!(site.passes("app", &to_web) && site.passes("app", &to_db));
    assert!(site.passes("app", &format!("{CLIENT} fd00::20 80")) && site.is_refused("app", "/mnt/copy fd00::20 80"));
    assert!(!site.passes("app", "curl -sS 10.0.1.20") && site.is_refused("app", "/mnt/copy 10.0.1.30 5432"));
    assert!(site.is_refused("app", &format!("{NOBODY} {to_web}")), "the suggestion names the user");
    assert!(site.passes("old", "curl -sS 10.0.1.20:22"), "essential ports need no allow rule");
    site.record("flow.passed", &[("/from/address", "10.0.1.99"), ("/port", "22"), ("/verdict", "allowed")]);

    // Short-lived processes. The server counts every first packet that reaches it.
    let count = "table ip count { chain seen { type filter hook prerouting priority raw; tcp dport 80 tcp flags syn counter; }; }";
    sh(&format!("ip netns exec web nft '{count}'"));
    let many = format!(
        "for _ in $(seq 50); do for _ in 1 2 3 4 5; do /mnt/copy 10.0.1.20 80 2>&1 || true; done; {to_web}; done"
    );
    let (works, output) = site.hosts.run("app", &format!("for _ in 1 2 3 4; do ({many}) & done; wait"));
    assert!(works && output.matches("connect: Software caused connection abort").count() == 1_000, "{output}");
    let counted = sh("ip netns exec web nft list table ip count");
    assert!(counted.contains("counter packets 200 "), "{counted}");

    // An upgrade keeps the identity, also of a program that runs through it.
    let mut worker = site.hosts.command("app", "app");
    let script = "while read -r _; do (exec 3<>/dev/tcp/10.0.1.20/80) && echo passed || echo refused; done";
    worker.args(["/mnt/billing/worker", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut worker = worker.spawn().expect("the worker");
    let mut answers = BufReader::new(worker.stdout.take().expect("piped")).lines();
    for version in ["1.1", "2.0"] {
        writeln!(worker.stdin.as_mut().expect("piped")).expect("the worker runs");
        assert_eq!(answers.next().expect("a line").expect("text"), "passed", "before {version}");
        install(version);
    }
    worker.wait().expect("it ends with its input");
    assert!(site.passes("app", &to_db));
    site.record("flow.passed", &[("/from/program/version", "2.0"), ("/verdict", "allowed")]);

    // A host without an agent needs a policy that names it, and loses its connections with that policy.
    site.apply("{kind: Software, name: old, addresses: [10.0.1.99]}\n{kind: Policy, name: old, allow: {software: [old], to: [nginx]}}");
    wait("the unmanaged host", || site.passes("old", &to_web));
    let [mut unmanaged, mut denied, mut kept] =
        [("old", "10.0.1.20 80"), ("app", "10.0.1.30 5432"), ("app", "10.0.1.20 80")]
            .map(|(host, to)| site.hold(host, to));
    site.deployment.ok(&["delete", "policy", "old"]);
    site.apply("{kind: Policy, name: no-db, deny: {software: [billing], tcp: [5432]}}");
    wait("the connections to end", || {
        [&mut unmanaged, &mut denied].iter_mut().all(|it| it.try_wait().expect("a status").is_some())
    });
    site.record("flow.denied", &[("/established", "true"), ("/port", "5432")]);
    site.record("flow.denied", &[("/established", "true"), ("/from/address", "10.0.1.99")]);
    assert!(kept.try_wait().expect("a status").is_none());
    kept.kill().and_then(|()| kept.wait()).expect("it runs");

    site.apply("{kind: Policy, name: no-ssh, deny: {software: [old], tcp: [22]}}");
    wait("the deny of an essential port", || !site.passes("old", "curl -sS 10.0.1.20:22"));
    site.record("flow.denied", &[("/from/address", "10.0.1.99"), ("/port", "22")]);

    sh(&format!("echo '# changed' >>{CLIENT}"));
    assert!(site.is_refused("app", &to_web));
    site.record("agent.alert", &[("/alert", "modified_program"), ("/program/path", CLIENT), ("/agent_name", "app")]);
    site.wait_for_finding("agent_modified_program");
    assert_eq!(site.deployment.ok(&["agent", "list"]).matches("% CPU").count(), 3);
}

#[test]
#[ignore = "interop"]
fn an_enforcement_rolls_back_without_a_broker_and_outlives_its_agent_once_confirmed() {
    let test = "agent::an_enforcement_rolls_back_without_a_broker_and_outlives_its_agent_once_confirmed";
    let Some(mut site) = Site::start(test, "on_failure = 'pass'") else { return };
    site.apply(IDENTITIES);
    let (to_web, copy) = (format!("{CLIENT} 10.0.1.20 80"), "/mnt/copy 10.0.1.20 80");
    sh(&format!("cp {CLIENT} /mnt/copy"));

    assert!(site.mode("mode enforce --host app --confirm-within 8s").contains("selvedge agent confirm --host app"));
    wait("the enforcement", || site.is_refused("app", copy));
    sh("ip link set app-1 down");
    wait("the rollback", || site.passes("app", copy));
    sh("ip link set app-1 up");
    site.record("agent.alert", &[("/alert", "rolled_back")]);
    site.wait_for_finding("agent_rolled_back");

    // One policy, on all hosts: nginx is protected, and nothing else.
    site.serve("old", "old", "exec nginx -e stderr -c /mnt/nginx.conf");
    site.mode("mode enforce --policy billing-web");
    site.mode("confirm --policy billing-web");
    let rules = |host: &str| site.hosts.run(host, "iptables -t security -S").1;
    // Only ssh keeps its bypass.
    wait("the confirmation", || rules("web").matches("--queue-bypass").count() == 1 && site.is_refused("app", copy));
    wait("the permitted program", || site.passes("app", &to_web));
    assert!(site.passes("app", "/mnt/copy 10.0.1.99 80") && !site.passes("old", &to_web));

    // `web` keeps its last rules, and `app` passes everything.
    site.record("flow.passed", &[("/from/software/0", "billing"), ("/verdict", "allowed")]);
    site.deployment.kill("web");
    wait("the standby", || site.passes("app", &to_web));
    assert!(!site.passes("old", "curl -sS 10.0.1.20") && !site.passes("old", &format!("{CLIENT} fd00::20 80")));
    site.deployment.kill("app");
    wait("everything to pass", || site.passes("app", copy));
    site.record("agent.alert", &[("/alert", "offline"), ("/agent_name", "app")]);
    site.wait_for_finding("agent_offline");
    site.hosts.start_agent(&mut site.deployment, "web");
    site.record("agent.alert", &[("/alert", "died"), ("/agent_name", "web")]);
    site.record("flow.denied", &[("/from/address", "fd00::99")]);

    // A reloaded firewall is repaired.
    assert!(site.hosts.run("web", "nft flush ruleset").0);
    site.record("agent.alert", &[("/alert", "rules_removed")]);
    assert!(!site.passes("old", &to_web));
    if is_long() {
        site.deployment.signal("web", Signal::STOP);
        wait("the standby to replace a frozen agent", || site.passes("app", &to_web));
        site.deployment.kill("web");
        site.hosts.restore(&site.deployment, "web");
        assert!(site.passes("old", &to_web));
        // Stored rules need no broker.
        sh("ip link set web-1 down");
        site.hosts.start_agent(&mut site.deployment, "web");
        assert!(site.passes("app", &to_web) && !site.passes("old", &to_web));

        // Without the standby too, only essential ports are open.
        let pids = std::fs::read_to_string(site.hosts.cgroup("web").join("cgroup.procs")).expect("the test's cgroup");
        sh(&format!("kill -KILL {} || true", pids.replace('\n', " ")));
        site.deployment.kill("web");
        assert!(!site.passes("app", &to_web) && site.passes("old", "curl -sS 10.0.1.20:22"));
        site.hosts.start_agent(&mut site.deployment, "web");

        site.hosts.start_agent_under(&mut site.deployment, "app", &["setpriv", "--bounding-set=-bpf,-sys_admin"]);
        assert!(std::fs::read_to_string(site.deployment.path("app.log")).expect("a log").contains("cannot use eBPF"));
        assert!(site.passes("app", &to_web) && site.is_refused("app", copy));
    }

    // A stopped agent's rules stay in force, and `restore` leaves nothing behind.
    site.deployment.stop("web");
    let log = site.deployment.path("web.log");
    wait("the standby", || std::fs::read_to_string(&log).is_ok_and(|log| log.contains("enforcing its last rules")));
    assert!(!site.passes("old", &to_web) && site.passes("old", "curl -sS 10.0.1.20:22"));
    site.hosts.restore(&site.deployment, "web");
    assert!(
        site.passes("old", &to_web)
            && !site.hosts.run("web", "iptables -t security -S; ip6tables -t security -S").1.contains("SELVEDGE")
    );

    // So the host is as after a reboot. An invalid configuration does not leave it open.
    let config = site.deployment.path("web.toml");
    let state = site.deployment.path("web").display().to_string();
    std::fs::write(&config, "essentials = 22").expect("the configuration");
    let agent = format!("STATE_DIRECTORY={state} {} agent run --config {}", binary().display(), config.display());
    assert!(!site.hosts.run("web", &agent).0);
    assert!(!site.passes("old", &to_web) && site.passes("old", "curl -sS 10.0.1.20:22"));
}

#[test]
#[ignore = "interop"]
fn rpm_vouches_for_programs_too() {
    let test = "agent::rpm_vouches_for_programs_too";
    let rpm = tool("rpm");
    let Some(site) = Site::start(test, "") else { return };
    provide("rpm", text(&rpm));
    provide("rpmbuild", text(&rpm.with_file_name("rpmbuild")));
    // dpkg's copy stays where it is.
    sh("mkdir /mnt/lib /mnt/lib-work /mnt/dpkg; mount --bind /var/lib/dpkg /mnt/dpkg
        mount -t overlay none -o lowerdir=/var/lib,upperdir=/mnt/lib,workdir=/mnt/lib-work /var/lib; mount --bind /mnt/dpkg /var/lib/dpkg");
    let to_web = "/mnt/ledger 10.0.1.20 80";
    for version in ["1.0", "2.0"] {
        let spec = format!(
            "Name: ledger\nVersion: {version}\nRelease: 1\nSummary: test\nLicense: none\nBuildArch: noarch\nAutoReqProv: no\n%description\n\
             %install\ninstall -D {CLIENT} %{{buildroot}}/mnt/ledger; echo '# {version}' >>%{{buildroot}}/mnt/ledger\n%files\n/mnt/ledger\n"
        );
        std::fs::write("/mnt/ledger.spec", spec).expect("a file");
        sh(&format!(
            "export HOME=/mnt; rpmbuild --quiet -bb -D '_tmppath /mnt' -D '__os_install_post %nil' /mnt/ledger.spec
             rpm --dbpath /var/lib/rpm --upgrade --nodeps /mnt/rpmbuild/RPMS/noarch/ledger-{version}-1.noarch.rpm"
        ));
        wait("nginx", || site.passes("app", to_web));
        site.record(
            "flow.passed",
            &[("/from/program/package", "ledger"), ("/from/program/version", &format!("{version}-1"))],
        );
    }
    sh("echo '# changed' >>/mnt/ledger");
    assert!(site.passes("app", to_web));
    site.record("agent.alert", &[("/alert", "modified_program"), ("/program/package", "ledger")]);
}

#[test]
#[ignore = "interop"]
fn containers_and_datagrams_are_separated_too() {
    let Some(mut site) = Site::start("agent::containers_and_datagrams_are_separated_too", "") else { return };
    // As a container engine sets them up: a bridge, masquerading, and a published port.
    let (works, output) = site.hosts.run(
        "app",
        "sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
         ip link add boxes up type bridge; ip address add 172.17.0.1/24 dev boxes
         iptables -t nat -A POSTROUTING -s 172.17.0.0/24 ! -o boxes -j MASQUERADE
         iptables -t nat -A PREROUTING ! -i boxes -p tcp --dport 8080 -j DNAT --to-destination 172.17.0.2:80
         for n in 2 3; do
           ip netns add box$n; ip link add box$n up master boxes type veth peer name eth0 netns box$n
           ip -n box$n address add 172.17.0.$n/24 dev eth0; ip -n box$n link set eth0 up; ip -n box$n route add default via 172.17.0.1
         done; cp /mnt/billing/client /mnt/copy",
    );
    assert!(works, "{output}");
    let [server, client] = ["a", "b"].map(|digit| format!("app/docker-{}.scope", digit.repeat(64)));
    site.serve("box2", &server, "exec nginx -e stderr -c /mnt/nginx.conf");
    let echo = "$s = IO::Socket::INET->new(LocalPort => 7, Proto => q(udp)); $s->send($m) while $s->recv($m, 99)";
    site.serve("web", "web/echo.service", &format!("exec perl -MIO::Socket::INET -e '{echo}'"));
    site.apply(IDENTITIES);
    site.apply(
        "{kind: Software, name: boxed, packages: [billing], containers: ['b*']}
{kind: Software, name: shop, containers: [aaaaaaaaaaaa]}
{kind: Software, name: echo, units: [echo]}
{kind: Policy, name: boxed, allow: {software: [boxed], to: [shop, nginx], tcp: [80]}}
{kind: Policy, name: shop, allow: {software: [billing], to: [shop], tcp: [8080]}}
{kind: Policy, name: echo, allow: {software: [billing], to: [echo], udp: [7]}}",
    );
    site.mode("mode enforce --site dc");
    wait("the enforcement", || {
        site.is_refused("app", "/mnt/copy 10.0.1.20 80") && site.is_refused("web", "/mnt/copy 10.0.1.10 8080")
    });
    wait("the published port", || site.passes("web", &format!("{CLIENT} 10.0.1.10 8080")));
    assert!(!site.passes("old", &format!("{CLIENT} 10.0.1.10 8080")));

    // Each of these is a container that has just started, with a user namespace.
    let boxed = |script: String| {
        site.hosts
            .command("box3", &client)
            .args(["unshare", "--map-root-user", "sh", "-c", &script])
            .output()
            .expect("sh")
    };
    for to in ["172.17.0.2 80", "10.0.1.20 80"] {
        wait("the container", || boxed(format!("timeout 2 {CLIENT} {to}")).status.success());
        assert!(said(&boxed(format!("timeout 5 /mnt/copy {to}"))).contains("connection abort"), "{to}");
    }
    assert!(site.is_refused("app", &format!("{CLIENT} 172.17.0.2 80")), "the host's program is not the container's");
    site.record(
        "flow.passed",
        &[("/from/program/container", "bbbbbbbbbbbb"), ("/to/program/container", "aaaaaaaaaaaa")],
    );

    // A user's own namespaces do not make a file the packaged one.
    let forged = format!(
        "unshare --user --map-root-user --mount sh -c 'mount --bind /mnt/copy {CLIENT}; {CLIENT} 10.0.1.20 80'"
    );
    assert!(
        site.passes("app", &format!("{NOBODY} {CLIENT} 10.0.1.20 80"))
            && site.is_refused("app", &format!("{NOBODY} {forged}"))
    );

    let ask = "echo hello >&3; read -rt 1 -n 1 _ <&3";
    let datagram = |shell: &str| format!("{shell} -c 'exec 3<>/dev/udp/10.0.1.20/7; {ask}'");
    wait("the echo", || site.passes("app", &datagram("/mnt/billing/worker")));
    assert!(!site.passes("app", &datagram("bash")) && !site.passes("old", &datagram("/mnt/billing/worker")));
    let mut stream = site.hosts.command("app", "app");
    let script = format!(
        "exec 3<>/dev/udp/10.0.1.20/7; {ask} && echo; while {}; do sleep 0.1; done",
        ask.replace("-rt 1", "-rt 3")
    );
    let mut stream = stream.args(["/mnt/billing/worker", "-c", &script]).stdout(Stdio::piped()).spawn().expect("bash");
    assert!(BufReader::new(stream.stdout.take().expect("piped")).lines().next().is_some());
    site.deployment.ok(&["delete", "policy", "echo"]);
    wait("the datagrams to stop", || stream.try_wait().expect("a status").is_some());
    site.record("flow.denied", &[("/established", "true"), ("/transport", "udp")]);
}

#[test]
#[ignore = "interop"]
fn large_rules_reach_agents_and_enforced_waits_for_them() {
    let Some(mut site) = Site::start("agent::large_rules_reach_agents_and_enforced_waits_for_them", "") else { return };
    let to_web = format!("{CLIENT} 10.0.1.20 80");
    site.apply(IDENTITIES);
    site.mode("mode enforce --site dc");
    site.mode("confirm --site dc");
    wait("the permit", || site.passes("app", &to_web));
    // Together more than fits in one message.
    let paths: Vec<String> = (0..50).map(|number| format!("/opt/{number}/{}", "x".repeat(200))).collect();
    let software = (0..450).map(|number| format!("{{kind: Software, name: s{number}, paths: {paths:?}}}\n"));
    site.apply(&software.collect::<String>());

    let file = site.deployment.path("deny.yaml");
    let apply = |site: &Site, policy: &str| {
        std::fs::write(&file, policy).expect("a file");
        site.deployment.run(&["apply", "-f", text(&file), "--wait", "enforced"])
    };
    let applied = apply(&site, "{kind: Policy, name: no, deny: {software: [billing]}}");
    assert!(applied.status.success(), "{}", said(&applied));
    assert!(!site.passes("app", &to_web));

    site.deployment.stop("app");
    let applied = apply(&site, "{kind: Policy, name: no, deny: {software: [nginx]}}");
    assert!(
        applied.status.code() == Some(1) && said(&applied).contains("agent app: not confirmed"),
        "{}",
        said(&applied)
    );
}
