//! Turns error chains into messages for users.
//!
//! Our own errors keep their text. The wrappers of tonic, hyper and reqwest are skipped, and the errors of rustls and
//! webpki, which print Rust identifiers, are reworded.

use std::error::Error;
use std::io;

use rustls::{AlertDescription, CertificateError, InconsistentKeys, InvalidMessage};
use selvedge_types::span;
use tonic::Status;

/// How wrappers start whose type is private, or hidden behind `#[error(transparent)]`.
const WRAPPERS: [&str; 5] =
    ["client error (", "tcp connect error", "dns error", "transport error", "error sending request"];

/// Library messages that have no type to match on, and their replacements.
const REWORDED: [(&str, &str); 5] = [
    ("failed to lookup address information", "DNS lookup failed"),
    ("deadline has elapsed", "timed out"),
    ("Timeout expired", "timed out"),
    ("tls handshake eof", "the connection was closed during the TLS handshake"),
    (
        "peer closed connection without sending TLS close_notify: \
         https://docs.rs/rustls/latest/rustls/manual/_03_howto/index.html#unexpected-eof",
        "the connection was closed unexpectedly",
    ),
];

const UNKNOWN_CA: &str = "is signed by an unknown certificate authority (CA)";

/// Describes an error and its causes, joined with `: `. A cause that a message already quotes is not repeated.
///
/// The URL of a failed request is left out, because it may contain a secret. Control characters are not removed.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    if let Some(text) = library_error(error) {
        return text;
    }
    let text = tidy(&error.to_string());
    let Some(source) = source_of(error) else { return text };
    let (raw, plain) = (tidy(&source.to_string()), describe(source));
    if WRAPPERS.iter().any(|wrapper| text.starts_with(wrapper)) {
        return plain;
    }
    let is_quoted = text.contains(&plain);
    match text.rsplit_once(&raw) {
        Some((before, after)) if !is_quoted || raw.contains(&plain) => format!("{before}{plain}{after}"),
        _ if is_quoted => text,
        _ => format!("{text}: {plain}"),
    }
}

/// Finds the TLS error in an error chain, even inside an [`io::Error`].
pub fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    chain(error).find_map(|cause| cause.downcast_ref::<rustls::Error>())
}

/// An error, followed by its causes.
pub(crate) fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| source_of(error))
}

fn source_of<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        // Its `source` skips the error that it wraps.
        Some(error) => error.get_ref().map(|inner| inner as _),
        None => error.source(),
    }
}

fn library_error(error: &(dyn Error + 'static)) -> Option<String> {
    let cause_or = |fallback: &str| Some(error.source().map_or_else(|| tidy(fallback), describe));
    if let Some(tls) = error.downcast_ref::<rustls::Error>() {
        Some(tls_failure(tls))
    } else if let Some(certificate) = error.downcast_ref::<webpki::Error>() {
        Some(format!("the certificate {}", certificate_problem(certificate)))
    } else if let Some(status) = error.downcast_ref::<Box<Status>>() {
        library_error(&**status)
    } else if let Some(status) = error.downcast_ref::<Status>() {
        match status.message() {
            "" => cause_or(&status.code().description().to_lowercase()),
            message => cause_or(message),
        }
    } else if let Some(request) = error.downcast_ref::<reqwest::Error>() {
        match request.status() {
            Some(status) => Some(format!("the server returned HTTP {status}")),
            None if request.is_timeout() => Some("timed out".to_owned()),
            None => cause_or("the request failed"),
        }
    } else if let Some(http) = error.downcast_ref::<hyper::Error>() {
        if http.is_timeout() {
            Some("timed out".to_owned())
        } else if http.is_parse() {
            Some("received an invalid HTTP message".to_owned())
        } else {
            cause_or("the connection was closed unexpectedly")
        }
    } else {
        None
    }
}

/// Applies [`REWORDED`], and removes every ` (os error N)`.
fn tidy(text: &str) -> String {
    let mut text = REWORDED.iter().fold(text.to_owned(), |text, &(old, new)| text.replace(old, new));
    while let Some((before, rest)) = text.split_once(" (os error ") {
        let Some((_, after)) = rest.split_once(')') else { break };
        text = format!("{before}{after}");
    }
    text
}

fn tls_failure(error: &rustls::Error) -> String {
    use rustls::Error as Tls;
    let text = match error {
        Tls::InvalidCertificate(error) => return invalid_certificate(error),
        Tls::AlertReceived(alert) => return received_alert(*alert),
        Tls::Other(other) => return describe(&*other.0),
        Tls::General(text) => text.as_str(),
        Tls::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion) => {
            "the peer does not speak TLS: check the address and port"
        }
        Tls::InvalidMessage(_)
        | Tls::InappropriateMessage { .. }
        | Tls::InappropriateHandshakeMessage { .. }
        | Tls::PeerMisbehaved(_)
        | Tls::PeerSentOversizedRecord
        | Tls::DecryptError => "the peer sent an invalid TLS message",
        Tls::PeerIncompatible(_) => "the peer supports no compatible TLS version or cipher suite",
        Tls::NoApplicationProtocol => "the peer supports no compatible application protocol (ALPN)",
        Tls::NoCertificatesPresented => "the peer sent no certificate",
        Tls::InconsistentKeys(InconsistentKeys::KeyMismatch) => "the private key does not match the certificate",
        Tls::InconsistentKeys(_) => "cannot check that the private key matches the certificate",
        Tls::InvalidCertRevocationList(_) => "invalid certificate revocation list",
        Tls::InvalidEncryptedClientHello(_) => "invalid Encrypted Client Hello configuration",
        other => return other.to_string(),
    };
    text.to_owned()
}

