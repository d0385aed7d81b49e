//! Streams all records that match the audit page's filter as CSV. Brokers check the credential for every page of records.

use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use selvedge_api::audit::FoundList;
use selvedge_api::audit_export::{Export, PAGE_RECORDS};
use selvedge_broker_core::background;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::rows::Broker;
use serde::de::IgnoredAny;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::filter::Filter;
use crate::frame::{link, moment, stopped};
use crate::input::Query;
use crate::visitor::{RefusalPage as _, Visitor};

/// Longer than a broker searches for one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// A browser that takes longer to read one page loses its place to other exports.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn download(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Response, Response> {
    let ask = visitor.ask;
    // Once the download has begun, a refusal can no longer be a page.
    ask.own::<IgnoredAny>("/api/v1/audit/search?limit=0&until_ms=0").await.map_err(Refused::page)?;
    let now_ms = ask.context.cluster.now_ms();
    let search = filter
        .search(now_ms)
        .map_err(|error| stopped(StatusCode::BAD_REQUEST, "Invalid date range", error.advice()))?;
    let path = format!("{}&limit={PAGE_RECORDS}", link("/api/v1/audit/search", &search.query()));
    let admitted = if visitor.is_only_lead { ask.context.admit_lead_export() } else { ask.context.admit_export() };
    let _place = admitted.map_err(|problem| Refused::from(problem).page())?;
    let (removed, brokers): (Vec<_>, Vec<_>) =
        ask.context.cluster.state().rows::<Broker>().partition(|broker| broker.removed);
    let export = Export::new(brokers.iter().map(|broker| broker.name.clone()), usize::MAX)
        .with_removed(removed.into_iter().map(|broker| broker.name));
    let (sender, receiver) = mpsc::channel::<Option<String>>(1);
    background::handle().spawn(Download { ask, path, brokers, export, _place }.send(sender));
    let rows = stream::try_unfold(receiver, |mut receiver| async move {
        match receiver.recv().await {
            Some(rows) => Ok(rows.map(|rows| (rows, receiver))),
            // An error aborts the response, so that the browser does not keep a partial file.
            None => Err(std::io::Error::other("the export was interrupted")),
        }
    });
    let body = Body::from_stream(stream::iter([Ok(Export::header())]).chain(rows));
    let attachment = format!("attachment; filename=\"audit-{:.10}.csv\"", moment(now_ms));
    let headers =
        [(header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()), (header::CONTENT_DISPOSITION, attachment)];
    Ok((headers, body).into_response())
}

struct Download {
    ask: Ask,
    path: String,
    brokers: Vec<Broker>,
    export: Export,
    _place: OwnedSemaphorePermit,
}

impl Download {
    /// Sends the file in parts, and `None` at its end.
    async fn send(mut self, sender: mpsc::Sender<Option<String>>) {
        loop {
            let rows = self.next_rows().await;
            let is_end = rows.is_none();
            if sender.send_timeout(rows, READ_TIMEOUT).await.is_err() || is_end {
                return;
            }
        }
    }

    async fn next_rows(&mut self) -> Option<String> {
        let (index, before) = self.export.wanted()?;
        self.ask.context.pace_export().await;
        let path = before.map_or_else(|| self.path.clone(), |before| format!("{}&before={before}", self.path));
        let page = self.ask.broker::<FoundList>(&self.brokers[index], &path, PAGE_TIMEOUT).await;
        Some(self.export.accept(index, page.map_err(|refused| refused.why)))
    }
}
