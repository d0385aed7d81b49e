//! A real SMTP server (aiosmtpd), which can be stopped and restarted at the same address.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

use selvedge_e2e::{Process, free_ports, tool, wait, wait_for};
use serde_json::Value;
use tempfile::TempDir;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/mail_server.py");

/// A decoded mail to one recipient.
#[derive(Clone, Debug)]
pub struct Mail {
    pub to: String,
    pub subject: String,
    pub body: String,
}

/// The server. It rejects recipients that start with `unknown`.
pub struct MailServer {
    pub address: SocketAddr,
    /// Has each [`Mail`] as a line of JSON.
    pub file: PathBuf,
    /// Its self-signed certificate.
    pub certificate: PathBuf,
    tls: Option<&'static str>,
    process: Mutex<Option<Process>>,
    dir: TempDir,
}

impl MailServer {
    /// Starts a server without TLS and authentication.
    pub fn start() -> Self {
        Self::with_tls(None)
    }

    /// With `starttls` or `implicit`, it requires the user `selvedge` and the password `hunter2`.
    pub fn with_tls(tls: Option<&'static str>) -> Self {
        let [address] = free_ports();
        let dir = tempfile::tempdir().expect("a directory");
        // Marked as a CA, as `openssl req -x509` does.
        let mut settings = rcgen::CertificateParams::new([address.ip().to_string()]).expect("a valid name");
        settings.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let own = settings.self_signed(&key).expect("a certificate").pem();
        let write = |name: &str, text: String| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).expect("a file");
            path
        };
        write("server.pem", format!("{own}{}", key.serialize_pem()));
        let certificate = write("ca.pem", own);
        let file = write("mails.jsonl", String::new());
        let server = Self { address, file, certificate, tls, process: Mutex::default(), dir };
        server.restart();
        server
    }

    pub fn stop(&self) {
        *self.process.lock().expect("not poisoned") = None;
    }

    pub fn restart(&self) {
        self.stop();
        let mut command = Command::new(tool("aiosmtpd"));
        command.arg(SCRIPT).arg(self.address.to_string()).arg(&self.file);
        if let Some(mode) = self.tls {
            command.arg(mode).arg(self.dir.path().join("server.pem"));
        }
        *self.process.lock().expect("not poisoned") = Some(Process::spawn(&mut command));
        wait("the mail server", || TcpStream::connect(self.address).is_ok());
    }

    /// The channel `mail`, on one line. It sends alerts to `ops@example.com`.
    pub fn channel_yaml(&self) -> String {
        format!(
            "{{kind: Channel, name: mail, type: mail, server: '{}', tls: none, from: selvedge@example.com, \
             to: [ops@example.com]}}\n",
            self.address
        )
    }

    pub fn mails(&self) -> Vec<Mail> {
        let mail = |line: &str| {
            let fields: Value = serde_json::from_str(line).expect("JSON");
            let text = |field: &str| fields[field].as_str().expect("text").to_owned();
            Mail { to: text("to"), subject: text("subject"), body: text("body") }
        };
        let lines = std::fs::read_to_string(&self.file).expect("the mailbox");
        lines.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(mail).collect()
    }

    /// Waits for a mail with this text in its subject or body.
    #[track_caller]
    pub fn wait_for(&self, to: &str, text: &str) -> Mail {
        let is_it = |mail: &Mail| mail.to == to && (mail.subject.contains(text) || mail.body.contains(text));
        wait_for(&format!("a mail to {to} with `{text}`"), || self.mails().into_iter().find(is_it))
    }
}
