//! Reads the commands in a version 1 log, which are bincode.
//!
//! The types below define the layout, and never change. Fields that commands have gained since get their defaults.

use serde::Deserialize;

use crate::command::{ActorKind, COMMAND_BYTES_MAX, Command};
use crate::id;

mod now {
    pub(super) use crate::command::*;
    pub(super) use crate::spec::{ConnectorGroup, Object, Policy, Receiver, Region, Segment, SegmentGroup, Zone};
}

/// First byte of every command in this layout.
pub(super) const FIRST_BYTE: u8 = 2;

/// Decodes what follows the first byte; none if it is malformed.
pub(super) fn decode(bytes: &[u8]) -> Option<Command> {
    // The limit counts each number at full width, even if it was encoded in one byte.
    let config = bincode::config::standard().with_limit::<{ 8 * COMMAND_BYTES_MAX }>();
    let (frozen, read) = bincode::serde::decode_from_slice::<Frozen, _>(bytes, config).ok()?;
    if read != bytes.len() {
        return None;
    }
    let is_misnamed = frozen.class != class(&frozen.body) && !matches!(frozen.body, Body::InitCluster(_));
    let kind = i32::try_from(frozen.actor.kind).ok()?.checked_add(1)?;
    Some(Command {
        actor: now::Actor {
            kind: ActorKind::try_from(kind).ok()?,
            id: frozen.actor.id.thaw(),
            generation: frozen.actor.generation,
        },
        proposer: frozen.proposer,
        dedupe: frozen.dedupe.thaw(),
        // Version 1 brokers accept such a command into the log, and reject it there.
        body: if is_misnamed { now::Body::Misnamed(()) } else { frozen.body.thaw() },
    })
}

#[derive(Deserialize)]
struct Frozen {
    actor: Actor,
    proposer: u64,
    class: u32,
    dedupe: Option<Dedupe>,
    body: Body,
}

#[derive(Deserialize)]
struct Actor {
    /// Index of the variant, which is how enums are stored.
    kind: u32,
    id: Option<Id>,
    generation: u64,
}

/// A type as stored by version 1, with its current counterpart.
trait Layout: Sized {
    type Now;

    fn thaw(self) -> Self::Now;
}

macro_rules! same {
    ($($type:ty),*) => {$(
        impl Layout for $type {
            type Now = $type;

            fn thaw(self) -> $type {
                self
            }
        }
    )*};
}

same!((), bool, u8, u32, i32, u64, f64, String);

impl<T: Layout> Layout for Option<T> {
    type Now = Option<T::Now>;

    fn thaw(self) -> Self::Now {
        self.map(T::thaw)
    }
}

impl<T: Layout> Layout for Box<T> {
    type Now = Box<T::Now>;

    fn thaw(self) -> Self::Now {
        Box::new((*self).thaw())
    }
}

impl<T: Layout> Layout for Vec<T> {
    type Now = Vec<T::Now>;

    fn thaw(self) -> Self::Now {
        self.into_iter().map(T::thaw).collect()
    }
}

/// A byte string of fixed length.
impl<const N: usize> Layout for [u8; N] {
    type Now = Vec<u8>;

    fn thaw(self) -> Vec<u8> {
        self.to_vec()
    }
}

/// A number stored in one byte.
#[derive(Deserialize)]
struct Byte(u8);

impl Layout for Byte {
    type Now = u32;

    fn thaw(self) -> u32 {
        self.0.into()
    }
}

/// One of `N` enum variants, stored by index from 0; today's numbers start at 1.
#[derive(Deserialize)]
#[serde(try_from = "u32")]
struct Place<const N: u32>(u32);

impl<const N: u32> TryFrom<u32> for Place<N> {
    type Error = &'static str;

    fn try_from(place: u32) -> Result<Self, Self::Error> {
        if place < N { Ok(Self(place)) } else { Err("unknown variant") }
    }
}

impl<const N: u32> Layout for Place<N> {
    type Now = i32;

    fn thaw(self) -> i32 {
        self.0.cast_signed() + 1
    }
}

/// A value that version 1 always stores, but that is optional in protobuf.
#[derive(Deserialize)]
struct Always<T>(T);

