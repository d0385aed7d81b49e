//! `selvedge-client`, and the session library's example, against a real broker and connector.

#[path = "../../lib/session/examples/request.rs"]
#[allow(dead_code, reason = "its `main` only parses arguments")]
mod example;

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;

use selvedge_e2e::{Deployment, binary, said, text, wait};

#[test]
fn the_small_program_enrols_connects_and_has_the_same_exit_codes() {
    let application = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = application.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in application.incoming().flatten() {
            // Health checks close without reading.
            let _ = stream.write_all(b"hello\n").and_then(|()| stream.read_to_end(&mut Vec::new()));
        }
    });
    selvedge_e2e::use_own_loopback();
    let mut deployment = Deployment::start(binary(), 1);
    deployment.user(&deployment.directory("people"), "ann@test.example");
    deployment.apply_segments(&[("shop", "shop.internal", port)]);
    let applied = deployment.apply("{kind: Policy, name: shop, allow: {users: [ann@test.example], segments: [shop]}}");
    assert!(applied.status.success(), "{}", said(&applied));
    deployment.connector("connector", &["shop.internal"]);

    let state = deployment.path("laptop");
    let run = |args: &[&str]| {
        let mut command = deployment.command_of(Path::new(env!("CARGO_BIN_EXE_selvedge-client")), args);
        command.args(["--state", text(&state)]).stdin(Stdio::null()).output().unwrap()
    };
    let code = deployment.secret("device", "ann@test.example");
    let enrolled = run(&["enrol", "--web", &deployment.brokers[0].web.to_string(), "--code", &code]);
    assert!(enrolled.status.success(), "{}", said(&enrolled));
    wait("a session", || run(&["nc", "shop.internal", &port.to_string()]).stdout == b"hello\n");
    assert_eq!(run(&["nc", "other.internal", "80"]).status.code(), Some(1));
    assert_eq!(run(&["why", "not a host"]).status.code(), Some(2));

    let mut response = Vec::new();
    let local = tokio::io::join(tokio::io::empty(), &mut response);
    tokio::runtime::Runtime::new().unwrap().block_on(example::request(state, "shop.internal", port, local)).unwrap();
    assert_eq!(response, b"hello\n");
}
