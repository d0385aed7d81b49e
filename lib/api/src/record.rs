//! Audit records, as stored (JSON) and sent.

pub use selvedge_domain::audit::Change;
use serde::{Deserialize, Serialize};

use selvedge_domain::agent::{Alert, Flow};
use selvedge_domain::policy::effects::{Certainty, Direction};
use selvedge_domain::rows::{AccessRequest, Segment, User};
use selvedge_domain::state::Shared;
use selvedge_domain::{Id, State};

/// Maximum characters of a field with external input; longer values are cut and marked.
const FIELD_CHARS_MAX: usize = 512;

/// Version of the records' shape, in the field `schema_version` of each. Records without it have version 1.
pub const SCHEMA_VERSION: u32 = 2;

/// One audit record.
///
/// **Shape** a JSON object with `kind`; stored inside the journal's envelope, which adds stream, sequence number, time
/// and the previous record's hash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub enum Record {
    /// A session was admitted.
    #[serde(rename = "session.open")]
    SessionOpen(Box<SessionOpen>),
    /// A session continues on another path.
    #[serde(rename = "session.move")]
    SessionMove(Box<SessionMove>),
    /// What a session has transferred so far.
    #[serde(rename = "session.traffic")]
    SessionTraffic(Box<SessionTraffic>),
    /// A session ended.
    #[serde(rename = "session.close")]
    SessionClose(Box<SessionClose>),
    /// An attempt was refused.
    #[serde(rename = "session.denied")]
    SessionDenied(Box<Denied>),
    /// Further attempts of a caller who was refused too often within a minute.
    #[serde(rename = "session.denials")]
    SessionDenials(Box<Denials>),
    /// A session of an earlier boot whose end was not recorded.
    #[serde(rename = "session.lost")]
    SessionLost(Box<SessionLost>),
    /// A name in a configured zone that matches no segment.
    #[serde(rename = "name.unknown")]
    NameUnknown(NameUnknown),
    /// A gateway forwarded a workload's DNS query to other DNS servers.
    #[serde(rename = "name.forwarded")]
    NameForwarded(NameUnknown),
    /// A caller was allowed to ping a host.
    #[serde(rename = "host.pinged")]
    HostPinged(NameUnknown),
    /// Connections that an agent let pass.
    #[serde(rename = "flow.passed")]
    FlowPassed(Box<AgentFlow>),
    /// Connections that an agent refused or closed.
    #[serde(rename = "flow.denied")]
    FlowDenied(Box<AgentFlow>),
    /// Something on an agent's host needs attention.
    #[serde(rename = "agent.alert")]
    AgentAlert(Box<AgentAlert>),
    /// What decisions were based on.
    #[serde(rename = "decision.inputs")]
    DecisionInputs(Box<DecisionInputs>),
    /// An administrator or a directory changed something.
    #[serde(rename = "admin.change")]
    AdminChange(AdminChange),
    /// A broker enforced a change, and how that is known.
    #[serde(rename = "enforce.receipt")]
    EnforceReceipt(EnforceReceipt),
    /// A user requested access that somebody has to approve.
    #[serde(rename = "access.requested")]
    AccessRequested(Box<AccessRequested>),
    /// A broker signed a credential for a server.
    #[serde(rename = "credential.issued")]
    CredentialIssued(Box<CredentialIssued>),
    /// Principals gained or lost access.
    #[serde(rename = "access.change")]
    AccessChange(AccessChangeRecord),
    /// A count of attempts without a proven identity.
    #[serde(rename = "edge.strangers")]
    Strangers(Strangers),
    /// A count of the requests that an overloaded broker has shed.
    #[serde(rename = "broker.overload")]
    BrokerOverload(BrokerOverload),
    /// Something went down, or its outage ended.
    #[serde(rename = "availability.change")]
    AvailabilityChange(AvailabilityChange),
    /// Records that a log receiver will never get.
    #[serde(rename = "export.gap")]
    ExportGap(ExportGap),
    /// A time in which the journal could not be written.
    #[serde(rename = "journal.gap")]
    JournalGap(JournalGap),
}