impl<T: Layout> Layout for Always<T> {
    type Now = Option<T::Now>;

    fn thaw(self) -> Self::Now {
        Some(self.0.thaw())
    }
}

#[derive(Deserialize)]
struct Id(u32, u64);

impl Layout for Id {
    type Now = id::Id;

    fn thaw(self) -> id::Id {
        id::Id::new(self.0, self.1)
    }
}

/// Structs, with their fields in stored order.
macro_rules! structs {
    ($($name:ident { $($field:ident: $type:ty),* $(,)? } )*) => {$(
        #[derive(Deserialize)]
        struct $name {
            $($field: $type,)*
        }

        impl Layout for $name {
            type Now = now::$name;

            #[allow(clippy::needless_update, reason = "any command may gain a field")]
            fn thaw(self) -> now::$name {
                now::$name { $($field: self.$field.thaw(),)* ..Default::default() }
            }
        }
    )*};
}

/// Enums, with their variants in stored order.
macro_rules! enums {
    ($($name:ident { $($variant:ident($type:ty)),* $(,)? })*) => {$(
        #[derive(Deserialize)]
        enum $name {
            $($variant($type),)*
        }

        impl Layout for $name {
            type Now = now::$name;

            fn thaw(self) -> now::$name {
                match self {
                    $(Self::$variant(then) => now::$name::$variant(then.thaw()),)*
                }
            }
        }
    )*};
}

enums! {
    Body {
        InitCluster(InitCluster),
        RaiseMinVersion(RaiseMinVersion),
        Tick(()),
        RegisterClient(RegisterClient),
        PutBroker(PutBroker),
        RemoveBroker(RemoveBroker),
        DrainBroker(DrainBroker),
        Apply(Apply),
        PutSettings(PutSettings),
        CreateToken(CreateToken),
        RevokeToken(RevokeToken),
        PutDirectory(PutDirectory),
        CreateUser(UserFields),
        ReplaceUser(ReplaceUser),
        DeleteUser(DeleteUser),
        CreateGroup(GroupFields),
        ChangeGroup(ChangeGroup),
        DeleteGroup(DeleteGroup),
        CreateEnrolKey(CreateEnrolKey),
        RevokeEnrolKey(RevokeEnrolKey),
        Enrol(Enrol),
        CertificateIssued(CertificateIssued),
        Revoke(Revoke),
        Availability(AvailabilityChanges),
        MoveCursors(MoveCursors),
        CompactJournal(CompactJournal),
        KeepJournal(KeepJournal),
        Release(Release),
        SetTime(SetTime),
        Forget(Forget),
        SetLimit(SetLimit),
    }
    Object {
        Region(Region),
        Zone(Zone),
        ConnectorGroup(ConnectorGroup),
        SegmentGroup(SegmentGroup),
        Segment(Segment),
        Policy(Policy),
        Receiver(Box<Receiver>),
    }
    Subject {
        Device(Id),
        Workload(Id),
        Connector(Id),
        Broker(u64),
    }
}

/// The class stored with each kind, by index: policy, identity, secrets, operations.
fn class(body: &Body) -> u32 {
    match body {
        Body::Apply(_) => 0,
        Body::CreateUser(_)
        | Body::ReplaceUser(_)
        | Body::DeleteUser(_)
        | Body::CreateGroup(_)
        | Body::ChangeGroup(_)
        | Body::DeleteGroup(_)
        | Body::Enrol(_)
        | Body::CertificateIssued(_)
        | Body::Revoke(_)
        | Body::Release(_) => 1,
        Body::CreateToken(_)
        | Body::RevokeToken(_)
        | Body::PutDirectory(_)
        | Body::CreateEnrolKey(_)
        | Body::RevokeEnrolKey(_) => 2,
        _ => 3,
    }
}

