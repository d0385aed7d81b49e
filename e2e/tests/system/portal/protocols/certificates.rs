//! Applications with HTTPS whose certificates come from `openssl`.

use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use selvedge_e2e::{free_ports, said, wait};

use crate::portal::visitor::Visitor;
use crate::portal::{APP, Front};

const EC: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-384";

fn openssl(front: &Front, words: &str) -> Command {
    let mut command = Command::new("openssl");
    command.args(words.split_whitespace()).current_dir(front.shop.deployment.path(""));
    command
}

fn run(front: &Front, words: &str) -> String {
    let output = openssl(front, words).output().expect("openssl");
    assert!(output.status.success(), "{words}: {}", said(&output));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn self_signed(front: &Front, file: &str, options: &str) {
    run(front, &format!("req -x509 -nodes -keyout {file}.key -out {file}.crt {options}"));
}

fn expired(front: &Front, file: &str) {
    let mut params = rcgen::CertificateParams::new(["app.internal".to_owned()]).expect("a name");
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    for (extension, pem) in [("crt", params.self_signed(&key).expect("signed").pem()), ("key", key.serialize_pem())] {
        std::fs::write(front.shop.deployment.path(&format!("{file}.{extension}")), pem).expect("a file");
    }
}

fn fingerprint(front: &Front, file: &str) -> String {
    let printed = run(front, &format!("x509 -noout -fingerprint -sha256 -in {file}.crt"));
    printed.rsplit('=').next().expect("digits").replace(':', "").to_lowercase()
}

fn pin(front: &Front, file: &str) -> String {
    format!("certificate_sha256: ['{}', '{}']\n", "0".repeat(64), fingerprint(front, file))
}

/// Starts `openssl s_server`, whose page shows its arguments, and returns its port.
fn serve(front: &mut Front, file: &str, options: &str) -> u16 {
    let [address] = free_ports();
    let server = openssl(front, &format!("s_server -www -accept {address} -cert {file}.crt -key {file}.key {options}"));
    front.shop.deployment.keep(&format!("server-{}", address.port()), server);
    wait("the server", || TcpStream::connect(address).is_ok());
    address.port()
}

/// Starts a server that presents a certificate whose key it does not have.
fn impostor(front: &Front, file: &str, key: &str, version: &'static rustls::SupportedProtocolVersion) -> u16 {
    let path = |name: String| front.shop.deployment.path(&name);
    let chain = vec![CertificateDer::from_pem_file(path(format!("{file}.crt"))).expect("a certificate")];
    let key = PrivateKeyDer::from_pem_file(path(format!("{key}.key"))).expect("a key");
    let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).expect("a key");
    let config = rustls::ServerConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth();
    let config = Arc::new(config.with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)))));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(config.clone()).expect("TLS");
            let _ = rustls::StreamOwned::new(connection, socket).read(&mut [0]);
        }
    });
    port
}

/// Presents a server, and waits for a page with some text. That must differ from the text of the page before.
#[track_caller]
fn expect(front: &Front, ann: &mut Visitor, port: u16, settings: &str, text: &str) -> String {
    front.present("app", port, settings);
    let mut last = String::new();
    wait(text, || {
        let page = ann.get(&front.url(APP, "/")).text;
        if page != last {
            println!("{page:.900}");
        }
        last = page;
        last.contains(text)
    });
    last
}

