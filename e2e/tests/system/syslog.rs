//! Delivery of the audit stream to real syslog receivers.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use selvedge_e2e::{Deployment, Process, binary, free_ports, text, tool, wait};

#[test]
#[ignore = "interop"]
fn rsyslog_with_default_settings_gets_every_record_intact() {
    let rsyslogd = tool("rsyslogd");
    let config = |dir: &str, port: u16, file: &str| {
        format!(
            "global(workDirectory={dir:?})\nmodule(load=\"imtcp\")\n\
             input(type=\"imtcp\" address=\"127.0.0.1\" port=\"{port}\")\naction(type=\"omfile\" file={file:?})\n"
        )
    };
    gets_every_record(&rsyslogd, config, |dir| {
        ["-n".into(), "-f".into(), format!("{dir}/conf"), "-i".into(), format!("{dir}/pid")]
    });
}

#[test]
#[ignore = "interop"]
fn syslog_ng_with_default_settings_gets_every_record_intact() {
    let syslog_ng = tool("syslog-ng");
    let config = |_: &str, port: u16, file: &str| {
        format!(
            "@version: 3.38\nsource s {{ syslog(ip(\"127.0.0.1\") port({port}) transport(\"tcp\")); }};\n\
             destination d {{ file({file:?}); }};\nlog {{ source(s); destination(d); }};\n"
        )
    };
    gets_every_record(&syslog_ng, config, |dir| {
        let of = |option: &str, name: &str| format!("--{option}={dir}/{name}");
        [
            "-F".into(),
            of("cfgfile", "conf"),
            of("persist-file", "persist"),
            of("pidfile", "pid"),
            of("control", "control"),
        ]
    });
}

/// Restarts a syslog server in mid-stream, then verifies what it stored against the seals in it.
fn gets_every_record<const N: usize>(
    program: &Path,
    config: impl Fn(&str, u16, &str) -> String,
    arguments: impl Fn(&str) -> [String; N],
) {
    let deployment = Deployment::start(binary(), 1);
    let ([address], dir, file) = (free_ports(), deployment.path("syslog"), deployment.path("received.log"));
    std::fs::create_dir(&dir).expect("a directory");
    std::fs::write(dir.join("conf"), config(text(&dir), address.port(), text(&file))).expect("a configuration");
    let start = || Process::spawn_quiet(Command::new(program).args(arguments(text(&dir))));
    let receiver = start();
    let output = deployment.apply(&format!("kind: Receiver\nname: siem\naddress: {address}\nformat: json\n"));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let token = deployment.directory("people");
    deployment.user(&token, "before@test.example");
    wait("the first records", || received(&file).len() >= 3);
    drop(receiver);
    for number in 0..20 {
        deployment.user(&token, &format!("away{number}@test.example"));
    }
    let _receiver = start();
    deployment.user(&token, "after@test.example");
    let journal = ids(&deployment.ok(&["audit", "show", "--json"]));
    assert!(journal.len() >= 24, "{}", journal.len());
    wait("all records", || journal.is_subset(&received(&file)));
    let verified = deployment.run(&["audit", "verify", text(&deployment.path("b1").join("audit"))]);
    assert!(verified.status.success(), "{}", String::from_utf8_lossy(&verified.stderr));
    let mut said = String::new();
    wait("the seals", || {
        let verified = deployment.run(&["audit", "verify", "--lines", text(&file)]);
        said = String::from_utf8_lossy(&verified.stdout).into_owned();
        let sealed = said.split(' ').next().and_then(|count| count.parse::<usize>().ok());
        verified.status.success() && sealed.is_some_and(|sealed| sealed >= journal.len())
    });
}

