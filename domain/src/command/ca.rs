//! Changes to the certificate authority (CA).

use crate::rows::CaAuthority;

/// See [`super::Body::ChangeCa`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeCa {
    /// The revision of the CA that the proposer has read. [`CaStep::Share`] ignores it.
    #[prost(uint64, tag = "1")]
    pub expect_revision: u64,
    /// The signed history after the step. [`CaStep::Share`] ignores it.
    #[prost(bytes = "vec", tag = "2")]
    pub document: Vec<u8>,
    /// Requires only a majority of the voters and one issuer to be ready, instead of every broker.
    #[prost(bool, tag = "3")]
    pub force: bool,
    /// The change.
    #[prost(oneof = "CaStep", tags = "4, 5, 6, 7, 8, 9, 10, 11, 12")]
    pub step: Option<CaStep>,
}

/// A change to the CA.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum CaStep {
    /// Records the authority that the cluster was created with.
    #[prost(message, tag = "4")]
    Publish(CaAuthority),
    /// Starts a rotation to this successor.
    #[prost(message, tag = "5")]
    Start(CaAuthority),
    /// Lets the successor sign.
    #[prost(message, tag = "6")]
    SignNew(()),
    /// Drops the old authority.
    #[prost(message, tag = "7")]
    Finish(()),
    /// Lets the old authority sign again.
    #[prost(message, tag = "8")]
    RollBack(()),
    /// Drops the successor.
    #[prost(message, tag = "9")]
    Abandon(()),
    /// Sets `own_expires_ms` of the authority with this serial, and drops an expired import.
    #[prost(message, tag = "10")]
    Renew(CaAuthority),
    /// Sets or clears `imported` of the authority with this serial.
    #[prost(message, tag = "11")]
    Import(CaAuthority),
    /// Adds `shares` to the authority with this serial. Changes only the state: no journal row.
    #[prost(message, tag = "12")]
    Share(CaAuthority),
}
