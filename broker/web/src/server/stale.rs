//! Serves reads of the admin API to root on this machine, from this broker's own copy, with or without a quorum.
//!
//! **Invariant:** only the local socket leads here. It admits root and the broker's user, who can read the same data on disk.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use selvedge_broker_context::route::Source;
use tokio::io::{AsyncRead, AsyncWrite};
use tower::ServiceExt as _;

use crate::Context;

/// Answers HTTP requests on one connection to the local socket.
pub async fn serve_stale_reads(context: Arc<Context>, stream: impl AsyncRead + AsyncWrite + Unpin) {
    let router = super::router::stale_api(context);
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Source(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))));
        router.clone().oneshot(request.map(Body::new))
    });
    if let Err(error) =
        http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service).await
    {
        tracing::debug!(%error, "a connection on the local socket failed");
    }
}
