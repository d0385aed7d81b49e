//! Delivers queued mail, and watches the mail server while there is none.

use std::time::Duration;

use selvedge_domain::State;
use selvedge_domain::rows::{Channel, User};
use selvedge_domain::spec::ChannelType;
use selvedge_proto::jobs;
use selvedge_types::Backoff;
use tokio::time::{Instant, sleep, sleep_until};

use super::queue::Queue;
use super::smtp::MailServer;
use super::{Address, Destination, Error, Message, QueueError, Settings, in_time, is_leader, status};
use crate::JobsContext;

/// Pauses while the server accepts no mail.
const RECONNECT: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Servers limit this too. Changed settings take effect with the next connection.
const MAILS_PER_CONNECTION_MAX: usize = 50;
/// Shorter than the time for which a failure stays a finding.
const QUOTA_PAUSE: Duration = Duration::from_secs(10 * 60);
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// Returns true if a mail server is configured.
pub fn has_mail(state: &State) -> bool {
    state.rows::<Channel>().any(|row| row.spec.is_mail())
}

/// A user's primary or first SCIM address, or else their user name if that is an address. Not for secrets: their
/// directory can change it.
pub fn address_of(user: &User) -> Option<Address> {
    user.email().and_then(|email| email.parse().ok()).or_else(|| user.user_name.parse().ok())
}

/// Queues all of these mails, or none. **Durability:** none; they are lost if this broker stops first.
pub fn mail(context: &JobsContext, mails: Vec<(Address, Message)>) -> Result<(), QueueError> {
    let settings = mail_settings(context).ok_or(QueueError::NoMailServer)?;
    let count = mails.len();
    let invitations: Vec<_> = mails.iter().filter_map(|(_, message)| message.invitation).collect();
    with_queue(context, |queue| queue.push(mails, Instant::now())).inspect_err(|error| {
        status::note_dropped(context, &settings, count, &Error::Queue(*error));
        context.notifier.receipts.undeliverable(&invitations);
    })?;
    context.notifier.mail_queued.notify_one();
    Ok(())
}

pub(super) async fn run(context: &JobsContext) {
    let mut backoff = RECONNECT;
    loop {
        wait_for_mail(context).await;
        let Some(settings) = mail_settings(context) else {
            let unsent = with_queue(context, std::mem::take).waiting();
            tracing::warn!(unsent, "the mail server was deleted; dropping unsent mail");
            continue;
        };
        let expired = with_queue(context, |queue| queue.expire(Instant::now()));
        if expired > 0 {
            status::note_dropped(context, &settings, expired, &Error::Expired);
        } else if let Err(error) = deliver(context, &settings, &mut backoff).await {
            status::note_failure(context, &settings, &error);
            match error {
                Error::Quota(_) => wait_for_quota(context, &settings).await,
                _ => sleep(backoff.fail()).await,
            }
        }
    }
}

/// Connects regularly from the leader, and from a broker that could not connect. It does not authenticate, because
/// providers limit sign-ins.
pub(super) async fn probe(context: &JobsContext) {
    loop {
        jobs::pause(PROBE_INTERVAL).await;
        let Some(settings) = mail_settings(context) else { continue };
        if !is_leader(context) && !status::is_unreachable(context, &settings) {
            continue;
        }
        let attempt = async { open(context, &settings)?.connect(&context.public_url).await };
        match attempt.await {
            Ok(connection) => {
                status::note_reachable(context, &settings);
                connection.close().await;
            }
            Err(error) => status::note_failure(context, &settings, &error),
        }
    }
}

async fn wait_for_mail(context: &JobsContext) {
    loop {
        let queued = context.notifier.mail_queued.notified();
        match with_queue(context, |queue| queue.next_due()) {
            None => queued.await,
            Some(due) => tokio::select! {
                () = sleep_until(due) => return,
                () = queued => {}
            },
        }
    }
}

/// Ends early if an administrator changes the mail server.
async fn wait_for_quota(context: &JobsContext, settings: &Settings) {
    let until = Instant::now() + QUOTA_PAUSE;
    while Instant::now() < until && mail_settings(context).as_ref() == Some(settings) {
        sleep(Duration::from_secs(1)).await;
    }
}

/// Sends mail that is due over one connection.
async fn deliver(context: &JobsContext, settings: &Settings, backoff: &mut Backoff) -> Result<(), Error> {
    let server = open(context, settings)?;
    let mut connection = in_time(server.sign_in(&context.public_url)).await?;
    let mut attempts = 0;
    while attempts < MAILS_PER_CONNECTION_MAX {
        let Some(mail) = with_queue(context, |queue| queue.pop(Instant::now())) else { break };
        let invitation = mail.message.invitation;
        // It may have been replaced, or its user given a role, while it waited.
        if invitation.is_some_and(|hash| context.cluster.state().invited(&hash, context.cluster.now_ms()).is_err()) {
            continue;
        }
        attempts += 1;
        let outcome = in_time(connection.send(std::slice::from_ref(&mail.to), &mail.message)).await;
        match outcome {
            Ok(_) => {
                backoff.reset();
                context.notifier.receipts.sent(invitation.as_slice());
                status::note_sent(context, settings);
            }
            Err(error @ Error::Rejected { .. }) => {
                context.notifier.receipts.undeliverable(invitation.as_slice());
                status::note_refused(context, settings, &error);
            }
            Err(error) => {
                with_queue(context, |queue| queue.defer(mail, Instant::now()));
                if !error.is_about_one_mail() {
                    return Err(error);
                }
                status::note_refused(context, settings, &error);
            }
        }
    }
    connection.close().await;
    Ok(())
}

fn mail_settings(context: &JobsContext) -> Option<Settings> {
    Settings::of_type(&context.cluster.state(), ChannelType::Mail).pop()
}

fn open(context: &JobsContext, settings: &Settings) -> Result<Box<MailServer>, Error> {
    match settings.open(context)? {
        Destination::Mail(server) => Ok(server),
        Destination::Webhook(_) => Err(QueueError::NoMailServer.into()),
    }
}

fn with_queue<T>(context: &JobsContext, change: impl FnOnce(&mut Queue) -> T) -> T {
    let mut queue = context.notifier.queue.lock();
    let result = change(&mut queue);
    metrics::gauge!(status::MAIL_PENDING).set(queue.waiting() as f64);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_address_is_their_primary_one_or_their_name_but_never_a_list() {
        for (name, attributes, expected) in [
            ("a@a.test", r#"{"emails":[{"value":"b@a.test"},{"value":"c@a.test","primary":true}]}"#, Some("c@a.test")),
            ("a@a.test", "", Some("a@a.test")),
            ("ann", "{}", None),
            ("a@a.test, b@a.test", "", None),
        ] {
            let user = User { user_name: name.to_owned(), attributes: attributes.to_owned(), ..User::default() };
            assert_eq!(address_of(&user).map(|address| address.to_string()).as_deref(), expected);
        }
    }
}
