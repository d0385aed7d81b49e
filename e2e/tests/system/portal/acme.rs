//! Certificates: from a real ACME authority, and from files that change.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hickory_proto::op::Message;
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{RData, Record, RecordType};
use selvedge_e2e::{free_ports, http_get, request, text, tool, wait, wait_for};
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

const BROKER: &str = "access.portal.test";
const DAY: Duration = Duration::from_hours(24);

/// A certificate for ninety days, and its key.
fn ending(name: &str, end: SystemTime) -> String {
    let (key, mut params) = (
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        rcgen::CertificateParams::new([name.into()]).expect("a name"),
    );
    (params.not_before, params.not_after) = ((end - 90 * DAY).into(), end.into());
    params.self_signed(&key).expect("a certificate").pem() + &key.serialize_pem()
}

/// Starts an authority that reaches every name at the front's port. Also returns the table `acme`, and the authority's root.
fn with_authority(more: Value) -> (Front, String, PathBuf) {
    let mut front = Front::prepare();
    let ([directory, _], root) = start_authority(&mut front, more);
    let acme = table(&front, directory);
    (front, acme, root)
}

/// Returns the addresses of the directory and the management interface, and the root.
fn start_authority(front: &mut Front, more: Value) -> ([SocketAddr; 2], PathBuf) {
    let pebble = tool("pebble");
    let ([directory, management], [certificate, key]) = (free_ports(), front.certificate("pebble", "127.0.0.1"));
    let mut settings = json!({ "pebble": {
        "listenAddress": directory, "managementListenAddress": management, "certificate": certificate, "privateKey": key,
        "tlsPort": front.listen.port(), "httpPort": 1, "retryAfter": { "authz": 1, "order": 1 },
        "profiles": { "default": { "validityPeriod": 7_776_000 } },
    }});
    settings["pebble"].as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
    let (config, root) = (front.shop.deployment.path("pebble.json"), front.shop.deployment.path("root.pem"));
    std::fs::write(&config, settings.to_string()).expect("a file");
    // Pebble logs to standard output.
    let mut command = Command::new("sh");
    command.args(["-c", "exec \"$0\" \"$@\" >&2", text(&pebble)]);
    command.args(["-config", text(&config), "-dnsserver", &name_server(front.shop.deployment.path("")).to_string()]);
    command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0").env("PEBBLE_AUTHZREUSE", "0");
    front.shop.deployment.keep("pebble", command);
    wait("the authority", || request(directory, "GET", "/dir", "", None).0 == 200);
    std::fs::write(&root, request(management, "GET", "/roots/0", "", None).1.as_str().expect("PEM")).expect("a file");
    ([directory, management], root)
}

fn table(front: &Front, directory: SocketAddr) -> String {
    let certificate = front.shop.deployment.path("pebble.crt");
    format!(
        "[acme]\ndirectory = \"https://{directory}/dir\"\nca = {certificate:?}\ncontact = \"ops@test.example\"\nagree_to_terms = true\n"
    )
}

/// Restarts the broker, to order a certificate for [`BROKER`].
fn restart_broker(front: &mut Front, directory: SocketAddr) {
    let deployment = &mut front.shop.deployment;
    let settings = [
        ("LOGIN_PUBLIC_URL", format!("https://{BROKER}")),
        ("ACME_AGREE_TO_TERMS", "true".to_owned()),
        ("ACME_DIRECTORY", format!("https://{directory}/dir")),
        ("ACME_CA", text(&deployment.path("pebble.crt")).to_owned()),
    ];
    deployment.env.extend(settings.map(|(name, value)| (format!("SELVEDGE_BROKER_{name}"), value)));
    deployment.start_broker(0);
}

/// Makes the authority suggest a renewal window in the past.
fn recall(management: SocketAddr, certificate: &[u8]) {
    let window = json!({ "suggestedWindow": { "start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z" } });
    let pem = selvedge_proto::identity::chain_pem(&[certificate.into()]);
    let body = json!({ "Certificate": pem, "ARIResponse": window.to_string() });
    assert_eq!(request(management, "POST", "/set-renewal-info/", "", Some(body)).0, 200);
}

