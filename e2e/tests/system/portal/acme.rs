//! Certificates: from a real ACME authority, and from files that change.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use hickory_proto::op::Message;
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{RData, Record, RecordType};
use selvedge_e2e::{free_ports, http_get, request, text, tool, wait};
use serde_json::{Value, json};

use super::visitor::connect;
use super::{APP, Front, START};

/// Starts a name server, over TCP, at which every name is this machine, and has the TXT record in the file of that name.
fn name_server(records: PathBuf) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    let answer = move |mut stream: std::net::TcpStream| {
        let mut length = [0; 2];
        stream.read_exact(&mut length).ok()?;
        let mut bytes = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut bytes).ok()?;
        let mut message = Message::from_vec(&bytes).ok()?.into_response();
        if let Some(query) = message.queries.first().filter(|query| query.query_type() == RecordType::A).cloned() {
            message.add_answer(Record::from_rdata(query.name().clone(), 60, RData::A(Ipv4Addr::LOCALHOST.into())));
        }
        if let Some(query) = message.queries.first().filter(|query| query.query_type() == RecordType::TXT).cloned()
            && let Ok(value) = std::fs::read_to_string(records.join(query.name().to_string()))
        {
            message.add_answer(Record::from_rdata(
                query.name().clone(),
                0,
                RData::TXT(TXT::try_new([value.into_bytes()].into_iter()).ok()?),
            ));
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

/// Starts an authority that reaches every name at the front's port. Also returns the table `acme`, and the authority's root.
fn with_authority(more: Value) -> (Front, String, PathBuf) {
    let pebble = tool("pebble");
    let mut front = Front::prepare();
    let ([directory, management], [certificate, key]) = (free_ports(), front.certificate("pebble", "127.0.0.1"));
    let mut settings = json!({ "pebble": {
        "listenAddress": directory, "managementListenAddress": management, "certificate": certificate, "privateKey": key,
        "tlsPort": front.listen.port(), "httpPort": 1, "retryAfter": { "authz": 1, "order": 1 },
        "profiles": { "default": { "validityPeriod": 3_600 } },
    }});
    settings["pebble"].as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
    let (config, root) = (front.shop.deployment.path("pebble.json"), front.shop.deployment.path("root.pem"));
    std::fs::write(&config, settings.to_string()).expect("a file");
    let mut command = Command::new(pebble);
    command.args(["-config", text(&config), "-dnsserver", &name_server(front.shop.deployment.path("")).to_string()]);
    command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0").env("PEBBLE_AUTHZREUSE", "0");
    front.shop.deployment.keep("pebble", command);
    wait("the authority", || request(directory, "GET", "/dir", "", None).0 == 200);
    std::fs::write(&root, request(management, "GET", "/roots/0", "", None).1.as_str().expect("PEM")).expect("a file");

    let acme = format!(
        "[acme]\ndirectory = \"https://{directory}/dir\"\nca = {certificate:?}\ncontact = \"ops@test.example\"\nagree_to_terms = true\n"
    );
    (front, acme, root)
}

#[test]
#[ignore = "interop"]
fn certificates_are_ordered_kept_and_renewed_and_files_come_first() {
    let (mut front, acme, root) = with_authority(json!({}));
    let [own, own_key] = front.certificate("own", "chat.portal.test");
    let [other, other_key] = front.certificate("other", "code.portal.test");
    let more = format!(
        "[[certificates]]\ncertificate = {own:?}\nkey = {own_key:?}\n\
         [[certificates]]\ncertificate = {other:?}\nkey = {other_key:?}\n{acme}"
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
    age(&front, "portal", APP);
    front.start("portal", &more);
    wait("the renewal", || shown(&front, APP, &root).is_some());
    assert_eq!(shown(&front, START, &root), kept);
    wait("a certificate in place of the expired file", || shown(&front, "chat.portal.test", &root).is_some());
}

/// Replaces a stored certificate with one that has a day left of its ninety.
fn age(front: &Front, portal: &str, name: &str) {
    let dirs = std::fs::read_dir(front.shop.deployment.path(portal)).expect("the state").flatten();
    let stored = dirs.map(|entry| entry.path().join(format!("{name}.pem"))).find(|path| path.exists());
    std::fs::write(stored.expect("it is stored"), ending(name, SystemTime::now() + DAY)).expect("a file");
}

#[test]
#[ignore = "interop"]
fn two_portals_get_and_renew_certificates_although_the_authority_reaches_only_one() {
    let (mut front, acme, root) = with_authority(json!({}));
    let places = [("near", [front.listen, front.health]), ("far", free_ports())];
    let start = |front: &mut Front, (name, [listen, health]): (&str, [SocketAddr; 2])| {
        (front.listen, front.health) = (listen, health);
        front.start(name, &acme);
    };
    let has = |listen: SocketAddr, name| connect(listen, name, &root).is_ok();
    places.into_iter().for_each(|place| start(&mut front, place));
    for name in [START, APP] {
        for (portal, [listen, _]) in places {
            wait(&format!("the certificate of {name} at {portal}"), || has(listen, name));
        }
    }
    for place @ (portal, [listen, health]) in places {
        front.shop.deployment.stop(portal);
        age(&front, portal, APP);
        start(&mut front, place);
        wait(&format!("the renewal at {portal}"), || has(listen, APP));
        assert!(!http_get(health, "/metrics").expect("metrics").contains("orders_total{outcome=\"failed\"}"));
    }
}

#[test]
#[ignore = "interop"]
fn a_wildcard_is_ordered_through_a_dns_hook_with_an_external_account_and_health_says_why_not() {
    let key = "c2VsdmVkZ2UtdGVzdC1rZXktb2YtdGhpcnR5LXR3by1ieXRlcw";
    let accounts = json!({ "externalAccountBindingRequired": true, "externalAccountMACKeys": { "kid-1": key } });
    let (mut front, acme, root) = with_authority(accounts);
    let [key_file, hook, records] = ["eab.key", "hook.sh", ""].map(|name| front.shop.deployment.path(name));
    std::fs::write(&key_file, format!("\u{feff}{key}==\r\n")).expect("a file");
    std::fs::write(&hook, "echo 'zone not found' >&2; exit 3").expect("a file");
    let acme = format!(
        "{acme}eab_key_id = 'kid-1'\neab_key_file = {key_file:?}\nwildcards = ['*.Portal.test']\ndns_hook = ['sh', {hook:?}, {records:?}]\n"
    );
    let health = |front: &Front| String::from_utf8_lossy(&front.shop.deployment.run(&["health"]).stdout).into_owned();
    // The authority cannot reach this port.
    [front.listen] = free_ports();
    front.start("portal", &acme);
    wait("the finding", || health(&front).contains("zone not found"));
    let metrics = http_get(front.health, "/metrics").expect("metrics");
    assert!(metrics.contains("selvedge_portal_hostnames_without_certificate 2"), "{metrics}");

    std::fs::write(&hook, r#"cd "$1"; if [ "$2" = present ]; then printf %s "$4" >"$3"; else rm "$3"; fi"#)
        .expect("a file");
    front.shop.deployment.stop("portal");
    front.start("portal", &acme);
    wait("the wildcard", || shown(&front, START, &root).is_some());
    assert_eq!(shown(&front, "any.portal.test", &root), shown(&front, START, &root));
    assert!(!records.join("_acme-challenge.portal.test.").exists());
    wait("the end of the finding", || {
        let said = health(&front);
        !said.is_empty() && !said.contains("valid certificate")
    });
}
