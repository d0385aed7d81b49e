//! Tests of the listener itself: its certificates, and what it speaks.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_broker_web::*;
use selvedge_proto::incoming::Incoming;
use selvedge_proto::tls;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;

use super::csr;

/// Starts the listener, with or without the operator's certificate.
pub(super) fn listen(server: &Server, files: Option<Files>) -> Web {
    let (issuer, hosts) = (server.context.issuer.clone(), vec!["web.demo.test".to_owned()]);
    let own = tls::Renewable::new(server.broker.identity.clone());
    let certificates = Certificates::new(files, issuer, hosts, own, tls::system_time(), true).unwrap();
    Web::serve(
        server.context.clone(),
        Console::default(),
        Incoming::own(TcpListener::bind("127.0.0.1:0").unwrap()).unwrap(),
        Arc::new(certificates),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_pin_the_issuer_are_served_even_with_an_operators_certificate() {
    let server = Server::new().await;
    let operators = rcgen::generate_simple_self_signed(["web.demo.test".to_owned()]).unwrap();
    let dir = TempDir::new().unwrap();
    let files = Files { certificate: dir.path().join("web.pem"), key: dir.path().join("web.key") };
    std::fs::write(&files.certificate, operators.cert.pem()).unwrap();
    std::fs::write(&files.key, operators.signing_key.serialize_pem()).unwrap();
    let web = listen(&server, Some(files));
    let address = web.address().to_string();

    // Enrolment and late renewal connect like this; the command line uses the same handshake.
    let (pin, time) = (server.context.anchors.pin(), tls::system_time());
    let secret = server.key(json!({ "kind": "broker", "name": "b2" })).await;
    let body = json!({ "secret": secret, "kind": "broker", "name": "b2", "csr": csr(), "node": "77" });
    let (status, _) = selvedge_proto::https::post(&address, pin, &time, "/enrol/v1", &body.to_string()).await.unwrap();
    assert_eq!(status, 201);
    let other = selvedge_proto::https::post(&address, [1; 32].into(), &time, "/enrol/v1", "{}").await.unwrap_err();
    assert!(matches!(other, selvedge_proto::https::Error::WrongCluster { .. }), "{other}");

    // Browsers identify the listener by its name.
    let mut roots = rustls::RootCertStore::empty();
    roots.add(operators.cert.der().clone()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = tokio::net::TcpStream::connect(web.address()).await.unwrap();
    let stream = TlsConnector::from(Arc::new(config)).connect("web.demo.test".try_into().unwrap(), stream).await;
    assert_eq!(stream.unwrap().get_ref().1.peer_certificates().unwrap()[0], *operators.cert.der());
    web.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_certificate_is_loaded_even_if_its_file_has_the_time_of_the_old_one() {
    let server = Server::new().await;
    let dir = TempDir::new().unwrap();
    let files = Files { certificate: dir.path().join("web.pem"), key: dir.path().join("web.key") };
    let write = || {
        let new = rcgen::generate_simple_self_signed(["web.demo.test".to_owned()]).unwrap();
        for (path, pem) in [(&files.certificate, new.cert.pem()), (&files.key, new.signing_key.serialize_pem())] {
            std::fs::write(path, pem).unwrap();
            std::fs::File::options().write(true).open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
    };
    write();
    let own = tls::Renewable::new(server.broker.identity.clone());
    let certificates = Certificates::new(Some(files.clone()), None, Vec::new(), own, tls::system_time(), true).unwrap();
    let first = certificates.current();
    certificates.refresh(None);
    assert!(Arc::ptr_eq(&first, &certificates.current()), "nothing has changed");
    write();
    certificates.refresh(None);
    assert!(!Arc::ptr_eq(&first, &certificates.current()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_listener_presents_the_pinned_key_and_speaks_http_1_and_2() {
    let server = Server::new().await;
    let web = listen(&server, None);
    for alpn in ["h2", "http/1.1"] {
        let mut config = tls::pinned_web_client(server.context.anchors.pin(), &tls::system_time()).unwrap();
        config.alpn_protocols[0] = alpn.as_bytes().to_vec();
        let stream = tokio::net::TcpStream::connect(web.address()).await.unwrap();
        let name = "web.demo.test".try_into().unwrap();
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
        let request = Request::get("https://web.demo.test/api/v1/cluster")
            .header(header::HOST, "web.demo.test")
            .header(header::AUTHORIZATION, format!("bearer {OWNER}"))
            .body(Full::<bytes::Bytes>::default())
            .unwrap();
        let response = if alpn == "h2" {
            let executor = hyper_util::rt::TokioExecutor::new();
            let (mut send, connection) =
                hyper::client::conn::http2::handshake(executor, TokioIo::new(stream)).await.unwrap();
            tokio::spawn(connection);
            send.send_request(request).await.unwrap()
        } else {
            let (mut send, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
            tokio::spawn(connection);
            send.send_request(request).await.unwrap()
        };
        assert_eq!(response.status(), StatusCode::OK, "{alpn}");
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let view: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(view["brokers"][0]["name"], "b1");
    }
    let wrong = tls::pinned_web_client([1; 32].into(), &tls::system_time()).unwrap();
    let stream = tokio::net::TcpStream::connect(web.address()).await.unwrap();
    let refused = TlsConnector::from(Arc::new(wrong)).connect("web.demo.test".try_into().unwrap(), stream).await;
    assert!(refused.is_err(), "a client rejects the listener of another cluster");
    let begun = Instant::now();
    web.stop().await;
    assert!(begun.elapsed() < Duration::from_secs(8));
}

#[tokio::test(flavor = "multi_thread")]
async fn http_1_announces_that_it_closes_a_connection_whose_request_it_did_not_read() {
    let server = Server::new().await;
    let web = listen(&server, None);
    let mut config = tls::pinned_web_client(server.context.anchors.pin(), &tls::system_time()).unwrap();
    config.alpn_protocols[0] = b"http/1.1".to_vec();
    let stream = tokio::net::TcpStream::connect(web.address()).await.unwrap();
    let mut stream =
        TlsConnector::from(Arc::new(config)).connect("web.demo.test".try_into().unwrap(), stream).await.unwrap();
    // The client waits for permission to send the body.
    let head =
        "POST /api/v1/apply HTTP/1.1\r\nhost: web.demo.test\r\ncontent-length: 9\r\nexpect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    // Ends without a TLS shutdown message.
    let _ = stream.read_to_end(&mut answer).await;
    let answer = String::from_utf8(answer).unwrap().to_lowercase();
    assert!(answer.starts_with("http/1.1 401") && answer.contains("\r\nconnection: close\r\n"), "{answer}");
}
