//! Submits mail to an SMTP server.
//!
//! It issues the commands of a transaction itself, because `lettre`'s transport does not tell a refused sender, for
//! which all mail must wait, from a refused recipient, for which none must.

use std::error::Error as _;
use std::time::Duration;

use lettre::Address;
use lettre::message::Mailbox;
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, CertificateStore, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt, Rset};
use lettre::transport::smtp::extension::{ClientId, Extension, MailParameter};
use reqwest::Url;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use selvedge_broker_audit::clipped;
use selvedge_broker_core::authorities;
use selvedge_domain::printable;
use selvedge_domain::spec::{Channel, MailTls, SecretText};
use selvedge_proto::cause;
use selvedge_proto::tls::Trusted;
use tokio::time::timeout;

use super::destination::is_loopback;
use super::{Error, Message, guard, in_time};

/// Addresses in a channel's `to`.
const RECIPIENTS_MAX: usize = 20;
const IMPLICIT_TLS_PORT: u16 = 465;
/// Time limit for each IP address of the server.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(4);
/// Time limit for connecting, the greeting and TLS together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);
const START_MAIL_INPUT: u16 = 354;
/// Replies about the whole connection, whatever the command: shutting down, and authentication required.
const CONNECTION_REPLIES: [u16; 2] = [421, 530];
/// How providers say that the sender has reached a limit, often with a code that means "never".
const QUOTA_REPLIES: [&str; 7] = [
    // Gmail and its relay.
    "5.4.5 ",
    "5.7.1 Daily SMTP relay",
    // Exchange Online: the limits of a mailbox, and those of a tenant.
    "5.2.0 STOREDRV.Submission.Exception:SubmissionQuotaExceededException",
    "5.1.90 ",
    "5.7.232 ",
    "5.7.233 ",
    // Amazon SES.
    "Throttling failure: Daily message quota",
];

/// The settings of a mail server.
pub struct MailServer {
    host: String,
    port: u16,
    tls: Option<TlsParameters>,
    /// With `tls_ca`. `lettre` takes no verifier, so it checks only the handshake, and this checks the certificate.
    trusted: Option<Trusted>,
    is_tls_implicit: bool,
    credentials: Option<Credentials>,
    from: Mailbox,
    to: Vec<Address>,
}

impl MailServer {
    pub(super) fn new(channel: &Channel, password: Option<&str>) -> Result<Self, Error> {
        let (host, port) = host_and_port(&channel.server)
            .ok_or_else(|| Error::setting("server", "must be a host and a port, such as smtp.example.com:587"))?;
        guard::check_host("server", host)?;
        let from = channel.from.parse::<Mailbox>().ok().filter(|_| !channel.from.contains(printable::is_control));
        let from = from.ok_or_else(|| Error::setting("from", "must be one address, such as IT <it@example.com>"))?;
        if channel.to.len() > RECIPIENTS_MAX {
            return Err(Error::setting("to", format!("can have at most {RECIPIENTS_MAX} addresses")));
        }
        let address = |text: &String| {
            text.parse::<Address>()
                .map_err(|_| Error::setting("to", format!("has `{}`, which is not one mail address", clipped(text))))
        };
        Ok(Self {
            host: host.to_owned(),
            port,
            tls: tls_parameters(channel, host)?,
            trusted: (!channel.tls_ca.is_empty())
                .then(|| authorities::trusted(&channel.tls_ca).map_err(|why| Error::setting("tls_ca", why)))
                .transpose()?,
            is_tls_implicit: matches!(
                (channel.tls(), port),
                (MailTls::Implicit, _) | (MailTls::Auto, IMPLICIT_TLS_PORT)
            ),
            credentials: credentials(channel, host, password)?,
            from,
            to: channel.to.iter().map(address).collect::<Result<_, _>>()?,
        })
    }

    /// Sends one mail to the channel's own recipients, or to its sender if it has none.
    pub(super) async fn send_once(&self, public_url: &str, message: &Message) -> Result<Vec<Error>, Error> {
        let to = if self.to.is_empty() { std::slice::from_ref(&self.from.email) } else { self.to.as_slice() };
        let attempt = async {
            let mut connection = self.sign_in(public_url).await?;
            let outcome = connection.send(to, message).await;
            Ok((connection, outcome))
        };
        let (connection, outcome) = in_time(attempt).await?;
        connection.close().await;
        outcome
    }

