//! What `client up` answers besides addresses, and what it tells the users of a machine.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::process::Command;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{PTR, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record};
use selvedge_e2e::network::{addresses, internet, is_carried, is_inside, provide, sh};
use selvedge_e2e::shop::Shop;
use selvedge_e2e::{binary, said, text, tool, wait};

/// What the name server of the private network answers.
fn directory_answer(question: &[u8], port: u16) -> Message {
    let mut message = Message::from_vec(question).expect("a question").into_response();
    let name = |text: &str| Name::from_ascii(text).expect("a name");
    let txt = |text: &str, count| RData::TXT(TXT::try_new(std::iter::repeat_n(text.as_bytes(), count)).expect("short"));
    let asked = message.queries[0].name().clone();
    let records = match asked.to_ascii().as_str() {
        "_ldap._tcp.dc._msdcs.ad.internal." => {
            ["dc1.ad.internal.", "secret.internal."].map(|host| RData::SRV(SRV::new(0, 100, port, name(host)))).to_vec()
        }
        "_kerberos.ad.internal." | "secret.internal." => vec![txt("AD.INTERNAL", 1)],
        "long.ad.internal." => vec![txt(&"x".repeat(250), 10)],
        "5.0.1.10.in-addr.arpa." | "5.0.2.10.in-addr.arpa." => vec![RData::PTR(PTR(name("dc1.ad.internal.")))],
        "6.0.1.10.in-addr.arpa." => vec![RData::PTR(PTR(name("secret.internal.")))],
        _ => Vec::new(),
    };
    message.metadata.response_code = if records.is_empty() { ResponseCode::NXDomain } else { ResponseCode::NoError };
    message.add_answers(records.into_iter().map(|data| Record::from_rdata(asked.clone(), 600, data)));
    message
}

/// Starts the name server of the private network.
fn directory(at: &str, port: u16) {
    let (socket, listener) = (UdpSocket::bind(at).expect("a free port"), TcpListener::bind(at).expect("a free port"));
    std::thread::spawn(move || {
        let mut question = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut question) {
            let answer = directory_answer(&question[..length], port);
            if ["slow.corp.test.", "9.0.20.172.in-addr.arpa."].contains(&answer.queries[0].name().to_ascii().as_str()) {
                continue;
            }
            let whole = answer.to_vec().ok().filter(|bytes| bytes.len() <= 512);
            socket.send_to(&whole.unwrap_or(answer.truncate().to_vec().expect("a message")), from).expect("sent");
        }
    });
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut question = [0; 512];
            let length = stream.read(&mut question).expect("a question");
            let answer = directory_answer(&question[2..length], port).to_vec().expect("a message");
            stream.write_all(&[&(answer.len() as u16).to_be_bytes(), &answer[..]].concat()).expect("sent");
        }
    });
}

#[test]
fn records_come_from_a_connector_and_reveal_no_name_that_is_denied() {
    const NAME: &str = "private_dns::records_come_from_a_connector_and_reveal_no_name_that_is_denied";
    let dig = tool("dig");
    if !is_inside(NAME) {
        return;
    }
    internet();
    provide("dig", text(&dig));
    let mut shop = Shop::prepare(2);
    let port = shop.app.port();
    directory("127.0.0.5:5353", port);
    let segment = |name: &str, targets: &str| {
        format!(
            "---\nkind: Segment\nname: {name}\n{targets}\ntcp: [\"{port}\"]\nconnector_groups: [here]\nhealth_checks: never\n"
        )
    };
    let files = "kind: Zone\nname: 10.in-addr.arpa\n---\nkind: Zone\nname: corp.test\npass: true\n---\n\
        kind: Policy\nname: ad\nallow: {groups: [sales], segments: [ad]}\n"
        .to_owned()
        + &segment(
            "ad",
            "hosts: [\"*.ad.internal\", moved.corp.test, slow.corp.test]\nnetworks: [10.1.0.0/16, 172.20.0.0/16]",
        )
        + &segment("secret", "hosts: [secret.internal, denied.corp.test]");
    let applied = shop.deployment.apply(&files);
    assert!(applied.status.success(), "{}", said(&applied));
    // Client and connector are at different brokers, so queries are relayed.
    let nowhere = "127.0.0.1:1".parse().expect("an address");
    shop.deployment.connector_via("connector", &["dc1.ad.internal"], &[("b1", nowhere)]);
    shop.deployment.kill("connector");
    let config = shop.deployment.path("connector.toml");
    sh(&format!("sed -i '1i name_servers = [\"127.0.0.5:5353\"]' {}", text(&config)));
    shop.deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
    let client = shop.deployment.client("ann", "ann@test.example");
    shop.deployment.spawn("up", &["client", "up", "--state", text(&client), "--via", "b2=127.0.0.1:1"]);
    wait("the name", || is_carried("dc1.ad.internal"));

    let own = sh("dig +short dc1.ad.internal");
    for (question, answer) in [
        ("SRV _ldap._tcp.dc._msdcs.ad.internal", format!("0 100 {port} dc1.ad.internal.\n")),
        ("TXT _kerberos.ad.internal", "\"AD.INTERNAL\"\n".to_owned()),
        ("-x 10.1.0.5", "dc1.ad.internal.\n".to_owned()),
        (&format!("-x {}", own.trim()), "dc1.ad.internal.\n".to_owned()),
        // What we do not carry is passed on, and a denied name looks the same.
        ("old.corp.test", "127.0.0.9\n".to_owned()),
        ("denied.corp.test", "127.0.0.9\n".to_owned()),
    ] {
        assert_eq!(sh(&format!("dig +short {question}")), answer, "{question}");
    }
    assert!(is_carried("moved.corp.test"));
    let told = |arguments: &[&str]| said(&shop.deployment.run(&[&["client"], arguments].concat()));
    assert!(told(&["status"]).contains("pass         corp.test"));
    assert!(["why", "ping"].iter().all(|command| told(&[command, "old.corp.test"]).contains("set to `pass`")));
    assert!(!told(&["why", "moved.corp.test"]).contains("set to `pass`"));
    let long = sh("dig TXT long.ad.internal");
    assert!(long.contains("Truncated, retrying in TCP mode") && long.matches(&"x".repeat(250)).count() == 10, "{long}");
    for question in ["TXT secret.internal", "TXT unknown.internal", "-x 10.1.0.6", "-x 10.2.0.5", "-x 100.127.255.1"] {
        assert!(sh(&format!("dig {question}")).contains("status: NXDOMAIN"), "{question}");
    }
    assert!(sh("dig TXT dc1.ad.internal").contains("status: NOERROR"));

    // While a broker is attached, a lookup that times out is not passed on. The broker gives up after 2 s, as
    // would dig with this network's resolv.conf.
    let fails = |question: &str| sh(&format!("dig +time=5 {question}")).contains("status: SERVFAIL");
    assert!(!fails("-x 172.20.0.8"), "an address without a name falls back");
    assert!(fails("-x 172.20.0.9"));
    assert!(fails("TXT slow.corp.test"));

    // Without a broker, a zone that is set to `pass` still works, and no other private name is passed on.
    shop.deployment.kill_broker(0);
    wait("the previous name server", || sh("dig +short moved.corp.test") == "127.0.0.9\n");
    assert!(fails("dc1.ad.internal"));
    assert!(!fails("-x 172.20.0.9"));
}