fn received_alert(alert: AlertDescription) -> String {
    use AlertDescription as Alert;
    let what = match alert {
        Alert::CertificateExpired => {
            "rejected this machine's certificate as expired or not yet valid by the peer's clock: \
             compare `date -u` on both machines"
        }
        Alert::UnknownCA => "does not trust the certificate authority (CA) of this machine's certificate",
        Alert::CertificateRevoked => "rejected this machine's certificate as revoked",
        Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate => {
            "rejected this machine's certificate"
        }
        Alert::DecryptError => "could not verify this machine's certificate or signature",
        Alert::CertificateRequired => "requires a client certificate",
        Alert::ProtocolVersion | Alert::InsufficientSecurity => "supports no compatible TLS version or cipher suite",
        Alert::NoApplicationProtocol => "supports no compatible application protocol (ALPN)",
        Alert::UnrecognisedName => "has no certificate for this host name",
        Alert::HandshakeFailure | Alert::AccessDenied => "rejected the TLS handshake",
        Alert::InternalError => "reported an internal TLS error",
        other => return format!("the peer closed the connection with TLS alert {}", u8::from(other)),
    };
    format!("the peer {what}")
}

fn invalid_certificate(error: &CertificateError) -> String {
    use CertificateError as Invalid;
    let of_server = |problem: String| format!("the server's certificate {problem}");
    let problem = match error {
        Invalid::Other(other) => return describe(&*other.0),
        // Only verifiers of servers supply these details.
        Invalid::ExpiredContext { time, not_after } => {
            return of_server(expired(time.as_secs().saturating_sub(not_after.as_secs())));
        }
        Invalid::NotValidYetContext { time, not_before } => {
            let problem = not_yet_valid(not_before.as_secs().saturating_sub(time.as_secs()));
            return of_server(format!("{problem}; this machine's is at least that far behind the CA's"));
        }
        Invalid::NotValidForNameContext { expected, .. } => {
            return of_server(format!("is not valid for `{}`: check the host name", expected.to_str()));
        }
        Invalid::Expired => "has expired: renew it, or check the clocks",
        Invalid::NotValidYet => "is not valid yet: check the clocks",
        Invalid::NotValidForName => "is not valid for this host name",
        Invalid::UnknownIssuer => UNKNOWN_CA,
        Invalid::Revoked => "was revoked",
        Invalid::BadEncoding => "is malformed",
        Invalid::BadSignature => "has an invalid signature",
        Invalid::InvalidPurpose | Invalid::InvalidPurposeContext { .. } => "has the wrong extended key usage",
        Invalid::UnsupportedSignatureAlgorithmContext { .. }
        | Invalid::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => "uses an unsupported signature algorithm",
        _ => "is not trusted",
    };
    format!("the certificate {problem}")
}

/// Completes a sentence that starts with "the certificate".
pub(crate) fn certificate_problem(error: &webpki::Error) -> String {
    use webpki::Error as Invalid;
    let problem = match error {
        Invalid::CertExpired { time, not_after } => return expired(time.as_secs().saturating_sub(not_after.as_secs())),
        Invalid::CertNotValidYet { time, not_before } => {
            return not_yet_valid(not_before.as_secs().saturating_sub(time.as_secs()));
        }
        Invalid::UnknownIssuer => UNKNOWN_CA,
        Invalid::InvalidSignatureForPublicKey => "is not signed by the expected certificate authority (CA)",
        Invalid::CaUsedAsEndEntity => "is a CA certificate, not a server or client certificate",
        Invalid::EndEntityUsedAsCa => "is signed by a certificate that is not a CA",
        Invalid::CertNotValidForName(_) => "is not valid for this host name",
        Invalid::NameConstraintViolation | Invalid::PathLenConstraintViolated => "violates the constraints of its CA",
        Invalid::RequiredEkuNotFoundContext(_) | Invalid::EmptyEkuExtension => "has the wrong extended key usage",
        Invalid::UnsupportedCertVersion => "is not an X.509 version 3 certificate",
        Invalid::UnsupportedCriticalExtension => "has an unsupported critical extension",
        Invalid::BadDer | Invalid::BadDerTime | Invalid::TrailingData(_) => "is malformed",
        _ => "is not valid for this use",
    };
    problem.to_owned()
}

pub(crate) fn expired(ago_s: u64) -> String {
    format!("expired {} ago: renew it, or check the clocks", span(ago_s.saturating_mul(1_000)))
}

pub(crate) fn not_yet_valid(wait_s: u64) -> String {
    format!("is not valid for another {}: check the clocks", span(wait_s.saturating_mul(1_000)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Context(String, #[source] io::Error);

    #[test]
    fn a_cause_appears_once_whether_or_not_its_context_quotes_it() {
        let status = || io::Error::other(Status::unavailable("no leader"));
        for text in
            ["cannot join".to_owned(), "cannot join: no leader".to_owned(), format!("cannot join: {}", status())]
        {
            assert_eq!(describe(&Context(text, status())), "cannot join: no leader");
        }
        let missing = io::Error::from_raw_os_error(2);
        let error = Context(format!("cannot read ({missing}); retrying"), missing);
        assert_eq!(describe(&error), "cannot read (No such file or directory); retrying");
    }

    #[tokio::test]
    async fn http_and_grpc_clients_report_only_the_root_cause() {
        // Bound without listening, so that no other test gets the port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{}/secret", socket.local_addr().unwrap());
        let error = crate::http_client::plain().build().unwrap().get(&url).send().await.unwrap_err();
        assert_eq!(describe(&error), "Connection refused");
        let error = tonic::transport::Endpoint::from_shared(url).unwrap().connect().await.unwrap_err();
        assert_eq!(describe(&Status::from_error(Box::new(error))), "Connection refused");
    }
}
