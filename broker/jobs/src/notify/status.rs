//! What this broker knows about its deliveries to each channel. Changing a channel resets that.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_api::channels::ChannelView;
use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::Id;
use selvedge_domain::rows::Channel;

use super::{Error, Settings};
use crate::JobsContext;

const NOTIFICATIONS_TOTAL: &str = "selvedge_notifications_total";
pub(super) const MAIL_PENDING: &str = "selvedge_mail_pending";

/// A failure is forgotten if it is not repeated, because a former leader never tries again.
const FAILURE_REPORTED_MS: u64 = 15 * 60_000;
const REFUSAL_SHOWN_MS: u64 = 24 * 3_600_000;
/// If this many different recipients are refused in a row, the server is at fault: it may refuse to relay.
const REFUSED_RECIPIENTS_MAX: usize = 3;

pub(super) type Statuses = BTreeMap<Id, (Settings, Status)>;

#[derive(Clone, Default)]
pub(super) struct Status {
    sent: u64,
    failing: Option<Streak>,
    /// The last failure was one to connect, so a successful probe ends it.
    is_unreachable: bool,
    dropped: Option<Streak>,
    /// Refusals of single recipients, which are shown with the channel but are no finding.
    refused: Option<Streak>,
    /// Those since the last accepted mail.
    refused_recipients: BTreeSet<String>,
    /// The channel's own recipients who did not get its last alert or test. Neither time nor other mail clears this.
    missed: Option<String>,
}

/// Repeated errors.
#[derive(Clone)]
struct Streak {
    count: usize,
    since_ms: u64,
    last_ms: u64,
    last_error: String,
}

pub(crate) fn findings(context: &JobsContext, broker: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (channel, status) in all(context) {
        let name = &channel.spec.name;
        let subject = Subject::Remote { name, broker };
        if let Some(Streak { since_ms, last_error, .. }) = status.failing {
            let message = format!("broker `{broker}` cannot send to notification channel `{name}`: {last_error}");
            let next = format!("check its server and settings, then run `selvedge channel test \"{name}\"`");
            findings.push(Finding::new(FindingKind::ChannelFailing, subject, message, next).since(Some(since_ms)));
        }
        if let Some(dropped) = status.dropped {
            let message = format!("broker `{broker}` {}", dropped.as_dropped_mail());
            let next = format!("fix the cause, resend any invitations, then run `selvedge channel test \"{name}\"`");
            findings
                .push(Finding::new(FindingKind::ChannelDropped, subject, message, next).since(Some(dropped.since_ms)));
        }
    }
    findings
}

/// Sorted by name.
pub fn views(context: &JobsContext, broker: &str) -> Vec<ChannelView> {
    let waiting = context.notifier.queue.lock().waiting() as u64;
    let view = |(Channel { spec, .. }, Status { sent, failing, dropped, refused, missed, .. }): (Channel, Status)| {
        ChannelView {
            channel_type: spec.channel_type().into(),
            waiting: if spec.is_mail() { waiting } else { 0 },
            name: spec.name,
            broker: broker.to_owned(),
            sent,
            error: failing
                .map(|failing| failing.last_error)
                .or(dropped.as_ref().map(Streak::as_dropped_mail))
                .or(missed)
                .or(refused.map(|refused| refused.last_error)),
        }
    };
    let mut views: Vec<ChannelView> = all(context).into_iter().map(view).collect();
    views.sort_by(|one, other| one.name.cmp(&other.name));
    views
}

pub(super) fn describe_metrics() {
    metrics::describe_gauge!(MAIL_PENDING, "mails that wait for the mail server");
    metrics::describe_counter!(NOTIFICATIONS_TOTAL, "attempts to send to notification channels, by outcome");
    for outcome in ["sent", "failed", "dropped"] {
        count(outcome, 0);
    }
}

pub(super) fn note_sent(context: &JobsContext, settings: &Settings) {
    count("sent", 1);
    with_status(context, settings, Status::accept);
}

/// An alert or test has reached all of the channel's own recipients but these.
pub(super) fn note_missed(context: &JobsContext, settings: &Settings, refusals: &[Error]) {
    count("dropped", refusals.len());
    if !refusals.is_empty() {
        tracing::warn!(channel = settings.row.spec.name, refused = refusals.len(), "alert recipients were refused");
    }
    with_status(context, settings, |status| status.miss(refusals));
}

/// The server has rejected or deferred one recipient.
pub(super) fn note_refused(context: &JobsContext, settings: &Settings, error: &Error) {
    count(if matches!(error, Error::Rejected { .. }) { "dropped" } else { "failed" }, 1);
    with_status(context, settings, |status| status.refuse(error, context.cluster.now_ms()));
}

pub(super) fn note_failure(context: &JobsContext, settings: &Settings, error: &Error) {
    count("failed", 1);
    with_status(context, settings, |status| {
        // The others name a user.
        if status.failing.is_none() && !error.is_about_one_mail() {
            tracing::warn!(channel = settings.row.spec.name, %error, "cannot send to a notification channel");
        }
        status.is_unreachable = matches!(error, Error::Connect(_));
        status.failing = Some(Streak::after(status.failing.take(), 1, error, context.cluster.now_ms()));
    });
}