#[test]
fn every_user_can_ask_the_client_but_gets_no_secret() {
    const NAME: &str = "private_dns::every_user_can_ask_the_client_but_gets_no_secret";
    let ping = tool("ping");
    if !is_inside(NAME) {
        return;
    }
    internet();
    let mut shop = Shop::open(1);
    let (client, port) = (shop.deployment.client("ann", "ann@test.example"), shop.app.port());
    wait("a session", || shop.nc(&client, "shop.internal", port).0 == "HELLO\n");
    shop.deployment.spawn("up", &["client", "up", "--state", text(&client)]);
    wait("the name", || is_carried("shop.internal"));
    for address in addresses("shop.internal") {
        sh(&format!("{} -c 1 -W 10 {address}", text(&ping)));
    }

    let as_nobody = |arguments: &str| {
        let mut command = Command::new("setpriv");
        // The directories of the build may be closed to other users.
        command.args(["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]);
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups", text(binary()), "client"]);
        let output = command.args(arguments.split(' ')).env("SELVEDGE_HOME", "/mnt/none").output().expect("setpriv");
        (output.status.code(), said(&output))
    };
    for (arguments, code, expected) in [
        ("status".to_owned(), 0, "private names work in every program".to_owned()),
        ("why shop.internal".to_owned(), 0, format!("you may use port {port}")),
        ("ping shop.internal".to_owned(), 0, format!("ok    session   port {port} accepted")),
        ("ping shop.internal".to_owned(), 0, "ok    resolver  resolves to 100.127.".to_owned()),
        ("ping shop.internal:1".to_owned(), 1, "FAIL  policy".to_owned()),
        ("ping hr.internal".to_owned(), 1, "FAIL  name      no such name `hr.internal` (denial ID".to_owned()),
        ("ping shop.internal:0".to_owned(), 2, "invalid port".to_owned()),
        (format!("why shop.internal:{port} --request please"), 2, "only root".to_owned()),
    ] {
        let (ended, said) = as_nobody(&arguments);
        assert!(ended == Some(code) && said.contains(&expected), "{arguments}: {ended:?} {said}");
    }
    sh("echo 127.0.0.7 shop.internal >>/etc/hosts");
    assert!(as_nobody("ping shop.internal").1.contains("FAIL  resolver  resolves to 127.0.0.7"));

    shop.deployment.ok(&["client", "diag", "shop.internal", "--state", text(&client), "--output", "/mnt/diag.tar.gz"]);
    let archive = sh("tar -xzOf /mnt/diag.tar.gz");
    for expected in ["ann@test.example", "100.127.0.0/16 dev selvedge0", "ok    session"] {
        assert!(archive.contains(expected), "{expected}: {archive}");
    }
    let state: serde_json::Value =
        serde_json::from_str(&sh(&format!("cat {}/state.json", text(&client)))).expect("JSON");
    let key = sh(&format!("grep -A1 'BEGIN.*KEY' {}/identity.pem | tail -1", text(&client)));
    for secret in [state["grants"][0].as_str(), state["knock_keys"][0].as_str(), Some(key.trim())] {
        assert!(!archive.contains(secret.expect("the client has it")));
    }
}
