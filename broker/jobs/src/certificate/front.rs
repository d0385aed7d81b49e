//! Notices when the web server in front begins to lead here. An ACME order before that would fail, and CAs limit failures.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::ServerName;
use selvedge_proto::{outbound, tls};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::JobsContext;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Returns true if there is no certificate, and no connection has come through the web server. Renewals never wait.
pub(crate) fn is_awaited(context: &JobsContext) -> bool {
    let is_needed = context.site.acme.is_some() && !context.has_valid_files() && context.public.end_ms().is_none();
    context.site.is_behind_web_server && is_needed && context.site.reached.get().is_none()
}

/// Connects to this broker's advertised address, so that the order need not wait for a visitor.
pub async fn probe(context: Arc<JobsContext>) {
    while context.site.is_behind_web_server && context.site.reached.get().is_none() {
        if is_awaited(&context) {
            // Only its arrival at the listener counts: another site may have answered.
            let _ = timeout(PROBE_INTERVAL, handshake(&context)).await;
        }
        sleep(PROBE_INTERVAL).await;
    }
}

async fn handshake(context: &JobsContext) -> io::Result<()> {
    let own = context.cluster.state().broker(context.cluster.node()).ok_or(io::ErrorKind::NotFound)?;
    let name = ServerName::try_from(context.public.name.clone()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(tls::unverified_web_client().map_err(io::Error::other)?));
    let stream = outbound::tcp(&own.web, PROBE_INTERVAL).await?.stream;
    connector.connect(name, stream).await.map(drop)
}
