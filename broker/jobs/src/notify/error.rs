//! Why a notification was not sent.

use reqwest::StatusCode;

use super::queue::{LIFE, MAILS_MAX};

/// Why a channel did not accept a message.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("`{0}` {1}")]
    Setting(&'static str, String),
    #[error(transparent)]
    Secret(#[from] selvedge_broker_core::secrets::Error),
    #[error("cannot connect to the mail server: {0}")]
    Connect(String),
    #[error("the mail server refused the user or password: {0}")]
    Authentication(String),
    #[error("sending failed: {0}")]
    Send(String),
    /// All mail has to wait.
    #[error("the account has reached its sending limit, so mail is paused: {0}")]
    Quota(String),
    #[error("timed out")]
    Timeout,
    #[error("the URL returned HTTP status {0}")]
    Status(StatusCode),
    /// Only this mail is affected, and it may be accepted later.
    #[error("mail to {to} was deferred: {reply}")]
    Deferred { to: String, reply: String },
    /// Only this mail is affected, and it will never be accepted.
    #[error("mail to {to} was rejected: {reply}")]
    Rejected { to: String, reply: String },
    #[error("not accepted within {hours} h", hours = LIFE.as_secs() / 3_600)]
    Expired,
    #[error(transparent)]
    Queue(#[from] QueueError),
}

impl Error {
    pub(super) fn setting(field: &'static str, why: impl Into<String>) -> Self {
        Self::Setting(field, why.into())
    }

    pub(super) fn is_about_one_mail(&self) -> bool {
        matches!(self, Self::Deferred { .. } | Self::Rejected { .. })
    }
}

/// Why mail was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    #[error("no mail server is configured")]
    NoMailServer,
    #[error("the mail queue is full: it holds at most {limit} mails", limit = MAILS_MAX)]
    Full,
}
