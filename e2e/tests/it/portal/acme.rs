//! Certificates: from a real ACME authority, and from files that change.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use hickory_proto::op::Message;
use hickory_proto::rr::{RData, Record, RecordType};
use selvedge_e2e::{free_ports, request, skip, text, tool, wait};
use serde_json::json;

use super::visitor::connect;
use super::{APP, Front, START};

/// Starts a name server, over TCP, at which every name is this machine.
fn name_server() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    let answer = |mut stream: std::net::TcpStream| {
        let mut length = [0; 2];
        stream.read_exact(&mut length).ok()?;
        let mut bytes = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut bytes).ok()?;
        let mut message = Message::from_vec(&bytes).ok()?.into_response();
        if let Some(query) = message.queries.first().filter(|query| query.query_type() == RecordType::A).cloned() {
            message.add_answer(Record::from_rdata(query.name().clone(), 60, RData::A(Ipv4Addr::LOCALHOST.into())));
        }
        let bytes = message.to_vec().ok()?;
        stream.write_all(&[&(bytes.len() as u16).to_be_bytes(), &bytes[..]].concat()).ok()
    };
    std::thread::spawn(move || listener.incoming().flatten().map(answer).count());
    address
}

/// The certificate that the portal shows for a name, if it is from this authority.
fn shown(front: &Front, name: &'static str, authority: &Path) -> Option<Vec<u8>> {
    Some(connect(front.listen, name, authority).ok()?.conn.peer_certificates()?.first()?.to_vec())
}

const DAY: Duration = Duration::from_hours(24);

/// A certificate for ninety days, and its key.
fn ending(name: &str, end: SystemTime) -> String {
    let (key, mut params) =
        (rcgen::KeyPair::generate().expect("a key"), rcgen::CertificateParams::new([name.into()]).expect("a name"));
    (params.not_before, params.not_after) = ((end - 90 * DAY).into(), end.into());
    params.self_signed(&key).expect("a certificate").pem() + &key.serialize_pem()
}

#[test]
fn certificates_are_ordered_kept_and_renewed_and_files_come_first() {
    let test = "certificates_are_ordered_kept_and_renewed_and_files_come_first";
    let Some(pebble) = tool("pebble") else { return skip(test, "pebble") };
    let Some(mut front) = Front::prepare(test) else { return };
    let ([directory, management], [certificate, key]) = (free_ports(), front.certificate("pebble", "127.0.0.1"));
    let settings = json!({ "pebble": {
        "listenAddress": directory, "managementListenAddress": management, "certificate": certificate, "privateKey": key,
        "tlsPort": front.listen.port(), "httpPort": 1, "retryAfter": { "authz": 1, "order": 1 },
        "profiles": { "default": { "validityPeriod": 3_600 } },
    }});
    let (config, root) = (front.shop.deployment.path("pebble.json"), front.shop.deployment.path("root.pem"));
    std::fs::write(&config, settings.to_string()).expect("a file");
    let mut command = Command::new(pebble);
    command.args(["-config", text(&config), "-dnsserver", &name_server().to_string()]);
    command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0").env("PEBBLE_AUTHZREUSE", "0");
    front.shop.deployment.keep("pebble", command);
    wait("the authority", || request(directory, "GET", "/dir", "", None).0 == 200);
    std::fs::write(&root, request(management, "GET", "/roots/0", "", None).1.as_str().expect("PEM")).expect("a file");

    let [own, own_key] = front.certificate("own", "chat.portal.test");
    let [other, other_key] = front.certificate("other", "code.portal.test");
    let more = format!(
        "[[certificates]]\ncertificate = {own:?}\nkey = {own_key:?}\n\
         [[certificates]]\ncertificate = {other:?}\nkey = {other_key:?}\n\
         [acme]\ndirectory = \"https://{directory}/dir\"\nca = {certificate:?}\ncontact = \"ops@test.example\"\nagree_to_terms = true\n"
    );
    front.start("portal", &more);
    wait("the first certificates", || [START, APP].iter().all(|name| shown(&front, name, &root).is_some()));
    front.ann();
    assert_eq!(shown(&front, "files.portal.test", &root), None);
    front.present("chat", 1, "");
    front.present("files", 2, "");
    wait("the certificate of a new application", || shown(&front, "files.portal.test", &root).is_some());
    assert!(shown(&front, "chat.portal.test", &own).is_some());

    // An expired file replaces no valid certificate, and holds up neither the other files nor the next start.
    let (valid, expired) =
        (front.shop.deployment.path("valid.crt"), ending("chat.portal.test", SystemTime::now() - DAY));
    std::fs::copy(&own, &valid).expect("a copy");
    [&own, &own_key].into_iter().for_each(|path| std::fs::write(path, &expired).expect("a file"));
    let log = front.shop.deployment.path("portal.log");
    wait("a warning", || std::fs::read_to_string(&log).is_ok_and(|log| log.contains("the certificate has expired")));
    front.certificate("other", "code.portal.test");
    wait("the changed files", || shown(&front, "code.portal.test", &other).is_some());
    assert!(shown(&front, "chat.portal.test", &valid).is_some());
    assert!(
        !front
            .shop
            .deployment
            .run(&["portal", "check", "--config", text(&log.with_extension("toml"))])
            .status
            .success()
    );

    // One of the stored certificates has a day left of its ninety.
    let kept = shown(&front, START, &root);
    front.shop.deployment.stop("portal");
    let dirs = std::fs::read_dir(front.shop.deployment.path("portal")).expect("the state").flatten();
    let stored =
        dirs.map(|entry| entry.path().join(format!("{APP}.pem"))).find(|path| path.exists()).expect("it is stored");
    std::fs::write(stored, ending(APP, SystemTime::now() + DAY)).expect("a file");
    front.start("portal", &more);
    wait("the renewal", || shown(&front, APP, &root).is_some());
    assert_eq!(shown(&front, START, &root), kept);
}
