//! Requests to the Directory API: authorisation, paging and exponential back-off.
//!
//! **Source**: <https://developers.google.com/admin-sdk/directory/v1/limits>.

use std::collections::BTreeSet;
use std::time::Duration;

use reqwest::{Client, RequestBuilder, Url};
use selvedge_proto::http_client;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::settings::endpoint;
use super::{Error, Settings, key};

const TIMEOUT: Duration = Duration::from_secs(30);
const BODY_BYTES_MAX: usize = 16 << 20;
const PAGES_MAX: usize = 10_000;
/// Together these wait for 63 s, which outlasts a quota per minute.
const QUOTA_RETRIES_MAX: u32 = 6;
/// Few, because suspensions that have been read take effect only when the listing ends.
const FAILURE_RETRIES_MAX: u32 = 2;

/// A client with an access token, which lasts for an hour.
pub(super) struct Api {
    http: Client,
    root: Url,
    token: String,
    backoff: Duration,
}

/// The position in a paged list. Pages are no snapshot: a concurrent change can hide an unchanged item between two of
/// them. So a list with several pages is read twice, and its items repeat.
pub(super) struct Pages {
    url: Url,
    kind: String,
    next: Option<Url>,
    tokens: BTreeSet<String>,
    is_second_pass: bool,
}

#[derive(Deserialize)]
struct Token {
    access_token: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Page<T> {
    kind: String,
    next_page_token: Option<String>,
    /// Google leaves out an empty list, so only `kind` tells it from an unrelated response.
    #[serde(default = "Vec::new", alias = "users", alias = "groups", alias = "members")]
    items: Vec<T>,
}

impl Api {
    /// `backoff` is the wait before a request's first retry.
    pub async fn sign_in(settings: &Settings, backoff: Duration) -> Result<Self, Error> {
        let assertion = key::assertion(settings)?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer")
            .append_pair("assertion", &assertion.jwt)
            .finish();
        let request = client(&assertion.token_url)?.post(assertion.token_url);
        let request = request.header("content-type", "application/x-www-form-urlencoded").body(form);
        let token: Token = parse(&send(request, backoff).await?)?;
        let root = endpoint("api_url", &settings.api_url)?;
        Ok(Self { http: client(&root)?, root, token: token.access_token, backoff })
    }

    /// Starts to list the `fields` of a collection below the path `parent`.
    pub fn pages(&self, parent: &[&str], collection: &str, fields: &str, query: &[(&str, &str)]) -> Pages {
        let mut url = self.root.clone();
        url.path_segments_mut()
            .expect("an HTTP URL has a path")
            .pop_if_empty()
            .extend(["admin", "directory", "v1"])
            .extend(parent)
            .push(collection);
        let fields = format!("kind,nextPageToken,{collection}({fields})");
        url.query_pairs_mut().extend_pairs(query).append_pair("fields", &fields);
        Pages {
            next: Some(url.clone()),
            url,
            kind: format!("admin#directory#{collection}"),
            tokens: BTreeSet::new(),
            is_second_pass: false,
        }
    }

    /// Returns the next page, which may be empty, or `None` after the last one.
    pub async fn next_page<T: DeserializeOwned>(&self, pages: &mut Pages) -> Result<Option<Vec<T>>, Error> {
        let Some(url) = pages.next.take() else { return Ok(None) };
        let page: Page<T> = parse(&send(self.http.get(url).bearer_auth(&self.token), self.backoff).await?)?;
        if page.kind != pages.kind {
            return Err(Error::Malformed(format!("expected `{}`", pages.kind)));
        }
        if let Some(token) = page.next_page_token.filter(|token| !token.is_empty()) {
            pages.next.insert(pages.url.clone()).query_pairs_mut().append_pair("pageToken", &token);
            if !pages.tokens.insert(token) || pages.tokens.len() > PAGES_MAX {
                return Err(Error::Malformed("the list has no last page".to_owned()));
            }
        } else if !pages.is_second_pass && !pages.tokens.is_empty() {
            pages.is_second_pass = true;
            pages.tokens.clear();
            pages.next = Some(pages.url.clone());
        }
        Ok(Some(page.items))
    }

    /// Reads a whole list, without repetitions.
    pub async fn all<T: DeserializeOwned + Ord>(&self, mut pages: Pages) -> Result<BTreeSet<T>, Error> {
        let mut items = BTreeSet::new();
        while let Some(page) = self.next_page::<T>(&mut pages).await? {
            items.extend(page);
        }
        Ok(items)
    }
}

fn client(url: &Url) -> Result<Client, Error> {
    let builder = if url.scheme() == "http" {
        http_client::plain()
    } else {
        let tls = crate::trust::client_config(None).map_err(|error| Error::Unreachable(error.to_string()))?;
        http_client::through_proxies(tls)
    };
    builder.timeout(TIMEOUT).build().map_err(|error| Error::Unreachable(http_client::cause(&error)))
}

async fn send(request: RequestBuilder, backoff: Duration) -> Result<Vec<u8>, Error> {
    let mut retries = 0;
    loop {
        let attempt = request.try_clone().ok_or_else(|| Error::Malformed("invalid access token".to_owned()))?;
        match send_once(attempt).await {
            Err(Error::RateLimited(_)) if retries < QUOTA_RETRIES_MAX => {}
            Err(Error::Unreachable(_) | Error::Refused { status: 500.., .. }) if retries < FAILURE_RETRIES_MAX => {}
            result => return result,
        }
        let jitter = backoff.mul_f64(rand::random());
        tokio::time::sleep(backoff * 2_u32.pow(retries) + jitter).await;
        retries += 1;
    }
}

async fn send_once(request: RequestBuilder) -> Result<Vec<u8>, Error> {
    let response = request.send().await.map_err(|error| Error::Unreachable(http_client::cause(&error)))?;
    let status = response.status().as_u16();
    let body = http_client::body(response, BODY_BYTES_MAX).await;
    let body = body.map_err(|error| Error::Unreachable(error.to_string()))?;
    if status == 200 { Ok(body) } else { Err(refusal(status, &body)) }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|error| Error::Malformed(error.to_string()))
}

/// Understands the errors of the API and of the token endpoint. Google's front end and proxies send HTML instead.
fn refusal(status: u16, body: &[u8]) -> Error {
    let body: Value = serde_json::from_slice(body).unwrap_or(Value::Null);
    let reason = body["error"]["errors"][0]["reason"].as_str().or(body["error"].as_str());
    let message = body["error"]["message"].as_str().or(body["error_description"].as_str()).or(reason);
    let message: String = message.unwrap_or("no details").chars().filter(|c| !c.is_control()).take(200).collect();
    let advice = match (status, reason) {
        (429, _) | (403, Some("userRateLimitExceeded" | "quotaExceeded" | "rateLimitExceeded")) => {
            return Error::RateLimited(message);
        }
        (_, Some("dailyLimitExceeded")) => "raise `interval_s` or the project's daily quota",
        (_, Some("accessNotConfigured")) => "enable the Admin SDK API in the service account's project",
        (_, Some("unauthorized_client" | "access_denied" | "insufficientPermissions")) => {
            "grant the service account domain-wide delegation for both read-only scopes"
        }
        (_, Some("invalid_grant")) => "check `admin`, this machine's clock, and that the key has not been deleted",
        (403, _) => "give `admin` a role that can read all users and groups",
        (500.., _) => "the next run tries again",
        _ => "check the settings in `[google]`",
    };
    Error::Refused { status, message, advice }
}
