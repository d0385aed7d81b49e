//! Records in the log what became of mailed invitations, without holding up the mail.
//!
//! **Invariant:** an invitation counts as sent only after the mail server has accepted it. If the broker stops in between,
//! it stays unsent.

use std::time::Duration;

use parking_lot::Mutex;
use selvedge_domain::command::RecordMail;
use selvedge_domain::{Asker, Body};
use tokio::sync::Notify;

use crate::JobsContext;

/// Invitations of each outcome in one log command.
const BATCH_MAX: usize = 1_000;
const BATCH_PAUSE: Duration = Duration::from_millis(500);

/// Outcomes that are not in the log yet. The mail queue bounds them: while the log accepts nothing, nobody is invited.
#[derive(Default)]
pub(super) struct Receipts {
    waiting: Mutex<RecordMail>,
    added: Notify,
}

impl Receipts {
    pub fn sent(&self, invitations: &[[u8; 32]]) {
        self.waiting.lock().sent.extend(invitations.iter().map(|hash| hash.to_vec()));
        self.added.notify_one();
    }

    pub fn undeliverable(&self, invitations: &[[u8; 32]]) {
        self.waiting.lock().undeliverable.extend(invitations.iter().map(|hash| hash.to_vec()));
        self.added.notify_one();
    }

    fn next_batch(&self) -> Option<RecordMail> {
        let take = |hashes: &mut Vec<Vec<u8>>| hashes.split_off(hashes.len().saturating_sub(BATCH_MAX));
        let mut waiting = self.waiting.lock();
        let batch = RecordMail { sent: take(&mut waiting.sent), undeliverable: take(&mut waiting.undeliverable) };
        (batch != RecordMail::default()).then_some(batch)
    }
}

pub(super) async fn run(context: &JobsContext) {
    let receipts = &context.notifier.receipts;
    loop {
        receipts.added.notified().await;
        while let Some(batch) = receipts.next_batch() {
            while let Err(error) = context.propose_checked(Asker::BROKER, Body::RecordMail(batch.clone()), None).await {
                tracing::debug!(%error, "cannot record which invitations were mailed; retrying");
                tokio::time::sleep(BATCH_PAUSE).await;
            }
            tokio::time::sleep(BATCH_PAUSE).await;
        }
    }
}