    /// Connects, and authenticates if the channel has a user.
    pub(super) async fn sign_in(&self, public_url: &str) -> Result<Connection, Error> {
        let mut connection = self.connect(public_url).await?;
        if let Some(credentials) = &self.credentials {
            let outcome = connection.smtp.auth(&[Mechanism::Plain, Mechanism::Login], credentials).await;
            outcome.map_err(|error| Error::Authentication(describe(&error)))?;
        }
        Ok(connection)
    }

    /// Connects and starts TLS. The broker introduces itself with the host of its public URL.
    pub(super) async fn connect(&self, public_url: &str) -> Result<Connection, Error> {
        let domain = Url::parse(public_url).ok().and_then(|url| url.domain().map(str::to_owned));
        let hello = domain.map(ClientId::Domain).unwrap_or_default();
        let (implicit, starttls) =
            if self.is_tls_implicit { (self.tls.clone(), None) } else { (None, self.tls.clone()) };
        let failed = |error: SmtpError| Error::Connect(describe(&error));
        let attempt = async {
            let found = guard::resolve(&self.host, self.port).await;
            let found = found.map_err(|error| Error::Connect(cause::describe(&error)))?;
            let mut smtp =
                AsyncSmtpConnection::connect_tokio1(found.as_slice(), Some(ADDRESS_TIMEOUT), &hello, implicit, None)
                    .await
                    .map_err(failed)?;
            if let Some(tls) = starttls {
                smtp.starttls(tls, &hello).await.map_err(failed)?;
            }
            if let Some(trusted) = &self.trusted {
                let chain = smtp.certificate_chain().map_err(failed)?;
                verify(trusted, &self.host, chain).map_err(|error| Error::Connect(cause::describe(&error)))?;
            }
            Ok::<_, Error>(smtp)
        };
        match timeout(CONNECT_TIMEOUT, Box::pin(attempt)).await {
            Ok(Ok(smtp)) => Ok(Connection { smtp: Box::new(smtp), from: self.from.clone(), is_in_transaction: false }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::Connect("timed out; check the port, the TLS mode and firewalls".to_owned())),
        }
    }
}

/// A connection to the mail server.
pub(super) struct Connection {
    smtp: Box<AsyncSmtpConnection>,
    from: Mailbox,
    is_in_transaction: bool,
}

impl Connection {
    /// Sends one mail. Returns the refusals of single recipients, if others were accepted.
    ///
    /// **Errors:** the connection remains usable only after [`Error::Deferred`] and [`Error::Rejected`].
    pub(super) async fn send(&mut self, to: &[Address], message: &Message) -> Result<Vec<Error>, Error> {
        let everybody = to.iter().map(Address::to_string).collect::<Vec<_>>().join(", ");
        let rejected = |reply: String| Error::Rejected { to: everybody.clone(), reply };
        let mail = message.as_mail(&self.from, to).map_err(|error| rejected(error.to_string()))?;
        let needs_utf8 = !everybody.is_ascii() || !mail.is_ascii();
        if needs_utf8 && !self.smtp.server_info().supports_feature(Extension::SmtpUtfEight) {
            return Err(rejected("the mail server supports only ASCII addresses".to_owned()));
        }
        if std::mem::replace(&mut self.is_in_transaction, true) {
            self.smtp.command(Rset).await.map_err(failure)?;
        }
        let parameters = Vec::from_iter(needs_utf8.then_some(MailParameter::SmtpUtfEight));
        self.smtp.command(Mail::new(Some(self.from.email.clone()), parameters)).await.map_err(failure)?;
        let mut refusals = Vec::new();
        for address in to {
            if let Err(error) = self.smtp.command(Rcpt::new(address.clone(), Vec::new())).await {
                let error = refusal(address.to_string(), error);
                if !error.is_about_one_mail() || refusals.len() + 1 == to.len() {
                    return Err(error);
                }
                refusals.push(error);
            }
        }
        let reply = self.smtp.command(Data).await.map_err(|error| refusal(everybody.clone(), error))?;
        // Otherwise the server would read the mail as commands.
        if !reply.has_code(START_MAIL_INPUT) {
            return Err(Error::Send(format!("unexpected reply {} to DATA", reply.code())));
        }
        self.smtp.message(&mail).await.map_err(|error| without_urls(refusal(everybody.clone(), error)))?;
        self.is_in_transaction = false;
        Ok(refusals)
    }

