//! Requests to the authority, directly or through the proxy that the environment names.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use jiff::Timestamp;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use selvedge_proto::{http_client, outbound, text_file, tls};
use serde::de::DeserializeOwned;

use crate::deferral::retry_after;
use crate::{Deferral, Failure, Settings};

const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Client(ClientConfig);

impl Client {
    pub(crate) fn new(settings: &Settings) -> Result<Self, Failure> {
        let trusted = if let Some(path) = &settings.ca {
            let text = text_file::read(path)?;
            tls::Trusted::listed(CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>()?)
        } else {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            tls::Trusted::roots(roots)
        };
        Ok(Self(trusted?.client()))
    }

    /// Fetches JSON that needs no account, with the response's `Retry-After`.
    pub(crate) async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<(T, Option<Duration>), Failure> {
        let request =
            http::Request::get(url).header(http::header::USER_AGENT, "selvedge").body(BodyWrapper::default())?;
        let response = send(self.0.clone(), request).await?;
        if !response.status().is_success() {
            return Err(format!("the CA answered with HTTP status {}", response.status().as_u16()).into());
        }
        Ok((serde_json::from_slice(response.body())?, retry_after(response.headers(), Timestamp::now())))
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let tls = self.0.clone();
        Box::pin(async move {
            let response = send(tls, request).await.map_err(Error::Other)?;
            Ok(BytesResponse::from(response.map(Full::new)))
        })
    }
}

async fn send(tls: ClientConfig, request: http::Request<BodyWrapper<Bytes>>) -> Result<http::Response<Bytes>, Failure> {
    let (head, body) = request.into_parts();
    let address = format!("{}:{}", head.uri.host().unwrap_or_default(), head.uri.port_u16().unwrap_or(443));
    let mut client = http_client::direct(tls).https_only(true).timeout(TIMEOUT);
    if let Some(proxy) = outbound::proxy_for(&address).await? {
        client = proxy.apply(client)?;
    }
    let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
    let response = client.build()?.execute(request.try_into()?).await.map_err(|error| http_client::cause(&error))?;
    let (status, headers) = (response.status(), response.headers().clone());
    let body = Bytes::from(http_client::body(response, ANSWER_BYTES_MAX).await?);
    if let Some(deferral) = Deferral::read(status, &headers, &body, Timestamp::now()) {
        return Err(deferral.into());
    }
    let mut answer = http::Response::new(body);
    (*answer.status_mut(), *answer.headers_mut()) = (status, headers);
    Ok(answer)
}
