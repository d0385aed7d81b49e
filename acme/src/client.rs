//! Requests to the authority, directly or through the proxy that the environment names.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use selvedge_proto::{http_client, outbound, text_file, tls};

use crate::{Failure, Settings};

const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Client(ClientConfig);

impl Client {
    pub(crate) fn new(settings: &Settings) -> Result<Self, Failure> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &settings.ca {
            Some(path) => {
                CertificateDer::pem_slice_iter(text_file::read(path)?.as_bytes()).collect::<Result<_, _>>()?
            }
            None => rustls_native_certs::load_native_certs().certs,
        });
        let config =
            ClientConfig::builder_with_provider(tls::provider().clone()).with_safe_default_protocol_versions()?;
        Ok(Self(config.with_root_certificates(roots).with_no_client_auth()))
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let tls = self.0.clone();
        Box::pin(async move { send(tls, request).await.map_err(Error::Other) })
    }
}

async fn send(tls: ClientConfig, request: http::Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Failure> {
    let (head, body) = request.into_parts();
    let address = format!("{}:{}", head.uri.host().unwrap_or_default(), head.uri.port_u16().unwrap_or(443));
    let mut client = http_client::direct(tls).https_only(true).timeout(TIMEOUT);
    if let Some(proxy) = outbound::proxy_for(&address).await? {
        client = proxy.apply(client)?;
    }
    let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
    let response = client.build()?.execute(request.try_into()?).await.map_err(|error| http_client::cause(&error))?;
    let (status, headers) = (response.status(), response.headers().clone());
    let mut answer = http::Response::new(Full::<Bytes>::from(http_client::body(response, ANSWER_BYTES_MAX).await?));
    (*answer.status_mut(), *answer.headers_mut()) = (status, headers);
    Ok(answer.into())
}