/// All kinds of records, and `seal`, which only receivers get.
pub const KINDS: [&str; 25] = [
    "session.open",
    "session.move",
    "session.traffic",
    "session.close",
    "session.denied",
    "session.denials",
    "session.lost",
    "name.unknown",
    "name.forwarded",
    "host.pinged",
    "flow.passed",
    "flow.denied",
    "agent.alert",
    "decision.inputs",
    "admin.change",
    "enforce.receipt",
    "access.requested",
    "credential.issued",
    "access.change",
    "edge.strangers",
    "broker.overload",
    "availability.change",
    "export.gap",
    "journal.gap",
    "seal",
];

impl Record {
    /// The record's kind.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::SessionOpen(_) => "session.open",
            Self::SessionMove(_) => "session.move",
            Self::SessionTraffic(_) => "session.traffic",
            Self::SessionClose(_) => "session.close",
            Self::SessionDenied(_) => "session.denied",
            Self::SessionDenials(_) => "session.denials",
            Self::SessionLost(_) => "session.lost",
            Self::NameUnknown(_) => "name.unknown",
            Self::NameForwarded(_) => "name.forwarded",
            Self::HostPinged(_) => "host.pinged",
            Self::FlowPassed(_) => "flow.passed",
            Self::FlowDenied(_) => "flow.denied",
            Self::AgentAlert(_) => "agent.alert",
            Self::DecisionInputs(_) => "decision.inputs",
            Self::AdminChange(_) => "admin.change",
            Self::EnforceReceipt(_) => "enforce.receipt",
            Self::AccessRequested(_) => "access.requested",
            Self::CredentialIssued(_) => "credential.issued",
            Self::AccessChange(_) => "access.change",
            Self::Strangers(_) => "edge.strangers",
            Self::BrokerOverload(_) => "broker.overload",
            Self::AvailabilityChange(_) => "availability.change",
            Self::ExportGap(_) => "export.gap",
            Self::JournalGap(_) => "journal.gap",
        }
    }

    /// The ID of the session or denial that the record is about.
    pub fn decision_id(&self) -> Option<&str> {
        Some(match self {
            Self::SessionOpen(open) => &open.session,
            Self::SessionMove(moved) => &moved.decision.session,
            Self::SessionTraffic(traffic) => &traffic.session,
            Self::SessionClose(close) => &close.session,
            Self::SessionLost(lost) => &lost.session,
            Self::SessionDenied(denied) => &denied.denial,
            Self::SessionDenials(denials) => &denials.denial,
            _ => return None,
        })
    }

    /// Encodes the record for the journal.
    pub fn to_json(&self) -> Result<Vec<u8>, serde_json::Error> {
        let text = serde_json::to_string(self)?;
        // Every record is an object that starts with its kind.
        Ok(format!("{{\"schema_version\":{SCHEMA_VERSION},{}", &text[1..]).into_bytes())
    }
}

/// The kind of end that started a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Initiator {
    /// A person's client.
    Person,
    /// A workload.
    Workload,
    /// A gateway that presents a workload.
    Gateway,
    /// Browser access.
    Web,
    /// An agent that presents a process.
    Agent,
    /// A device before anyone has signed in.
    Device,
}

/// The principal whose permissions apply, and the certificate that was presented.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Party {
    /// Kind of initiator.
    pub initiator: Initiator,
    /// `user/1-42`, `workload/1-43`, `device/1-44`.
    pub principal: String,
    /// The principal's name at the time.
    pub name: String,
    /// SPIFFE ID of the presented certificate. A phone has none, and is named like a client.
    pub presenter: String,
    /// Name of the device or workload with that certificate at the time.
    #[serde(default)]
    pub presenter_name: String,
    /// Source address of the control stream.
    pub source: String,
    /// For workloads behind a gateway, the name of their site.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub site: String,
    /// For workloads behind a gateway, their address at the site.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Operating system that the client reports.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub platform: String,
    /// Country of the source address: two letters.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub country: String,
    /// Name of the user's directory.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub directory: String,
    /// For a program at a portal, the ID of its token.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
    /// For an anonymous caller at a portal, the open path as the application lists it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub open_path: String,
    /// For a phone, the name of the portal at which its tunnel ends.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub portal: String,
    /// For a workload that has joined by a rule, the name of that rule.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub join_rule: String,
    /// The claims of its token that say who it is, and those that the rule names.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub claims: std::collections::BTreeMap<String, String>,
    /// If `client up` has forwarded the connection for a container or another machine: the interface that it came from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forwarded: Option<String>,
}

