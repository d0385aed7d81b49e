//! Commands as stored under version 1 of the rules: bincode, which cannot take new fields.
//!
//! Frozen: the types below define the layout. Fields that a later version adds to a message are listed after its `+`; a
//! command that uses one cannot be encoded here.

use serde::{Deserialize, Serialize};

use super::{ActorKind, COMMAND_BYTES_MAX, Command};
use crate::id;

mod now {
    pub(super) use crate::command::*;
    pub(super) use crate::spec::{ConnectorGroup, Object, Policy, Receiver, Region, Segment, SegmentGroup, Zone};
}

/// First byte of every command in this layout.
pub(super) const FIRST_BYTE: u8 = 2;

/// Returns true if version 1 has the kind and all its fields.
pub(super) fn knows(body: &super::Body) -> bool {
    Body::knows(body)
}

/// Encodes a command; none if version 1 cannot represent it.
pub(super) fn encode(command: &Command) -> Option<Vec<u8>> {
    let body = Body::freeze(&command.body)?;
    let frozen = Frozen {
        actor: Actor {
            kind: command.actor.kind as u32 - 1,
            id: Option::freeze(&command.actor.id)?,
            generation: command.actor.generation,
        },
        proposer: command.proposer,
        class: class(&body),
        dedupe: Option::freeze(&command.dedupe)?,
        body,
    };
    let mut bytes = vec![FIRST_BYTE];
    bincode::serde::encode_into_std_write(&frozen, &mut bytes, bincode::config::standard()).ok()?;
    Some(bytes)
}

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
        actor: super::Actor {
            kind: ActorKind::try_from(kind).ok()?,
            id: frozen.actor.id.thaw(),
            generation: frozen.actor.generation,
        },
        proposer: frozen.proposer,
        dedupe: frozen.dedupe.thaw(),
        // Version 1 brokers accept such a command into the log, and reject it there.
        body: if is_misnamed { super::Body::Misnamed(()) } else { frozen.body.thaw() },
    })
}

#[derive(Serialize, Deserialize)]
struct Frozen {
    actor: Actor,
    proposer: u64,
    class: u32,
    dedupe: Option<Dedupe>,
    body: Body,
}

#[derive(Serialize, Deserialize)]
struct Actor {
    /// Index of the variant, which is how enums are stored.
    kind: u32,
    id: Option<Id>,
    generation: u64,
}

/// A type as stored by version 1, with its current counterpart.
trait Layout: Sized {
    type Now;

    /// Returns true if version 1 can represent the whole value.
    fn knows(_now: &Self::Now) -> bool {
        true
    }

    /// None if version 1 cannot represent the value.
    fn freeze(now: &Self::Now) -> Option<Self>;
    fn thaw(self) -> Self::Now;
}

macro_rules! same {
    ($($type:ty),*) => {$(
        impl Layout for $type {
            type Now = $type;

            fn freeze(now: &$type) -> Option<Self> {
                Some(now.clone())
            }

            fn thaw(self) -> $type {
                self
            }
        }
    )*};
}

same!((), bool, u32, i32, u64, f64, String);

impl<T: Layout> Layout for Option<T> {
    type Now = Option<T::Now>;

    fn knows(now: &Self::Now) -> bool {
        now.as_ref().is_none_or(T::knows)
    }

    fn freeze(now: &Self::Now) -> Option<Self> {
        match now {
            Some(now) => T::freeze(now).map(Some),
            None => Some(None),
        }
    }

    fn thaw(self) -> Self::Now {
        self.map(T::thaw)
    }
}

impl<T: Layout> Layout for Box<T> {
    type Now = Box<T::Now>;

    fn knows(now: &Self::Now) -> bool {
        T::knows(now)
    }

    fn freeze(now: &Self::Now) -> Option<Self> {
        T::freeze(now).map(Box::new)
    }

    fn thaw(self) -> Self::Now {
        Box::new((*self).thaw())
    }
}

impl<T: Layout> Layout for Vec<T> {
    type Now = Vec<T::Now>;

    fn knows(now: &Self::Now) -> bool {
        now.iter().all(T::knows)
    }

    fn freeze(now: &Self::Now) -> Option<Self> {
        now.iter().map(T::freeze).collect()
    }

