//! A state with commands applied, and common commands, for the tests of this crate and of those above it.
//!
//! This is an ordinary module, because a feature for tests would compile every crate above a second time.
#![allow(missing_docs, reason = "only tests use this")]

use crate::command::{
    Actor, AddSecretKey, Apply, ApplyPut, Body, CaStep, ChangeCa, Command, CreateEnrolKey, Dedupe, Enrol, InitCluster,
    Outcome, PutBroker, PutDirectory, PutSealingKey, RejectedCode, SetPhoneKey, UserFields,
};
use crate::entry;
use crate::id::Id;
use crate::limits::LEASE_MS_DEFAULT;
use crate::rows::{self, EnrolKind};
use crate::spec;
use crate::state::{Changes, IndexKey, State};

pub const CLUSTER_ID: [u8; 16] = [1; 16];
pub const TRUST_DOMAIN: &str = "demo.test";
pub const KNOCK_SECRET: [u8; 32] = [8; 32];
/// The first broker, which proposes the commands.
pub const NODE: u64 = 7;

/// One replica of the state, driven by commands.
pub struct Replica {
    pub state: State,
    /// What the commands have changed so far.
    pub changes: Changes,
    /// The time at which commands are applied.
    pub now_ms: u64,
}

impl Replica {
    /// A cluster of one broker, with an owner's token and the directory `demo`.
    #[expect(clippy::new_without_default, reason = "a default would be expected to be empty")]
    pub fn new() -> Self {
        let mut replica = Self::initialised(init(), 1_000_000);
        replica.done(Actor::BOOTSTRAP, broker(NODE));
        replica
            .done(replica.owner(), Body::PutDirectory(PutDirectory { name: "demo".into(), token_sha256: vec![5; 32] }));
        replica
    }

    /// A cluster with an owner's token, and no broker yet.
    pub fn initialised(init: InitCluster, now_ms: u64) -> Self {
        let mut replica = Self { state: State::default(), changes: Changes::default(), now_ms };
        replica.done(Actor::BOOTSTRAP, Body::InitCluster(init));
        replica
    }

    /// Applies a command of any broker, without the slow checks of [`Self::propose_with`].
    pub fn apply(&mut self, proposer: u64, actor: Actor, body: Body) -> Outcome {
        self.replicate(&Command::new(actor, proposer, None, body))
    }

    pub fn propose(&mut self, actor: Actor, body: Body) -> Outcome {
        self.propose_with(actor, body, None)
    }

    /// Applies a command. Checks that it survives encoding, and that the rows load into the same state afterwards.
    pub fn propose_with(&mut self, actor: Actor, body: Body, dedupe: Option<Dedupe>) -> Outcome {
        let command = Command::new(actor, NODE, dedupe, body);
        assert_eq!(Command::decode(&command.encode()), Ok(command.clone()));
        let outcome = self.replicate(&command);
        let loaded = State::load(self.state.meta(), self.state.all_rows()).expect("the rows form a valid state");
        assert_eq!(loaded.state_hash(), self.state.state_hash());
        assert!(loaded.adds_up(), "the hash matches the rows");
        assert!(loaded.is_same(&self.state), "the indexes match the rows");
        outcome
    }

    /// Decides a command, and checks that its entry gives a second state the same rows, events and history.
    pub fn replicate(&mut self, command: &Command) -> Outcome {
        let mut follower = self.state.clone();
        let mut decided = Changes::default();
        let outcome = self.state.apply(self.now_ms, command, &mut decided);
        let serial = follower.meta.entry.map_or(1, |name| name.serial + 1);
        let name = entry::Name { term: 1, node: NODE, serial };
        let mut reduced = decided.clone();
        let entry = entry::encode(&follower, &mut self.state, &mut reduced, name);
        let mut applied = Changes::default();
        assert_eq!(follower.apply_entry(&entry, &mut applied), Ok(entry::Effect::Applied));
        assert!(follower.is_same(&self.state) && follower.meta() == self.state.meta());
        assert_eq!(applied, reduced);
        self.changes.append(decided);
        outcome
    }

    /// The holder of the enrolment secret that [`key`] creates, or of an unknown secret if there is none.
    pub fn enrolment(&self) -> Actor {
        let key = self.state.find::<rows::EnrolKey>(IndexKey::secret(&[7; 32]));
        Actor::enrolment(key.map(|key| key.id()).unwrap_or_default())
    }

    /// Applies a command that must succeed, and returns the IDs that it created.
    #[track_caller]
    pub fn done(&mut self, actor: Actor, body: Body) -> Vec<Id> {
        match self.propose(actor, body) {
            Outcome::Done { ids, .. } => ids,
            Outcome::Refused(rejected) => panic!("rejected: {rejected}"),
        }
    }

    /// Applies a command that must be rejected without a change, and returns why.
    #[track_caller]
    pub fn refused(&mut self, actor: Actor, body: Body) -> RejectedCode {
        let before = (self.state.state_hash(), self.state.position());
        match self.propose(actor, body) {
            Outcome::Done { .. } => panic!("expected a rejection"),
            Outcome::Refused(rejected) => {
                assert_eq!((self.state.state_hash(), self.state.position()), before, "a rejection changes nothing");
                rejected.code
            }
        }
    }

    pub fn owner(&self) -> Actor {
        let token = self.state.find::<rows::Token>(IndexKey::name("owner")).expect("created by `init`");
        Actor::token(token.id(), token.generation)
    }