/// A candidate path.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Candidate {
    /// Broker's node ID.
    pub broker: u64,
    /// Connector.
    pub connector: String,
    /// Cost in milliseconds.
    pub cost_ms: f64,
    /// Why it was not chosen; empty for the chosen path.
    pub lost: String,
}

/// Who uses what, and how it gets there. Repeated in every record of a session, so that each can be read alone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct About {
    /// Who opened the session.
    pub party: Party,
    /// Requested host, canonical.
    pub host: String,
    /// Port.
    pub port: u16,
    /// `tcp` or `udp`.
    pub transport: String,
    /// Segment's ID.
    pub segment: String,
    /// Segment's name at the time.
    pub segment_name: String,
    /// Name of the segment's first group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub segment_group: String,
    /// Names of the policies that decided.
    pub policies: Vec<String>,
    /// The chosen connector.
    pub connector: String,
    /// The connector's name at the time.
    #[serde(default)]
    pub connector_name: String,
    /// The IP address that the connector connects to brokers from.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub connector_address: String,
    /// When the session was requested: cluster time in milliseconds.
    #[serde(default)]
    pub started_ms: u64,
    /// OpenTelemetry trace ID of the attempt.
    pub trace: String,
    /// The address that was connected to, if the connection left from a gateway.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub destination: String,
    /// The broker had no lease, and admitted it by the application's `offline_for`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offline: bool,
}

/// A session was admitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionOpen {
    /// 32 hexadecimal digits.
    pub session: String,
    /// Who uses what.
    #[serde(flatten)]
    pub about: About,
    /// Position of the state that the decision used.
    pub position: Id,
    /// Policy revision that the decision used.
    pub revision: u64,
    /// The verdict including simulated policies, if it differs.
    pub simulated: Option<bool>,
    /// All candidate paths.
    pub candidates: Vec<Candidate>,
    /// When it was decided: cluster time in milliseconds; 0 if unknown.
    #[serde(default)]
    pub decided_ms: u64,
    /// Hash of the decision's inputs, which are in a record of their own.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub inputs: String,
}

/// A session was admitted again, and continues through this broker to the same connector. Or, before its
/// first byte, it went to its second choice of connector.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionMove {
    /// The new decision. Its `started_ms` is the session's.
    #[serde(flatten)]
    pub decision: SessionOpen,
    /// Why, according to the client: `broken_hop`, `address_changed`, ...
    pub reason: String,
    /// Node ID of the broker that has carried it so far.
    pub from_broker: u64,
    /// Its name.
    pub from_broker_name: String,
    /// Node ID of this broker.
    pub to_broker: u64,
    /// Its name.
    pub to_broker_name: String,
    /// Bytes from the client since the session was opened.
    pub up_bytes: u64,
    /// Bytes from the application.
    pub down_bytes: u64,
}

impl SessionMove {
    /// The `reason` if the connector has changed.
    pub const CONNECTOR_FAILED: &str = "connector_failed";
}

/// What a session has transferred since it was opened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionTraffic {
    /// 32 hexadecimal digits.
    pub session: String,
    /// Who uses what.
    #[serde(flatten)]
    pub about: About,
    /// Bytes from the client.
    pub up_bytes: u64,
    /// Bytes from the application.
    pub down_bytes: u64,
    /// Since it was opened, milliseconds.
    pub duration_ms: u64,
    /// The session goes on, but no longer at this broker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
}

/// A session ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionClose {
    /// 32 hexadecimal digits.
    pub session: String,
    /// Who uses what; none in records of schema version 1.
    #[serde(flatten)]
    pub about: Option<About>,
    /// Why: `ended`, `revoked`, `lease_over`, ...
    pub why: String,
    /// Position of the change that ended it, if one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Id>,
    /// The missing facts about the device, if it was cut for that.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Bytes from the client.
    pub up_bytes: u64,
    /// Bytes from the application.
    pub down_bytes: u64,
    /// From open to close, milliseconds.
    pub duration_ms: u64,
    /// How long each phase took until data could flow.
    #[serde(default)]
    pub setup: Setup,
}

/// How long each phase of opening a session took, in microseconds; none for phases that were not reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Setup {
    /// Until policy and path were decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decide_us: Option<u64>,
    /// Until the connector had reached the application and the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connector_us: Option<u64>,
    /// Until the client's connection had arrived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_us: Option<u64>,
    /// Until the connector had answered the client's handshake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer_us: Option<u64>,
}

