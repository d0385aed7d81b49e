//! The name of the server that a program wants, from the first bytes that it sends.

use std::time::Duration;

use selvedge_types::name::Host;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;
use tokio_rustls::rustls::server::Acceptor;

/// Bytes that are searched.
const BYTES_MAX: usize = 16 * 1024;
/// Headers of an HTTP request that are searched.
const HEADERS_MAX: usize = 100;
/// How long to wait for the first byte on other ports than 80 and 443: in some protocols, the server speaks first.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long to wait for the name.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Eq)]
enum Found {
    Name(String),
    Nothing,
    /// More bytes are needed.
    NotYet,
}

/// Reads until it is clear whether there is a name. Returns what was read, and the name, which may be empty.
pub async fn read(stream: &mut (impl AsyncRead + Unpin), port: u16) -> (Vec<u8>, String) {
    let mut bytes = Vec::new();
    let search = async {
        let mut limited = stream.take(BYTES_MAX as u64);
        loop {
            let within = if bytes.is_empty() && !matches!(port, 80 | 443) { FIRST_BYTE_TIMEOUT } else { TIMEOUT };
            bytes.reserve(2_048);
            timeout(within, limited.read_buf(&mut bytes)).await.ok()?.ok().filter(|read| *read > 0)?;
            match find(&bytes) {
                Found::Name(name) => return Some(name),
                Found::Nothing => return None,
                Found::NotYet => {}
            }
        }
    };
    let name = timeout(TIMEOUT, search).await.ok().flatten();
    (bytes, name.unwrap_or_default())
}

fn find(bytes: &[u8]) -> Found {
    /// The first byte of a TLS handshake record.
    const HANDSHAKE: u8 = 22;
    let found = if bytes.first() == Some(&HANDSHAKE) { in_client_hello(bytes) } else { in_request(bytes) };
    let Found::Name(name) = found else { return found };
    match Host::parse(&name) {
        Ok(Host::Name(name)) => Found::Name(name),
        _ => Found::Nothing,
    }
}

fn in_client_hello(mut bytes: &[u8]) -> Found {
    let mut acceptor = Acceptor::default();
    while acceptor.read_tls(&mut bytes).is_ok_and(|read| read > 0) {
        match acceptor.accept() {
            Ok(Some(hello)) => {
                return hello.client_hello().server_name().map_or(Found::Nothing, |name| Found::Name(name.into()));
            }
            Ok(None) => {}
            Err(_) => return Found::Nothing,
        }
    }
    Found::NotYet
}

fn in_request(bytes: &[u8]) -> Found {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(bytes) {
        Ok(httparse::Status::Complete(_)) => {}
        Ok(httparse::Status::Partial) => return Found::NotYet,
        Err(_) => return Found::Nothing,
    }
    let hosts: Vec<_> = request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host")).collect();
    // With two headers, or a host in the target, the server may go by another name than we do.
    let ([host], true) = (&hosts[..], request.path.is_some_and(|path| path.starts_with('/') || path == "*")) else {
        return Found::Nothing;
    };
    let name = host.value.split(|byte| *byte == b':').next().and_then(|name| str::from_utf8(name).ok());
    name.map_or(Found::Nothing, |name| Found::Name(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls;

    use super::*;

    #[test]
    fn a_client_hello_has_its_name_only_once_it_is_complete() {
        let config = rustls::ClientConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty());
        let name = "api.example".try_into().unwrap();
        let mut hello = Vec::new();
        rustls::ClientConnection::new(config.with_no_client_auth().into(), name)
            .unwrap()
            .write_tls(&mut hello)
            .unwrap();
        assert_eq!(find(&hello), Found::Name("api.example".into()));
        assert_eq!(find(&hello[..hello.len() - 1]), Found::NotYet);
    }

    #[test]
    fn a_request_has_a_name_only_if_no_server_could_read_another() {
        assert_eq!(find(b"GET / HTTP/1.1\r\nhost: API.example.:80\r\n\r\nbody"), Found::Name("api.example".into()));
        assert_eq!(find(b"GET / HTTP/1.1\r\nhost: api.example\r\n"), Found::NotYet);
        for request in [
            &b"GET / HTTP/1.1\r\nhost: a.example\r\nHost: b.example\r\n\r\n"[..],
            b"GET http://b.example/ HTTP/1.1\r\nhost: a.example\r\n\r\n",
            b"GET / HTTP/1.1\r\nhost: 192.0.2.1\r\n\r\n",
            b"SSH-2.0-OpenSSH\r\n",
            b"\0\0\0\x08",
        ] {
            assert_eq!(find(request), Found::Nothing, "{}", request.escape_ascii());
        }
    }

    #[test]
    fn fuzz_server_names() {
        let hello = selvedge_proto::hello::ticket_hello("api.example", &selvedge_proto::hello::Ticket::random());
        selvedge_fuzz::run(&[&hello[..], b"GET / HTTP/1.1\r\nHost: API.example.:8080\r\n\r\n"], |input| {
            if let Found::Name(name) = find(input) {
                assert_eq!(Host::parse(&name).ok(), Some(Host::Name(name.clone())));
                assert_eq!(find(&[input, b"more"].concat()), Found::Name(name));
            }
        });
    }
}
