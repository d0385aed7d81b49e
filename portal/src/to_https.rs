//! The listener for plain HTTP, which only sends browsers to HTTPS.
//!
//! **Invariant:** every valid host name gets the same response, whether or not it is an application's.

use std::convert::Infallible;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use selvedge_link::places::Place;
use selvedge_proto::incoming;
use tokio::net::TcpStream;
use tracing::debug;

use super::http1::Checked;
use super::route::Outcome;
use super::{Portal, Response, listener, pages, target};

pub(super) async fn serve(portal: Arc<Portal>, mut incoming: incoming::Incoming) {
    while let Some((stream, _, place)) = listener::accept(&portal, &mut incoming).await {
        selvedge_proto::spawn(connection(portal.clone(), stream, place));
    }
}

async fn connection(portal: Arc<Portal>, stream: TcpStream, place: Place) {
    let Some(stream) = Checked::first(stream, place).await else { return };
    let service = service_fn(|request: Request<Incoming>| {
        let (outcome, response) = respond(&portal, &request.into_parts().0);
        outcome.count();
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let served = Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        debug!(%error, "connection of a browser failed");
    }
}

fn respond(portal: &Portal, head: &Parts) -> (Outcome, Response) {
    let Some(site) = portal.site.load_full() else {
        return (Outcome::Failed, pages::empty(StatusCode::SERVICE_UNAVAILABLE));
    };
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let url = target::check(head).ok().map(|hostname| format!("{}{path}", site.origin(&hostname)));
    let Some(Ok(url)) = url.map(HeaderValue::try_from) else {
        return (Outcome::Rejected, pages::empty(StatusCode::BAD_REQUEST));
    };
    let mut response = pages::empty(StatusCode::PERMANENT_REDIRECT);
    response.headers_mut().insert(header::LOCATION, url);
    (Outcome::Page, response)
}