/// An attempt was refused.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Denied {
    /// Random ID, also sent to the caller.
    pub denial: String,
    /// Who made the attempt.
    pub party: Party,
    /// Requested host.
    pub host: String,
    /// Port.
    pub port: u16,
    /// `tcp` or `udp`.
    pub transport: String,
    /// Closed set: `no_segment`, `no_permit`, `forbidden`, ...
    pub reason: String,
    /// The missing facts about the device, if it was refused for that.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Segment's ID, if one matched. Earlier releases record only its name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub segment: String,
    /// Segment's name, if one matched.
    pub segment_name: String,
    /// Name of the segment's first group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub segment_group: String,
    /// Names of the policies that decided or failed.
    pub policies: Vec<String>,
    /// Position of the state that the decision used.
    pub position: Id,
    /// Policy revision that the decision used.
    pub revision: u64,
    /// The verdict including simulated policies, if it differs.
    pub simulated: Option<bool>,
    /// OpenTelemetry trace ID of the attempt.
    pub trace: String,
    /// When it was decided: cluster time in milliseconds; 0 if unknown.
    #[serde(default)]
    pub decided_ms: u64,
    /// Hash of the decision's inputs, which are in a record of their own.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub inputs: String,
}

/// Further attempts of a caller who was refused too often within a minute. Written when they begin, with a count of 1,
/// and again after the minute, with all of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Denials {
    /// Random ID, sent to the caller with each of these refusals.
    pub denial: String,
    /// Who made the attempts.
    pub party: Party,
    /// Number of attempts.
    pub count: u64,
    /// Time of the first: cluster time in milliseconds.
    pub since_ms: u64,
    /// Some of the requested targets, as `host:port`.
    pub targets: Vec<String>,
}

/// What decisions were based on. Written once for each boot and hash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DecisionInputs {
    /// SHA-256 of `inputs`, in hexadecimal digits.
    pub hash: String,
    /// The attributes and groups that policies could refer to.
    pub inputs: serde_json::Value,
}

/// A session of an earlier boot whose end was not recorded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionLost {
    /// 32 hexadecimal digits.
    pub session: String,
    /// Who used what; none in records of schema version 1.
    #[serde(flatten)]
    pub about: Option<About>,
    /// The stream that holds its open record.
    pub stream: String,
}

/// A question about a name that no private segment has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NameUnknown {
    /// Who asked.
    pub party: Party,
    /// The name, canonical if it is valid.
    pub host: String,
}

/// Connections that an agent has reported.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AgentFlow {
    /// ID of the agent.
    pub agent: String,
    /// Its name.
    pub agent_name: String,
    /// The connections.
    #[serde(flatten)]
    pub flow: Flow,
}

/// Something on an agent's host needs attention.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AgentAlert {
    /// ID of the agent.
    pub agent: String,
    /// Its name.
    pub agent_name: String,
    /// Name of its site.
    pub site: String,
    /// What happened.
    #[serde(flatten)]
    pub alert: Alert,
}

/// An administrator or a directory changed something, or tried to.
///
/// If the broker that made a change did not record it, a later record is made from the log, without a source.
/// Unless something was revoked, it has the names of the change's events as its action and no target.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AdminChange {
    /// `token/1-2`, `directory/1-7`, `enrolment`, `bootstrap`, `broker/123`.
    pub actor: String,
    /// The actor's name at the time.
    pub actor_name: String,
    /// Requested action: `apply`, `user.create`, ...
    pub action: String,
    /// What it was applied to.
    pub target: String,
    /// `done`, or the code of the refusal.
    pub outcome: String,
    /// Why a SCIM request or the token of a join was refused, or where a shut-out came from.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Position after the change, if it is in the log.
    pub position: Option<Id>,
    /// Address of the caller.
    pub source: String,
    /// The objects that changed, with their old and new values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
    /// It changed nothing, so `position` is that of an earlier change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// Set if the record was written late, perhaps by another broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered: Option<Recovered>,
    /// A large change has several records with the same position. This is the number of this one, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<usize>,
    /// How many there are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<usize>,
}

