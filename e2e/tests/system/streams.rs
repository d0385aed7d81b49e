//! Through every front end, a stream is delivered whole or ends in a reset.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use selvedge_e2e::network::{addresses, internet, is_inside};
use selvedge_e2e::shop::Shop;
use selvedge_e2e::{DEADLINE, is_long, said, text, wait};

use crate::front_ends::{http, proxy, socks};

/// When one side of a connection sends, and how it ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Manner {
    AtOnce,
    /// After the other side has closed its direction.
    Last,
    /// Sends without reading, and resets the connection instead of closing it.
    Resets,
}

#[derive(Clone, Copy, Debug)]
struct Side {
    manner: Manner,
    size: usize,
    is_slow: bool,
    seed: u64,
}

impl Side {
    fn bytes(self) -> Vec<u8> {
        // Repeats after a prime number of bytes, which no buffer or window size shares.
        let mut period = vec![0; 65_521];
        StdRng::seed_from_u64(self.seed).fill_bytes(&mut period);
        let mut bytes = period.repeat(self.size.div_ceil(period.len()));
        bytes.truncate(self.size);
        bytes
    }

    /// Returns what has arrived.
    fn play(self, stream: TcpStream) -> io::Result<Vec<u8>> {
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.set_write_timeout(Some(DEADLINE))?;
        let send = || (&stream).write_all(&self.bytes()).and_then(|()| stream.shutdown(Shutdown::Write));
        let receive = || {
            let mut received = Vec::new();
            while (&stream).take(1 << 16).read_to_end(&mut received)? > 0 {
                std::thread::sleep(Duration::from_millis(if self.is_slow { 2 } else { 0 }));
            }
            Ok(received)
        };
        match self.manner {
            Manner::AtOnce => std::thread::scope(|scope| {
                let (sending, received) = (scope.spawn(send), receive());
                sending.join().expect("no panic").and(received)
            }),
            Manner::Last => receive().and_then(|received| send().map(|()| received)),
            Manner::Resets => {
                rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
                (&stream).write_all(&self.bytes()).map(|()| Vec::new())
            }
        }
    }

    /// Checks what this side got from the other.
    fn check(self, got: io::Result<Vec<u8>>, other: Self, case: &str) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected};
        match (got, self.manner, other.manner) {
            (_, Manner::Resets, _) => {}
            (Err(error), _, Manner::Resets) if matches!(error.kind(), ConnectionReset | BrokenPipe | NotConnected) => {}
            (Ok(got), _, Manner::AtOnce | Manner::Last) if got == other.bytes() => {}
            (got, ..) => panic!("{case}: {self:?} got {:?} from {other:?}", got.map(|got| got.len())),
        }
    }
}

/// A client and a server for each pair of manners, with every size of upload.
fn cases() -> Vec<[Side; 2]> {
    use Manner::{AtOnce, Last, Resets};
    const SIZES: [usize; 3] = [0, 100, 4 << 20];
    // The server closes at once, long before the upload is over.
    let early = [16 << 20, 0].map(|size| Side { manner: AtOnce, size, is_slow: true, seed: 0 });
    let (mut random, mut cases) = (StdRng::seed_from_u64(1), vec![early]);
    for _ in 0..if is_long() { 10 } else { 1 } {
        for (client, server) in [(AtOnce, AtOnce), (Last, AtOnce), (AtOnce, Last), (Resets, AtOnce), (AtOnce, Resets)] {
            for upload in SIZES {
                let download = SIZES[random.random_range(0..SIZES.len())];
                let side = |(manner, size)| Side { manner, size, is_slow: random.random(), seed: random.random() };
                cases.push([(client, upload), (server, download)].map(side));
            }
        }
    }
    cases
}

/// Takes the connection whose first byte says that it is a case, and no health check.
fn accept(server: &TcpListener) -> TcpStream {
    let mut streams = server.incoming().flatten();
    streams.find(|mut stream: &TcpStream| stream.read(&mut [0]).is_ok_and(|count| count == 1)).expect("a connection")
}

/// Runs every case between `server` and the connections that `connect` opens.
pub fn check(front_end: &str, server: &TcpListener, connect: impl Fn() -> TcpStream) {
    for [near, far] in cases() {
        let mut stream = connect();
        stream.write_all(b".").expect("it is open");
        let accepted = accept(server);
        let serving = std::thread::spawn(move || far.play(accepted));
        near.check(near.play(stream), far, front_end);
        far.check(serving.join().expect("no panic"), near, front_end);
    }
}

/// A shop whose application also has the port of this server.
fn shop() -> (Shop, TcpListener, u16) {
    let (shop, server) = (Shop::open(1), TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port"));
    let (own, port) = (shop.app.port(), server.local_addr().expect("bound").port());
    let applied = shop.deployment.apply(&format!(
        "{{kind: Segment, name: shop, hosts: [shop.internal], tcp: ['{own}', '{port}'], connector_groups: [here], health_checks: never}}"
    ));
    assert!(applied.status.success(), "{}", said(&applied));
    (shop, server, port)
}

#[test]
fn through_connect_proxy_and_nc() {
    let (mut shop, server, port) = shop();
    let (ann, target) = (shop.deployment.client("ann", "ann@test.example"), format!("shop.internal:{port}"));
    wait("a session", || shop.nc(&ann, "shop.internal", shop.app.port()).0 == "HELLO\n");

    for [near, far] in cases().into_iter().filter(|[near, _]| near.manner == Manner::AtOnce) {
        let input = shop.deployment.path("input");
        std::fs::write(&input, [b".", &near.bytes()[..]].concat()).expect("a file");
        let mut nc =
            shop.deployment.command(&["client", "nc", "shop.internal", &port.to_string(), "--state", text(&ann)]);
        let nc =
            nc.stdin(std::fs::File::open(input).expect("a file")).stdout(Stdio::piped()).spawn().expect("a client");
        let accepted = accept(&server);
        let serving = std::thread::spawn(move || far.play(accepted));
        let output = nc.wait_with_output().expect("it ends");
        let got = if output.status.success() { Ok(output.stdout) } else { Err(io::ErrorKind::ConnectionReset.into()) };
        near.check(got, far, "nc");
        far.check(serving.join().expect("no panic"), near, "nc");
    }

    let at = proxy(&mut shop, "proxy", &ann);
    check("SOCKS", &server, || socks(at, "shop.internal", port).0);
    check("CONNECT", &server, || http(at, &target).0);
    let [listen] = selvedge_e2e::free_ports();
    shop.deployment
        .spawn("connect", &["client", "connect", &target, "--listen", &listen.to_string(), "--state", text(&ann)]);
    check("connect", &server, || selvedge_e2e::wait_for("the port", || TcpStream::connect(listen).ok()));
}

#[test]
fn through_up() {
    if !is_inside("streams::through_up") {
        return;
    }
    internet();
    let (mut shop, server, port) = shop();
    let ann = shop.deployment.client("ann", "ann@test.example");
    wait("a session", || shop.nc(&ann, "shop.internal", shop.app.port()).0 == "HELLO\n");
    shop.deployment.spawn("up", &["client", "up", "--state", text(&ann)]);
    wait("the name", || addresses("shop.internal").iter().any(std::net::IpAddr::is_ipv6));
    check("up", &server, || TcpStream::connect(("shop.internal", port)).expect("a connection"));
}
