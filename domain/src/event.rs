//! Events: what a command changed. Journal rows are encoded [`Envelope`]s.

use crate::id::Id;
use crate::state::{IndexKey, Table};
use crate::{State, rows, sha256};

/// An event with its position, time and actor.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Envelope {
    /// Log position; also the ID of the object that the event created.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Cluster time, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// Broker that proposed the command.
    #[prost(uint64, tag = "3")]
    pub proposer: u64,
    /// Kind of the requesting actor (`broker`, `token`, `user`, `directory`, `bootstrap`, `enrolment`).
    #[prost(string, tag = "4")]
    pub actor: String,
    /// The actor's token, directory or enrolment secret; for a user, the user's ID.
    #[prost(message, optional, tag = "5")]
    pub actor_id: Option<Id>,
    /// True for the last event of a command: consumers apply all events up to here at once.
    #[prost(bool, tag = "6")]
    pub last: bool,
    /// The stored row before the event, empty if there was none, so that any broker can record the old values. Set from
    /// rules version 4, for the objects that audit records list.
    #[prost(bytes = "vec", optional, tag = "7")]
    pub before: Option<Vec<u8>>,
    /// What happened.
    #[prost(
        oneof = "Event",
        tags = "80, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44, 45, 46, 47, 48, 49, 50, 51, 52, 53, 54, 55, 56, 57, 58, 59, 60, 61, 62, 63, 64, 70, 81, 82, 83, 84, 85, 86"
    )]
    pub event: Option<Event>,
}

impl Envelope {
    /// The journal's hash after a row, from the hash before it (empty before the first row) and the row's bytes.
    pub fn chain(before: &[u8], bytes: &[u8]) -> [u8; 32] {
        sha256(&[before, bytes])
    }
}

/// What happened: the new row, or the key of the deleted row.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Event {
    /// The cluster's own row.
    #[prost(message, tag = "16")]
    ClusterPut(rows::Cluster),
    /// A broker.
    #[prost(message, tag = "17")]
    BrokerPut(rows::Broker),
    /// A region.
    #[prost(message, tag = "18")]
    RegionPut(rows::Region),
    /// A zone.
    #[prost(message, tag = "19")]
    ZonePut(rows::Zone),
    /// A connector group.
    #[prost(message, tag = "20")]
    ConnectorGroupPut(rows::ConnectorGroup),
    /// A segment group.
    #[prost(message, tag = "21")]
    SegmentGroupPut(rows::SegmentGroup),
    /// A segment.
    #[prost(message, tag = "22")]
    SegmentPut(rows::Segment),
    /// A policy.
    #[prost(message, tag = "23")]
    PolicyPut(rows::Policy),
    /// A log receiver.
    #[prost(message, tag = "24")]
    ReceiverPut(rows::Receiver),
    /// An object was deleted.
    #[prost(message, tag = "25")]
    Deleted(Deleted),
    /// A token.
    #[prost(message, tag = "26")]
    TokenPut(rows::Token),
    /// A directory.
    #[prost(message, tag = "27")]
    DirectoryPut(rows::Directory),
    /// A user, including its groups.
    #[prost(message, tag = "28")]
    UserPut(rows::User),
    /// A group, without its members.
    #[prost(message, tag = "29")]
    GroupPut(rows::Group),
    /// Users joined or left a group.
    #[prost(message, tag = "30")]
    MembersChanged(MembersChanged),
    /// An enrolment secret.
    #[prost(message, tag = "31")]
    EnrolKeyPut(rows::EnrolKey),
    /// An enrolment.
    #[prost(message, tag = "32")]
    Enrolled(rows::Enrolment),
    /// A device.
    #[prost(message, tag = "33")]
    DevicePut(rows::Device),
    /// A workload.
    #[prost(message, tag = "34")]
    WorkloadPut(rows::Workload),
    /// A connector.
    #[prost(message, tag = "35")]
    ConnectorPut(rows::Connector),
    /// A certificate.
    #[prost(message, tag = "36")]
    CertificatePut(rows::Certificate),
    /// Availability of a connector, as seen by one broker.
    #[prost(message, tag = "37")]
    AvailabilityPut(rows::Availability),
    /// A proposing client.
    #[prost(message, tag = "38")]
    ClientPut(rows::Client),
    /// The journal was compacted.
    #[prost(message, tag = "39")]
    JournalCompacted(JournalCompacted),
    /// This epoch began from an earlier state.
    #[prost(message, tag = "40")]
    EpochBegan(EpochBegan),
    /// An administrator set cluster time forward.
    #[prost(message, tag = "41")]
    TimeSet(TimeSet),
    /// A cluster key.
    #[prost(message, tag = "42")]
    SecretKeyPut(rows::SecretKey),
    /// A cluster key was deleted, because it no longer seals anything.
    #[prost(message, tag = "43")]
    SecretKeyGone(SecretKeyGone),
    /// The secret value of an object's field.
    #[prost(message, tag = "44")]
    SecretPut(rows::Secret),
    /// A login.
    #[prost(message, tag = "45")]
    LoginPut(rows::Login),
    /// A posture profile.
    #[prost(message, tag = "46")]
    PosturePut(rows::Posture),
    /// What a source reported about a device.
    #[prost(message, tag = "47")]
    DeviceFactsPut(rows::DeviceFacts),
    /// A request for access, or the answer.
    #[prost(message, tag = "48")]
    AccessRequestPut(rows::AccessRequest),
    /// The IPv4 address of a private name.
    #[prost(message, tag = "49")]
    AddressPut(rows::Address),
    /// A site.
    #[prost(message, tag = "50")]
    SitePut(rows::Site),
    /// The site and addresses of a workload.
    #[prost(message, tag = "51")]
    PlacementPut(rows::Placement),
    /// A gateway.
    #[prost(message, tag = "52")]
    GatewayPut(rows::Gateway),
    /// A software identity.
    #[prost(message, tag = "53")]
    SoftwarePut(rows::Software),
    /// An agent.
    #[prost(message, tag = "54")]
    AgentPut(rows::Agent),
    /// The mode of a host, a site or a policy.
    #[prost(message, tag = "55")]
    EnforcementPut(rows::Enforcement),
    /// A portal group.
    #[prost(message, tag = "56")]
    PortalGroupPut(rows::PortalGroup),
    /// The organisation was set or changed.
    #[prost(message, tag = "70")]
    OrganisationPut(rows::Organisation),
    /// A web application.
    #[prost(message, tag = "57")]
    WebApplicationPut(rows::WebApplication),
    /// A portal.
    #[prost(message, tag = "58")]
    PortalPut(rows::Portal),
    /// The credentials of a local user.
    #[prost(message, tag = "59")]
    AccountPut(rows::Account),
    /// A certificate from ACME, or an order for one.
    #[prost(message, tag = "60")]
    WebCertificatePut(rows::WebCertificate),
    /// A token for a web application.
    #[prost(message, tag = "61")]
    PortalTokenPut(rows::PortalToken),
    /// A join rule.
    #[prost(message, tag = "62")]
    JoinRulePut(rows::JoinRule),
    /// An identity that has joined by a rule.
    #[prost(message, tag = "63")]
    EphemeralPut(rows::Ephemeral),
    /// A notification channel.
    #[prost(message, tag = "64")]
    ChannelPut(rows::Channel),
    /// A delegation was created or changed.
    #[prost(message, tag = "80")]
    DelegationPut(rows::Delegation),
    /// The certificate authority (CA).
    #[prost(message, tag = "81")]
    CaPut(rows::Ca),
    /// An update plan.
    #[prost(message, tag = "82")]
    UpdatePlanPut(rows::UpdatePlan),
    /// The phone settings of a portal group.
    #[prost(message, tag = "83")]
    PhoneAccessPut(rows::PhoneAccess),
    /// A key that signs users in to servers.
    #[prost(message, tag = "84")]
    ServerKeyPut(rows::ServerKey),
    /// An administrator settled a name. Renames and deletions change the register without this event.
    #[prost(message, tag = "85")]
    HolderPut(rows::Holder),
    /// The addresses of a host name.
    #[prost(message, tag = "86")]
    LocationPut(rows::Location),
}

