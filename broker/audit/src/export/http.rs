//! HTTP/1.1 requests to a receiver, one after the other over one connection.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{
    AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER, SET_COOKIE,
};
use reqwest::{Client, StatusCode, Url};
use selvedge_proto::http_client::{self, BodyError};

use tokio::time::{Instant, sleep_until};

use super::Error;
use super::dial::{Dialer, IO_TIMEOUT};

/// Time limit for a request: receivers may store a batch before they answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Most bytes of an answer that are read.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Most cookies that are kept.
const COOKIES_MAX: usize = 16;
/// Longest pause that a receiver can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// An HTTP client for one server.
pub(super) struct Http {
    client: Client,
    /// Scheme, host and port.
    origin: String,
    /// Load balancers keep a client on one server with these.
    cookies: BTreeMap<String, String>,
    /// The server has asked for a pause until then.
    not_before: Option<Instant>,
}

/// A complete answer.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
}

impl Http {
    /// Connects to `host:port`. `authorization` is the value of that header, unless `headers` has it.
    pub(super) async fn connect(
        dialer: &Dialer,
        address: &str,
        authorization: Option<String>,
        headers: Vec<(HeaderName, HeaderValue)>,
    ) -> Result<Self, Error> {
        let mut all = HeaderMap::from_iter(headers);
        all.insert(HOST, HeaderValue::from_str(address).map_err(|_| Error::settings("`address` is not valid"))?);
        if let Some(authorization) = authorization {
            let mut value = HeaderValue::from_str(&authorization)
                .map_err(|_| Error::settings("`token` contains characters that are not allowed in an HTTP header"))?;
            value.set_sensitive(true);
            all.entry(AUTHORIZATION).or_insert(value);
        }
        // A receiver counts as connected only if it can be reached, even while there is nothing to send.
        drop(dialer.dial(address).await?);
        let (client, origin) = dialer.http_client(address).await?;
        let client = client.http1_only().default_headers(all).connect_timeout(IO_TIMEOUT).timeout(REQUEST_TIMEOUT);
        let client = client.tcp_user_timeout(REQUEST_TIMEOUT);
        Ok(Self { client: client.build().map_err(failure)?, origin, cookies: BTreeMap::new(), not_before: None })
    }

    /// Sends a POST request and reads the answer. Opens a new connection if the server has closed the last one, as
    /// servers do after a while without requests.
    pub(super) async fn post(&mut self, path: &str, content_type: &'static str, body: Bytes) -> Result<Answer, Error> {
        // A webhook is often given as its whole URL; `address` still says where requests go.
        let uri = path.parse::<http::Uri>().ok();
        let path = uri.as_ref().and_then(http::Uri::path_and_query);
        let url = path
            .filter(|path| path.path().starts_with('/'))
            .and_then(|path| Url::parse(&format!("{}{path}", self.origin)).ok());
        let url = url.ok_or_else(|| Error::settings("`path` is not a valid URL path"))?;
        if let Some(not_before) = self.not_before.take() {
            sleep_until(not_before).await;
        }
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]);
        let cookies: Vec<String> = self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let cookies = HeaderValue::try_from(cookies.join("; ")).ok().filter(|cookies| !cookies.is_empty());
        headers.extend(cookies.map(|cookies| (COOKIE, cookies)));
        let send = || self.client.post(url.clone()).headers(headers.clone()).body(body.clone()).send();
        let response = match send().await {
            Err(error) if http_client::is_closed(&error) => send().await,
            sent => sent,
        };
        let response = response.map_err(failure)?;
        let status = response.status();
        self.remember(response.headers());
        // Longer answers are error pages, and only their status matters.
        match http_client::body(response, ANSWER_BYTES_MAX).await {
            Err(BodyError::Broken(error)) if error.is_timeout() => Err(Error::Timeout),
            body => Ok(Answer { status, body: body.unwrap_or_default().into() }),
        }
    }

    /// Notes what an answer asks of later requests.
    fn remember(&mut self, headers: &HeaderMap) {
        let cookies = headers.get_all(SET_COOKIE).iter();
        for (name, value) in cookies.filter_map(|cookie| cookie.to_str().ok()?.split(';').next()?.split_once('=')) {
            if self.cookies.len() < COOKIES_MAX || self.cookies.contains_key(name) {
                self.cookies.insert(name.to_owned(), value.to_owned());
            }
        }
        let pause_s = headers.get(RETRY_AFTER).and_then(|pause| pause.to_str().ok()?.trim().parse().ok());
        self.not_before = pause_s.map(|pause_s| Instant::now() + Duration::from_secs(pause_s).min(RETRY_AFTER_MAX));
    }
}