/// Starts an authority that answers every request with a wait of 34 hours, and counts them.
fn limiting_authority(front: &Front) -> (SocketAddr, Arc<AtomicUsize>) {
    let [certificate, key] = front.certificate("pebble", "127.0.0.1");
    let identity = selvedge_proto::tls::Identity::load_files(&certificate, &key).expect("a certificate");
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(identity.certified_key()));
    let config = Arc::new(
        rustls::ServerConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(resolver),
    );
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    let requests = Arc::new(AtomicUsize::new(0));
    let count = requests.clone();
    let answer = move |socket: std::net::TcpStream| {
        let mut stream = rustls::StreamOwned::new(rustls::ServerConnection::new(config.clone()).ok()?, socket);
        BufReader::new(&mut stream).lines().map_while(Result::ok).find(String::is_empty)?;
        count.fetch_add(1, Ordering::SeqCst);
        stream.write_all(b"HTTP/1.1 429 No\r\nretry-after: 122400\r\ncontent-length: 0\r\n\r\n").ok()
    };
    std::thread::spawn(move || listener.incoming().flatten().map(answer).count());
    (address, requests)
}

#[test]
#[ignore = "interop"]
fn a_broker_obeys_retry_after_and_renewal_information_and_keeps_its_account() {
    let mut front = Front::prepare();
    let (limiting, requests) = limiting_authority(&front);
    for _ in 0..2 {
        restart_broker(&mut front, limiting);
        front.shop.deployment.wait_for_finding("brokers retry at that time");
    }
    // Time for a wrong request to arrive.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(requests.load(Ordering::SeqCst), 1);

    front.listen = front.shop.deployment.brokers[0].web;
    let ([directory, management], root) = start_authority(&mut front, json!({}));
    restart_broker(&mut front, directory);
    let first = wait_for("a certificate from another authority", || shown(&front, BROKER, &root));
    front.shop.deployment.ok(&["cluster", "secret-keys", "--rotate"]);
    let second = wait_for("its replacement", || shown(&front, BROKER, &root).filter(|now| *now != first));
    recall(management, &second);
    restart_broker(&mut front, directory);
    wait("the early renewal", || shown(&front, BROKER, &root).is_some_and(|now| now != first && now != second));
    let log = std::fs::read_to_string(front.shop.deployment.path("pebble.log")).expect("a log");
    let counts =
        ["accounts in memory", "POST /rollover-account-key", "is a replacement of"].map(|it| log.matches(it).count());
    assert_eq!(counts, [1, 1, 2], "{log}");
}

#[test]
#[ignore = "interop"]
fn a_portal_obeys_retry_after_and_renewal_information_and_replaces_a_lost_account() {
    let mut front = Front::prepare();
    let (limiting, requests) = limiting_authority(&front);
    for _ in 0..2 {
        front.spawn("portal", &table(&front, limiting));
        wait("a portal that is not ready", || lacks_certificate(&front));
        front.shop.deployment.stop("portal");
    }
    assert_eq!(requests.load(Ordering::SeqCst), 1);

    let ([directory, management], root) = start_authority(&mut front, json!({}));
    front.start("portal", &table(&front, directory));
    let first = wait_for("a certificate from another authority", || shown(&front, APP, &root));
    front.shop.deployment.stop("portal");
    recall(management, &first);
    // The authority knows no account with this key, and lets no other account name the certificate in `replaces`.
    let key = URL_SAFE_NO_PAD
        .encode(rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key").serialize_der());
    let account = json!({ "id": "https://127.0.0.1/gone", "key_pkcs8": key });
    std::fs::write(stored(&front, "portal", "account.json"), account.to_string()).expect("a file");
    front.start("portal", &table(&front, directory));
    wait("the early renewal", || shown(&front, APP, &root).is_some_and(|now| now != first));
}

fn lacks_certificate(front: &Front) -> bool {
    http_get(front.health, "/readyz").is_some_and(|answer| answer.contains("no valid certificate"))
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
    let path = stored(front, portal, &format!("{name}.pem"));
    std::fs::write(path, ending(name, SystemTime::now() + DAY)).expect("a file");
}

fn stored(front: &Front, portal: &str, file: &str) -> PathBuf {
    let dirs = std::fs::read_dir(front.shop.deployment.path(portal)).expect("the state").flatten();
    dirs.map(|entry| entry.path().join(file)).find(|path| path.exists()).expect("it is stored")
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
    front.spawn("portal", &acme);
    wait("a portal that is not ready", || lacks_certificate(&front));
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
