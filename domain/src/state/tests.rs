//! Whatever commands were applied, the rows that a replica wrote are its state, and a state loaded from them makes the
//! same decisions from then on as the original.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::*;
use crate::command::{
    Actor, Apply, ApplyPut, AvailabilityChange, AvailabilityChanges, Body, CertificateIssued, ChangeGroup,
    CompactJournal, CreateEnrolKey, CreateToken, CursorMove, Dedupe, DeleteConnector, DeleteGroup, DeleteUser, Disable,
    Disabled, DrainBroker, Enrol, Forget, GroupFields, GroupMembers, KeepJournal, LogIn, LogInOn, LogOut,
    MoveConnector, MoveCursors, NewDevice, PutBroker, PutDirectory, PutSettings, RaiseMinVersion, RegisterClient,
    RemoveBroker, ReplaceUser, Revoke, RevokeEnrolKey, RevokeToken, SetGroupRole, SetLimit, Subject, UserFields,
};
use crate::decide::VERSION;
use crate::limits::{LEASE_MS_DEFAULT, Limit};
use crate::spec;
use crate::testing::{self, NODE};

const DAY_MS: u64 = 24 * 3_600_000;

/// Parameters of a random command, which is made from a few names and a few of the IDs created so far.
type Step = (u8, [usize; 4], bool, Option<(u64, bool)>);

fn steps() -> impl Strategy<Value = Vec<Vec<Step>>> {
    let kind = 0..KINDS;
    let dedupe = proptest::option::of((1..30u64, any::<bool>()));
    let step = (kind, [0..6usize, 0..6, 0..40, 0..40], any::<bool>(), dedupe);
    // Batches, as they are written.
    proptest::collection::vec(proptest::collection::vec(step, 1..4), 1..40)
}

/// A replica and the rows that it has written.
struct StoredReplica {
    state: State,
    written: BTreeMap<(u8, Vec<u8>), Arc<[u8]>>,
    ids: Vec<Id>,
    now_ms: u64,
    /// Kinds of commands that were applied, not rejected.
    done: BTreeSet<String>,
    /// The configuration at each revision.
    revisions: BTreeMap<u64, Vec<RowChange>>,
}

fn configuration(state: &State) -> Vec<RowChange> {
    const TABLES: [Table; 6] =
        [Table::Region, Table::ConnectorGroup, Table::SegmentGroup, Table::Segment, Table::Policy, Table::Receiver];
    state.all_rows().filter(|row| TABLES.iter().any(|table| *table as u8 == row.table)).collect()
}

impl StoredReplica {
    fn new() -> Self {
        let written = BTreeMap::new();
        let mut replica = Self {
            state: State::default(),
            written,
            ids: Vec::new(),
            now_ms: DAY_MS,
            done: BTreeSet::new(),
            revisions: BTreeMap::new(),
        };
        replica.batch(vec![
            Command::new(Actor::BOOTSTRAP, NODE, None, Body::InitCluster(testing::init())),
            Command::new(Actor::BOOTSTRAP, NODE, None, broker(NODE, 0)),
        ]);
        replica
    }

    /// Applies commands to the state, and to one that is loaded from the rows written before.
    fn batch(&mut self, commands: Vec<Command>) {
        let mut loaded = self.load();
        let (mut changes, mut again) = (Changes::default(), Changes::default());
        for command in &commands {
            let outcome = self.state.apply(self.now_ms, command, &mut changes);
            assert_eq!(loaded.apply(self.now_ms, command, &mut again), outcome, "{command:?}");
            if let Outcome::Done { ids, .. } = outcome {
                self.ids.extend(ids);
                self.done.insert(name(&command.body));
            }
            self.revisions.insert(crate::policy::revision(&self.state), configuration(&self.state));
        }
        assert_eq!(again, changes, "the loaded state diverges after {commands:?}");
        for row in last_changes(changes.rows) {
            let key = (row.table, row.key);
            match row.value {
                Some(value) => drop(self.written.insert(key, value)),
                None => drop(self.written.remove(&key)),
            }
        }
        self.is_what_was_written();
    }

