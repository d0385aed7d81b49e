//! `selvedge run`, in namespaces of the test's own, as a user without any privilege and as root.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, kill_process_group};
use selvedge_e2e::network::{is_carried, is_inside, machine, name_server, sh};
use selvedge_e2e::sites::{self, PUBLIC, within};
use selvedge_e2e::{DEADLINE, Deployment, Process, Signal, binary, said, text, wait, wait_for};

use crate::gateway::{udp_echo, web_server};

const FILES: &str = "
{kind: Region, name: here, latitude: 50.1, longitude: 8.7}
{kind: ConnectorGroup, name: dc, region: here}
{kind: Zone, name: corp.test}
{kind: Segment, name: tools, hosts: [wiki.corp.test], tcp: ['81'], connector_groups: [dc]}
{kind: Segment, name: wiki, hosts: [wiki.corp.test], tcp: ['80', '90'], udp: ['7', '9'], connector_groups: [dc]}
{kind: Segment, name: lan, networks: [10.1.0.0/16], tcp: ['80'], connector_groups: [dc]}";

const POLICIES: &str = "
{kind: Policy, name: job, allow: {workloads: [job], segments: [wiki, lan]}}
{kind: Policy, name: curl, allow: {workloads: [job], segments: [tools], when: {program: [curl]}}}";

const MODES: [&str; 2] = ["namespace", "proxy"];
const NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";
/// Root as a container has it: without the right to create namespaces by itself.
const LIMITED_ROOT: &str = "setpriv --bounding-set -sys_admin,-net_admin";

/// A machine with an enrolled workload. The data centre has 10.1.0.5, which is `wiki.corp.test`.
struct Runner {
    deployment: Deployment,
    /// The wiki's TCP port 90.
    sink: TcpListener,
}