pub(super) fn note_dropped(context: &JobsContext, settings: &Settings, mails: usize, error: &Error) {
    count("dropped", mails);
    tracing::debug!(mails, %error, "mail was dropped");
    with_status(context, settings, |status| {
        status.dropped = Some(Streak::after(status.dropped.take(), mails, error, context.cluster.now_ms()));
    });
}

pub(super) fn note_test_passed(context: &JobsContext, settings: &Settings) {
    with_status(context, settings, |status| {
        status.dropped = None;
        status.refused = None;
    });
}

pub(super) fn note_reachable(context: &JobsContext, settings: &Settings) {
    with_status(context, settings, |status| {
        if status.is_unreachable {
            status.failing = None;
        }
    });
}

pub(super) fn is_unreachable(context: &JobsContext, settings: &Settings) -> bool {
    with_status(context, settings, |status| status.failing.is_some() && status.is_unreachable) == Some(true)
}

fn count(outcome: &'static str, number: usize) {
    metrics::counter!(NOTIFICATIONS_TOTAL, "outcome" => outcome).increment(number as u64);
}

fn all(context: &JobsContext) -> Vec<(Channel, Status)> {
    let state = context.cluster.state();
    context.notifier.statuses.lock().retain(|id, _| state.by_id::<Channel>(*id).is_some());
    let one = |row: Channel| {
        let settings = Settings::new(&state, row);
        let status = with_status(context, &settings, |status| status.clone()).unwrap_or_default();
        (settings.row, status)
    };
    state.rows::<Channel>().map(one).collect()
}

/// Does nothing if the channel has changed since `settings` were read.
fn with_status<T>(context: &JobsContext, settings: &Settings, change: impl FnOnce(&mut Status) -> T) -> Option<T> {
    let id = settings.row.id();
    let current = Settings::by_id(&context.cluster.state(), id).filter(|current| current == settings)?;
    let mut statuses = context.notifier.statuses.lock();
    let known = statuses.remove(&id).filter(|(known, _)| *known == current);
    let mut status = known.map(|(_, status)| status).unwrap_or_default();
    status.expire(context.cluster.now_ms());
    let result = change(&mut status);
    statuses.insert(id, (current, status));
    Some(result)
}

impl Status {
    fn accept(&mut self) {
        self.sent += 1;
        self.failing = None;
        self.refused_recipients.clear();
    }

    fn refuse(&mut self, error: &Error, now_ms: u64) {
        self.refused = Some(Streak::after(self.refused.take(), 1, error, now_ms));
        if let Error::Rejected { to, .. } | Error::Deferred { to, .. } = error
            && self.refused_recipients.len() < REFUSED_RECIPIENTS_MAX
        {
            self.refused_recipients.insert(to.clone());
        }
        if self.refused_recipients.len() == REFUSED_RECIPIENTS_MAX {
            self.is_unreachable = false;
            self.failing = Some(Streak::after(self.failing.take(), 1, error, now_ms));
        }
    }

    fn miss(&mut self, refusals: &[Error]) {
        let reasons: Vec<String> = refusals.iter().map(Error::to_string).collect();
        self.missed = (!reasons.is_empty()).then(|| format!("some recipients get no alerts: {}", reasons.join("; ")));
    }

    fn expire(&mut self, now_ms: u64) {
        self.failing.take_if(|failing| now_ms.abs_diff(failing.last_ms) > FAILURE_REPORTED_MS);
        self.dropped.take_if(|dropped| now_ms.abs_diff(dropped.last_ms) > FAILURE_REPORTED_MS);
        self.refused.take_if(|refused| now_ms.abs_diff(refused.last_ms) > REFUSAL_SHOWN_MS);
    }
}

impl Streak {
    fn after(earlier: Option<Self>, more: usize, error: &Error, now_ms: u64) -> Self {
        let (count, since_ms) = earlier.map_or((0, now_ms), |earlier| (earlier.count, earlier.since_ms));
        Self { count: count + more, since_ms, last_ms: now_ms, last_error: error.to_string() }
    }

    fn as_dropped_mail(&self) -> String {
        match self.count {
            1 => format!("dropped 1 mail: {}", self.last_error),
            count => format!("dropped {count} mails, most recently: {}", self.last_error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_alert_recipient_is_shown_until_an_alert_reaches_everybody() {
        let mut status = Status::default();
        status.miss(&[Error::Rejected { to: "ops".to_owned(), reply: "550".to_owned() }]);
        status.accept();
        status.expire(2 * REFUSAL_SHOWN_MS);
        assert!(status.failing.is_none() && status.missed.as_ref().is_some_and(|text| text.contains("ops")));
        status.miss(&[]);
        assert!(status.missed.is_none());
    }

    #[test]
    fn one_bad_recipient_is_no_finding_but_a_server_that_refuses_everybody_is() {
        let rejected = |to: &str| Error::Rejected { to: to.to_owned(), reply: "550".to_owned() };
        let mut status = Status::default();
        for to in ["a", "a", "a", "b"] {
            status.refuse(&rejected(to), 0);
        }
        assert!(status.refused.is_some() && status.failing.is_none() && status.dropped.is_none());
        status.refuse(&rejected("c"), 0);
        assert!(status.failing.is_some());
        status.accept();
        status.refuse(&rejected("d"), 0);
        assert!(status.failing.is_none());
    }
}