    pub fn directory(&self) -> Actor {
        let directory = self.state.find::<rows::Directory>(IndexKey::name("demo")).expect("created by `new`");
        Actor::directory(directory.id(), directory.generation)
    }

    pub fn user(&mut self, name: &str) -> Id {
        self.done(self.directory(), Body::CreateUser(user(name)))[0]
    }
}

/// The first command of a cluster, in the version of this build.
pub fn init() -> InitCluster {
    InitCluster {
        cluster_id: CLUSTER_ID.to_vec(),
        trust_domain: TRUST_DOMAIN.into(),
        anchors: vec![1],
        owner_sha256: vec![9; 32],
        knock_secret: KNOCK_SECRET.to_vec(),
        lease_ms: LEASE_MS_DEFAULT,
        hold_ms: 30_000,
        version: crate::decide::VERSION,
    }
}

pub fn broker(node: u64) -> Body {
    Body::PutBroker(broker_fields(node))
}

/// The broker `b<node>`, with every role.
pub fn broker_fields(node: u64) -> PutBroker {
    PutBroker {
        node,
        name: format!("b{node}"),
        region: "eu".into(),
        host: "b.test".into(),
        edge: "127.0.0.1:1".into(),
        web: "127.0.0.1:2".into(),
        peer: "127.0.0.1:3".into(),
        roles: vec![1, 2, 3, 4],
    }
}

pub fn user(name: &str) -> UserFields {
    UserFields {
        user_name: name.into(),
        external_id: String::new(),
        display_name: name.into(),
        active: true,
        attributes: "{}".into(),
    }
}

pub fn key(kind: EnrolKind, target: &str, uses_max: u32) -> Body {
    Body::CreateEnrolKey(CreateEnrolKey {
        kind: kind as i32,
        name: "k".into(),
        target: target.into(),
        secret_sha256: vec![7; 32],
        uses_max,
        life_ms: 60_000,
        ephemeral: false,
    })
}

pub fn enrol(kind: EnrolKind, key: u8) -> Body {
    Body::Enrol(Enrol {
        secret_sha256: vec![7; 32],
        kind: kind as i32,
        key_sha256: vec![key; 32],
        name: "x".into(),
        node: 0,
    })
}

/// The sealing key of [`NODE`] that [`authority`] expects.
pub const SEALING_KEY: [u8; 32] = [3; 32];

/// An authority that never expires, with a share for [`NODE`].
pub fn authority(serial: u64) -> rows::CaAuthority {
    let shares = vec![rows::KeyShare { node: NODE, sealed: vec![1], sealing_key: SEALING_KEY.to_vec() }];
    rows::CaAuthority { serial, fingerprint: format!("pin{serial}"), own_expires_ms: u64::MAX, imported: None, shares }
}

/// The commands with which [`NODE`] creates the first key of the scope `brokers`.
pub fn first_cluster_key() -> [Body; 2] {
    let key = AddSecretKey { scope: rows::SecretScope::Brokers as i32, number: 1, shares: authority(0).shares };
    [Body::PutSealingKey(PutSealingKey { public_key: SEALING_KEY.to_vec() }), Body::AddSecretKey(key)]
}

/// A WireGuard key for a portal group, under [`first_cluster_key`].
pub fn phone_key(group: Id, public_key: [u8; 32]) -> Body {
    let private_key = rows::Sealed { scope: rows::SecretScope::Brokers as i32, key: 1, bytes: vec![1] };
    Body::SetPhoneKey(SetPhoneKey { group, public_key: public_key.to_vec(), private_key })
}

pub fn change_ca(state: &State, step: CaStep) -> ChangeCa {
    ChangeCa { expect_revision: state.ca_revision(), document: vec![1], force: false, step: Some(step) }
}

pub fn segment(name: &str, host: &str, port: &str) -> ApplyPut {
    put(spec::Object::Segment(spec::Segment {
        name: name.into(),
        hosts: vec![host.into()],
        networks: vec![],
        tcp: vec![port.into()],
        udp: vec![],
        inclusive: false,
        connector_groups: vec!["g".into()],
        groups: vec![],
        idle_timeout_s: Some(0),
        absolute_timeout_s: Some(0),
        ..spec::Segment::default()
    }))
}

pub fn put(object: spec::Object) -> ApplyPut {
    ApplyPut::new(object, None)
}

pub fn group_objects() -> Vec<ApplyPut> {
    vec![
        put(spec::Object::ConnectorGroup(spec::ConnectorGroup { name: "g".into(), region: "eu".into() })),
        put(spec::Object::Region(spec::Region {
            name: "eu".into(),
            latitude: 50.0,
            longitude: 8.0,
            ..Default::default()
        })),
    ]
}

pub fn apply(puts: Vec<ApplyPut>) -> Body {
    Body::Apply(Apply { puts, ..Apply::default() })
}

/// The objects of a configuration file, with their policies compiled.
pub fn objects(text: &str) -> Vec<ApplyPut> {
    let one = |document: &str| {
        let mut fields: serde_json::Map<String, serde_json::Value> = serde_yaml_ng::from_str(document).expect("YAML");
        let kind = fields.remove("kind").and_then(|kind| kind.as_str().map(str::to_owned)).expect("a kind");
        let mut object = serde_json::from_value(serde_json::json!({ kind: fields })).expect("an object");
        let spec::Object::Policy(policy) = &mut object else { return put(object) };
        let compiled =
            crate::policy::expand(policy).and_then(|()| crate::policy::compile(policy)).expect("a valid policy");
        ApplyPut::new(object, Some(compiled))
    };
    text.split("\n---\n").map(one).collect()
}