    fn load(&self) -> State {
        let rows = self.written.iter().map(|((table, key), value)| RowChange {
            table: *table,
            key: key.clone(),
            value: Some(value.clone()),
        });
        State::load(self.state.meta(), rows).expect("the written rows form a valid state")
    }

    fn is_what_was_written(&self) {
        let loaded = self.load();
        assert!(loaded.is_same(&self.state), "rows or indexes differ");
        assert_eq!(loaded.meta(), self.state.meta());
        assert!(loaded.adds_up(), "the hash matches the rows");
    }

    /// Any ID created so far.
    fn id(&self, number: usize) -> Id {
        self.ids.get(number % self.ids.len().max(1)).copied().unwrap_or(Id::new(1, 1))
    }

    fn owner(&self) -> Actor {
        let tokens = self.state.rows::<rows::Token>();
        let token = tokens.filter(|token| self.state.is_valid(token) && token.role() == rows::AdminRole::Owner).last();
        let token = token.expect("the last owner is not revoked");
        Actor::token(token.id(), token.generation)
    }

    fn directory(&self, number: usize) -> Actor {
        let directory = self.state.find::<rows::Directory>(IndexKey::name(NAMES[number % 2]));
        directory.map_or(Actor::BROKER, |found| Actor::directory(found.id(), found.generation))
    }

    fn enrolment(&self, secret: u8) -> Actor {
        let key = self.state.find::<rows::EnrolKey>(IndexKey::secret(&[secret; 32]));
        Actor::enrolment(key.map(|key| key.id()).unwrap_or_default())
    }

    /// The ID of a row in a table; any ID if the table is empty.
    fn some<R: Row>(&self, number: usize, id: impl Fn(&R) -> Id) -> Id {
        let ids: Vec<Id> = self.state.rows::<R>().map(|row| id(&row)).collect();
        ids.get(number % ids.len().max(1)).copied().unwrap_or_else(|| self.id(number))
    }

    fn user(&self, number: usize) -> Id {
        self.some(number, rows::User::id)
    }

    fn command(&mut self, (kind, [a, b, c, d], flag, dedupe): Step) -> Command {
        let (actor, body) = self.body(kind, [a, b, c, d], flag);
        let client = self.state.rows::<rows::Client>().last().map(|client| client.id());
        let dedupe = client.zip(dedupe).map(|(client, (seq, keyed))| Dedupe {
            client,
            seq,
            acked_below: seq.saturating_sub(d as u64 % 9),
            idempotency: keyed.then_some([a as u8; 32].to_vec()),
        });
        Command::new(actor, NODE, dedupe, body)
    }