impl AdminChange {
    /// The record of what became of a shut-out. Its action is that of the order, which is what a restore looks for.
    pub fn of_shut_out(
        shut_out: &selvedge_domain::shut_out::ShutOut,
        state: &selvedge_domain::State,
        outcome: &str,
    ) -> Self {
        let kind = shut_out.order().kind();
        let broker = state.broker(shut_out.broker).map_or_else(|| shut_out.broker.to_string(), |row| row.name);
        Self {
            actor: shut_out.by.label.clone(),
            actor_name: shut_out.by.name.clone(),
            action: format!("{kind}.disable"),
            target: format!("{kind}/{}", shut_out.subject),
            outcome: outcome.to_owned(),
            reason: format!("a shut-out that broker `{broker}` accepted without a quorum"),
            ..Self::default()
        }
    }

    /// Divides the record into as many as its changes need.
    pub fn into_parts(mut self) -> Vec<Self> {
        let parts = selvedge_domain::audit::in_parts(std::mem::take(&mut self.changes));
        let count = Some(parts.len()).filter(|count| *count > 1);
        let record = |(changes, number)| Self { changes, part: count.and(Some(number)), parts: count, ..self.clone() };
        parts.into_iter().zip(1..).map(record).collect()
    }

    /// The position of the change whose records are complete with this one.
    pub fn completes(&self) -> Option<Id> {
        self.position.filter(|_| !self.unchanged && self.part == self.parts)
    }
}

/// Where and when a change was made whose record was written late.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recovered {
    /// Name of the broker that it was made through.
    pub broker_name: String,
    /// When it was committed: cluster time in milliseconds.
    pub made_ms: u64,
}

/// A broker enforced a change, and how that is known.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EnforceReceipt {
    /// Position of the change.
    pub position: Id,
    /// Broker's node ID.
    pub broker: u64,
    /// `reported` or `lease_over`.
    pub how: String,
    /// Cluster time.
    pub at_ms: u64,
    /// The connectors that had not confirmed it, through which this broker may still serve offline by an older state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open_connectors: Vec<crate::change::OpenConnector>,
}

/// A broker signed a credential with which a user or workload signs in to a server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CredentialIssued {
    /// Who got it.
    pub party: Party,
    /// `ssh`, `kubernetes` or `postgres`.
    pub credential: String,
    /// The server.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// ID of the application.
    pub segment: String,
    /// Its name.
    pub segment_name: String,
    /// The accounts in it.
    pub accounts: Vec<String>,
    /// Its serial number, or a token's `jti`.
    pub serial: u64,
    /// Name of the key that signed it.
    pub key: String,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// The policies that allow the party's accounts there.
    pub policies: Vec<String>,
    /// The log position of the decision.
    pub position: Id,
}

/// A user requested access that somebody has to approve. The answer is an `admin.change`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AccessRequested {
    /// The user: `user/1-42`.
    pub actor: String,
    /// The user's name at the time.
    pub actor_name: String,
    /// ID of the request.
    pub request: String,
    /// The requested application, as `host:port`.
    pub target: String,
    /// Name of the segment whose owners can approve it.
    pub segment_name: String,
    /// Why, in the user's words.
    pub reason: String,
    /// For how long, in milliseconds.
    pub life_ms: u64,
    /// Where an owner can answer.
    pub link: String,
}

impl AccessRequested {
    /// Describes a user's latest request for access to a host of a segment.
    pub fn latest(state: &State, user: Id, segment: Id, host: &str, public_url: &str) -> Option<Self> {
        let rows: Vec<AccessRequest> = state.sharing(&Shared::Owner(user));
        let row = rows.into_iter().rfind(|row| row.is_for(state, segment, host))?;
        Some(Self {
            actor: format!("user/{user}"),
            actor_name: state.by_id::<User>(user)?.user_name,
            request: row.id().to_string(),
            target: row.target,
            segment_name: state.by_id::<Segment>(segment)?.name,
            reason: row.reason,
            life_ms: row.life_ms,
            link: format!("{public_url}/console/requests"),
        })
    }
}

/// Principals gained or lost access to one target, for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessChangeRecord {
    /// Whether access was gained or lost.
    pub direction: Direction,
    /// `application`, `egress`, `account`, `talk`, `role`, `delegation`, `join_rule`, `workload` or `directory`.
    pub target_kind: String,
    /// The target's name at the time.
    pub target: String,
    /// For `account`: the account on the application.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub account: String,
    /// The target's ID; a role has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_id: Option<Id>,
    /// In which circumstances the change applies.
    pub certainty: Certainty,
    /// Number of principals concerned.
    pub count: u64,
    /// At most [`Self::PRINCIPALS_MAX`] of them.
    pub principals: Vec<NamedPrincipal>,
    /// `policy`, `directory`, `end_date`, `admin` or `restore`.
    pub cause: String,
    /// The policies that give the access, or gave it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permits: Vec<String>,
    /// The policies that deny the access, or denied it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub denies: Vec<String>,
    /// The groups that the principals joined or left.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Who made the change, as in [`AdminChange::actor`].
    pub actor: String,
    /// The actor's name at the time.
    pub actor_name: String,
    /// Position after the change.
    pub position: Id,
    /// When the change was made: cluster time in milliseconds.
    pub changed_ms: u64,
    /// The comparison stopped early, so the change may have further effects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

