//! `grpcurl` calls a service on Python's `grpcio` through the portal.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use selvedge_e2e::{DEADLINE, Process, free_ports, said, tool, wait};
use selvedge_proto::identity::sha256;
use serde_json::{Deserializer, Value, json};

use super::TESTS;
use crate::portal::Front;

const SETTINGS: &str = "http2: true\ntoken_life_s: 3600\nidentity_headers: {directories: [people], user: X-User}\n";

#[test]
#[ignore = "interop"]
fn grpcurl_streams_in_both_directions_with_a_token_with_and_without_tls_to_the_service() {
    let [python, program] = ["grpcio", "grpcurl"].map(tool);
    let mut front = Front::open();
    let [plain, secured] = free_ports();
    let [certificate, key] = front.certificate("service", "factory.invalid");
    let mut command = Command::new(python);
    command.arg(format!("{TESTS}/portal/streams.py")).args([plain.to_string(), secured.to_string()]);
    command.args([&certificate, &key]);
    front.shop.deployment.keep("service", command);
    wait("the service", || [plain, secured].iter().all(|address| TcpStream::connect(address).is_ok()));

    let certificate = CertificateDer::from_pem_file(certificate).expect("a certificate");
    let pin = sha256(&certificate).map(|byte| format!("{byte:02X}")).join(":");
    for (name, address, more) in
        [("chat", plain, String::new()), ("files", secured, format!("certificate_sha256: ['{pin}']"))]
    {
        front.present(name, address.port(), &format!("{SETTINGS}{more}"));
        let grpcurl = Grpcurl { front: &front, program: &program, name, token: front.workload_token(name) };
        wait("reflection", || grpcurl.says("list", "").contains("test.Streams"));
        grpcurl.gets_messages_and_then_a_status();
        grpcurl.converses();
        grpcurl.is_cut_off_with_its_token();
    }

    front.present("files", secured.port(), &format!("{SETTINGS}certificate_sha256: ['{}']", "0".repeat(64)));
    let grpcurl = Grpcurl { front: &front, program: &program, name: "files", token: front.workload_token("files") };
    wait("the refusal of another certificate", || grpcurl.says("list", "").contains("Unavailable"));
}

struct Grpcurl<'a> {
    front: &'a Front,
    program: &'a Path,
    /// The application's name.
    name: &'a str,
    token: String,
}

impl Grpcurl<'_> {
    fn gets_messages_and_then_a_status(&self) {
        let metadata = self.says("test.Streams/Metadata", "{}");
        assert!(metadata.contains("x-user: workload:ci") && !metadata.contains("svp_"), "{metadata}");
        let output = self.command("test.Streams/Count", r#"{"text": "500"}"#).output().expect("grpcurl runs");
        let messages = Deserializer::from_slice(&output.stdout).into_iter::<Value>().map_while(Result::ok);
        assert!(messages.eq((0..500).map(|number| json!({ "text": number.to_string() }))), "{}", said(&output));
        let status = String::from_utf8_lossy(&output.stderr);
        assert!(status.contains("Code: OutOfRange") && status.contains("no more after 500"), "{status}");
        // A status without any message comes in a response that has only headers.
        let at_once = self.says("test.Streams/Count", r#"{"text": "0"}"#);
        assert!(at_once.contains("Code: OutOfRange") && at_once.contains("no more after 0"), "{at_once}");
    }

    /// Each message is sent only once the one before has been answered.
    fn converses(&self) {
        let mut call = self.spawn("test.Streams/Shout", "@");
        let mut input = call.stdin.take().expect("piped");
        let mut answers = Deserializer::from_reader(call.stdout.take().expect("piped")).into_iter::<Value>();
        for text in ["one".to_owned(), "long".repeat(100_000), "three".to_owned()] {
            writeln!(input, "{}", json!({ "text": text })).expect("grpcurl reads");
            assert!(answers.next().expect("an answer").expect("JSON")["text"] == text.to_uppercase());
        }
        drop(input);
        assert!(call.wait_ended().success());
    }

    fn is_cut_off_with_its_token(&self) {
        let mut call = self.spawn("test.Streams/Watch", "{}");
        let mut events = Deserializer::from_reader(call.stdout.take().expect("piped")).into_iter::<Value>();
        assert_eq!(events.next().expect("an event while the stream is open").expect("JSON")["text"], "first");
        self.front.shop.deployment.ok(&["portal", "token", "revoke", &self.token]);
        let mut status = String::new();
        call.stderr.take().expect("piped").read_to_string(&mut status).expect("text");
        assert!(!call.wait_ended().success() && !status.contains("DeadlineExceeded"), "{status}");
        wait("the end of the token", || self.says("list", "").contains("Unauthenticated"));
    }

    fn says(&self, method: &str, data: &str) -> String {
        said(&self.command(method, data).output().expect("grpcurl runs"))
    }

    fn spawn(&self, method: &str, data: &str) -> Process {
        Process::spawn(self.command(method, data).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    fn command(&self, method: &str, data: &str) -> Command {
        let mut command = Command::new(self.program);
        command.arg("-cacert").arg(self.front.shop.deployment.path("public.crt"));
        command.args(["-authority", &format!("{}.portal.test", self.name)]);
        command.args(["-H", &format!("authorization: Bearer {}", self.token)]);
        command.args([
            "-max-time",
            &DEADLINE.as_secs().to_string(),
            "-d",
            data,
            &self.front.listen.to_string(),
            method,
        ]);
        command
    }
}
