//! Graceful shutdown of brokers: no session that ends in time is lost.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use selvedge_e2e::links::only;
use selvedge_e2e::shop::{Shop, Stop, exchange, is_cut, session};
use selvedge_e2e::{request, text, wait};

/// Number of sessions kept open during an upgrade.
const LOAD: usize = 4;
/// Number of lines in one session, and the pause between them.
const LINES: usize = 6;
const PAUSE: Duration = Duration::from_millis(100);

#[test]
fn a_rolling_restart_cuts_no_session_that_ends_in_time_and_refuses_no_write() {
    let mut shop = Shop::for_failover();
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let load = Load::begin(address);
    let pushes = Pushes::begin(&shop);
    for number in 0..3 {
        wait("client and connector at two brokers", || {
            usable(&shop, &ann) >= 2 && shop.deployment.attachments().len() >= 2
        });
        let before = load.done.load(Ordering::SeqCst);
        wait("sessions during the upgrade", || load.done.load(Ordering::SeqCst) > before + LOAD);
        pushes.through.store((number + 1) % 3, Ordering::SeqCst);
        shop.deployment.ask_broker_to_stop(number);
        shop.deployment.wait_stopped(number);
        let log = shop.deployment.log_of(number);
        assert!(log.contains("sessions_cut=0"), "{log}");
        shop.deployment.start_broker(number);
    }
    let (pushed, refused) = pushes.end();
    assert!(refused.is_empty() && pushed > 10, "{refused:?} of {pushed}");
    let (done, cut) = load.end();
    assert_eq!(cut, [] as [String; 0], "of {done}");
    for number in 0..3 {
        let cut = shop.deployment.records(number).into_iter().find(|record| record["why"] == "drained");
        assert_eq!(cut, None);
    }
}

#[test]
fn a_drain_waits_until_its_deadline_and_survives_a_restart() {
    let mut shop = Shop::for_failover();
    shop.set_segment("hold_s: 0");
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let mut live = session(address);
    let name = shop.deployment.broker_of(&shop.deployment.sessions()[0]);
    let number =
        shop.deployment.brokers.iter().position(|broker| broker.name == name).expect("a broker of this deployment");

    let said = shop.deployment.ok(&["cluster", "drain", &name, "--deadline", "3s"]);
    assert!(said.contains("drained sessions_cut=1"), "{said}");
    assert!(is_cut(&mut live));
    shop.deployment.record("session.close", |record| record["why"] == "drained");
    let mut next = None;
    wait("a session that goes through another broker", || {
        next = exchange(address).ok();
        next.is_some() && shop.deployment.sessions().iter().all(|session| shop.deployment.broker_of(session) != name)
    });
    wait("another leader", || shop.deployment.leader() != number);

    shop.deployment.ask_broker_to_stop(number);
    shop.deployment.wait_stopped(number);
    shop.deployment.start_broker(number);
    let bob = shop.deployment.client("ann-again", "ann@test.example");
    let (out, said, code) = nc_via(&shop, &bob, &name);
    assert_eq!((out.as_str(), code), ("", Some(2)), "the broker is still draining: {said}");
    let said = shop.deployment.ok(&["cluster", "drain", &name]);
    assert!(said.contains("drained sessions_cut=0"), "{said}");
    shop.deployment.ok(&["cluster", "drain", &name, "--undo"]);
    wait("sessions through the broker again", || nc_via(&shop, &bob, &name).0 == "HELLO\n");
}

#[test]
fn no_new_session_is_refused_while_brokers_drain_in_turn() {
    let mut shop = Shop::for_failover();
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    drop(session(address));
    let load = Load::begin(address);
    for number in 0..3 {
        wait("client and connector at two brokers", || {
            usable(&shop, &ann) >= 2 && shop.deployment.attachments().len() >= 2
        });
        let name = shop.deployment.brokers[number].name.clone();
        let said = shop.deployment.ok(&["cluster", "drain", &name, "--deadline", "30s"]);
        assert!(said.contains("drained sessions_cut=0"), "{said}");
        let before = load.done.load(Ordering::SeqCst);
        wait("sessions elsewhere", || load.done.load(Ordering::SeqCst) > before + LOAD);
        shop.deployment.ok(&["cluster", "drain", &name, "--undo"]);
    }
    let refused = load.refused.clone();
    let (done, cut) = load.end();
    assert_eq!((cut, refused.lock().expect("no thread panicked").as_slice()), (vec![], [].as_slice()), "of {done}");
}

#[test]
fn a_second_signal_cuts_the_sessions_of_a_stopping_broker() {
    let mut shop = Shop::open(1);
    shop.set_segment("hold_s: 0");
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let mut live = session(address);
    shop.deployment.ask_broker_to_stop(0);
    wait("the broker to begin to stop", || shop.deployment.log_of(0).contains("no other broker"));
    drop(session(address));
    live.write_all(b"still\n").expect("the write succeeds");
    let mut answer = [0; 6];
    live.read_exact(&mut answer).expect("the session continues");
    assert_eq!(&answer, b"STILL\n");
    wait("the other session to end", || shop.deployment.sessions().len() == 1);
    shop.deployment.ask_broker_to_stop(0);
    assert!(is_cut(&mut live));
    shop.deployment.wait_stopped(0);
    let log = shop.deployment.log_of(0);
    assert!(log.contains("sessions_cut=1"), "{log}");
    shop.deployment.start_broker(0);
    let records = shop.deployment.records(0);
    let lost = records.iter().find(|record| record["kind"] == "session.lost");
    assert_eq!(lost, None, "the session's end was recorded before the broker ended");
}

