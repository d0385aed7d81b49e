//! What is remembered for a short time about each browser at each application: its identity header, and its idle
//! connections. Access does not depend on it: that takes a session, and brokers cut those.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::HeaderMap;
use parking_lot::Mutex;
use selvedge_proto::control::VisitPurpose;
use selvedge_session::Error;
use tokio::time::{Instant, sleep};

use super::pool::Pool;
use super::program::Credential;
use super::route::Asked;
use super::site::Site;
use crate::metric_names::PORTAL_LIMITS;

/// How long an identity header is used, and so how soon an application learns of changed groups.
const IDENTITY_AGE_MAX: Duration = Duration::from_secs(30);
/// How long a browser is remembered after its identity header was signed.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Browsers remembered. Others are served too, but each of their requests opens a session.
const COUNT_MAX: usize = 100_000;
const TIDY_INTERVAL: Duration = Duration::from_secs(5);

/// By grant and address: policies can depend on both.
#[derive(Default)]
pub(super) struct Visitors(Mutex<HashMap<(Bytes, IpAddr), Known>>);

/// A browser or program with a valid credential.
#[derive(Clone)]
pub(super) struct Known {
    /// The headers that say who it is; none for an anonymous caller.
    pub(super) identity: Arc<HeaderMap>,
    pub(super) pool: Arc<Pool>,
    signed: Instant,
    /// The settings that the headers and connections were made with.
    site: Arc<Site>,
}

impl Visitors {
    /// Finds the browser of a request, or asks a broker about it.
    ///
    /// **Errors**: [`Error::Reauthenticate`] if the grant is not valid.
    pub(super) async fn find(&self, asked: &Asked<'_>, credential: &Credential) -> Result<Known, Error> {
        let grant = credential.grant();
        let key = (grant.clone(), asked.source);
        let is_current = |known: &&Known| {
            known.signed.elapsed() < IDENTITY_AGE_MAX && known.site.position() == asked.site.position()
        };
        if let Some(known) = self.0.lock().get(&key).filter(is_current) {
            return Ok(known.clone());
        }
        let visitor = Box::pin(asked.client(grant.clone()).visit(VisitPurpose::Identify, "")).await?.visitor;
        let visitor = visitor.ok_or(Error::Reauthenticate)?;
        let login = asked.cookies.grant.as_ref().map_or("", |grant| &grant.says.login);
        let identity = asked.portal.signer.headers(&asked.site, &asked.hostname, login, &visitor);
        let identity = Arc::new(identity.ok_or_else(|| Error::Machine("cannot sign an identity header".to_owned()))?);
        let mut all = self.0.lock();
        let before = all.get(&key);
        let is_new = before.is_none();
        // A connection must not outlive the address or the pin that it was made with.
        let is_unchanged =
            |before: &&Known| before.site.application(&asked.hostname) == asked.site.application(&asked.hostname);
        let pool = before.filter(is_unchanged).map(|before| before.pool.clone()).unwrap_or_default();
        let known = Known { identity, pool, signed: Instant::now(), site: asked.site.clone() };
        // Anybody can make more anonymous callers, who must leave room for users.
        let count_max = if matches!(credential, Credential::OpenPath(_)) { COUNT_MAX / 2 } else { COUNT_MAX };
        if is_new && all.len() >= count_max {
            metrics::counter!(PORTAL_LIMITS.limited, "what" => "visitors").increment(1);
        } else {
            all.insert(key, known.clone());
        }
        Ok(known)
    }

    /// Closes idle connections and forgets browsers, for as long as it runs.
    pub(super) async fn tidy(&self) {
        loop {
            sleep(TIDY_INTERVAL).await;
            let mut all = self.0.lock();
            all.retain(|_, known| {
                known.pool.tidy();
                known.signed.elapsed() < REMEMBERED
            });
            metrics::gauge!(PORTAL_LIMITS.open, "what" => "visitors").set(all.len() as f64);
        }
    }
}
