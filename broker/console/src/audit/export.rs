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

use super::filter::Filter;
use crate::frame::{link, moment, stopped};
use crate::input::Query;
use crate::visitor::{RefusalPage as _, Visitor};

/// Longer than a broker searches for one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn download(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Response, Response> {
    let ask = visitor.ask;
    // Once the download has begun, a refusal can no longer be a page.
    ask.own::<IgnoredAny>("/api/v1/audit/streams").await.map_err(Refused::page)?;
    let now_ms = ask.context.cluster.now_ms();
    let search = filter
        .search(now_ms)
        .map_err(|error| stopped(StatusCode::BAD_REQUEST, "Invalid date range", error.advice()))?;
    let path = format!("{}&limit={PAGE_RECORDS}", link("/api/v1/audit/search", &search.query()));
    let brokers: Vec<Broker> = ask.context.cluster.state().rows::<Broker>().filter(|broker| !broker.removed).collect();
    let export = Export::new(brokers.iter().map(|broker| broker.name.clone()), usize::MAX);
    let rows = stream::try_unfold(Download { ask, path, brokers, export }, |download| async move {
        // An error aborts the response, so that the browser does not keep a partial file.
        background::run(download.next_rows()).await.ok_or_else(|| std::io::Error::other("the export was interrupted"))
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
}

impl Download {
    async fn next_rows(mut self) -> Option<(String, Self)> {
        let (index, before) = self.export.wanted()?;
        let path = before.map_or_else(|| self.path.clone(), |before| format!("{}&before={before}", self.path));
        let page = self.ask.broker::<FoundList>(&self.brokers[index], &path, PAGE_TIMEOUT).await;
        let rows = self.export.accept(index, page.map_err(|refused| refused.why));
        Some((rows, self))
    }
}
