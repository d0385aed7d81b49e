//! The command's own proxy: it demands a password, and also passes on what is not private.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{self, HeaderMap};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use super::public::{self, NextProxy};
use super::{Access, ports};
use crate::{Error, Tunnel};

const USER: &str = "selvedge";

/// One connection to the proxy.
pub(crate) struct Caller {
    access: Arc<Access>,
    /// `user:password`.
    credential: Arc<Zeroizing<String>>,
    /// Cancelled once the application has all that the caller sent.
    sent: CancellationToken,
}

/// Serves the proxy until the command has ended. Returns `user:password@address:port`.
pub(super) async fn start(access: &Arc<Access>) -> io::Result<String> {
    let listener = access.launcher.listen((Ipv4Addr::LOCALHOST, 0).into()).await?;
    let credential = Arc::new(Zeroizing::new(format!("{USER}:{}", hex::encode(rand::random::<[u8; 16]>()))));
    let address = format!("{}@{}", credential.as_str(), listener.local_addr()?);
    ports::accept(access, listener, move |access, stream, sent| {
        let caller = Caller { access, credential: credential.clone(), sent };
        async move {
            let Caller { access, .. } = &caller;
            let report = |report| access.report(report);
            crate::proxy::serve(&access.client, Some(&caller), stream, &access.ended, &report).await;
        }
    });
    Ok(address)
}

impl Caller {
    /// Returns true for the right `user:password`.
    pub(crate) fn is_credential(&self, given: &[u8]) -> bool {
        verify_slices_are_equal(given, self.credential.as_bytes()).is_ok()
    }

    /// Returns true if a request has the credential (RFC 7617).
    pub(crate) fn is_authorized(&self, headers: &HeaderMap) -> bool {
        let value = headers.get(header::PROXY_AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let basic = value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
        basic.and_then(|(_, text)| STANDARD.decode(text.trim()).ok()).is_some_and(|given| self.is_credential(&given))
    }

    /// Opens a session if the host is private, and an ordinary connection if not.
    pub(crate) async fn open(&self, program: Option<&str>, host: &str, port: u16) -> Result<Tunnel, Error> {
        let opening = async {
            match self.access.private_host(host).await {
                Some(host) => self.access.client.open_for(program, &host, port).await,
                None => Ok(Tunnel::direct(public::connect(host, port).await?)),
            }
        };
        Ok(self.while_running(opening).await?.telling(self.sent.clone()))
    }

    /// The same for requests with an `http` URL. Also returns the proxy, if the connection leads to one.
    pub(crate) async fn open_http(
        &self,
        program: Option<&str>,
        host: &str,
        port: u16,
    ) -> Result<(Tunnel, Option<NextProxy>), Error> {
        let opening = async {
            if let Some(host) = self.access.private_host(host).await {
                return Ok((self.access.client.open_for(program, &host, port).await?, None));
            }
            let next = NextProxy::of(host, port);
            let stream = match &next {
                Some(proxy) => proxy.connect().await?,
                None => public::connect_directly(host, port).await?,
            };
            Ok((Tunnel::direct(stream), next))
        };
        self.while_running(opening).await
    }

    async fn while_running<T>(&self, opening: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let opened = self.access.ended.run_until_cancelled(opening).await;
        opened.unwrap_or_else(|| Err(io::Error::other("the command has ended").into()))
    }
}
