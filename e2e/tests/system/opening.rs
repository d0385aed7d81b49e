//! Sessions whose path fails, or whose connector renews its certificate, while they open at a lone broker.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use selvedge_e2e::links::link;
use selvedge_e2e::shop::{Shop, exchange};
use selvedge_e2e::{fake_clock, text, tool, wait};

use crate::spare_hops::Till;

/// A relay that loses one chunk of bytes, and all of its connections with it.
#[derive(Default)]
struct Fuse {
    chunks_left: Option<usize>,
    connections: Vec<TcpStream>,
}

impl Fuse {
    fn before(target: SocketAddr) -> (SocketAddr, Arc<Mutex<Self>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let fuse = Arc::<Mutex<Self>>::default();
        let relay = (listener.local_addr().unwrap(), fuse.clone());
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(target) else { continue };
                for ends in [[&near, &far], [&far, &near]] {
                    let [from, to] = ends.map(|it| it.try_clone().unwrap());
                    let fuse = fuse.clone();
                    std::thread::spawn(move || pass(from, to, &fuse));
                }
                fuse.lock().unwrap().connections.extend([near, far]);
            }
        });
        relay
    }

    fn count_chunk(&mut self) {
        if self.chunks_left == Some(0) {
            self.connections.drain(..).for_each(|it| _ = it.shutdown(Shutdown::Both));
        }
        self.chunks_left = self.chunks_left.and_then(|left| left.checked_sub(1));
    }
}

fn pass(mut from: TcpStream, mut to: TcpStream, fuse: &Mutex<Fuse>) {
    let mut bytes = [0; 16 << 10];
    _ = to.set_nodelay(true);
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        fuse.lock().unwrap().count_chunk();
        if to.write_all(&bytes[..count]).is_err() {
            break;
        }
    }
    _ = to.shutdown(Shutdown::Write);
}

/// Breaks a machine's path at each step of opening a session in turn.
fn break_each_step(machine: &str, spare_hops: u32) {
    let shop = Shop::prepare_with(1, vec![("SELVEDGE_BROKER_LIMITS_SPARE_HOPS".into(), spare_hops.to_string())]);
    let (relay, fuse) = Fuse::before(shop.deployment.brokers[0].edge);
    let via = [("b1", relay)];
    let till = if machine == "client" { Till::open_via(shop, &via, &[]) } else { Till::open_via(shop, &[], &via) };
    let lines: Vec<String> = (0..10).map(|step| format!("pay {step}")).collect();
    for (step, line) in lines.iter().enumerate() {
        if spare_hops > 0 {
            till.warm_up();
        }
        fuse.lock().unwrap().chunks_left = Some(step);
        till.send(line).unwrap_or_else(|error| panic!("step {step}: {error}"));
        fuse.lock().unwrap().chunks_left = None;
    }
    lines.iter().for_each(|line| assert_eq!(till.times(line), 1, "{line}"));
}

#[test]
fn first_bytes_on_a_new_hop_arrive_once_whenever_the_clients_path_fails() {
    break_each_step("client", 0);
}

#[test]
fn first_bytes_on_a_spare_hop_arrive_once_whenever_the_clients_path_fails() {
    break_each_step("client", 100);
}

#[test]
fn first_bytes_on_a_new_hop_arrive_once_whenever_the_connectors_path_fails() {
    break_each_step("connector", 0);
}

#[test]
fn first_bytes_on_a_spare_hop_arrive_once_whenever_the_connectors_path_fails() {
    break_each_step("connector", 100);
}

#[test]
fn no_session_fails_while_a_distant_connector_renews() {
    let mut shop = Shop::prepare(1);
    let far = link(shop.deployment.brokers[0].edge, Duration::from_millis(60));
    shop.deployment.connector_via("connector", &["shop.internal"], &[("b1", far)]);
    let listener = shop.listener(&shop.deployment.client("ann", "ann@test.example"));
    let deployment = &mut shop.deployment;
    deployment.kill("connector");
    let mut aged = deployment.command(&["connector", "run", "--config", text(&deployment.path("connector.toml"))]);
    aged.envs(fake_clock(&tool("faketime"), "+3d"));
    deployment.keep("aged", aged);
    let log = || std::fs::read_to_string(deployment.path("aged.log")).unwrap();
    wait("the first stream", || log().contains("attached"));
    std::thread::scope(|scope| {
        wait("a stream with the new certificate", || {
            scope.spawn(move || exchange(listener).unwrap());
            log().split_once("certificate renewed").is_some_and(|(_, rest)| rest.contains("attached"))
        });
    });
}
