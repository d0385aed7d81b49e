//! Requests for access that somebody has to approve.

use super::{Row, by_id};
use crate::id::Id;
use crate::state::{IndexKey, Shared, Table};

/// The answer to a request for access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Answer {
    /// None yet.
    Open = 0,
    /// Access is approved until a certain time.
    Approved = 1,
    /// It is not.
    Refused = 2,
    /// It was, until somebody ended it early.
    Ended = 3,
}

impl Answer {
    /// `open`, `approved`, `refused`, `ended`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Approved => "approved",
            Self::Refused => "refused",
            Self::Ended => "ended",
        }
    }
}

/// A user's request for access to a segment, and the answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AccessRequest {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// User.
    #[prost(message, optional, tag = "2")]
    pub user: Option<Id>,
    /// Segment.
    #[prost(message, optional, tag = "3")]
    pub segment: Option<Id>,
    /// The requested application, as `host:port`.
    #[prost(string, tag = "4")]
    pub target: String,
    /// Why, in the user's words.
    #[prost(string, tag = "5")]
    pub reason: String,
    /// When it was requested.
    #[prost(uint64, tag = "6")]
    pub asked_ms: u64,
    /// For how long access is requested, in milliseconds.
    #[prost(uint64, tag = "7")]
    pub life_ms: u64,
    /// Answer.
    #[prost(enumeration = "Answer", tag = "8")]
    pub answer: i32,
    /// When it was answered.
    #[prost(uint64, tag = "9")]
    pub answered_ms: u64,
    /// When the approval ends.
    #[prost(uint64, tag = "10")]
    pub until_ms: u64,
    /// Name of whoever answered.
    #[prost(string, tag = "11")]
    pub answered_by: String,
    /// Why, in their words.
    #[prost(string, tag = "12")]
    pub comment: String,
    /// Answered by a team lead who could not answer otherwise.
    #[prost(bool, tag = "13")]
    pub by_lead: bool,
}

by_id!(AccessRequest, Table::AccessRequest, |r| {
    let owners = [r.user, r.segment].into_iter().flatten();
    let by_lead = (r.by_lead && r.answer() == Answer::Approved).then(AccessRequest::approved_by_leads);
    owners.map(Shared::Owner).chain(by_lead).map(|shared| IndexKey::Shared(shared, r.id())).collect()
});

impl AccessRequest {
    pub(crate) fn approved_by_leads() -> Shared {
        Shared::Awaited("lead".to_owned(), String::new())
    }

    /// Returns true while the request approves access.
    pub fn is_in_force(&self, now_ms: u64) -> bool {
        self.answer() == Answer::Approved && self.until_ms > now_ms
    }
}
