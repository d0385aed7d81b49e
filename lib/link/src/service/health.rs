//! The health port: `/livez`, `/readyz` for load balancers and the other gateway of a pair, and `/metrics` for this machine and configured networks.

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::metrics::Limits;
use crate::places::Places;

/// Connections at a time, in all and from one address.
const CONNECTIONS_MAX: (usize, usize) = (256, 8);
/// Time limit for a request and its response.
const TIMEOUT: Duration = Duration::from_secs(2);

/// `trouble` says why the process is not ready, if it is not.
pub(super) async fn serve(
    listener: TcpListener,
    trouble: impl Fn() -> Option<String> + Clone + Send + 'static,
    limits: Limits,
    metrics: fn() -> String,
    shows_metrics_to: impl Fn(IpAddr) -> bool,
) {
    let places = Places::new(limits, "health", CONNECTIONS_MAX.0, CONNECTIONS_MAX.1);
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        let Some(place) = places.take(from.ip()) else { continue };
        let (trouble, is_local) = (trouble.clone(), from.ip().to_canonical().is_loopback());
        let may_scrape = is_local || shows_metrics_to(from.ip().to_canonical());
        let respond = service_fn(move |request: hyper::Request<_>| {
            let (status, text) = match (request.uri().path(), trouble()) {
                ("/livez", _) => (StatusCode::OK, "ok\n".to_owned()),
                ("/readyz", None) => (StatusCode::OK, "ready\n".to_owned()),
                // Other machines can reach this port, and the reason may name brokers.
                ("/readyz", Some(why)) => (
                    StatusCode::SERVICE_UNAVAILABLE,
                    if is_local { format!("not ready: {why}\n") } else { "not ready\n".into() },
                ),
                ("/metrics", _) if may_scrape => (StatusCode::OK, metrics()),
                _ => (StatusCode::NOT_FOUND, "not found\n".to_owned()),
            };
            let mut response = Response::new(Full::new(Bytes::from(text)));
            *response.status_mut() = status;
            response.headers_mut().insert("content-type", hyper::header::HeaderValue::from_static("text/plain"));
            async { Ok::<_, Infallible>(response) }
        });
        selvedge_proto::spawn(async move {
            // A caller that misbehaves misses only its own response.
            let _ = timeout(
                TIMEOUT,
                http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), respond),
            )
            .await;
            drop(place);
        });
    }
}
