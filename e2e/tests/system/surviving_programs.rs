//! OpenSSH, PostgreSQL and rsync live through a killed broker, a rolling restart and a change of address.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use selvedge_e2e::network::{is_inside, sh};
use selvedge_e2e::shop::Shop;
use selvedge_e2e::{Process, free_ports, is_long, said, sites, text, tool, wait};

use crate::line::Line;
use crate::programs::Database;

const NAME: &str = "surviving_programs::ssh_postgresql_and_rsync_carry_on";
/// Rows that are copied after each fault.
const ROWS: u64 = 200_000;

#[test]
#[ignore = "interop"]
fn ssh_postgresql_and_rsync_carry_on() {
    let [sshd, rsync] = ["sshd", "rsync"].map(tool);
    if !is_inside(NAME) {
        return;
    }
    let mut shop = Shop::for_failover();
    let ([ssh, db], dir) = (free_ports(), shop.deployment.path(""));
    let (sshd, rsync, dir, ssh_port, db_port) = (text(&sshd), text(&rsync), text(&dir), ssh.port(), db.port());
    let applied = shop.deployment.apply(&format!(
        "{{kind: Segment, name: shop, hosts: [shop.internal], tcp: ['{ssh_port}', '{db_port}'], connector_groups: [here], health_checks: never}}"
    ));
    assert!(applied.status.success(), "{}", said(&applied));
    let mebibytes = if is_long() { 1_024 } else { 32 };
    sh(&format!(
        "cd {dir}; mkdir /run/sshd; ssh-keygen -qt ed25519 -N '' -f key; head -c {mebibytes}M /dev/urandom >file
         grep -q ^sshd: /etc/passwd || echo sshd:x:65533:65534::/run/sshd:/bin/false >>/etc/passwd
         ip link add wan up type bridge; ip address add 203.0.113.1/24 dev wan"
    ));
    let server = format!(
        "exec {sshd} -De -f /dev/null -h {dir}/key -o ListenAddress={ssh} -o StrictModes=no -o AuthorizedKeysFile={dir}/key.pub"
    );
    let _sshd = Process::spawn(Command::new("sh").args(["-c", &server]));
    let database = Database::start(db);
    database.wait();
    wait("sshd", || TcpStream::connect(ssh).is_ok());

    sites::machine("laptop", "203.0.113.1", &[("wan", "203.0.113.2")], "203.0.113.1");
    let ann = shop.deployment.client("ann", "ann@test.example");
    let lines = shop
        .deployment
        .brokers
        .iter()
        .map(|it| format!(" --via {}={}", it.name, Line::new([203, 0, 113, 1], it.edge).address));
    let client = format!("--state {}{}", text(&ann), lines.collect::<String>());
    let on_laptop = |script: &str| {
        let mut command = Command::new("nsenter");
        Process::spawn(
            command
                .args(["--net=/run/netns/laptop", "sh", "-c", &format!("exec {script}")])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        )
    };
    let selvedge = text(selvedge_e2e::binary());
    let _forward =
        on_laptop(&format!("{selvedge} client connect shop.internal:{db_port} --listen 127.0.0.1:5432 {client}"));
    let psql = "psql -qAt -v ON_ERROR_STOP=1 -h 127.0.0.1 -p 5432 -U ann postgres";
    wait("the database", || on_laptop(&format!("{psql} -c ''")).wait_ended().success());
    let config = format!(
        "Port {ssh_port}\nIdentityFile {dir}/key\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n\
         ProxyCommand {selvedge} client nc %h %p {client}\n"
    );
    std::fs::write(format!("{dir}/ssh"), config).unwrap();
    let mut shell = on_laptop(&format!("ssh -F {dir}/ssh shop.internal sh"));
    let mut answers = BufReader::new(shell.stdout.take().unwrap()).lines();
    let mut psql = on_laptop(psql);
    writeln!(psql.stdin.as_mut().unwrap(), "begin; create table t (n bigint);\ncopy t from stdin;").unwrap();
    // So that rsync cannot finish before the faults, the last quarter of the file waits for a line in `rest`.
    let gate = format!(
        "#!/bin/bash\nexec {rsync} \"$@\" < <(exec 2>/dev/null; dd bs=32k count={}; read -r _ <{dir}/rest; cat)\n",
        mebibytes * 24
    );
    std::fs::write(format!("{dir}/gate.text"), gate).unwrap();
    sh(&format!("cd {dir}; install gate.text gate; mkfifo rest"));
    let limit = mebibytes * 1_024 / 16;
    let mut copy = on_laptop(&format!(
        "{rsync} --bwlimit={limit} -e 'ssh -F {dir}/ssh' --rsync-path={dir}/gate {dir}/file shop.internal:{dir}/copy"
    ));
    wait("three sessions", || shop.deployment.sessions().len() == 3);

    let mut rounds = 0;
    let mut work = || {
        let rows: String = (rounds * ROWS..(rounds + 1) * ROWS).map(|n| format!("{n}\n")).collect();
        psql.stdin.as_mut().unwrap().write_all(rows.as_bytes()).expect("psql carries on");
        rounds += 1;
        writeln!(shell.stdin.as_mut().unwrap(), "n=$((n + 1)); echo $n").unwrap();
        assert_eq!(answers.next().expect("the shell carries on").unwrap(), rounds.to_string());
    };
    work();
    let carrier = shop.deployment.broker_of(&shop.deployment.sessions()[0]);
    let carrier = shop.deployment.brokers.iter().position(|broker| broker.name == carrier).unwrap();
    shop.deployment.kill_broker(carrier);
    work();
    shop.deployment.start_broker(carrier);
    for number in 0..3 {
        shop.deployment.ask_broker_to_stop(number);
        work();
        shop.deployment.wait_stopped(number);
        shop.deployment.start_broker(number);
    }
    sh("ip -n laptop address del 203.0.113.2/24 dev eth0; ip -n laptop address add 203.0.113.3/24 dev eth0");
    work();

    writeln!(psql.stdin.take().unwrap(), "\\.\ncommit; select sum(n) from t;").unwrap();
    let (sum, rows) = (std::io::read_to_string(psql.stdout.take().unwrap()).unwrap(), rounds * ROWS);
    assert_eq!(sum.trim(), (rows * (rows - 1) / 2).to_string());
    sh(&format!("timeout 300 sh -c 'echo >{dir}/rest'"));
    assert!(copy.wait_ended().success());
    sh(&format!("cmp {dir}/file {dir}/copy"));
}
