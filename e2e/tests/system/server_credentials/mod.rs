//! Stock ssh, kubectl and psql sign in to stock servers that have only the settings of `app server-config`.

mod world;

use std::net::TcpStream;

use selvedge_e2e::network::{provide, sh};
use selvedge_e2e::wait;
use world::{CONNECTOR, SERVERS, World, fails, laptop, wait_for, works};

const CREDENTIALS: &str = ".config/selvedge/credentials";
const DENIED: &str = "Permission denied";

#[test]
#[ignore = "interop"]
fn debians_openssh_accepts_certificates() {
    ssh("server_credentials::debians_openssh_accepts_certificates", "sshd");
}

#[test]
#[ignore = "interop"]
fn openssh_10_accepts_certificates_and_penalises_no_connector() {
    ssh("server_credentials::openssh_10_accepts_certificates_and_penalises_no_connector", "openssh-10");
}

fn ssh(test: &str, server: &str) {
    let Some(mut world) = World::start(test, &[server, "rsync"]) else { return };
    provide("rsync", "/mnt/rsync/run");
    world.deployment.says("app create db1 db1.internal:22 --credential ssh --allow ops --account deploy");
    world.deployment.says("app create db2 db2.internal:22 --credential ssh --allow ops --account deploy --forwarding");
    sh("mkdir -p /run/sshd /etc/ssh; ssh-keygen -qt ed25519 -N '' -f /mnt/host");
    if server != "sshd" {
        sh("mount -t tmpfs -o mode=755 none /var; mkdir /var/empty");
    }
    for (name, address) in ["db1", "db2"].into_iter().zip(SERVERS) {
        sh(&format!("mkdir /mnt/{name}"));
        world.configure(&format!("{name} --from {CONNECTOR}"), &format!("/mnt/{name}"));
        let penalties = if server == "sshd" { "rm /mnt/db?/10-*.conf;" } else { "" };
        sh(&format!(
            "{penalties} cp /mnt/{name}/selvedge_ca.pub /etc/ssh; printf 'Include /mnt/{name}/*.conf\\nMaxStartups 100\\nSubsystem sftp internal-sftp\\n' >/mnt/{name}/config"
        ));
        let log = format!("-E /mnt/{name}/log -o PidFile=none -o ListenAddress={address}");
        world.serve(name, &format!("/mnt/{server}/run -D -f /mnt/{name}/config -h /mnt/host {log}"));
        wait("sshd", || TcpStream::connect((address, 22)).is_ok());
    }
    world.start_client();
    works(
        "mkdir .ssh; printf 'StrictHostKeyChecking no\\nBatchMode yes\\nHost web\\n HostName db1.internal\\n User deploy\\n' >.ssh/config; selvedge client setup ssh",
        "fetch certificates",
    );
    // Health checks have found the servers down until now.
    wait_for(
        "selvedge client ping db1.internal:22 && selvedge client ping db2.internal:22 && echo both work",
        "both work",
    );

    works(
        "for i in $(seq 50); do ssh deploy@db1.internal id -un & done 2>&1 | sort | uniq -c; tail /mnt/db1/log",
        " 50 deploy\n",
    );
    works("echo hello >file; scp file web:a; rsync --rsync-path=/mnt/rsync/run web:a b; cat b", "hello");
    works("ssh web git init -q --bare repository; git clone web:repository", "empty repository");
    assert_eq!(world.issued(), 1);
    let serial = &world.deployment.record("credential.issued", |it| it["accounts"][0] == "deploy")["serial"];
    assert!(sh("cat /mnt/db1/log").contains(&format!("ID user:ann@test.example (serial {serial})")));

    for _ in 0..6 {
        fails("ssh root@db1.internal true", "your accounts: deploy");
    }
    let denied = world
        .deployment
        .record("session.denied", |it| it["reason"] == "account_denied" && it["detail"] == "account `root`");
    for when in ["", " --then"] {
        let why = world.deployment.says(&format!("explain --id {}{when}", denied["denial"].as_str().expect("an ID")));
        assert!(why.lines().any(|line| line.starts_with("denied: no policy allows")), "{why}");
    }
    let with_certificate =
        format!("ssh -F none -o BatchMode=yes -o StrictHostKeyChecking=no -i {CREDENTIALS}/ssh/deploy@db1.internal_22");
    works(&format!("{with_certificate} deploy@db1.internal id -un"), "deploy");
    for elsewhere in
        ["root@db1.internal".to_owned(), "deploy@db2.internal".to_owned(), format!("deploy@{}", SERVERS[0])]
    {
        fails(&format!("{with_certificate} {elsewhere} true"), DENIED);
    }
    fails(&format!("ssh -W {}:22 web </dev/null", SERVERS[0]), "administratively prohibited");
    works(&format!("sleep 1 | ssh -W {}:22 deploy@db2.internal", SERVERS[0]), "SSH-2.0");
    let other_user = "HOME=/mnt/shared setpriv --reuid 902 --inh-caps +dac_read_search --ambient-caps +dac_read_search selvedge client credential ssh deploy@db1.internal";
    fails(other_user, "the user who signed in");

    // An approval adds an account, and losing any account ends a shell.
    world.deployment.apply_lines("{kind: Policy, name: root, allow: {groups: [ops], segments: [db1], accounts: [root], when: {approved_within: 1h}}}");
    fails("ssh root@db1.internal true", "why db1.internal:22 --request REASON");
    works("selvedge client why db1.internal:22 --request 'a full disk'", "requested");
    let request = world.deployment.record("access.requested", |_| true)["request"].as_str().expect("an ID").to_owned();
    world.deployment.says(&format!("request approve {request}"));
    assert!(world.deployment.says("policy who-can db1").contains("root"));
    std::thread::scope(|scope| {
        let shell =
            scope.spawn(|| laptop("ssh root@db1.internal 'touch /mnt/shared/open; while echo; do sleep 0.1; done'"));
        wait("the shell", || std::path::Path::new("/mnt/shared/open").exists());
        let removed = world.deployment.says("policy delete root");
        assert!(removed.contains("the account root on db1"), "{removed}");
        assert!(!shell.join().expect("no panic").0);
    });

    let old = world.deployment.json(&["cluster", "server-keys", "--json"])["server_keys"][0]["name"].take();
    world.deployment.says("cluster server-keys --add ssh");
    let new = world.deployment.json(&["cluster", "server-keys", "--json"])["server_keys"][1]["name"].take();
    for step in
        [format!("--switch {}", new.as_str().expect("a name")), format!("--drop {}", old.as_str().expect("a name"))]
    {
        world.configure(&format!("db1 --from {CONNECTOR}"), "/etc/ssh");
        works("ssh web id -un", "deploy");
        world.deployment.says(&format!("cluster server-keys {step}"));
        works(&format!("rm -r {CREDENTIALS}; ssh web id -un"), "deploy");
    }
    world.deployment.record("credential.issued", |it| it["key"] == new);
}