fn failure(error: reqwest::Error) -> Error {
    if error.is_timeout() { Error::Timeout } else { Error::Http(http_client::cause(&error)) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::pki_types::PrivateKeyDer;
    use selvedge_domain::spec::Receiver;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// A receiver whose certificate is for `name`. It answers with the name that the handshake announced, and the request.
    async fn receiver(name: &str) -> Receiver {
        let own = rcgen::generate_simple_self_signed(vec![name.to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        let tls = rustls::ServerConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let tls = TlsAcceptor::from(Arc::new(tls.with_single_cert(vec![own.cert.der().clone()], key).unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            loop {
                let Ok(mut stream) = tls.accept(listener.accept().await.unwrap().0).await else { continue };
                let mut request = Vec::with_capacity(4_096);
                let Ok(1..) = stream.read_buf(&mut request).await else { continue };
                let seen = format!("{:?} {}", stream.get_ref().1.server_name(), String::from_utf8_lossy(&request));
                let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{seen}", seen.len());
                stream.write_all(answer.as_bytes()).await.unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        Receiver { address, tls_ca: own.cert.pem(), tls_name: name.to_owned(), ..Receiver::default() }
    }

    async fn post(receiver: &Receiver, path: &str) -> Result<String, Error> {
        let mut http = Http::connect(&Dialer::new(receiver, None)?, &receiver.address, None, Vec::new()).await?;
        Ok(String::from_utf8_lossy(&http.post(path, "text/plain", Bytes::new()).await?.body).into_owned())
    }

    #[tokio::test]
    async fn a_receiver_is_reached_at_its_address_and_verified_by_its_tls_name() {
        selvedge_proto::tls::install_provider();
        for (name, announced) in [("siem.test", "Some(\"siem.test\")"), ("127.0.0.9", "None")] {
            let receiver = receiver(name).await;
            let seen = post(&receiver, "/in").await.unwrap();
            assert!(seen.starts_with(&format!("{announced} POST /in ")), "{seen}");
            assert!(seen.contains(&format!("host: {}\r\n", receiver.address)), "{seen}");
            let misnamed = Receiver { tls_name: "other.test".to_owned(), ..receiver };
            assert!(matches!(post(&misnamed, "/in").await, Err(Error::Tls(_))));
        }
    }

    #[tokio::test]
    async fn of_a_whole_url_only_the_path_and_query_count() {
        selvedge_proto::tls::install_provider();
        let seen = post(&receiver("siem.test").await, "https://hooks.test/in?sig=a%2Fb").await.unwrap();
        assert!(seen.contains(" POST /in?sig=a%2Fb "), "{seen}");
    }

    #[tokio::test]
    async fn an_error_does_not_show_the_path_which_may_contain_a_token() {
        selvedge_e2e::use_own_loopback();
        let listener = TcpListener::bind(selvedge_e2e::free_ports::<1>()[0]).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let dialer = Dialer::new(&Receiver { tls: Some(false), ..Receiver::default() }, None).unwrap();
        let mut http = Http::connect(&dialer, &address, None, Vec::new()).await.unwrap();
        drop(listener);
        let error = http.post("/hooks/secret", "text/plain", Bytes::new()).await.err().unwrap();
        assert!(error.text().contains("refused") && !format!("{error:?}").contains("secret"), "{error:?}");
    }
}
