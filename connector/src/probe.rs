//! One HTTP or TLS health check on an open connection.
//!
//! Certificates are not verified: the check sends no secret, and users verify the application themselves.

use std::net::IpAddr;
use std::sync::Arc;

use selvedge_proto::control::Check;
use selvedge_proto::tls;
use selvedge_types::name::Host;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::instances::Fault;

const HEAD_BYTES_MAX: u64 = 64 << 10;
const HEADERS_MAX: usize = 128;

/// The caller sets the time limit.
pub(super) async fn probe(stream: TcpStream, host: &Host, port: u16, check: &Check) -> Result<(), Fault> {
    let mut authority = match host {
        Host::Address(IpAddr::V6(address)) => format!("[{address}]"),
        host => host.to_string(),
    };
    if port != if check.tls { 443 } else { 80 } {
        authority = format!("{authority}:{port}");
    }
    if !check.tls {
        return request(stream, &authority, check).await;
    }
    let config = tls::unverified_client().map_err(tls_fault)?;
    let name = host.to_string().try_into().map_err(tls_fault)?;
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(tls_fault)?;
    let outcome = request(&mut stream, &authority, check).await;
    // Only keeps an error out of the application's log.
    let _ = stream.shutdown().await;
    outcome
}

async fn request(mut stream: impl AsyncRead + AsyncWrite + Unpin, authority: &str, check: &Check) -> Result<(), Fault> {
    let path = &check.path;
    if path.is_empty() {
        return Ok(());
    }
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {authority}\r\nUser-Agent: selvedge-health-check\r\nAccept: */*\r\n\
         Connection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.and(stream.flush().await).map_err(|_| Fault::NotHttp)?;
    let status = final_status(stream.take(HEAD_BYTES_MAX)).await.ok_or(Fault::NotHttp)?;
    let is_expected = if check.status == 0 { status < 400 } else { check.status == u32::from(status) };
    if is_expected { Ok(()) } else { Err(Fault::Status(status)) }
}

/// Skips interim responses, such as 103 Early Hints.
async fn final_status(mut stream: impl AsyncRead + Unpin) -> Option<u16> {
    let mut bytes = Vec::with_capacity(4 << 10);
    loop {
        let (parsed, status) = {
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut response = httparse::Response::new(&mut headers);
            (response.parse(&bytes).ok()?, response.code)
        };
        match parsed {
            httparse::Status::Complete(_) if status >= Some(200) => return status,
            httparse::Status::Complete(length) => _ = bytes.drain(..length),
            httparse::Status::Partial => _ = stream.read_buf(&mut bytes).await.ok().filter(|count| *count > 0)?,
        }
    }
}

fn tls_fault(error: impl std::error::Error) -> Fault {
    Fault::Tls(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_expected_final_status_passes() {
        let endless = "HTTP/1.1 102 Processing\r\n\r\n".repeat(3_000) + "HTTP/1.1 200 OK\r\n\r\n";
        for (response, status, expected) in [
            ("HTTP/1.0 302 Found\r\nLocation: /login\r\n\r\n", 0, Ok(())),
            ("HTTP/1.1 401 Unauthorized\r\n\r\n", 401, Ok(())),
            ("HTTP/1.1 200 OK\r\n\r\n", 204, Err(Fault::Status(200))),
            ("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 Busy\r\n\r\n", 0, Err(Fault::Status(503))),
            ("HTTP/1.1 200 OK\r\nServer:", 0, Err(Fault::NotHttp)),
            ("SSH-2.0-OpenSSH_9.2\r\n", 0, Err(Fault::NotHttp)),
            (&endless, 0, Err(Fault::NotHttp)),
        ] {
            let stream = tokio::io::join(response.as_bytes(), Vec::new());
            assert_eq!(request(stream, "app", &Check { path: "/".into(), status, ..Check::default() }).await, expected);
        }
    }
}