#[test]
fn a_tls_receiver_gets_records_only_if_both_sides_prove_who_they_are() {
    let certify = |name: &str| rcgen::generate_simple_self_signed(vec![name.to_owned()]).expect("a certificate");
    let (server, client) = (certify("siem.test"), certify("broker.test"));
    let [siem, misnamed, strict] =
        [Some(&client), None, Some(&client)].map(|wanted| TlsReceiver::start(&server, wanted));
    let deployment = Deployment::start(binary(), 1);
    let block = |pem: &str| pem.lines().map(|line| format!("  {line}\n")).collect::<String>();
    let ca = block(&server.cert.pem());
    let receiver = |name: &str, address, tls_name: &str, more: &str| {
        let yaml =
            format!("kind: Receiver\nname: {name}\naddress: {address}\ntls_name: {tls_name}\ntls_ca: |\n{ca}{more}");
        let output = deployment.apply(&yaml);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    std::fs::write(deployment.path("key.pem"), client.signing_key.serialize_pem()).expect("a file");
    let certificate = block(&client.cert.pem());
    receiver("misnamed", misnamed.address, "other.test", "");
    receiver("strict", strict.address, "siem.test", "");
    receiver(
        "siem",
        siem.address,
        "siem.test",
        &format!("tls_certificate: |\n{certificate}tls_key: {{file: key.pem}}\n"),
    );
    deployment.directory("people");
    let journal = ids(&deployment.ok(&["audit", "show", "--json"]));
    assert!(journal.len() >= 3, "{}", journal.len());
    wait("all records", || journal.is_subset(&siem.ids()));
    for (other, why) in [(misnamed, "its certificate has another name"), (strict, "it wants a client certificate")] {
        wait("an attempt to reach the other receiver", || other.attempts.load(Ordering::Relaxed) > 0);
        assert!(other.ids().is_empty(), "a receiver gets nothing if {why}");
    }
}

/// A TLS server that stores what it receives.
struct TlsReceiver {
    address: SocketAddr,
    received: Arc<Mutex<Vec<u8>>>,
    attempts: Arc<AtomicUsize>,
}

impl TlsReceiver {
    /// Accepts only the client with the certificate `wanted`, if there is one.
    fn start(
        certified: &rcgen::CertifiedKey<rcgen::KeyPair>,
        wanted: Option<&rcgen::CertifiedKey<rcgen::KeyPair>>,
    ) -> Self {
        let key = rustls::pki_types::PrivateKeyDer::try_from(certified.signing_key.serialize_der()).expect("a key");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let clients = wanted.map_or_else(rustls::server::WebPkiClientVerifier::no_client_auth, |wanted| {
            let mut roots = rustls::RootCertStore::empty();
            roots.add(wanted.cert.der().clone()).expect("a certificate");
            let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
            verifier.build().expect("a verifier")
        });
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("TLS 1.3")
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![certified.cert.der().clone()], key)
            .expect("a certificate and its key");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (received, attempts) = (Arc::<Mutex<Vec<u8>>>::default(), Arc::<AtomicUsize>::default());
        let (config, kept, counted) = (Arc::new(config), received.clone(), attempts.clone());
        std::thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                counted.fetch_add(1, Ordering::Relaxed);
                let mut connection = rustls::ServerConnection::new(config.clone()).expect("a connection");
                let mut stream = rustls::Stream::new(&mut connection, &mut socket);
                let mut buffer = [0; 16 << 10];
                while let Ok(read @ 1..) = stream.read(&mut buffer) {
                    kept.lock().expect("not poisoned").extend_from_slice(&buffer[..read]);
                }
            }
        });
        Self { address, received, attempts }
    }

    fn ids(&self) -> BTreeSet<String> {
        ids(&String::from_utf8_lossy(&self.received.lock().expect("not poisoned")))
    }
}

/// Returns the IDs of received records. Each message contains `"id":"stream/seq"`.
fn received(file: &Path) -> BTreeSet<String> {
    ids(&std::fs::read_to_string(file).unwrap_or_default())
}

pub fn ids(text: &str) -> BTreeSet<String> {
    text.split("\"id\":\"")
        .skip(1)
        .filter_map(|rest| rest.split_once('"'))
        .map(|(id, _)| id.to_owned())
        .filter(|id| id.contains('/'))
        .collect()
}
