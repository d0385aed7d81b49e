//! What needs attention this morning.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use askama::Template;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::access::{DirectoryList, DirectoryView, TokenList};
use selvedge_api::config::RevisionList;
use selvedge_api::end_dates::EndDateList;
use selvedge_api::enrolment::KeyList;
use selvedge_api::health::Subject;
use selvedge_api::health::{About, FindingKind, Health};
use selvedge_api::receivers::ReceiverList;
use selvedge_api::requests::{RequestList, RequestView};
use selvedge_api::sessions::SessionList;
use selvedge_broker_core::background;
use selvedge_broker_web::Context;
use selvedge_broker_web::ask::{ANSWER_TIMEOUT, Answers, Refused};
use selvedge_domain::Permission;
use selvedge_domain::rows::Segment;
use selvedge_domain::words::span;
use tokio::sync::{Mutex, OnceCell};

use super::attention::{self, DAY_MS, Need};
use super::chart::Charts;
use super::frame::{Frame, When, count, sentence, show};
use super::live::{Refresh, pause_after};
use super::map::Map;
use super::recent::Recent;
use super::recent_changes::{self, CHANGES_SHOWN, RecentChange};
use super::visitor::{RefusalPage as _, Visitor};

/// Secrets and tokens that expire earlier than this are shown.
const EXPIRES_MS: u64 = 30 * DAY_MS;
const END_DATES_SHOWN: usize = 20;
/// How long a page waits for the audit log: just long enough to name a broker that does not answer.
pub(super) const SEARCH_WAIT: Duration = ANSWER_TIMEOUT.saturating_add(Duration::from_secs(2));
/// After this long, searches start over: names change, and nobody may be watching any more.
const SEARCHES_LIFE: Duration = Duration::from_secs(300);

#[derive(Template)]
#[template(path = "console/overview.html")]
struct Page<'a> {
    frame: Frame,
    needs: Vec<&'a Need>,
    expiring: Vec<Expiring>,
    common: &'a Common,
}

/// What is the same for everybody who may read.
struct Common {
    begun: Instant,
    /// Open pages show it until then.
    until: Instant,
    troubles: Vec<Need>,
    mistakes: Vec<Need>,
    /// Changes of the configuration, and what directories and administrators did besides.
    changes: Vec<RecentChange>,
    sessions: String,
    people: String,
    directories: Vec<Pushing>,
    receivers: String,
    map: Map,
    charts: Charts,
    /// Brokers that have not answered.
    missing: Vec<String>,
    /// Reusable enrolment keys, once a visitor who may list them has asked.
    keys: OnceCell<KeyList>,
    end_dates: EndDateList,
}

/// Makes any number of open overviews cost as much as one.
#[derive(Clone, Default)]
pub(super) struct Shared(Arc<Mutex<Kept>>);

#[derive(Default)]
struct Kept {
    common: Option<Arc<Common>>,
    searches: Option<Searches>,
}

/// Denials, failed sessions, and changes.
type Searches = [Recent; 3];

impl Shared {
    async fn common(&self, visitor: &Visitor, refresh: Refresh) -> Result<Arc<Common>, Refused> {
        let mut kept = self.0.lock().await;
        let is_current = |common: &Arc<Common>| refresh.opened <= common.begun && Instant::now() < common.until;
        if let Some(common) = kept.common.clone().filter(is_current) {
            return Ok(common);
        }
        let searches = kept.searches.get_or_insert_with(|| {
            tokio::spawn(self.clone().expire());
            Searches::default()
        });
        let common = common(visitor, searches).await?;
        Ok(kept.common.insert(common).clone())
    }

    async fn expire(self) {
        tokio::time::sleep(SEARCHES_LIFE).await;
        self.0.lock().await.searches = None;
    }
}

/// A secret, user, membership or policy that expires soon.
struct Expiring {
    link: Option<String>,
    what: String,
    left: String,
}

/// A directory and when it last pushed something.
struct Pushing {
    name: String,
    last: Option<When>,
}

pub(super) async fn page(
    State(context): State<Arc<Context>>,
    Extension(shared): Extension<Shared>,
    refresh: Option<Extension<Refresh>>,
    visitor: Visitor,
) -> Result<Response, Response> {
    // The first proves that this visitor may read what was asked on behalf of another.
    let asked = tokio::try_join!(
        visitor.ask.own::<DirectoryList>("/api/v1/directories"),
        visitor.ask.own::<RequestList>("/api/v1/requests")
    );
    let (_, requests) = asked.map_err(Refused::page)?;
    if context.cluster.state().rows::<Segment>().all(|segment| segment.is_withdrawn()) {
        return Ok(Redirect::to("/console/start").into_response());
    }
    let common = match refresh {
        Some(Extension(refresh)) => shared.common(&visitor, refresh).await,
        None => common(&visitor, &mut Searches::default()).await,
    };
    let (common, waiting) = (common.map_err(Refused::page)?, waiting(&requests));
    let unapproved = unapproved(&context);
    let needs: Vec<&Need> = common.troubles.iter().chain(&waiting).chain(&unapproved).chain(&common.mistakes).collect();
    let title = match &needs[..] {
        [] => "No issues detected".to_owned(),
        [one] => one.title.clone(),
        several => format!("{} need attention", count(several.len(), "issue")),
    };
    let frame =
        Frame::new(&visitor, "/console", title, "selvedge health; selvedge audit query --verdict denied --since 1d")
            .without(common.missing.clone())
            .live();
    let expiring = expiring(&visitor, &common, context.cluster.now_ms()).await;
    Ok(show(StatusCode::OK, &Page { frame, needs, expiring, common: &common }))
}

