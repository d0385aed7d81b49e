//! A network with an emulated internet, in namespaces of a process's own.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::{Deployment, binary, said, text, wait};

/// Set inside the namespaces: a copy of `/etc`.
const INSIDE: &str = "SELVEDGE_TEST_INSIDE";
/// Programs here are found first.
pub const BIN: &str = "/mnt/bin";
/// The contents of `/etc/resolv.conf` when the network has been set up.
pub const RESOLV_CONF: &str = "# from the network\nsearch office.test\nnameserver 127.0.0.1\noptions timeout:2\n";

/// Runs a test again in a new network, with a copy of `/etc`. Returns true in there.
pub fn is_inside(test: &str) -> bool {
    if enter() {
        return true;
    }
    assert!(is_permitted(), "this test needs root and /dev/net/tun");
    let ran = again(&["--exact", test, "--include-ignored", "--nocapture"])
        .env(binary::VARIABLE, binary())
        .output()
        .expect("unshare");
    assert!(ran.status.success() && said(&ran).contains("1 passed"), "{}", said(&ran));
    false
}

/// Returns true if this process may create devices and namespaces.
pub fn is_permitted() -> bool {
    rustix::process::geteuid().is_root() && Path::new("/dev/net/tun").exists()
}

/// A command that runs this program again in new namespaces.
pub fn again(arguments: &[&str]) -> Command {
    let own = std::env::current_exe().expect("this program");
    let mut command = Command::new("unshare");
    // The copy of `/etc` disappears with the namespace. With an empty `/run`, no service of this machine can be reached.
    let script = "mount -t tmpfs none /mnt && mkdir /mnt/bin && cp -a /etc /mnt/etc && mount -t tmpfs -o mode=755 none /run && \
        PATH=/mnt/bin:$PATH exec \"$0\" \"$@\"";
    command
        .args(["--net", "--mount", "--uts", "--propagation", "private", "sh", "-c", script])
        .arg(own)
        .args(arguments);
    command.env(INSIDE, "/mnt/etc");
    command
}

/// Sets up the network if this process runs in new namespaces, else returns false.
pub fn enter() -> bool {
    let Ok(etc) = std::env::var(INSIDE) else { return false };
    sh(&format!("ip link set lo up; mount --bind {etc} /etc"));
    // Not those of this machine, wherever they lead.
    std::fs::remove_file("/etc/resolv.conf").expect("a copy");
    std::fs::write("/etc/resolv.conf", RESOLV_CONF).expect("a file");
    std::fs::write("/etc/nsswitch.conf", "hosts: files dns\n").expect("a file");
    true
}

/// Runs a script that must succeed, and returns its output.
pub fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).stdin(Stdio::null()).output().expect("a shell");
    let said = said(&output);
    assert!(output.status.success(), "{script}: {said}");
    said
}

/// Makes a program available under a name.
pub fn provide(name: &str, command: &str) {
    std::fs::write(format!("{BIN}/{name}.text"), format!("#!/bin/sh\nexec {command} \"$@\"\n")).expect("a file");
    // Not written by this process: a child that another thread is starting would keep the file busy.
    sh(&format!("install {BIN}/{name}.text {BIN}/{name}"));
}

/// The name server of the emulated internet: every name has the address 127.0.0.9.
pub fn internet() {
    name_server("127.0.0.1:53", [127, 0, 0, 9]);
}

/// Starts a name server for which every name has the same address.
pub fn name_server(at: impl ToSocketAddrs, address: [u8; 4]) {
    let socket = UdpSocket::bind(at).expect("nobody else is in this network");
    std::thread::spawn(move || {
        let mut question = [0; 1_500];
        while let Ok((length, from)) = socket.recv_from(&mut question) {
            let name_end = 12 + question[12..length].iter().position(|byte| *byte == 0).expect("a name") + 1;
            let is_a = question[name_end..name_end + 2] == [0, 1];
            let mut answer = question[..name_end + 4].to_vec();
            answer[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, u8::from(is_a), 0, 0, 0, 0]);
            if is_a {
                answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4].into_iter().chain(address));
            }
            // The network may be gone.
            let _ = socket.send_to(&answer, from);
        }
    });
}

/// Resolves a name as programs do; returns no address if that fails.
pub fn addresses(name: &str) -> Vec<IpAddr> {
    (name, 80).to_socket_addrs().map(|all| all.map(|one: SocketAddr| one.ip()).collect()).unwrap_or_default()
}

/// Returns true if a name has the addresses that `client up` gives private names.
pub fn is_carried(name: &str) -> bool {
    addresses(name).iter().any(|address| matches!(address, IpAddr::V4(v4) if v4.octets()[..2] == [100, 127]))
}

/// Returns the contents of `/etc/resolv.conf`.
pub fn resolv_conf() -> String {
    std::fs::read_to_string("/etc/resolv.conf").expect("a file")
}

/// Everything that `client up` could leave behind. Without carriers and link-local routes: the kernel changes those for seconds
/// after a test has added a link.
pub fn machine() -> String {
    sh("cat /etc/resolv.conf; stat -c '%N %i %a %U' /etc/resolv*; ip rule; ip -6 rule
        (ip -4 route show table all; ip -6 route show table all; ip -o link) |
            sed -E '/^(local |anycast |multicast )?(fe80|ff00)::/d; s/NO-CARRIER,|,LOWER_UP| linkdown| state [A-Z]+//g'
        if [ -e /run/systemd/resolve ]; then resolvectl dns; resolvectl domain; ls /run/systemd/resolve/netif; fi")
}

/// Kills `client up` at random moments: while it starts, runs and stops. After each kill, starts and stops it again.
/// Returns how the machine looked whenever it then differed from before. `name` is a private name.
pub fn kill_repeatedly(deployment: &mut Deployment, state: &Path, name: &str, kills: usize) -> Vec<String> {
    let (before, up) = (machine(), ["client", "up", "--state", text(state)]);
    let mut starting = Duration::from_millis(200);
    let mut random = StdRng::seed_from_u64(1);
    let mut round = || {
        deployment.spawn("up", &up);
        if random.random_ratio(1, 4) {
            wait("the name", || is_carried(name));
            deployment.signal("up", rustix::process::Signal::TERM);
            std::thread::sleep(Duration::from_micros(random.random_range(0..5_000)));
        } else {
            std::thread::sleep(starting.mul_f64(random.random_range(0.0..1.5)));
        }
        deployment.kill("up");
        let begun = Instant::now();
        deployment.spawn("up", &up);
        wait("the name", || is_carried(name));
        starting = begun.elapsed().min(Duration::from_millis(500));
        deployment.stop("up");
        // systemd-resolved notices a moment later that a device is gone.
        let deadline = Instant::now() + Duration::from_secs(5);
        std::iter::repeat_with(machine)
            .find(|now| *now == before || Instant::now() > deadline)
            .filter(|now| *now != before)
    };
    (0..kills).filter_map(|_| round()).collect()
}