#[test]
#[ignore = "interop"]
fn postgres_accepts_certificates_with_a_clock_that_is_a_minute_off() {
    let test = "server_credentials::postgres_accepts_certificates_with_a_clock_that_is_a_minute_off";
    let Some(mut world) = World::start(test, &["postgres", "faketime"]) else { return };
    let libraries = sh("echo /mnt/postgres/root/usr/lib/*-linux-gnu");
    let programs = format!("env LD_LIBRARY_PATH={} /mnt/postgres/root/usr/lib/postgresql/15/bin", libraries.trim());
    provide("psql", &format!("{programs}/psql"));
    for name in ["db1", "db2"] {
        world
            .deployment
            .says(&format!("app create {name} {name}.internal:5432 --credential postgres --allow ops --account app"));
    }
    let (data, as_postgres) = ("/mnt/shared/postgres", "setpriv --reuid 903");
    sh(&format!(
        "cd /; {as_postgres} {programs}/initdb --no-sync {data}; cd {data}; : >pg_hba.conf
         echo 'create role app login; create role admin login' | {as_postgres} {programs}/postgres --single -D {data} postgres
         {as_postgres} openssl req -x509 -nodes -subj /CN=db1.internal -keyout server.key -out server.crt"
    ));
    world.configure(&format!("db1 --from {CONNECTOR}"), data);
    sh(
        "echo /mnt/faketime/root/usr/lib/*/faketime/libfaketime.so.1 >/mnt/library; echo -60 >/mnt/shared/offset; touch /mnt/shared/log",
    );
    let clock = "env LD_PRELOAD=$(cat /mnt/library) FAKETIME_TIMESTAMP_FILE=/mnt/shared/offset FAKETIME_NO_CACHE=1 FAKETIME_DISABLE_SHM=1";
    let addresses = SERVERS.join(",");
    world.serve("postgres", &format!("{as_postgres} --pdeathsig keep {clock} {programs}/postgres -D {data} -h {addresses} -k '' 2>/mnt/shared/log"));
    wait("PostgreSQL", || sh("cat /mnt/shared/log").contains("ready to accept"));

    let (run, query) = (format!("selvedge run {} --", world.as_ann()), "-At -d postgres -c 'select current_user'");
    wait_for(&format!("{run} psql -h db1.internal -U app {query}"), "app\n");
    let issued = world.issued();
    sh("echo +60 >/mnt/shared/offset");
    assert_eq!(laptop(&format!("{run} psql -h db1.internal -U app {query}")), (true, "app\n".to_owned()));
    assert_eq!(world.issued(), issued, "the certificate is reused");
    assert!(sh("cat /mnt/shared/log").contains("CN=app,OU=db1.internal,O=user:ann@test.example"));
    fails(&format!("{run} psql -h db1.internal -U admin {query}"), "your accounts: app");
    // The server of db1 also listens at the address of db2.
    wait_for(&format!("{run} psql -h db2.internal -U app {query}"), "certificate authentication failed");
    let as_app = format!("selvedge run {} --postgres app@db1.internal --", world.as_ann());
    fails(&format!("{as_app} psql -h db1.internal -U admin {query}"), "certificate authentication failed");
    fails(&format!("{as_app} psql -h {} -U app {query}", SERVERS[0]), "no pg_hba.conf entry");
    sh("echo +400 >/mnt/shared/offset");
    fails(&format!("{run} psql -h db1.internal -U app {query}"), "certificate expired");

    sh("echo +0 >/mnt/shared/offset");
    world.start_client();
    wait_for("selvedge run -- psql postgresql://app@db1.internal/postgres -Atc 'select 6 * 7'", "42");
}