#[test]
#[ignore = "interop"]
fn a_pinned_certificate_is_accepted_whatever_it_says_and_a_refused_one_is_named() {
    let mut front = Front::open();
    let mut ann = front.ann();
    self_signed(&front, "factory", &format!("{EC} -subj /CN=printer.factory"));
    run(&front, "req -new -newkey rsa:2048 -nodes -subj /CN=nas -keyout old.key -out old.csr");
    run(&front, "x509 -req -in old.csr -signkey old.key -out old.crt");
    expired(&front, "expired");
    let (factory, digits) = (serve(&mut front, "factory", ""), fingerprint(&front, "factory"));

    let page = expect(&front, &mut ann, factory, "tls: true\n", &digits);
    assert!(page.contains("is self-signed") && page.contains("printer.factory"), "{page}");
    assert_eq!(ann.get(&front.url(APP, "/")).status, 502);
    let log = std::fs::read_to_string(front.shop.deployment.path("portal.log")).expect("a log");
    assert_eq!(log.matches(&digits).count(), 1, "{log}");
    let mut bob = Visitor::new("bob");
    bob.open(&front.url(APP, "/"));
    bob.sign_own_grant(APP);
    assert_eq!(bob.get(&front.url(APP, "/")).status, 404);
    front.shop.deployment.wait_until_it_says("health", &digits);
    expect(&front, &mut ann, factory, &pin(&front, "old"), "is not in its certificate_sha256");

    self_signed(&front, "thief", &format!("{EC} -subj /CN=thief"));
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let port = impostor(&front, "factory", "thief", version);
        expect(&front, &mut ann, factory, &pin(&front, "factory"), "-cert factory.crt");
        expect(&front, &mut ann, port, &pin(&front, "factory"), "invalid signature");
    }
    for (file, options) in [("factory", "-tls1_2"), ("old", "-tls1_2"), ("old", "-tls1_3"), ("expired", "")] {
        let port = serve(&mut front, file, options);
        expect(&front, &mut ann, port, &pin(&front, file), &format!("-accept 127.0.0.1:{port}"));
    }
    wait("health to recover", || !front.shop.deployment.says("health").contains("presented the certificate"));
}

#[test]
#[ignore = "interop"]
fn a_listed_certificate_is_valid_only_for_its_own_name_and_a_wrong_protocol_is_named() {
    let mut front = Front::prepare();
    self_signed(&front, "own", &format!("{EC} -subj /CN=app.internal"));
    self_signed(&front, "other", &format!("{EC} -subj /CN=app.internal -addext subjectAltName=DNS:chat.internal"));
    self_signed(&front, "twin", &format!("{EC} -subj /CN=app.internal"));
    self_signed(&front, "weak", "-newkey rsa:1024 -subj /CN=app.internal");
    expired(&front, "expired");
    let read = |file| std::fs::read_to_string(front.shop.deployment.path(file)).expect("a certificate");
    let listed = front.shop.deployment.path("listed.crt");
    std::fs::write(&listed, ["own.crt", "other.crt", "expired.crt"].map(read).concat()).expect("a file");
    front.start("portal", &format!("application_ca = {listed:?}\n{}", front.in_files()));
    let mut ann = front.ann();

    let (tls, weak, twin) = ("tls: true\n", pin(&front, "weak"), pin(&front, "twin"));
    for (file, options, settings, text) in [
        ("own", "", tls, "-cert own.crt"),
        ("other", "", tls, "is not valid for app.internal"),
        ("twin", "", tls, "is self-signed"),
        ("expired", "", tls, "has expired"),
        ("own", "", &twin, "is not in its certificate_sha256"),
        ("weak", "-cipher DEFAULT@SECLEVEL=0", &weak, "RSA key of only 1024 bits"),
        ("own", "-tls1 -cipher DEFAULT@SECLEVEL=0", tls, "obsolete TLS"),
        ("own", "", "", "expects HTTPS"),
        ("own", "", "tls: true\nhttp2: true\n", "does not offer HTTP/2"),
    ] {
        let port = serve(&mut front, file, options);
        expect(&front, &mut ann, port, settings, text);
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let plain = listener.local_addr().expect("bound").port();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let _ = std::io::Write::write_all(&mut socket, b"HTTP/1.1 400 Bad Request\r\n\r\n");
            let _ = std::io::copy(&mut socket, &mut std::io::sink());
        }
    });
    expect(&front, &mut ann, plain, tls, "speaks plain HTTP, not HTTPS");
    expect(&front, &mut ann, plain, "http2: true\n", "did not respond in HTTP/2");
}