structs! {
    Dedupe { client: Id, seq: u64, acked_below: u64, idempotency: Option<[u8; 32]> }
    InitCluster {
        cluster_id: [u8; 16],
        trust_domain: String,
        anchors: Vec<u8>,
        owner_sha256: [u8; 32],
        knock_secret: [u8; 32],
        lease_ms: u64,
        hold_ms: u64,
    }
    RaiseMinVersion { version: u32 }
    RegisterClient { boot: u64 }
    PutBroker {
        node: u64,
        name: String,
        region: String,
        host: String,
        edge: String,
        web: String,
        peer: String,
        roles: Vec<i32>,
    }
    RemoveBroker { node: u64 }
    DrainBroker { node: u64, draining: bool, within_ms: u64 }
    Apply { puts: Vec<ApplyPut>, deletes: Vec<ApplyDelete>, expect_revision: Option<u64> }
    ApplyPut { object: Always<Object>, compiled: Option<CompiledPolicy> }
    ApplyDelete { kind: Place<7>, name: String }
    CompiledPolicy { template: String, references: Vec<PolicyReference> }
    PolicyReference { kind: String, name: String }
    PutSettings { lease_ms: u64, hold_ms: u64 }
    CreateToken { name: String, role: i32, secret_sha256: [u8; 32] }
    RevokeToken { id: Id }
    PutDirectory { name: String, token_sha256: [u8; 32] }
    UserFields { user_name: String, external_id: String, display_name: String, active: bool, attributes: String }
    ReplaceUser { id: Id, version: Option<u64>, fields: UserFields }
    DeleteUser { id: Id, version: Option<u64> }
    GroupFields { display_name: String, external_id: String, members: Vec<Id> }
    ChangeGroup {
        id: Id,
        version: Option<u64>,
        display_name: Option<String>,
        external_id: Option<String>,
        members: Option<GroupMembers>,
        add: Vec<Id>,
        remove: Vec<Id>,
    }
    GroupMembers { ids: Vec<Id> }
    DeleteGroup { id: Id, version: Option<u64> }
    CreateEnrolKey {
        kind: i32,
        name: String,
        target: String,
        secret_sha256: [u8; 32],
        uses_max: u32,
        life_ms: u64,
    }
    RevokeEnrolKey { id: Id }
    Enrol { secret_sha256: [u8; 32], kind: i32, key_sha256: [u8; 32], name: String, node: u64 }
    CertificateIssued {
        serial: String,
        subject: String,
        key_sha256: [u8; 32],
        not_after_ms: u64,
        of: Always<Subject>,
    }
    Revoke { subject: Always<Subject> }
    AvailabilityChanges { changes: Vec<AvailabilityChange> }
    AvailabilityChange { connector: Id, stream: u64, up: bool, down: Vec<String> }
    MoveCursors { moves: Vec<CursorMove> }
    CursorMove { receiver: Id, broker: u64, boot: u64, next_seq: u64 }
    CompactJournal { upto_seq: u64 }
    KeepJournal { keep_ms: u64 }
    SetTime { time_ms: u64 }
    Forget { rows: Vec<RowKey> }
    RowKey { table: Byte, key: Vec<u8> }
    SetLimit { limit: Place<6>, value: u64 }
    Region { name: String, latitude: f64, longitude: f64 }
    Zone { name: String }
    ConnectorGroup { name: String, region: String }
    SegmentGroup { name: String }
    Segment {
        name: String,
        hosts: Vec<String>,
        networks: Vec<String>,
        tcp: Vec<String>,
        udp: Vec<String>,
        inclusive: bool,
        connector_groups: Vec<String>,
        groups: Vec<String>,
        idle_timeout_s: Always<u32>,
        absolute_timeout_s: Always<u32>,
    }
    Policy { name: String, cedar: String, simulate: bool }
    Receiver { name: String, address: String, tls_ca: String, tls_name: String }
}

/// Was an enum in version 1: either one subject, or everything in a cluster.
#[derive(Deserialize)]
enum Release {
    Subject(Subject),
    Everything([u8; 16]),
}

impl Layout for Release {
    type Now = now::Release;

    fn thaw(self) -> now::Release {
        match self {
            Self::Subject(subject) => now::Release { subject: Some(subject.thaw()), cluster_id: Vec::new() },
            Self::Everything(cluster_id) => now::Release { subject: None, cluster_id: cluster_id.to_vec() },
        }
    }
}