/// A directory that pushes new users continuously, each one once.
struct Pushes {
    stop: Stop,
    /// Index of the broker that receives them.
    through: Arc<AtomicUsize>,
    thread: thread::JoinHandle<(usize, Vec<String>)>,
}

impl Pushes {
    fn begin(shop: &Shop) -> Self {
        let (stop, through) = <(Arc<AtomicBool>, Arc<AtomicUsize>)>::default();
        let webs: Vec<SocketAddr> = shop.deployment.brokers.iter().map(|broker| broker.web).collect();
        let (token, stopped, at) = (shop.deployment.directory("hr"), stop.clone(), through.clone());
        let thread = thread::spawn(move || {
            let (mut pushed, mut refused) = (0, Vec::new());
            while !stopped.load(Ordering::SeqCst) {
                let user = serde_json::json!({"userName": format!("user-{pushed}@test.example"), "active": true});
                let web = webs[at.load(Ordering::SeqCst)];
                match request(web, "POST", "/scim/v2/Users", &token, Some(user)) {
                    (201, _) => {}
                    answer => refused.push(format!("{answer:?}")),
                }
                pushed += 1;
            }
            (pushed, refused)
        });
        Self { stop: Stop(stop), through, thread }
    }

    /// Stops, and returns the number of pushed users and the responses to failed requests.
    fn end(self) -> (usize, Vec<String>) {
        drop(self.stop);
        self.thread.join().expect("no thread panicked")
    }
}

/// Threads that open one session after another.
struct Load {
    stop: Stop,
    done: Arc<AtomicUsize>,
    cut: Arc<Mutex<Vec<String>>>,
    refused: Arc<Mutex<Vec<String>>>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl Load {
    fn begin(address: SocketAddr) -> Self {
        let (stop, done) = <(Arc<AtomicBool>, Arc<AtomicUsize>)>::default();
        let (cut, refused) = <(Arc<Mutex<Vec<String>>>, Arc<Mutex<Vec<String>>>)>::default();
        let run = || {
            let (stop, done, cut, refused) = (stop.clone(), done.clone(), cut.clone(), refused.clone());
            thread::spawn(move || {
                while !stop.load(Ordering::SeqCst) {
                    // Retry refused sessions, as users do.
                    let opened = match exchange(address) {
                        Ok(opened) => opened,
                        Err(error) => {
                            refused.lock().expect("no thread panicked").push(error.to_string());
                            thread::sleep(PAUSE);
                            continue;
                        }
                    };
                    match to_its_end(opened) {
                        Ok(()) => drop(done.fetch_add(1, Ordering::SeqCst)),
                        Err(error) => cut.lock().expect("no thread panicked").push(error.to_string()),
                    }
                }
            })
        };
        let threads = (0..LOAD).map(|_| run()).collect();
        Self { stop: Stop(stop), done, cut, refused, threads }
    }

    /// Stops, and returns the number of completed sessions and the errors of the others.
    fn end(self) -> (usize, Vec<String>) {
        drop(self.stop);
        self.threads.into_iter().for_each(|thread| thread.join().expect("no thread panicked"));
        let cut = self.cut.lock().expect("no thread panicked").clone();
        (self.done.load(Ordering::SeqCst), cut)
    }
}

/// Completes an open session and closes it cleanly.
fn to_its_end(mut stream: TcpStream) -> std::io::Result<()> {
    for _ in 1..LINES {
        thread::sleep(PAUSE);
        stream.write_all(b"hello\n")?;
        stream.read_exact(&mut [0; 6])?;
    }
    stream.shutdown(Shutdown::Write)?;
    match stream.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(std::io::Error::other("unexpected data at the end")),
    }
}

/// Returns the number of brokers that a client can currently use.
fn usable(shop: &Shop, state: &Path) -> usize {
    let status = shop.deployment.json(&["client", "status", "--state", text(state), "--json"]);
    status["brokers"].as_array().into_iter().flatten().filter(|broker| broker["usable"] == true).count()
}

/// Runs `client nc` through one broker only.
fn nc_via(shop: &Shop, state: &Path, broker: &str) -> (String, String, Option<i32>) {
    let via: Vec<String> = only(broker).iter().map(|(other, nowhere)| format!("{other}={nowhere}")).collect();
    let port = shop.app.port().to_string();
    let mut args = vec!["client", "nc", "shop.internal", &port, "--state", text(state)];
    via.iter().for_each(|via| args.extend(["--via", via]));
    let mut command: Command = shop.deployment.command(&args);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a client");
    let _ = child.stdin.take().expect("piped").write_all(b"hello\n");
    let output = child.wait_with_output().expect("the process ends");
    let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
    (text(output.stdout), text(output.stderr), output.status.code())
}
