//! Follows the contact to the brokers that carry this process's sessions, whichever process has the control streams.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::contact::Contact;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Client, Error, Source};

/// How long a broker is followed after its last session: programs often open the next one soon.
const LINGER: Duration = Duration::from_secs(2);
/// Pause after the process with the control streams has ended. A service that restarts gets its place back before this
/// process would take it.
const RETRY: Duration = Duration::from_secs(10);

/// The brokers that are being followed.
#[derive(Default)]
pub(super) struct Contacts(Mutex<BTreeMap<u64, watch::Sender<Contact>>>);

impl Client {
    /// Follows the contact to a broker for as long as the result is kept.
    pub(super) fn contact(&self, node: u64) -> watch::Receiver<Contact> {
        let start = || {
            let told = watch::Sender::default();
            selvedge_proto::spawn(follow(self.clone(), node, told.clone()));
            told
        };
        self.0.contacts.0.lock().entry(node).or_insert_with(start).subscribe()
    }
}

async fn follow(client: Client, node: u64, told: watch::Sender<Contact>) {
    let unused = async {
        loop {
            told.closed().await;
            sleep(LINGER).await;
            let mut contacts = client.0.contacts.0.lock();
            if told.is_closed() {
                contacts.remove(&node);
                return;
            }
        }
    };
    let passing_on = async {
        loop {
            if let Err(error) = pass_on(&client, node, &told).await {
                tracing::debug!(%error, node, "cannot follow the contact to a broker; retrying");
            }
            told.send_if_modified(|contact| std::mem::take(&mut contact.is_lost));
            sleep(RETRY).await;
        }
    };
    tokio::select! {
        () = unused => {}
        () = passing_on => {}
        () = client.0.shutdown.cancelled() => {}
    }
}

/// Passes on what one source of control streams knows, until that source ends.
async fn pass_on(client: &Client, node: u64, told: &watch::Sender<Contact>) -> Result<(), Error> {
    let tell = |new: Contact| {
        told.send_if_modified(|old| std::mem::replace(old, new) != new);
    };
    match client.source().await? {
        Source::Own(own) => own.follow_contact(node, tell).await,
        Source::Guest => client.guest().await?.follow_contact(node, tell).await?,
    }
    Ok(())
}
