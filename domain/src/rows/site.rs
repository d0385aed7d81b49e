//! Sites, their gateways, and the workloads behind them.

use super::{Row, by_id};
use crate::id::Id;
use crate::spec;
use crate::state::{IndexKey, Shared, State, Table};

/// A VPC, data centre or office.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Site {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Networks of name servers that ask on behalf of its workloads, in CIDR form.
    #[prost(string, repeated, tag = "3")]
    pub resolvers: Vec<String>,
}
by_id!(Site, Table::Site, |r| vec![IndexKey::name(&r.name)]);

/// Where a workload is. Its identity is a row of its own that outlives this one, so that policies stay bound to it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Placement {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Name of the workload.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The workload.
    #[prost(message, required, tag = "3")]
    pub workload: Id,
    /// Its site.
    #[prost(message, required, tag = "4")]
    pub site: Id,
    /// Its networks in CIDR form.
    #[prost(string, repeated, tag = "5")]
    pub addresses: Vec<String>,
}
by_id!(Placement, Table::Placement, |r| vec![IndexKey::name(&r.name)]);

impl Placement {
    /// The workload as users write it.
    pub fn spec(&self, state: &State) -> spec::Workload {
        let site = state.by_id::<Site>(self.site).map(|site| site.name).unwrap_or_default();
        spec::Workload { name: self.name.clone(), site, addresses: self.addresses.clone() }
    }
}

/// A gateway.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Gateway {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Name given by its operator.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The site for whose workloads it speaks.
    #[prost(message, required, tag = "3")]
    pub site: Id,
    /// SHA-256 of its public key (SPKI).
    #[prost(bytes = "vec", tag = "4")]
    pub key_sha256: Vec<u8>,
    /// Raised on revocation.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Revoked.
    #[prost(bool, tag = "6")]
    pub revoked: bool,
    /// Time of enrolment.
    #[prost(uint64, tag = "7")]
    pub enrolled_ms: u64,
    /// Last epoch in which somebody vouched for it; 0 if nobody has had to since it was created.
    #[prost(uint32, tag = "8")]
    pub vouched_epoch: u32,
}
by_id!(Gateway, Table::Gateway, |r| vec![IndexKey::Shared(Shared::Owner(r.site), r.id())]);