    pub(super) async fn close(mut self) {
        if timeout(QUIT_TIMEOUT, self.smtp.abort()).await.is_err() {
            tracing::debug!("the mail server did not answer QUIT");
        }
    }
}

fn host_and_port(server: &str) -> Option<(&str, u16)> {
    let (host, port) = server.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let port = port.parse::<u16>().ok()?;
    (port > 0 && ServerName::try_from(host).is_ok()).then_some((host, port))
}

fn tls_parameters(channel: &Channel, host: &str) -> Result<Option<TlsParameters>, Error> {
    let has_own_ca = !channel.tls_ca.is_empty();
    if channel.tls() == MailTls::Unencrypted {
        return if has_own_ca { Err(Error::setting("tls_ca", "is not used without TLS")) } else { Ok(None) };
    }
    let unusable = |error: SmtpError| Error::setting("tls_ca", format!("cannot be used: {}", describe(&error)));
    let mut tls = TlsParameters::builder(host.to_owned());
    if has_own_ca {
        tls = tls.certificate_store(CertificateStore::None);
        tls = tls.dangerous_accept_invalid_certs(true).dangerous_accept_invalid_hostnames(true);
    }
    tls.build_rustls().map(Some).map_err(unusable)
}

fn verify(trusted: &Trusted, host: &str, chain: Vec<Vec<u8>>) -> Result<(), rustls::Error> {
    let chain = Vec::from_iter(chain.into_iter().map(CertificateDer::from));
    let (leaf, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    let name = ServerName::try_from(host).map_err(|_| rustls::Error::UnsupportedNameType)?;
    trusted.verify_server_cert(leaf, intermediates, &name, &[], UnixTime::now()).map(drop)
}

fn credentials(channel: &Channel, host: &str, password: Option<&str>) -> Result<Option<Credentials>, Error> {
    if channel.user.is_empty() {
        let is_entered = channel.password.as_ref().and_then(SecretText::text).is_some();
        return if is_entered { Err(Error::setting("user", "is required with a password")) } else { Ok(None) };
    }
    let password = password.ok_or_else(|| Error::setting("password", "is required with a user"))?;
    if channel.tls() == MailTls::Unencrypted && !is_loopback(host) {
        return Err(Error::setting("password", "would be sent unencrypted: use TLS"));
    }
    Ok(Some(Credentials::new(channel.user.clone(), password.to_owned())))
}

fn refusal(to: String, error: SmtpError) -> Error {
    match error.status().map(u16::from).filter(|code| !CONNECTION_REPLIES.contains(code) && !is_quota(&error)) {
        Some(_) if error.is_permanent() => Error::Rejected { to, reply: describe(&error) },
        Some(_) => Error::Deferred { to, reply: describe(&error) },
        None => failure(error),
    }
}

/// A content filter may quote an invitation's link, and auditors and alert channels see the reply.
fn without_urls(mut error: Error) -> Error {
    if let Error::Rejected { reply, .. } | Error::Deferred { reply, .. } | Error::Send(reply) | Error::Quota(reply) =
        &mut error
    {
        let words: Vec<&str> = reply.split(' ').map(|word| if word.contains('/') { "[URL]" } else { word }).collect();
        *reply = words.join(" ");
    }
    error
}

fn failure(error: SmtpError) -> Error {
    if is_quota(&error) { Error::Quota(describe(&error)) } else { Error::Send(describe(&error)) }
}

fn is_quota(error: &SmtpError) -> bool {
    let reply = error.source().filter(|_| error.status().is_some()).map(cause::describe).unwrap_or_default();
    QUOTA_REPLIES.iter().any(|start| reply.starts_with(start))
}

/// Quotes only well-formed SMTP replies: anything else may come from any server that a broker can reach.
fn describe(error: &SmtpError) -> String {
    if error.is_response() {
        return "the server closed the connection, or does not speak SMTP".to_owned();
    }
    let Some(source) = error.source() else { return error.to_string() };
    if let Some(inner) = source.downcast_ref::<SmtpError>() {
        return describe(inner);
    }
    let code = error.status().map(|code| format!("{code} ")).unwrap_or_default();
    clipped(&printable::line(&format!("{code}{}", cause::describe(source))))
}
