//! Callers who ask for more than a broker can open, or who give up while their session opens.

use std::io::Write as _;
use std::time::{Duration, Instant};

use reqwest::{Method, RequestBuilder};
use selvedge_e2e::{CpuCap, wait};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::visitor::{Visitor, connect, read_until};
use super::{APP, Front};

/// A workload with an HTTP/2 connection to the portal. Each of its POSTs needs a session.
struct Program {
    visitor: Visitor,
    url: String,
    token: String,
}

impl Program {
    fn connect(front: &Front, token: &str) -> Self {
        let mut program = Self { visitor: Visitor::new(""), url: front.url(APP, "/"), token: token.to_owned() };
        wait("access", || {
            let request = program.request(Method::POST);
            program.visitor.fetch(request).status == 200
        });
        program
    }

    fn request(&self, method: Method) -> RequestBuilder {
        self.visitor.request(method, &self.url).bearer_auth(&self.token)
    }
}

fn workload_token(front: &Front) -> String {
    front.present("app", front.application.address.port(), "token_life_s: 86400\n");
    front.apply("kind: Policy\nname: ci\nallow: {workloads: [ci], segments: [app]}");
    let create = ["portal", "token", "create", "load", "--application", "app", "--workload", "ci", "--json"];
    front.shop.deployment.json(&create)["token"].as_str().expect("a token").to_owned()
}

#[test]
#[ignore = "interop"]
fn a_burst_is_served_and_a_flood_is_told_to_retry_while_a_quiet_user_gets_through() {
    let front = Front::open();
    let token = workload_token(&front);
    let mut ann = front.ann();
    let programs = [(); 7].map(|()| Program::connect(&front, &token));
    let runtime = Runtime::new().expect("a runtime");
    let send = |programs: &[Program], method: Method| {
        let _entered = runtime.enter();
        let senders = programs.iter().cycle().take(100 * programs.len());
        senders.map(|program| program.request(method.clone()).send()).collect::<JoinSet<_>>()
    };
    for response in runtime.block_on(send(&programs[..2], Method::GET).join_all()) {
        assert_eq!(response.expect("a response").status(), 200);
    }

    let pid = front.shop.deployment.broker_pid(0);
    let _cap = CpuCap::new(&format!("selvedge-test-{pid}"), pid, 0.2, Duration::from_millis(50)).expect("a cgroup");
    let mut flood = send(&programs, Method::POST);
    runtime.block_on(flood.join_next());
    assert_eq!(ann.fetch(ann.request(Method::POST, &front.url(APP, "/"))).status, 200);
    let mut responses = runtime.block_on(flood.join_all()).into_iter().map(|it| it.expect("a response"));
    assert!(responses.any(|it| it.status() == 503 && it.headers().contains_key("retry-after")));
}

#[test]
#[ignore = "interop"]
fn requests_that_are_abandoned_at_any_moment_leave_no_session() {
    const STEPS: u32 = 60;
    let front = Front::open();
    let deployment = &front.shop.deployment;
    let token = workload_token(&front);
    Program::connect(&front, &token);
    let request = format!("POST / HTTP/1.1\r\nHost: {APP}\r\nAuthorization: Bearer {token}\r\n\r\n");
    let post = || {
        let mut stream = connect(front.listen, APP, &deployment.path("public.crt")).expect("a connection");
        stream.sock.set_nodelay(true).expect("an open socket");
        stream.write_all(request.as_bytes()).expect("it is sent");
        stream
    };
    for step in 0..STEPS {
        // Leaves a spare hop, on which a session starts before the portal knows the verdict.
        let mut whole = post();
        let sent = Instant::now();
        assert!(read_until(&mut whole, "\r\n\r\n").starts_with("HTTP/1.1 200 "));
        let patience = sent.elapsed() * step / STEPS;
        let _abandoned = post();
        std::thread::sleep(patience);
    }
    let sessions = || deployment.json(&["session", "list", "--json"])["sessions"].as_array().map(Vec::len);
    wait("the end of every session", || sessions() == Some(0));
}