    fn body(&mut self, kind: u8, [a, b, c, d]: [usize; 4], flag: bool) -> (Actor, Body) {
        let text = NAMES[a].to_owned();
        let owner = self.owner();
        let users = |replica: &Self| vec![replica.user(c), replica.user(d)];
        match kind {
            0 => {
                // Sometimes long enough for clients and keys to expire.
                self.now_ms += if flag { 2 * DAY_MS } else { 50 };
                (Actor::BROKER, Body::Tick(()))
            }
            1 => (Actor::BROKER, Body::RegisterClient(RegisterClient { boot: b as u64 })),
            2 => (owner, broker(NODE + b as u64 % 3, a)),
            3 => (owner, Body::RemoveBroker(RemoveBroker { node: NODE + 1 + b as u64 % 2 })),
            4 => (owner, Body::DrainBroker(DrainBroker { node: NODE, draining: flag, within_ms: c as u64 })),
            5 => (owner, Body::PutSettings(PutSettings { lease_ms: LEASE_MS_DEFAULT + c as u64, hold_ms: d as u64 })),
            6 => (
                Actor::BROKER,
                Body::CompactJournal(CompactJournal { upto_seq: self.state.position().seq.saturating_sub(c as u64) }),
            ),
            7 => (owner, Body::KeepJournal(KeepJournal { keep_ms: DAY_MS + c as u64 })),
            8 => (
                owner,
                Body::CreateToken(CreateToken {
                    name: text,
                    role: 1 + b as i32 % 3,
                    secret_sha256: [c as u8; 32].to_vec(),
                    life_ms: (b % 2 * c) as u64,
                    ..Default::default()
                }),
            ),
            9 => (owner, Body::RevokeToken(RevokeToken { id: self.some(c, rows::Token::id) })),
            10 => (
                owner,
                Body::PutDirectory(PutDirectory {
                    name: NAMES[a % 2].to_owned(),
                    token_sha256: [c as u8; 32].to_vec(),
                }),
            ),
            11 => (self.directory(b), Body::CreateUser(user(a, c, true))),
            12 => {
                let replace = Body::ReplaceUser(ReplaceUser {
                    id: self.user(c),
                    version: None,
                    keeps_active: false,
                    fields: user(a, d, flag),
                });
                (self.directory(b), replace)
            }
            13 => (self.directory(b), Body::DeleteUser(DeleteUser { id: self.user(c), version: None })),
            14 => {
                let fields = GroupFields {
                    display_name: text,
                    external_id: if flag { NAMES[b].to_owned() } else { String::new() },
                    members: users(self),
                };
                (self.directory(b), Body::CreateGroup(fields))
            }
            15 => {
                let change = ChangeGroup {
                    id: self.some(c, rows::Group::id),
                    version: None,
                    display_name: flag.then_some(text),
                    external_id: None,
                    members: (d % 4 == 0).then(|| GroupMembers { ids: users(self) }),
                    add: vec![self.user(d)],
                    remove: vec![self.user(c)],
                    has_nested_group: d % 3 == 0,
                };
                (self.directory(b), Body::ChangeGroup(change))
            }
            16 => {
                (self.directory(b), Body::DeleteGroup(DeleteGroup { id: self.some(c, rows::Group::id), version: None }))
            }
            17 => (owner, Body::Apply(objects(a, b, c, flag))),
            18 => (owner, Body::RaiseMinVersion(RaiseMinVersion { version: VERSION })),
            19 => {
                let target = match b % 4 {
                    0 => NAMES[c % 2].to_owned(),
                    1 => "voter".to_owned(),
                    _ => text.clone(),
                };
                let kind = [1, 4, 2, 3][b % 4];
                let (uses_max, life_ms) = (1 + d as u32 % 3, DAY_MS);
                let secret_sha256 = [d as u8; 32];
                (
                    owner,
                    Body::CreateEnrolKey(CreateEnrolKey {
                        kind,
                        name: text,
                        target,
                        secret_sha256: secret_sha256.to_vec(),
                        uses_max,
                        life_ms,
                        ephemeral: false,
                    }),
                )
            }
            20 => (owner, Body::RevokeEnrolKey(RevokeEnrolKey { id: self.some(c, rows::EnrolKey::id) })),
            21 => {
                let keys: Vec<rows::EnrolKey> = self.state.rows().collect();
                let key = keys.get(d % keys.len().max(1));
                let secret = key.and_then(|key| key.secret_sha256.first().copied()).unwrap_or(0);
                let enrol = Enrol {
                    secret_sha256: vec![secret; 32],
                    kind: key.map_or(1, |key| key.kind),
                    key_sha256: [c as u8; 32].to_vec(),
                    name: text,
                    node: 100 + c as u64,
                };
                (self.enrolment(secret), Body::Enrol(enrol))
            }
            22 => {
                let of = match b % 4 {
                    0 => Subject::Device(self.some(c, rows::Device::id)),
                    1 => Subject::Workload(self.some(c, rows::Workload::id)),
                    2 => Subject::Connector(self.some(c, rows::Connector::id)),
                    _ => Subject::Broker(NODE),
                };
                let (serial, subject) = (format!("{d:02x}"), text);
                let issued = CertificateIssued {
                    serial,
                    subject,
                    key_sha256: [c as u8; 32].to_vec(),
                    not_after_ms: 1,
                    of: Some(of),
                    ..CertificateIssued::default()
                };
                (Actor::BROKER, Body::CertificateIssued(issued))
            }
            23 => {
                let subject = match b % 4 {
                    0 => Subject::Device(self.some(c, rows::Device::id)),
                    1 => Subject::Workload(self.some(c, rows::Workload::id)),
                    2 => Subject::Connector(self.some(c, rows::Connector::id)),
                    _ => Subject::Broker(100 + c as u64),
                };
                (owner, Body::Revoke(Revoke { subject: Some(subject) }))
            }
            24 => {
                let down = if flag { vec![format!("{text}:80")] } else { Vec::new() };
                let connector = self.some(c, rows::Connector::id);
                let change = AvailabilityChange { connector, stream: d as u64, up: flag, down };
                (Actor::BROKER, Body::Availability(AvailabilityChanges { changes: vec![change] }))
            }
            25 => (Actor::BROKER, Body::Forget(Forget { rows: self.state.over(self.now_ms) })),
            26 => {
                let limit = Limit::ALL[a % Limit::ALL.len()];
                (owner, Body::SetLimit(SetLimit { limit: limit.into(), value: limit.value_max() - c as u64 }))
            }
            27 => {
                let connector = self.some(c, rows::Connector::id);
                (owner, Body::MoveConnector(MoveConnector { connector, group: NAMES[d % 2].to_owned() }))
            }
            28 => {
                let connector = self.some(c, rows::Connector::id);
                (owner, Body::DeleteConnector(DeleteConnector { connector }))
            }
            29 => {
                let settings = spec::Directory {
                    name: NAMES[b % 2].to_owned(),
                    domains: vec!["demo.test".to_owned()],
                    issuer: format!("https://idp-{}.test", c % 2),
                    client_id: text,
                    attribute: spec::UserAttribute::UserName as i32,
                    create_users: flag,
                    enrol: Some(spec::Enrolling::Code as i32),
                    ..spec::Directory::default()
                };
                let put = ApplyPut::new(spec::Object::Directory(Box::new(settings)), None);
                (owner, Body::Apply(Apply { puts: vec![put], ..Apply::default() }))
            }
            30 => {
                let device = LogInOn::Device(self.some(d, rows::Device::id));
                let new = NewDevice { name: text, key_sha256: vec![c as u8; 32], by_code: flag };
                let log_in = LogIn {
                    directory: self.some(a, rows::Directory::id),
                    subject: NAMES[b].to_owned(),
                    fields: Some(user(b, c, true)),
                    login_ms: self.now_ms,
                    method: "oidc".to_owned(),
                    name: format!("{c}-{d}"),
                    refresh_token: None,
                    on: Some(if flag { device } else { LogInOn::NewDevice(new) }),
                    claims: Default::default(),
                    omitted: Vec::new(),
                    ..Default::default()
                };
                (Actor::BROKER, Body::LogIn(log_in))
            }
            31 => (Actor::BROKER, Body::LogOut(LogOut { login: self.some(c, rows::Login::id), refused: false })),
            32 => {
                let (group, role) = (self.some(c, rows::Group::id), (d % 6) as i32);
                (owner, Body::SetGroupRole(SetGroupRole { group, role }))
            }
            33 => {
                let subject = Some(Disabled::User(self.user(c)));
                (owner, Body::Disable(Disable { subject, disabled: flag }))
            }
            _ => {
                let receiver = self.some(c, rows::Receiver::id);
                let cursor = CursorMove { receiver, broker: NODE, boot: b as u64, next_seq: d as u64 };
                (Actor::BROKER, Body::MoveCursors(MoveCursors { moves: vec![cursor] }))
            }
        }
    }
}