    fn thaw(self) -> Self::Now {
        self.into_iter().map(T::thaw).collect()
    }
}

/// A byte string of fixed length.
impl<const N: usize> Layout for [u8; N] {
    type Now = Vec<u8>;

    fn knows(now: &Vec<u8>) -> bool {
        now.len() == N
    }

    fn freeze(now: &Vec<u8>) -> Option<Self> {
        now[..].try_into().ok()
    }

    fn thaw(self) -> Vec<u8> {
        self.to_vec()
    }
}

/// A byte string of any length.
#[derive(Serialize, Deserialize)]
struct Bytes(Vec<u8>);

impl Layout for Bytes {
    type Now = Vec<u8>;

    fn freeze(now: &Vec<u8>) -> Option<Self> {
        Some(Self(now.clone()))
    }

    fn thaw(self) -> Vec<u8> {
        self.0
    }
}

/// A number stored in one byte.
#[derive(Serialize, Deserialize)]
struct Byte(u8);

impl Layout for Byte {
    type Now = u32;

    fn knows(now: &u32) -> bool {
        u8::try_from(*now).is_ok()
    }

    fn freeze(now: &u32) -> Option<Self> {
        u8::try_from(*now).ok().map(Self)
    }

    fn thaw(self) -> u32 {
        self.0.into()
    }
}

/// One of `N` enum variants, stored by index from 0; today's numbers start at 1.
#[derive(Serialize, Deserialize)]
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

    fn knows(now: &i32) -> bool {
        (1..=N.cast_signed()).contains(now)
    }

    fn freeze(now: &i32) -> Option<Self> {
        Self::knows(now).then(|| Self(now.cast_unsigned() - 1))
    }

    fn thaw(self) -> i32 {
        self.0.cast_signed() + 1
    }
}

/// A value that version 1 always stores, but that is optional in protobuf.
#[derive(Serialize, Deserialize)]
struct Always<T>(T);

impl<T: Layout> Layout for Always<T> {
    type Now = Option<T::Now>;

    fn knows(now: &Self::Now) -> bool {
        now.as_ref().is_some_and(T::knows)
    }

    fn freeze(now: &Self::Now) -> Option<Self> {
        T::freeze(now.as_ref()?).map(Self)
    }

    fn thaw(self) -> Self::Now {
        Some(self.0.thaw())
    }
}

#[derive(Serialize, Deserialize)]
struct Id(u32, u64);

impl Layout for Id {
    type Now = id::Id;

    fn freeze(now: &id::Id) -> Option<Self> {
        Some(Self(now.epoch, now.seq))
    }