impl Runner {
    /// Returns none outside the namespaces.
    fn start(test: &str) -> Option<Self> {
        is_inside(&format!("run::{test}")).then_some(())?;
        let mut deployment = Deployment::start(binary(), 1);
        sh(&format!(
            "ip link add wan up type bridge; ip address add 203.0.113.1/24 dev wan; ip address add {PUBLIC} dev lo"
        ));
        sites::machine("dc", "127.0.0.1", &[("wan", "203.0.113.30")], "203.0.113.1");
        sh("ip -n dc address add 10.1.0.5 dev lo; ip route add 10.1.0.0/16 via 203.0.113.30");
        within("dc", || (web_server("10.1.0.5:80", "dc"), web_server("10.1.0.5:81", "dc"), udp_echo("10.1.0.5:7")));
        sh(
            "ip netns exec dc sysctl -qw net.ipv4.tcp_rmem='4096 65536 65536'; sysctl -qw net.ipv4.tcp_wmem='4096 1000000 4000000'",
        );
        let sink = within("dc", || TcpListener::bind("10.1.0.5:90")).expect("a free port");
        name_server("127.0.0.1:53", [198, 51, 100, 10]);
        web_server(&format!("{PUBLIC}:80"), "internet");
        udp_echo(&format!("{PUBLIC}:7"));

        deployment.apply_lines(FILES);
        let web = deployment.brokers[0].web.to_string();
        for (kind, target, state) in [("connector", "dc", "/mnt/connector"), ("workload", "job", "/mnt/job")] {
            let secret = deployment.secret(kind, target);
            deployment.ok(&[kind, "enrol", "--web", &web, "--secret", &secret, "--name", kind, "--state", state]);
        }
        deployment.apply_lines(POLICIES);
        let config =
            "state = '/mnt/connector'\nname = 'connector'\nallow = ['10.1.0.5']\nhosts.'wiki.corp.test' = '10.1.0.5'";
        std::fs::write("/mnt/connector.toml", config).expect("a file");
        deployment.spawn("connector", &["connector", "run", "--config", "/mnt/connector.toml"]);
        // The directories of the build may be closed to other users. The device gets the mode that distributions give it.
        sh(&format!(
            "touch /mnt/bin/selvedge; mount --bind {binary} /mnt/bin/selvedge; mkdir /mnt/lib; mkdir -m 777 /mnt/cwd
             for library in $(ldd {binary} | awk '$3 ~ /^\\// && $3 !~ /^(\\/usr)?\\/lib/ {{ print $3 }}'); do
                touch /mnt/lib/${{library##*/}}; mount --bind $library /mnt/lib/${{library##*/}}
             done
             mount -t tmpfs -o mode=755 none /dev/net; mknod -m 666 /dev/net/tun c 10 200
             cp -a /mnt/job /mnt/root; chown -R 65534:65534 /mnt/job",
            binary = text(binary())
        ));
        wait("a session", || outcome(&mut shell(NOBODY, "selvedge client ping wiki.corp.test:80")).0 == Some(0));
        Some(Self { deployment, sink })
    }
}

/// Runs a line in a shell that `user` starts.
fn shell(user: &str, line: &str) -> Command {
    let mut words = user.split(' ');
    let mut command = Command::new(words.next().expect("a program"));
    // A shell that starts the tests in the background makes them ignore SIGINT and SIGQUIT.
    command.args(words).args(["env", "--default-signal", "bash", "-c", line]);
    command.current_dir("/mnt/cwd").stdin(Stdio::null()).env_clear();
    command.env("PATH", "/mnt/bin:/usr/bin:/bin:/usr/sbin:/sbin").env("LD_LIBRARY_PATH", "/mnt/lib");
    command.env("SELVEDGE_STATE", if user == NOBODY { "/mnt/job" } else { "/mnt/root" });
    command
}

/// `selvedge run` with a script, in the place of the shell.
fn run(user: &str, options: &str, script: &str) -> Command {
    let mut command = shell(user, &format!("exec selvedge run {options} -- bash -c \"$0\""));
    command.arg(script);
    command
}

fn outcome(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().expect("a shell");
    (output.status.code(), said(&output))
}

#[track_caller]
fn expect(command: &mut Command, code: i32, expected: &str) -> String {
    let (ended, said) = outcome(command);
    assert!(ended == Some(code) && said.contains(expected), "{command:?}: {ended:?}, {said}");
    said
}

/// A command that runs, and that the test talks to.
struct Talk {
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Talk {
    fn start(command: &mut Command) -> Self {
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        Self { output: BufReader::new(process.stdout.take().expect("piped")), process }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("text");
        line.trim_end().to_owned()
    }

    fn go_on(&mut self) {
        self.process.stdin.as_mut().expect("piped").write_all(b"\n").expect("the command reads");
    }
}

fn udp(host: &str) -> String {
    format!("exec 3<>/dev/udp/{host}/7; echo hello >&3; timeout 20 head -c 6 <&3")
}

#[test]
fn programs_reach_what_is_private_and_everything_else_in_both_modes() {
    let Some(runner) = Runner::start("programs_reach_what_is_private_and_everything_else_in_both_modes") else {
        return;
    };
    web_server("127.0.0.1:8000", "localhost");
    let before = machine();
    let python = "python3 -c 'import urllib.request as r; print(r.urlopen(\"http://wiki.corp.test\").read())'";
    for mode in MODES {
        let options = format!("--mode {mode} --forward 5000=wiki.corp.test:80 --forward PORT=wiki.corp.test:80");
        for (script, expected) in [
            ("curl -sS wiki.corp.test", "dc sees"),
            ("curl -sS -4 -p wiki.corp.test", "dc sees"),
            (python, "dc sees"),
            ("curl -sS 10.1.0.5", "dc sees"),
            ("curl -sS wiki.corp.test:81", "dc sees"),
            ("curl -sS www.example", "internet sees"),
            ("curl -sS localhost:8000", "localhost sees"),
            ("curl -sS 127.0.0.1:5000", "dc sees"),
            ("curl -sS localhost:$PORT", "dc sees"),
            // Without the final dot, the search domain would be tried too.
            ("! curl -sf hr.corp.test.", "`hr.corp.test"),
            ("! curl -sf 10.1.0.5:81", "selvedge: 10.1.0.5:81: no such name `10.1.0.5` (denial ID"),
            ("echo $(id -u) $(id -g) $(grep CapEff /proc/self/status)", "65534 65534 CapEff: 0000000000000000"),
        ] {
            expect(&mut run(NOBODY, &options, script), 0, expected);
        }
        expect(&mut run(NOBODY, &format!("--mode {mode} --except 10.1.0.0/24"), "curl -sS 10.1.0.5:81"), 0, "dc sees");
    }
    for (script, expected) in [
        (&*udp("wiki.corp.test"), "hello"),
        (&udp("www.example"), "hello"),
        ("getent ahostsv4 intranet", "intranet.office.test"),
        ("curl -v www.example:81 || true", "Connection refused"),
    ] {
        expect(&mut run(NOBODY, "", script), 0, expected);
    }
    let socks = "curl -sS -x $ALL_PROXY wiki.corp.test; curl -sS -x $ALL_PROXY www.example";
    assert!(expect(&mut run(NOBODY, "--mode proxy", socks), 0, "dc sees").contains("internet sees"));

    runner.deployment.apply_lines("{kind: Zone, name: corp.test, search: true}");
    for mode in MODES {
        wait("the short name", || {
            outcome(&mut run(NOBODY, &format!("--mode {mode}"), "curl -sS wiki.")).1.contains("dc sees")
        });
    }

    // The machine has a proxy of its own, from which private names are exempt or not.
    web_server("127.0.0.1:3128", "proxy");
    for (mode, exempt) in [("namespace", ""), ("proxy", ".corp.test")] {
        let script = "curl -sS wiki.corp.test; curl -sS www.example; curl -sS direct.example";
        let mut command = run(NOBODY, &format!("--mode {mode}"), script);
        command.env("http_proxy", "http://127.0.0.1:3128").env("NO_PROXY", format!("direct.example,{exempt}"));
        let said = expect(&mut command, 0, "dc sees");
        assert!(said.contains("proxy sees") && said.contains("internet sees"), "{mode}: {said}");
    }

    sh("echo secret >/mnt/cwd/own; chown 1234:1234 /mnt/cwd/own; chmod 600 /mnt/cwd/own");
    for root in ["env", LIMITED_ROOT] {
        let script = "cat own; chown 1234:77 own; stat -c %u:%g own; grep CapEff /proc/self/status";
        let plain = expect(&mut shell(root, script), 0, "secret\n1234:77");
        let said =
            expect(&mut run(root, "--mode namespace", &format!("{script}; curl -sS wiki.corp.test")), 0, "dc sees");
        assert!(said.starts_with(&plain), "{said}");
    }
    assert_eq!(machine(), before);

    sh("chmod 600 /dev/net/tun");
    let said = expect(&mut run(NOBODY, "", "curl -sS wiki.corp.test"), 0, "dc sees");
    assert!(said.contains("selvedge: no network namespace (cannot open `/dev/net/tun`"), "{said}");
    expect(&mut run(NOBODY, "--mode namespace", "true"), 125, "no network namespace");
    sh("chmod 666 /dev/net/tun");
    let forbidden = "unshare -Ur sh -c 'echo 0 >/proc/sys/user/max_user_namespaces
        exec setpriv --bounding-set -all selvedge run -- curl -sS wiki.corp.test'";
    let said = expect(&mut shell(NOBODY, forbidden), 0, "dc sees");
    assert!(said.contains("does not allow user namespaces"), "{said}");
}

#[test]
fn the_namespace_follows_the_machine_and_shares_its_access_with_nobody() {
    let Some(mut runner) = Runner::start("the_namespace_follows_the_machine_and_shares_its_access_with_nobody") else {
        return;
    };
    // As with systemd-resolved and nscd.
    sh("mv /etc/resolv.conf /run/stub.conf; ln -s ../run/stub.conf /etc/resolv.conf; mkdir /run/nscd
        echo 'hosts: resolve [!UNAVAIL=return]' >/etc/nsswitch.conf");
    drop(UnixListener::bind("/run/nscd/socket").expect("a socket"));
    let script =
        "test -S /var/run/nscd/socket || curl -sS -4 -w ' %{remote_ip}\\n' wiki.corp.test | tr -d '\\n'; echo; read
        until grep -q 100.127 /etc/resolv.conf && curl -s localhost:8001 || ((SECONDS > 60)); do sleep 0.05; done";
    let mut isolated = Talk::start(&mut run(NOBODY, "--mode namespace", script));
    let line = isolated.line();
    assert!(line.contains("dc sees") && line.contains(" 100.127."), "{line}");
    sh("echo 'hosts: files dns' >/etc/nsswitch.conf; cp /run/stub.conf /etc/new; mv /etc/new /etc/resolv.conf");
    expect(&mut shell(NOBODY, "curl -sS wiki.corp.test"), 0, "internet sees");
    web_server("127.0.0.1:8001", "later");
    isolated.go_on();
    assert!(isolated.line().contains("later sees"));

    let options = "--mode proxy --forward 5000=wiki.corp.test:80";
    let mut proxied = Talk::start(&mut run(NOBODY, options, "echo ${http_proxy#*@}; read; curl -sS localhost:5000"));
    let proxy = proxied.line();
    for (arguments, expected) in [
        (format!("-x http://{proxy}"), "407 Proxy Authentication Required"),
        (format!("-p -x http://selvedge:guess@{proxy}"), "407 Proxy Authentication Required"),
        (format!("-x socks5h://{proxy}"), "No authentication method"),
        (format!("-x socks5h://selvedge:guess@{proxy}"), "rejected"),
    ] {
        expect(&mut shell(NOBODY, &format!("! curl -sSfv {arguments} wiki.corp.test")), 0, expected);
    }
    // If the reset arrives before curl has looked at its socket, curl reports a failure to connect.
    expect(&mut shell(NOBODY, "! curl -sS localhost:5000"), 0, "curl: (");
    expect(&mut run(NOBODY, options, "true"), 125, "cannot listen on `127.0.0.1:5000`");
    proxied.go_on();
    assert!(proxied.line().contains("dc sees"));

    // Runs that share a state directory take over each other's control streams.
    let many = "for mode in namespace proxy namespace proxy; do
            (for round in 1 2 3 4; do selvedge run --mode $mode -- curl -sS wiki.corp.test; done) &
        done; wait";
    let said = expect(&mut shell(NOBODY, many), 0, "");
    assert!(said.matches("dc sees").count() == 16 && !said.contains("selvedge:"), "{said}");
    let script =
        "exec 3<>/dev/tcp/wiki.corp.test/80; echo open; read; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; head -1 <&3";
    let [mut first, mut second] = [(); 2].map(|()| {
        let mut talk = Talk::start(&mut run(NOBODY, "", script));
        assert_eq!(talk.line(), "open");
        talk
    });
    for talk in [&mut first, &mut second] {
        talk.go_on();
        assert_eq!((&*talk.line(), talk.process.wait_ended().code()), ("HTTP/1.1 200 OK", Some(0)));
    }

    runner.deployment.spawn("up", &["client", "up", "--state", "/mnt/root"]);
    wait("the name", || is_carried("wiki.corp.test"));
    for mode in MODES {
        expect(&mut run("env", &format!("--mode {mode}"), "curl -sS wiki.corp.test"), 0, "dc sees");
    }
    expect(&mut shell(NOBODY, "curl -sS wiki.corp.test"), 0, "dc sees");
    runner.deployment.stop("up");

    runner.deployment.ok(&["user", "add", "ann@test.example"]);
    let ann = runner.deployment.client("ann", "ann@test.example");
    let as_ann = || run("env", &format!("--state {}", text(&ann)), "true");
    expect(&mut as_ann(), 0, "");
    runner.deployment.ok(&["client", "logout", "--state", text(&ann)]);
    expect(&mut as_ann(), 125, "sign-in required");

    runner.deployment.kill_broker(0);
    expect(&mut run(NOBODY, "--wait 1s", "touch started"), 125, "not started: cannot reach a broker");
    assert!(!std::fs::exists("/mnt/cwd/started").expect("readable"));
}

/// Prints each signal that it receives, and ends after SIGUSR2.
const LISTENER: &str = "
import signal
wanted = {1, 2, 3, 10, 12, 15}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print('ready', flush=True)
while (number := signal.sigwaitinfo(wanted).si_signo) != 12:
    print(number, flush=True)
exit(42)";

/// Types Ctrl-C on a terminal, and prints what the command has said.
const TERMINAL: &str = "
import os, pty
pid, terminal = pty.fork()
if pid == 0:
    os.execvp('selvedge', ['selvedge', 'run', '--', 'bash', '-c', 'test -t 0 -a -t 1 && exec python3 listener.py'])
lines = os.fdopen(terminal)
assert 'ready' in lines.readline()
os.kill(pid, 19)
os.write(terminal, b'\\x03')
said = lines.readline()
os.kill(pid, 18)
os.kill(pid, 10)
said += lines.readline()
os.kill(pid, 12)
print(said.replace('^C', '').split(), os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))";

#[test]
fn signals_and_exit_codes_pass_through_and_nothing_outlives_a_kill() {
    let Some(_runner) = Runner::start("signals_and_exit_codes_pass_through_and_nothing_outlives_a_kill") else {
        return;
    };
    std::fs::write("/mnt/cwd/listener.py", LISTENER).expect("a file");
    for mode in MODES {
        let options = format!("--mode {mode}");
        for (words, code, expected) in [
            ("sh -c 'exit 7'", 7, ""),
            ("sh -c 'kill -SEGV $$'", 139, ""),
            ("absent", 127, "cannot run `absent`"),
            ("./listener.py", 126, "Permission denied"),
        ] {
            expect(&mut shell(NOBODY, &format!("selvedge run {options} -- {words}")), code, expected);
        }
        let inherited = "sh -c 'cat; ulimit -n; ls /proc/self/fd; grep -E \"Sig(Blk|Ign)\" /proc/self/status'";
        let line = |prefix: &str| format!("ulimit -Sn 500; trap '' HUP; echo input | {prefix} {inherited}");
        let plain = expect(&mut shell(NOBODY, &line("")), 0, "input\n500\n");
        assert_eq!(expect(&mut shell(NOBODY, &line(&format!("selvedge run {options} --"))), 0, ""), plain);

        let mut talk = Talk::start(run(NOBODY, &options, "exec python3 listener.py").process_group(0));
        assert_eq!(talk.line(), "ready");
        for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1] {
            talk.process.signal(signal);
            assert_eq!(talk.line(), signal.as_raw().to_string());
        }
        // While `run` is stopped, it cannot repeat the signal so soon that the two would merge.
        talk.process.signal(Signal::STOP);
        kill_process_group(Pid::from_child(&talk.process), Signal::INT).expect("a group");
        assert_eq!(talk.line(), "2");
        talk.process.signal(Signal::CONT);
        talk.process.signal(Signal::USR2);
        assert_eq!((&*talk.line(), talk.process.wait_ended().code()), ("", Some(42)));

        let mut talk = Talk::start(&mut run(NOBODY, &options, "(setsid sleep 100 & echo $!); echo $$; sleep 100"));
        let processes = [talk.line(), talk.line()].map(|id| format!("/proc/{id}"));
        assert!(processes.iter().all(|path| std::fs::exists(path).expect("readable")));
        talk.process.signal(Signal::KILL);
        wait("the processes to end", || !processes.iter().any(|path| std::fs::exists(path).expect("readable")));
    }
    expect(shell(NOBODY, "python3 -c \"$0\"").arg(TERMINAL), 0, "['2', '10'] 42");
    expect(&mut shell(NOBODY, "selvedge run --state /mnt/none -- true"), 125, "/mnt/none");
    expect(&mut shell(NOBODY, "selvedge client run --forward 80 -- true"), 125, "LOCAL=HOST:PORT");

    // As the first process of a container, which inherits the orphans of `docker exec` too.
    let script = "trap 'exit 9' TERM; curl -sS -o /dev/null wiki.corp.test && echo ready; while :; do sleep 0.05; done";
    let mut talk = Talk::start(&mut run("unshare --pid --fork --kill-child --mount-proc", "--mode namespace", script));
    assert_eq!(talk.line(), "ready");
    let first = sh(&format!("cat /proc/{0}/task/{0}/children", talk.process.id())).trim().to_owned();
    let inside = format!("nsenter --target {first} --pid --mount");
    let orphan = sh(&format!("{inside} sh -c 'sleep 100 >/dev/null 2>&1 & echo $!'")).trim().to_owned();
    sh(&format!("{inside} sh -c 'kill {orphan}'"));
    wait("the orphan to be reaped", || {
        !std::fs::exists(format!("/proc/{first}/root/proc/{orphan}")).expect("readable")
    });
    sh(&format!("kill -TERM {first}"));
    assert_eq!(talk.process.wait_ended().code(), Some(9));
}

/// Size of the upload that the application is slow to read. It fits into the buffers on the way, but not into the last.
const SLOWLY_READ: usize = 200_000;

#[test]
fn the_last_data_is_delivered_and_then_access_ends() {
    let Some(runner) = Runner::start("the_last_data_is_delivered_and_then_access_ends") else { return };
    let sink = &runner.sink;
    let packets = within("dc", || UdpSocket::bind("10.1.0.5:9")).expect("a free port");
    sink.set_nonblocking(true).expect("a socket");
    packets.set_read_timeout(Some(DEADLINE)).expect("a socket");
    // Health checks send nothing.
    let next_upload =
        || wait_for("data", || sink.accept().ok().map(|it| it.0).filter(|it| it.peek(&mut [0]).is_ok_and(|n| n > 0)));
    for (mode, to, bytes) in [
        ("namespace", "wiki.corp.test/90", 8_000_000),
        ("namespace", "wiki.corp.test/90", SLOWLY_READ),
        ("namespace", "localhost/5000", 5),
        ("proxy", "localhost/5000", 16_000_000),
    ] {
        let options = format!("--mode {mode} --forward 5000=wiki.corp.test:90");
        let mut process =
            Process::spawn(&mut run(NOBODY, &options, &format!("head -c {bytes} /dev/zero >/dev/tcp/{to}")));
        let mut received = Vec::new();
        let mut upload = next_upload();
        if bytes == SLOWLY_READ {
            // Longer than client and connector together wait after a small upload.
            std::thread::sleep(Duration::from_secs(7));
        }
        upload.read_to_end(&mut received).expect("an orderly end");
        drop(upload);
        assert_eq!((received.len(), process.wait_ended().code()), (bytes, Some(0)), "{mode}, {to}");
    }
    expect(&mut run(NOBODY, "", "echo last >/dev/udp/wiki.corp.test/9"), 0, "");
    assert_eq!(packets.recv(&mut [0; 16]).expect("a packet"), 5);

    for (mode, to) in [("namespace", "wiki.corp.test/90"), ("proxy", "localhost/5000")] {
        let script = format!(
            "exec 3<>/dev/tcp/{to} 4<&0; echo hello >&3
             (cat <&3; echo cut; read <&4; curl -sm 9 wiki.corp.test || echo refused) & read"
        );
        let mut talk =
            Talk::start(&mut run(NOBODY, &format!("--mode {mode} --forward 5000=wiki.corp.test:90"), &script));
        let _open = next_upload();
        let begun = Instant::now();
        talk.go_on();
        assert_eq!(talk.process.wait_ended().code(), Some(0));
        assert!(begun.elapsed() < DEADLINE / 3, "it has waited for the child that was left behind");
        assert_eq!(talk.line(), "cut");
        talk.go_on();
        assert_eq!(talk.line(), "refused");
    }
}