async fn common(visitor: &Visitor, [denied, failed, done]: &mut Searches) -> Result<Arc<Common>, Refused> {
    let (begun, now_ms) = (Instant::now(), visitor.ask.context.cluster.now_ms());
    let ask = &visitor.ask;
    let soon = format!("/api/v1/end-dates?within_s={}&limit={END_DATES_SHOWN}", EXPIRES_MS / 1_000);
    let end_dates: EndDateList = ask.own(&soon).await?;
    let revisions = format!("/api/v1/revisions?limit={CHANGES_SHOWN}");
    let searches = async {
        let all = futures::future::try_join3(
            denied.update(ask, ("kind", "session.denied"), DAY_MS),
            failed.update(ask, ("verdict", "failed"), attention::HOUR_MS),
            done.update(ask, ("kind", "admin.change"), DAY_MS),
        );
        let searched = tokio::time::timeout(SEARCH_WAIT, all).await.unwrap_or_else(|_| {
            Err(Refused { status: StatusCode::GATEWAY_TIMEOUT, why: "the search timed out".to_owned() })
        });
        // The findings matter most when the audit log cannot be searched.
        Ok::<_, Refused>(searched.err())
    };
    let (health, sessions, unsearched, receivers, revisions, directories, charts) = tokio::try_join!(
        ask.all::<Health>("/api/v1/health"),
        ask.all::<SessionList>("/api/v1/sessions"),
        searches,
        ask.all::<ReceiverList>("/api/v1/receivers"),
        ask.own::<RevisionList>(&revisions),
        ask.own::<DirectoryList>("/api/v1/directories"),
        Charts::of(ask, Default::default()),
    )?;
    let (denied, failed, done) = (&denied.found, &failed.found, &done.found);
    // Each broker may have viewers, and asks all others for them.
    let askers = if background::is_crowded() { health.given.len() as u32 } else { 1 };
    let mut troubles = attention::unreachable(visitor, failed, now_ms).await;
    troubles.extend(findings(&health));
    troubles.extend(unsearched.map(|refused| Need {
        title: "Recent denials, failures and changes may be missing".to_owned(),
        detail: format!("The audit log was not searched: {}.", refused.why),
        link: "/console".to_owned(),
        action: "Retry",
    }));
    let people: std::collections::BTreeSet<_> =
        sessions.rows().map(|(_, view)| view.session.principal.as_str()).collect();
    Ok(Arc::new(Common {
        troubles,
        charts,
        mistakes: attention::mistakes(visitor, denied, now_ms).await,
        changes: recent_changes::list(&revisions, done, now_ms),
        sessions: count(sessions.rows().count(), "session"),
        people: count(people.len(), "user"),
        directories: pushing(&directories, now_ms),
        receivers: delivery(&receivers, &health),
        map: Map::new(visitor, &sessions).await,
        missing: [
            health.missing,
            sessions.missing.clone(),
            denied.missing.clone(),
            failed.missing.clone(),
            done.missing.clone(),
            receivers.missing,
        ]
        .concat(),
        until: Instant::now() + pause_after(begun.elapsed() * askers),
        begun,
        keys: OnceCell::new(),
        end_dates,
    }))
}

/// Requests for access that the visitor can answer.
fn waiting(requests: &RequestList) -> Option<Need> {
    let is_waiting = |one: &&RequestView| one.answer == "open" && one.can_answer && !one.own;
    let waiting: Vec<&RequestView> = requests.requests.iter().filter(is_waiting).collect();
    let first = waiting.first()?;
    let title = match waiting.len() {
        1 => format!("{} requests access to {}", first.user, first.target),
        more => format!("{more} access requests are pending"),
    };
    Some(Need { title, detail: first.reason.clone(), link: "/console/requests".to_owned(), action: "Review" })
}

fn unapproved(context: &Context) -> Option<Need> {
    let waiting = context.cluster.state().approval_queue().count();
    (waiting > 0).then(|| Need {
        title: format!("{} waiting for approval", count(waiting, "device")),
        detail: "New devices have no access until you approve them.".to_owned(),
        link: crate::devices::QUEUE_PATH.to_owned(),
        action: "Review",
    })
}