/// An object was deleted.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Deleted {
    /// Table number (`state::Table`).
    #[prost(uint32, tag = "1")]
    pub table: u32,
    /// ID of the object.
    #[prost(message, optional, tag = "2")]
    pub id: Option<Id>,
    /// Name of the object.
    #[prost(string, tag = "3")]
    pub name: String,
}

/// Users joined or left a group.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MembersChanged {
    /// Group.
    #[prost(message, optional, tag = "1")]
    pub group: Option<Id>,
    /// Numbers of users who joined, sorted.
    #[prost(uint32, repeated, tag = "2")]
    pub added: Vec<u32>,
    /// Numbers of users who left, sorted.
    #[prost(uint32, repeated, tag = "3")]
    pub removed: Vec<u32>,
    /// IDs of the users in `added`, in the same order. Stored since version 5.
    #[prost(message, repeated, tag = "4")]
    pub added_ids: Vec<Id>,
    /// The same for `removed`.
    #[prost(message, repeated, tag = "5")]
    pub removed_ids: Vec<Id>,
}

impl MembersChanged {
    /// The event, with the users' IDs.
    pub(crate) fn event(state: &State, group: Id, added: Vec<u32>, removed: Vec<u32>) -> Event {
        let mut change = Self { group: Some(group), added, removed, ..Self::default() };
        change.resolve_ids(state);
        Event::MembersChanged(change)
    }

    /// Looks up the users' IDs, unless the event has them. A user who was deleted since gets the default ID.
    pub fn resolve_ids(&mut self, state: &State) {
        let id = |number: &u32| state.find_id(Table::User, &IndexKey::Number(*number)).unwrap_or_default();
        if self.added_ids.is_empty() && self.removed_ids.is_empty() {
            self.added_ids = self.added.iter().map(id).collect();
            self.removed_ids = self.removed.iter().map(id).collect();
        }
    }
}

/// Journal rows were deleted.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct JournalCompacted {
    /// Sequence number of the last deleted row.
    #[prost(uint64, tag = "1")]
    pub upto_seq: u64,
}

/// An epoch began from an earlier state.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EpochBegan {
    /// Log position of that state, in its own epoch.
    #[prost(message, optional, tag = "1")]
    pub after: Option<Id>,
    /// True if users, devices, workloads and connectors of earlier epochs are held.
    #[prost(bool, tag = "2")]
    pub holds: bool,
}

/// Cluster time was set forward.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TimeSet {
    /// Old time, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    /// New time, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub to_ms: u64,
}

/// A cluster key was deleted.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SecretKeyGone {
    /// `SecretScope`.
    #[prost(enumeration = "rows::SecretScope", tag = "1")]
    pub scope: i32,
    /// Key number.
    #[prost(uint32, tag = "2")]
    pub number: u32,
}
