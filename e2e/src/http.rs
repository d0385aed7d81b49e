//! Blocking HTTP requests to the listeners of a deployment.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::DEADLINE;

/// Sends a request to a web listener, and returns the status and the JSON body.
pub fn request(
    web: SocketAddr,
    method: &str,
    path: &str,
    token: &str,
    body: Option<serde_json::Value>,
) -> (u16, serde_json::Value) {
    let url = format!("https://{web}{path}");
    let request = async {
        let mut request = client().request(method.parse().expect("a method"), url).bearer_auth(token);
        if let Some(body) = body {
            request = request.header("content-type", "application/scim+json").body(body.to_string());
        }
        let answer = request.send().await?;
        let status = answer.status().as_u16();
        let text = answer.text().await?;
        Ok::<_, reqwest::Error>((status, serde_json::from_str(&text).unwrap_or(serde_json::Value::String(text))))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(request).unwrap_or_else(|error| (0, serde_json::Value::String(error.to_string())))
}

/// Creates a client that accepts any certificate, and ignores this machine's proxy.
pub(crate) fn client() -> reqwest::Client {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let builder = reqwest::Client::builder().no_proxy().tls_danger_accept_invalid_certs(true);
    builder.user_agent("test").timeout(DEADLINE).build().expect("an HTTP client")
}

/// Creates a user over SCIM, and returns its ID.
pub fn scim_user(web: SocketAddr, token: &str, user_name: &str) -> String {
    let body = serde_json::json!({"schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": user_name, "active": true});
    let (status, user) = request(web, "POST", "/scim/v2/Users", token, Some(body));
    assert_eq!(status, 201, "{user}");
    user["id"].as_str().expect("an id").to_owned()
}

/// Creates a group over SCIM, and returns its ID.
pub fn scim_group(web: SocketAddr, token: &str, name: &str, members: &[&str]) -> String {
    let members: Vec<_> = members.iter().map(|id| serde_json::json!({"value": id})).collect();
    let body = serde_json::json!({"schemas": ["urn:ietf:params:scim:schemas:core:2.0:Group"], "displayName": name, "members": members});
    let (status, group) = request(web, "POST", "/scim/v2/Groups", token, Some(body));
    assert_eq!(status, 201, "{group}");
    group["id"].as_str().expect("an id").to_owned()
}

/// Sends an HTTP GET request; returns `None` if there is no response.
pub fn http_get(address: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// Asserts that a stranger's connection is closed with no answer except a TLS alert.
pub fn assert_closed(address: SocketAddr) {
    let mut stream = TcpStream::connect(address).expect("a listener");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("the timeout is set");
    let _ = stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    let mut answer = Vec::new();
    let ended = stream.read_to_end(&mut answer);
    assert!(answer.len() < 64 && !answer.starts_with(b"HTTP"), "{answer:?}");
    assert!(!ended.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock), "still open");
}
