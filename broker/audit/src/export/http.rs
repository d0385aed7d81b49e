//! HTTP/1.1 requests to a receiver, one after the other over one connection.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HOST, HeaderName, HeaderValue, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use super::Error;
use super::dial::{Dialer, IO_TIMEOUT};

/// Time limit for a request: receivers may store a batch before they answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Most bytes of an answer that are read.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// An HTTP client for one server.
pub(super) struct Http {
    dialer: Dialer,
    address: String,
    /// Sent with every request.
    headers: Vec<(HeaderName, HeaderValue)>,
    connection: Option<SendRequest<Full<Bytes>>>,
}

/// A complete answer.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
}

impl Http {
    /// Connects to `host:port`. `authorization` is the value of that header.
    pub(super) async fn connect(
        dialer: &Dialer,
        address: &str,
        authorization: Option<String>,
        headers: Vec<(HeaderName, HeaderValue)>,
    ) -> Result<Self, Error> {
        let mut all = vec![
            (HOST, HeaderValue::from_str(address).map_err(|_| Error::settings("`address` is not valid"))?),
            (USER_AGENT, HeaderValue::from_static(concat!("selvedge/", env!("CARGO_PKG_VERSION")))),
        ];
        if let Some(authorization) = authorization {
            let mut value = HeaderValue::from_str(&authorization)
                .map_err(|_| Error::settings("`token` contains characters that no HTTP header can have"))?;
            value.set_sensitive(true);
            all.push((hyper::header::AUTHORIZATION, value));
        }
        all.extend(headers);
        let mut http = Self { dialer: dialer.clone(), address: address.to_owned(), headers: all, connection: None };
        http.open().await?;
        Ok(http)
    }

    async fn open(&mut self) -> Result<&mut SendRequest<Full<Bytes>>, Error> {
        let stream = self.dialer.dial(&self.address).await?;
        let (sender, connection) =
            timeout(IO_TIMEOUT, handshake(TokioIo::new(stream))).await.map_err(|_| Error::Timeout)??;
        // Errors appear in the requests.
        tokio::spawn(async move { drop(connection.await) });
        Ok(self.connection.insert(sender))
    }

    /// Sends a POST request and reads the answer. Opens a new connection if the server has closed the last one, as
    /// servers do after a while without requests.
    pub(super) async fn post(&mut self, path: &str, content_type: &'static str, body: Bytes) -> Result<Answer, Error> {
        let request = || {
            let mut request = Request::post(path).header(CONTENT_TYPE, content_type);
            for (name, value) in &self.headers {
                request = request.header(name, value);
            }
            request.body(Full::new(body.clone())).map_err(|_| Error::settings("`path` is not a valid URL path"))
        };
        let (first, again) = (request()?, request()?);
        if let Some(connection) = self.connection.as_mut().filter(|connection| !connection.is_closed()) {
            match answer(connection, first).await {
                Err(Error::Http(error)) if error.is_canceled() || error.is_incomplete_message() => {}
                answer => return answer,
            }
        }
        answer(self.open().await?, again).await
    }
}

async fn answer(connection: &mut SendRequest<Full<Bytes>>, request: Request<Full<Bytes>>) -> Result<Answer, Error> {
    let exchange = async {
        connection.ready().await?;
        let response = connection.send_request(request).await?;
        let status = response.status();
        // Longer answers are error pages, and only their status matters.
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
        Ok(Answer { status, body: body.map(|body| body.to_bytes()).unwrap_or_default() })
    };
    timeout(REQUEST_TIMEOUT, exchange).await.map_err(|_| Error::Timeout)?
}