#[test]
#[ignore = "interop"]
fn a_kubernetes_api_server_accepts_tokens() {
    let test = "server_credentials::a_kubernetes_api_server_accepts_tokens";
    let Some(mut world) = World::start(test, &["kubernetes", "etcd"]) else { return };
    provide("kubectl", "/mnt/kubernetes/run");
    for name in ["db1", "db2"] {
        world.deployment.says(&format!(
            "app create {name} {name}.internal:6443 --credential kubernetes --allow ops --account view"
        ));
    }
    // Only a directory can name groups like this.
    let token = world.deployment.directory("corp");
    let eve = world.deployment.user(&token, "eve@corp.example");
    for group in ["system:masters", "a,\"b", "ops team"] {
        world.deployment.group(&token, group, &[&eve]);
    }
    world.deployment.client("eve", "eve@corp.example");
    world.deployment.says("app allow db1 --user eve@corp.example --account view");
    world.configure("db1", "/mnt/shared");
    sh("cd /mnt/shared; openssl genrsa -out accounts.key 2048
        openssl req -x509 -nodes -subj /CN=api -addext subjectAltName=DNS:db1.internal,DNS:db2.internal -keyout api.key -out api.crt");
    world.serve("etcd", "/mnt/etcd/run --data-dir /mnt/shared/etcd");
    world.serve(
        "api",
        "env -C /mnt/shared /mnt/kubernetes/root/bin/kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 198.51.100.41 \
         --tls-cert-file api.crt --tls-private-key-file api.key --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
         --service-account-issuer https://kubernetes.default.svc --service-account-key-file accounts.key \
         --service-account-signing-key-file accounts.key --authentication-config authentication.yaml",
    );
    world.start_client();
    works("selvedge client setup kubernetes db1.internal --ca /mnt/shared/api.crt", "selvedge-db1.internal");
    wait_for("kubectl auth whoami", "selvedge:user:ann@test.example");
    works("kubectl auth whoami", "[selvedge:account:view selvedge:group:ops system:authenticated]");
    assert_eq!(world.issued(), 1);
    let as_eve = format!("selvedge run {} -- kubectl", world.as_ann().replace("/ann ", "/eve "));
    let groups = "[selvedge:account:view selvedge:group:a%2C%22b selvedge:group:ops%20team selvedge:group:system%3Amasters system:";
    works(&format!("{as_eve} auth whoami"), groups);
    fails(&format!("{as_eve} get secrets"), "forbidden");
    // The same server, under the name of another cluster.
    wait_for(
        "selvedge client setup kubernetes db2.internal --ca /mnt/shared/api.crt; kubectl auth whoami",
        "Unauthorized",
    );
}
