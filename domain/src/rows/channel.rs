//! Notification channels.

use super::{Row, by_id};
use crate::id::Id;
use crate::spec;
use crate::state::{IndexKey, Table};

/// A notification channel.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Channel {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The object as written, without its secret, which has a row of its own.
    #[prost(message, required, tag = "2")]
    pub spec: spec::Channel,
}

by_id!(Channel, Table::Channel, |r| vec![IndexKey::name(&r.spec.name)]);