    fn thaw(self) -> id::Id {
        id::Id::new(self.0, self.1)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Structs, with their fields in stored order.
macro_rules! structs {
    ($($name:ident { $($field:ident: $type:ty),* $(,)? } $(+ { $($later:ident),* })?)*) => {$(
        #[derive(Serialize, Deserialize)]
        struct $name {
            $($field: $type,)*
        }

        impl Layout for $name {
            type Now = now::$name;

            fn knows(now: &now::$name) -> bool {
                let now::$name { $($field,)* $($($later,)*)? } = now;
                true $(&& <$type>::knows($field))* $($(&& is_default($later))*)?
            }

            fn freeze(now: &now::$name) -> Option<Self> {
                let now::$name { $($field,)* $($($later,)*)? } = now;
                $($(if !is_default($later) {
                    return None;
                })*)?
                Some(Self { $($field: Layout::freeze($field)?,)* })
            }

            fn thaw(self) -> now::$name {
                now::$name { $($field: self.$field.thaw(),)* $($($later: Default::default(),)*)? }
            }
        }
    )*};
}

/// Enums, with their variants in stored order. Later variants cannot be encoded here.
macro_rules! enums {
    ($($name:ident { $($variant:ident($type:ty)),* $(,)? })*) => {$(
        #[derive(Serialize, Deserialize)]
        enum $name {
            $($variant($type),)*
        }

        impl Layout for $name {
            type Now = now::$name;

            fn knows(now: &now::$name) -> bool {
                #[allow(unreachable_patterns, reason = "most have no later variants")]
                match now {
                    $(now::$name::$variant(now) => <$type>::knows(now),)*
                    _ => false,
                }
            }

            fn freeze(now: &now::$name) -> Option<Self> {
                #[allow(unreachable_patterns, reason = "most have no later variants")]
                match now {
                    $(now::$name::$variant(now) => Layout::freeze(now).map(Self::$variant),)*
                    _ => None,
                }
            }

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
        anchors: Bytes,
        owner_sha256: [u8; 32],
        knock_secret: [u8; 32],
        lease_ms: u64,
        hold_ms: u64,
    } + { version }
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
    Apply { puts: Vec<ApplyPut>, deletes: Vec<ApplyDelete>, expect_revision: Option<u64> } + { reason, restores, managed_by, edits }
    ApplyPut { object: Always<Object>, compiled: Option<CompiledPolicy> } + { secrets }
    ApplyDelete { kind: Place<7>, name: String }
    CompiledPolicy { template: String, references: Vec<PolicyReference> }
    PolicyReference { kind: String, name: String }
    PutSettings { lease_ms: u64, hold_ms: u64 }
    CreateToken { name: String, role: i32, secret_sha256: [u8; 32] } + { life_ms, sources }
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
    } + { ephemeral }
    RevokeEnrolKey { id: Id }
    Enrol { secret_sha256: [u8; 32], kind: i32, key_sha256: [u8; 32], name: String, node: u64 }
    CertificateIssued {
        serial: String,
        subject: String,
        key_sha256: [u8; 32],
        not_after_ms: u64,
        of: Always<Subject>,
    } + { authority, knows, replaces }
    Revoke { subject: Always<Subject> }
    AvailabilityChanges { changes: Vec<AvailabilityChange> }
    AvailabilityChange { connector: Id, stream: u64, up: bool, down: Vec<String> }
    MoveCursors { moves: Vec<CursorMove> }
    CursorMove { receiver: Id, broker: u64, boot: u64, next_seq: u64 }
    CompactJournal { upto_seq: u64 }
    KeepJournal { keep_ms: u64 }
    SetTime { time_ms: u64 }
    Forget { rows: Vec<RowKey> }
    RowKey { table: Byte, key: Bytes }
    SetLimit { limit: Place<6>, value: u64 }
    Region { name: String, latitude: f64, longitude: f64 } + { audit_boundary }
    Zone { name: String } + { pass, search }
    ConnectorGroup { name: String, region: String }
    SegmentGroup { name: String } + { renamed_from }
    Segment {
        name: String,
        hosts: Vec<String>,
        networks: Vec<String>,
        tcp: Vec<String>,
        udp: Vec<String>,
        inclusive: bool,
        connector_groups: Vec<String>,
        groups: Vec<String>,
        idle_timeout_s: u32,
        absolute_timeout_s: u32,
    } + {
        health_checks, check, balance, weights, owners, internet, hold_s, regions, preferred_regions, published_by,
        renamed_from, disabled, offline_for, delegated_to, notify_owners, exit, hide_destinations, credential
    }
    Policy { name: String, cedar: String, simulate: bool } + { allow, deny, tests, expires, delegated_to }
    Receiver { name: String, address: String, tls_ca: String, tls_name: String } + {
        protocol, format, tls, tls_certificate, tls_key, framing, token, path, hec, topic, user, password, sasl, lss,
        filter, drop, hash, start, headers
    }
}

/// Was an enum in version 1: either one subject, or everything in a cluster.
#[derive(Serialize, Deserialize)]
enum Release {
    Subject(Subject),
    Everything([u8; 16]),
}

impl Layout for Release {
    type Now = now::Release;

    fn knows(now: &now::Release) -> bool {
        now.subject.as_ref().map_or(now.cluster_id.len() == 16, Subject::knows)
    }

    fn freeze(now: &now::Release) -> Option<Self> {
        match &now.subject {
            Some(subject) => Subject::freeze(subject).map(Self::Subject),
            None => Layout::freeze(&now.cluster_id).map(Self::Everything),
        }
    }

    fn thaw(self) -> now::Release {
        match self {
            Self::Subject(subject) => now::Release { subject: Some(subject.thaw()), cluster_id: Vec::new() },
            Self::Everything(cluster_id) => now::Release { subject: None, cluster_id: cluster_id.to_vec() },
        }
    }
}
