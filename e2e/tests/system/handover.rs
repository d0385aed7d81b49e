//! A connector's restart keeps its sessions. The test stands in for systemd.

use std::io::{IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use selvedge_e2e::shop::{Shop, exchange, is_cut, session, talk};
use selvedge_e2e::{DEADLINE, Deployment, Process, Signal, binary, free_ports, text, wait, wait_for};

use crate::survival::{fields, story};

#[test]
fn open_half_closed_and_udp_sessions_outlive_a_restart_and_get_one_closing_record_each() {
    let mut shop = Shop::open(1);
    let slow = TcpListener::bind("127.0.0.1:0").unwrap();
    slow.set_nonblocking(true).unwrap();
    let echo = UdpSocket::bind("127.0.0.1:0").unwrap();
    let [slow_port, echo_port] = [slow.local_addr(), echo.local_addr()].map(|address| address.unwrap().port());
    // Answers with the port from which the connector sends.
    std::thread::spawn(move || {
        while echo.recv_from(&mut [0]).and_then(|(_, from)| echo.send_to(&from.port().to_be_bytes(), from)).is_ok() {}
    });
    let segment = format!(
        "{{kind: Segment, name: shop, hosts: [shop.internal], tcp: ['{}', '{slow_port}'], udp: ['{echo_port}'], \
         connector_groups: [here], health_checks: never}}",
        shop.app.port()
    );
    assert!(shop.deployment.apply(&segment).status.success());
    shop.deployment.kill("connector");
    let systemd = UnixDatagram::bind(shop.deployment.path("notify")).unwrap();
    let mut old = start(&shop.deployment, None);

    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    wait("the listener's trial session to end", || shop.deployment.sessions().is_empty());
    let [to_slow, to_echo] = free_ports();
    for (name, port, listen, flag) in [("tcp", slow_port, to_slow, None), ("udp", echo_port, to_echo, Some("--udp"))] {
        let target = format!("shop.internal:{port}");
        let listen = listen.to_string();
        let mut args = vec!["client", "connect", &target, "--listen", &listen, "--state", text(&ann)];
        args.extend(flag);
        shop.deployment.spawn(name, &args);
    }
    let mut live = session(address);
    let mut half_closed = wait_for("the port forward", || TcpStream::connect(to_slow).ok());
    half_closed.write_all(b"request").unwrap();
    half_closed.shutdown(Shutdown::Write).unwrap();
    let (mut served, _) = wait_for("the connector", || slow.accept().ok());
    assert_eq!(read_all(&served), "request");
    let program = UdpSocket::bind("127.0.0.1:0").unwrap();
    program.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    let source_port = || {
        let mut port = [0; 2];
        wait("a datagram", || program.send_to(b"?", to_echo).and_then(|_| program.recv(&mut port)).is_ok());
        port
    };
    let before = source_port();
    let listed = shop.deployment.sessions();
    assert_eq!(listed.len(), 3, "{listed:?}");

    old.signal(Signal::USR2);
    let stored = wait_for("the handover", || receive(&systemd));
    assert!(old.wait_ended().success());
    served.write_all(b"response").unwrap();
    drop(served);
    let mut new = start(&shop.deployment, Some(stored));
    talk(&mut live);
    assert_eq!(read_all(&half_closed), "response");
    assert_eq!(source_port(), before, "the application sees the same socket");
    exchange(address).expect("a new session");
    wait("the finished sessions to end", || shop.deployment.sessions().len() == 2);

    new.signal(Signal::INT);
    assert!(new.wait_ended().success() && is_cut(&mut live));
    for listed in listed {
        let story = story(&shop.deployment, &listed["session"]);
        let is_finished = *fields(&story, "session.open", "port")[0] == slow_port;
        assert_eq!(fields(&story, "session.close", "why"), [if is_finished { "ended" } else { "connector_draining" }]);
    }
}

fn start(deployment: &Deployment, stored: Option<OwnedFd>) -> Process {
    let inherit = if stored.is_some() { "exec 3<&0 </dev/null; export LISTEN_PID=$$ LISTEN_FDS=1;" } else { "" };
    let mut command = deployment.command_of(Path::new("sh"), &["-c", &format!("{inherit} exec \"$@\""), "sh"]);
    command.arg(binary()).args(["connector", "run", "--config"]).arg(deployment.path("connector.toml"));
    if let Some(stored) = stored {
        command.stdin(stored);
    }
    Process::spawn(command.env("NOTIFY_SOCKET", deployment.path("notify")))
}

/// Reads one notification, and returns its descriptor.
fn receive(systemd: &UnixDatagram) -> Option<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    recvmsg(systemd, &mut [IoSliceMut::new(&mut [0; 256])], &mut control, flags).ok()?;
    let RecvAncillaryMessage::ScmRights(mut descriptors) = control.drain().next()? else { return None };
    descriptors.next()
}

fn read_all(mut stream: &TcpStream) -> String {
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut all = String::new();
    stream.read_to_string(&mut all).expect("a clean end");
    all
}