/// What brokers found wrong, each thing once.
fn findings(health: &Answers<Health>) -> Vec<Need> {
    let mut findings = BTreeMap::new();
    for (_, finding) in health.rows() {
        let need = Need {
            title: sentence(&finding.message),
            detail: sentence(&finding.next),
            link: match finding.kind.known() {
                Some(FindingKind::NameUnsettled) => crate::names::PATH.to_owned(),
                Some(
                    FindingKind::DirectorySilent
                    | FindingKind::DirectoryTokenRejected
                    | FindingKind::DirectoryWritesFailed
                    | FindingKind::SyncDuplicate
                    | FindingKind::SyncFailing
                    | FindingKind::SyncHeld
                    | FindingKind::SyncLate
                    | FindingKind::SyncWarnings,
                ) => crate::directories::PATH.to_owned(),
                Some(FindingKind::ShutOutRefused) => "/console/people".to_owned(),
                kind => place_of(kind.map_or(About::Cluster, |kind| kind.about())),
            },
            action: "View",
        };
        findings.entry(finding.key()).or_insert(need);
    }
    findings.into_values().collect()
}

/// The page that shows more about a kind of finding.
fn place_of(about: About) -> String {
    let page = match about {
        About::Connector | About::Gateway | About::Portal | About::Machine | About::Certificate => "connectors",
        About::Agent => "flows",
        About::Application => "applications",
        About::Policy => "policies",
        About::Receiver => "receivers",
        About::Channel => "notifications",
        About::Cluster | About::Broker => "cluster",
    };
    format!("/console/{page}")
}

/// Enrolment secrets and tokens that expire soon and can still be used. Tokens are listed only for owners.
async fn expiring(visitor: &Visitor, common: &Common, now_ms: u64) -> Vec<Expiring> {
    let mut found = Vec::new();
    if visitor.may(Permission::Own)
        && let Ok(tokens) = visitor.ask.own::<TokenList>("/api/v1/tokens").await
    {
        let valid = tokens.tokens.iter().filter(|token| token.valid == Some(true));
        found.extend(valid.filter_map(|token| Some((token.expires_ms?, format!("API token {}", token.name)))));
    }
    if visitor.may(Permission::ListKeys)
        && let Ok(keys) = common.keys.get_or_try_init(|| visitor.ask.own::<KeyList>("/api/v1/keys?reusable=true")).await
    {
        // A code for one device is meant to expire.
        let usable = keys.keys.iter().filter(|key| !key.revoked && key.uses_max > 1 && key.uses < key.uses_max);
        found.extend(usable.map(|key| (key.expires_ms, format!("Join token {}", key.name))));
    }
    found.retain(|(expires_ms, _)| (now_ms..now_ms + EXPIRES_MS).contains(expires_ms));
    let mut found = Vec::from_iter(found.into_iter().map(|(expires_ms, what)| (expires_ms, what, None)));
    for it in common.end_dates.end_dates.iter().filter(|it| it.expires_ms > now_ms) {
        let (what, link) = crate::end_dates::describe(it);
        found.push((it.expires_ms, what, Some(link)));
    }
    found.sort_unstable();
    let view = |(at_ms, what, link): (u64, _, _)| Expiring { link, what, left: span(at_ms - now_ms) };
    found.into_iter().map(view).collect()
}

fn pushing(directories: &DirectoryList, now_ms: u64) -> Vec<Pushing> {
    let view = |directory: &DirectoryView| {
        let last_ms = directory.provisioning.as_ref().and_then(|status| status.last_write_ms);
        Pushing { name: directory.name.clone(), last: last_ms.map(|at_ms| When::new(at_ms, now_ms)) }
    };
    directories.directories.iter().map(view).collect()
}

/// Records that a receiver may lack without being late.
const WAITING_MAX: u64 = 1_000;

/// Whether log receivers keep up, in one line.
fn delivery(receivers: &Answers<ReceiverList>, health: &Answers<Health>) -> String {
    let mut waiting = BTreeMap::<String, (u64, bool)>::new();
    for (broker, receiver) in receivers.rows() {
        let subject = Subject::Remote { name: &receiver.name, broker };
        let has_finding = [FindingKind::ReceiverBehind, FindingKind::ReceiverRejects]
            .into_iter()
            .any(|kind| health.rows().any(|(_, finding)| finding.is(kind) && finding.subject == subject.text(kind)));
        let (records, is_failing) = waiting.entry(receiver.name.clone()).or_default();
        *records += receiver.waiting;
        *is_failing |= has_finding || receiver.error.is_some();
    }
    let one = |(name, status): (&String, &(u64, bool))| match *status {
        (_, true) => format!("{name} has delivery problems"),
        (0..WAITING_MAX, false) => format!("{name} is up to date"),
        (waiting, false) => format!("{name} is {} behind", count(waiting as usize, "record")),
    };
    waiting.iter().map(one).collect::<Vec<_>>().join(", ")
}