const KINDS: u8 = 35;
const NAMES: [&str; 6] = ["corp", "partners", "Ann", "ann", "sales", "a name that is longer than a short key"];

fn name(body: &Body) -> String {
    format!("{body:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

fn broker(node: u64, name: usize) -> Body {
    Body::PutBroker(PutBroker { name: format!("{}-{node}", NAMES[name]), ..testing::broker_fields(node) })
}

fn user(name: usize, more: usize, active: bool) -> UserFields {
    UserFields {
        user_name: NAMES[name].into(),
        external_id: if more.is_multiple_of(3) { String::new() } else { format!("x{}", more % 5) },
        display_name: format!("{more}"),
        active,
        attributes: "{}".into(),
    }
}

/// Most objects refer to a region and a connector group, so a transaction usually includes both.
fn objects(a: usize, b: usize, c: usize, flag: bool) -> Apply {
    use spec::Object;
    let name = NAMES[a].to_owned();
    let group = NAMES[b % 2].to_owned();
    let region = |name: &str| spec::Region {
        name: name.to_owned(),
        latitude: b as f64,
        longitude: c as f64,
        ..Default::default()
    };
    let connector_group = spec::ConnectorGroup { name: group.clone(), region: "eu".into() };
    let object = match c % 8 {
        7 => Object::Group(spec::Group { name: name.clone(), users: vec![NAMES[b].to_owned()], ..Default::default() }),
        0 => Object::Region(region(&name)),
        6 => Object::Policy(policy(a, b, flag)),
        1 => Object::Zone(spec::Zone { name: format!("z{a}.internal"), pass: false, search: false }),
        2 => Object::SegmentGroup(spec::SegmentGroup { name: name.clone(), ..Default::default() }),
        3 => Object::Segment(spec::Segment {
            name: name.clone(),
            hosts: vec![format!("h{b}.internal")],
            networks: vec![],
            tcp: vec![format!("{}", 80 + a)],
            udp: vec![],
            inclusive: flag,
            connector_groups: vec![group],
            groups: vec![],
            idle_timeout_s: Some(0),
            absolute_timeout_s: Some(0),
            ..spec::Segment::default()
        }),
        4 => Object::Receiver(Box::new(spec::Receiver {
            name: name.clone(),
            address: "127.0.0.1:514".into(),
            ..spec::Receiver::default()
        })),
        _ => Object::ConnectorGroup(spec::ConnectorGroup { name: name.clone(), region: "eu".into() }),
    };
    let key = object.key();
    let mut puts = vec![Object::Region(region("eu")), Object::ConnectorGroup(connector_group), object];
    puts.dedup_by_key(|object| object.key());
    let delete = flag && c.is_multiple_of(5);
    let deletes = if delete { vec![puts.pop().map_or(key, |object| object.key()).into()] } else { Vec::new() };
    let put = |object| {
        let compiled = match &object {
            Object::Policy(policy) => Some(crate::policy::compile(policy).expect("it is a valid policy")),
            _ => None,
        };
        ApplyPut::new(object, compiled)
    };
    let puts = puts.into_iter().map(put).collect();
    Apply { puts, deletes, ..Apply::default() }
}

/// A policy for a user or group that may exist, be created later or be deleted.
fn policy(a: usize, b: usize, forbids: bool) -> spec::Policy {
    let (effect, kind) = (if forbids { "forbid" } else { "permit" }, if b < 3 { "Group" } else { "User" });
    let cedar = format!("{effect}(principal in {kind}::\"{}\", action, resource);", NAMES[b]);
    spec::Policy { name: NAMES[a].to_owned(), cedar, simulate: false, ..Default::default() }
}

#[test]
fn a_state_loaded_from_the_written_rows_equals_the_original_and_makes_the_same_decisions() {
    let done = RefCell::new(BTreeSet::new());
    let config = Config { failure_persistence: None, ..Config::with_cases(96) };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let result = runner.run(&steps(), |batches| {
        let mut replica = StoredReplica::new();
        for batch in batches {
            let commands = batch.into_iter().map(|step| replica.command(step)).collect();
            replica.batch(commands);
        }
        for (number, configuration_then) in &replica.revisions {
            let then = replica.state.at_revision(*number).expect("few enough are kept");
            assert_eq!(configuration(&then), *configuration_then, "revision {number}");
        }
        done.borrow_mut().append(&mut replica.done);
        Ok(())
    });
    if let Err(error) = result {
        panic!("{error}");
    }
    // `Apply` is there twice, and the first command of a cluster comes on top.
    assert_eq!(done.borrow().len(), usize::from(KINDS), "some commands of each kind were applied: {:?}", done.borrow());
}

proptest! {
    #[test]
    fn the_difference_of_index_keys_is_that_of_a_linear_search(
        parts in proptest::array::uniform4(proptest::collection::vec(0..40u32, 0..20)),
    ) {
        let [start, one, other, end] = parts;
        let keys = |middle: &[u32]| Vec::from_iter([&start, middle, &end].concat().into_iter().map(IndexKey::Number));
        let (one, other) = (keys(&one), keys(&other));
        let expected = Vec::from_iter(one.iter().filter(|key| !other.contains(key)));
        prop_assert_eq!(Vec::from_iter(difference(&one, &other)), expected);
    }
}