impl AccessChangeRecord {
    /// Most principals that a record lists. The rest is only counted.
    pub const PRINCIPALS_MAX: usize = 100;
}

/// A principal whose access changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPrincipal {
    /// `user/1-42`, `workload/1-43`, ...
    pub id: String,
    /// The principal's name at the time.
    pub name: String,
}

/// Attempts on the edge without a proven identity; at most one record a minute per prefix and reason.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Strangers {
    /// Address prefix (/24 or /48).
    pub prefix: String,
    /// `no_knock`, `bad_hello`, `unknown_ticket`, `handshake`, ...
    pub reason: String,
    /// Attempts since the previous such record.
    pub count: u64,
}

/// Requests that an overloaded broker has shed. They have no records of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerOverload {
    /// Start of the period: cluster time in milliseconds.
    pub since_ms: u64,
    /// Requests shed since then.
    pub count: u64,
    /// The same by kind of work: `session`, `handshake`, `scim`, ...
    pub shed: std::collections::BTreeMap<String, u64>,
    /// The few callers with the most shed requests, in descending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub callers: Vec<ShedCaller>,
}

/// A caller whose requests were shed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShedCaller {
    /// `user/1-42`, `workload/1-43`, `token/1-2`, `directory/1-7`, ...
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// The principal's name at the time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// IP address of a caller that has not authenticated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// At least this many of its requests were shed.
    pub count: u64,
}

/// Something went down, or its outage ended. The leader records outages, and each broker its ejections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvailabilityChange {
    /// `connector`, `connector_group`, `gateway`, `portal`, `agent`, `broker`, `application` or [`Self::QUORUM`].
    pub object: String,
    /// Its ID; for a broker or its quorum, the node ID.
    pub object_id: String,
    /// Its name when it went down.
    pub object_name: String,
    /// `down`, `up`, or `removed` if it was taken out of service while down; `ejected` or `restored`.
    pub status: String,
    /// When the outage was first noticed: cluster time in milliseconds.
    pub since_ms: Option<u64>,
    /// Why it was ejected, or has no quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The host, if an ejection concerns one target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The port of that target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The address, if it concerns one instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
}

impl AvailabilityChange {
    /// The object of the records in which a broker reports the loss and return of its own quorum.
    pub const QUORUM: &str = "quorum";
}

impl Denied {
    /// The reason when the broker has no lease, and so has decided nothing.
    pub const NO_QUORUM: &str = "no_quorum";
}

/// Records that a log receiver will never get.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExportGap {
    /// Receiver's ID.
    pub receiver: String,
    /// Receiver's name at the time.
    pub receiver_name: String,
    /// The stream.
    pub stream: String,
    /// First missing record.
    pub from: u64,
    /// Last missing record; `None` if the end of the stream cannot be read.
    pub upto: Option<u64>,
    /// `deleted` by retention, `broken` on disk, `lost` with the broker that wrote them, `rejected` by the receiver,
    /// or `skipped` because of its `start`.
    pub why: String,
}

/// A time in which the journal could not be written. Records that waited in memory follow it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalGap {
    /// When it began: cluster time in milliseconds.
    pub since_ms: u64,
    /// When it ended; 0 while it lasts.
    pub until_ms: u64,
    /// Records that will never be written. Changes are not among them.
    pub lost: u64,
    /// Requests that were turned away without a record.
    pub refused: u64,
    /// Why the journal could not be written.
    pub error: String,
}

/// Cuts external input to a bounded length and marks the cut.
pub fn clipped(text: &str) -> String {
    if text.chars().count() <= FIELD_CHARS_MAX {
        return text.to_owned();
    }
    let kept: String = text.chars().take(FIELD_CHARS_MAX).collect();
    format!("{kept}[cut: {} bytes]", text.len())
}
