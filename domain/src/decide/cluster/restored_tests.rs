//! A new epoch: what is void, who is held, and how they are released.

use crate::command::{PutDirectory, RegisterClient, ReplaceUser, SetTime, *};
use crate::decide::{BeginEpoch, Beyond};
use crate::id::Id;
use crate::rows::{self, EnrolKind};
use crate::state::{IndexKey, State, Table};
use crate::testing::{NODE, Replica, apply, broker, enrol, group_objects, key, user};

const NEXT: u64 = 8;

fn begin(holds: bool) -> BeginEpoch {
    let Body::PutBroker(next) = broker(NEXT) else { panic!("a broker") };
    BeginEpoch {
        cluster_id: [1; 16],
        epoch: 2,
        broker: next,
        owner_sha256: [10; 32],
        holds,
        beyond: Beyond::default(),
        sealing_key: Vec::new(),
    }
}

/// A state with a person, their device and a connector.
struct Peopled {
    replica: Replica,
    ann: Id,
    device: Id,
    connector: Id,
}

fn peopled() -> Peopled {
    let mut replica = Replica::new();
    replica.done(replica.owner(), apply(group_objects()));
    let ann = replica.user("ann");
    replica.done(replica.owner(), key(EnrolKind::Device, "ann", 1));
    let device = replica.done(replica.enrolment(), enrol(EnrolKind::Device, 1))[0];
    let Body::CreateEnrolKey(connectors) = key(EnrolKind::Connector, "g", 1) else { panic!("a key") };
    replica.done(replica.owner(), Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: vec![6; 32], ..connectors }));
    let secret = replica.state.find::<rows::EnrolKey>(IndexKey::secret(&[6; 32])).expect("created above").id();
    let Body::Enrol(connector) = enrol(EnrolKind::Connector, 2) else { panic!("an enrolment") };
    let connector = Body::Enrol(Enrol { secret_sha256: vec![6; 32], ..connector });
    let connector = replica.done(Actor::enrolment(secret), connector)[0];
    Peopled { replica, ann, device, connector }
}

impl Replica {
    fn begin(&mut self, begin: &BeginEpoch) {
        self.changes = Default::default();
        self.state.begin_epoch(self.now_ms, begin, &mut self.changes).expect("begins");
        let loaded = State::load(self.state.meta(), self.state.all_rows()).expect("the rows form a valid state");
        assert!(loaded.adds_up() && loaded.is_same(&self.state));
    }

    /// Proposes through the new epoch's broker.
    fn now(&mut self, actor: Actor, body: Body) -> Outcome {
        self.apply(NEXT, actor, body)
    }

    fn new_owner(&self) -> Actor {
        let token = self.state.find::<rows::Token>(IndexKey::secret(&[10; 32])).expect("created by the new epoch");
        Actor::token(token.id(), token.generation)
    }

    fn holds_device(&self, id: Id) -> bool {
        let device = self.state.by_id::<rows::Device>(id).expect("a device");
        self.state.is_held(id, device.vouched_epoch)
    }

    fn holds_connector(&self, id: Id) -> bool {
        let connector = self.state.by_id::<rows::Connector>(id).expect("a connector");
        self.state.is_held(id, connector.vouched_epoch)
    }

    fn holds_user(&self, id: Id) -> bool {
        let user = self.state.by_id::<rows::User>(id).expect("a user");
        self.state.is_held(id, user.vouched_epoch)
    }
}

fn code(outcome: Outcome) -> RejectedCode {
    match outcome {
        Outcome::Done { .. } => RejectedCode::None,
        Outcome::Refused(rejected) => rejected.code,
    }
}

#[test]
fn event_numbers_continue_in_the_next_epoch_and_the_journal_starts_there() {
    let mut replica = peopled().replica;
    let before = replica.state.position();
    replica.begin(&begin(true));
    let first = replica.changes.events.first().and_then(|event| event.id).expect("an event");
    assert_eq!(first, Id::new(before.epoch + 1, before.seq + 1));
    assert_eq!(replica.changes.events[0].event.as_ref().map(|event| event.name()), Some("epoch.began"));
    assert_eq!(replica.state.meta().journal_compacted, before.seq);
    assert!(replica.changes.events.last().is_some_and(|event| event.last), "all events belong to one command");
    let made = replica
        .now(replica.new_owner(), Body::PutDirectory(PutDirectory { name: "other".into(), token_sha256: vec![4; 32] }));
    let Outcome::Done { ids, .. } = made else { panic!("{made:?}") };
    assert_eq!(ids[0].epoch, before.epoch + 1);
}

#[test]
fn tokens_of_the_earlier_epoch_and_its_brokers_are_void() {
    let mut replica = peopled().replica;
    let (owner, directory) = (replica.owner(), replica.directory());
    replica.done(replica.owner(), Body::RegisterClient(RegisterClient { boot: 1 }));
    let Body::CreateEnrolKey(unused) = key(EnrolKind::Connector, "g", 9) else { panic!("a key") };
    replica.done(replica.owner(), Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: vec![3; 32], ..unused }));
    replica.begin(&begin(false));
    let put = || Body::PutDirectory(PutDirectory { name: "x".into(), token_sha256: vec![2; 32] });
    assert_eq!(code(replica.now(owner.clone(), put())), RejectedCode::Unauthenticated);
    assert_eq!(code(replica.now(directory, Body::CreateUser(user("bob")))), RejectedCode::Unauthenticated);
    assert!(
        replica.state.find::<rows::Directory>(IndexKey::secret(&[5; 32])).is_none(),
        "its token no longer identifies it"
    );
    assert!(replica.state.rows::<rows::EnrolKey>().all(|key| key.revoked));
    assert!(replica.state.row::<rows::Broker>(&NODE.to_be_bytes()).is_some_and(|broker| broker.removed));
    assert_eq!((replica.state.count(Table::Client), replica.state.count(Table::Availability)), (0, 0));
    // Through the old broker, with the new owner's token.
    let command = Command::new(replica.new_owner(), NODE, None, put());
    let outcome = replica.state.apply(replica.now_ms, &command, &mut replica.changes);
    assert_eq!(code(outcome), RejectedCode::Forbidden);
    assert_eq!(code(replica.now(replica.new_owner(), put())), RejectedCode::None);
}

#[test]
fn identities_that_nobody_vouches_for_are_held_until_they_are_released() {
    let Peopled { mut replica, ann, device, connector } = peopled();
    replica.begin(&begin(true));
    assert!(replica.holds_user(ann) && replica.holds_device(device) && replica.holds_connector(connector));

    // A certificate or one-time code for a held identity would bypass the hold.
    let issued = Body::CertificateIssued(CertificateIssued {
        serial: "aa".into(),
        subject: "spiffe://demo.test/connector/1-1".into(),
        key_sha256: vec![2; 32],
        not_after_ms: u64::MAX,
        of: Some(Subject::Connector(connector)),
        ..CertificateIssued::default()
    });
    assert_eq!(code(replica.now(Actor::BROKER, issued.clone())), RejectedCode::Forbidden);
    let Body::CreateEnrolKey(code_for_ann) = key(EnrolKind::Device, "ann", 1) else { panic!("a key") };
    let made = Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: vec![2; 32], ..code_for_ann });
    assert_eq!(code(replica.now(replica.new_owner(), made)), RejectedCode::None);
    let secret = replica.state.find::<rows::EnrolKey>(IndexKey::secret(&[2; 32])).expect("created above").id();
    let Body::Enrol(again) = enrol(EnrolKind::Device, 3) else { panic!("an enrolment") };
    let again = Body::Enrol(Enrol { secret_sha256: vec![2; 32], ..again });
    assert_eq!(code(replica.now(Actor::enrolment(secret), again)), RejectedCode::Forbidden);

    // The directory pushes the user again, unchanged: that vouches for them.
    let owner = replica.new_owner();
    assert_eq!(
        code(
            replica.now(
                owner.clone(),
                Body::PutDirectory(PutDirectory { name: "demo".into(), token_sha256: vec![4; 32] })
            )
        ),
        RejectedCode::None
    );
    let replaced = Body::ReplaceUser(ReplaceUser { id: ann, version: None, keeps_active: false, fields: user("ann") });
    assert_eq!(code(replica.now(replica.directory(), replaced)), RejectedCode::None);
    assert!(!replica.holds_user(ann) && replica.holds_device(device));

    for subject in [Subject::Device(device), Subject::Connector(connector)] {
        let released = replica.now(owner.clone(), Body::Release(Release::of(subject)));
        assert_eq!(code(released), RejectedCode::None);
    }
    assert!(!replica.holds_device(device) && !replica.holds_connector(connector));
    assert_eq!(code(replica.now(Actor::BROKER, issued)), RejectedCode::None);
}

#[test]
fn everything_is_released_by_an_owner_who_names_the_cluster() {
    let Peopled { mut replica, ann, device, connector } = peopled();
    replica.begin(&begin(true));
    let owner = replica.new_owner();
    let release = |cluster_id| Body::Release(Release::everything(cluster_id));
    assert_eq!(code(replica.now(owner.clone(), release([2; 16]))), RejectedCode::Invalid);
    assert!(replica.holds_user(ann));
    assert_eq!(code(replica.now(Actor::BROKER, release([1; 16]))), RejectedCode::Forbidden);
    assert_eq!(code(replica.now(owner, release([1; 16]))), RejectedCode::None);
    assert!(!replica.holds_user(ann) && !replica.holds_device(device) && !replica.holds_connector(connector));
}

#[test]
fn a_complete_state_holds_nobody_new_and_releases_nobody() {
    let Peopled { mut replica, ann, device, .. } = peopled();
    replica.begin(&begin(false));
    assert!(!replica.holds_user(ann) && !replica.holds_device(device));

    let Peopled { mut replica, ann, device, connector } = peopled();
    replica.begin(&begin(true));
    let released = replica.now(replica.new_owner(), Body::Release(Release::of(Subject::Connector(connector))));
    assert_eq!(code(released), RejectedCode::None);
    let Body::PutBroker(third) = broker(NEXT + 1) else { panic!("a broker") };
    replica.begin(&BeginEpoch { epoch: 3, broker: third.clone(), owner_sha256: [11; 32], ..begin(false) });
    assert!(replica.holds_user(ann) && replica.holds_device(device) && !replica.holds_connector(connector));
    let fourth = PutBroker { node: NEXT + 2, ..third };
    replica.begin(&BeginEpoch { epoch: 9, broker: fourth, owner_sha256: [12; 32], ..begin(true) });
    assert!(replica.holds_connector(connector), "identities released before are held again after another loss");
}

#[test]
fn what_was_revoked_after_the_state_was_saved_stays_revoked() {
    let Peopled { mut replica, ann, device, connector } = peopled();
    let bob = replica.user("bob");
    let fields = GroupFields { display_name: "sales".into(), external_id: String::new(), members: vec![ann, bob] };
    let sales = replica.done(replica.directory(), Body::CreateGroup(fields))[0];
    let Body::CreateEnrolKey(devices) = key(EnrolKind::Device, "bob", 1) else { panic!("a key") };
    replica.done(replica.owner(), Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: vec![17; 32], ..devices }));
    let secret = replica.state.find::<rows::EnrolKey>(IndexKey::secret(&[17; 32])).expect("created above").id();
    let Body::Enrol(other) = enrol(EnrolKind::Device, 3) else { panic!("an enrolment") };
    let other = Body::Enrol(Enrol { secret_sha256: vec![17; 32], ..other });
    let other = replica.done(Actor::enrolment(secret), other)[0];
    let unknown = Id::new(1, 999_999);
    let beyond = Beyond {
        revoked: vec![Subject::Device(device), Subject::Connector(connector), Subject::Workload(unknown)],
        disabled: vec![ann, unknown],
        barred: vec![Disabled::User(bob), Disabled::Device(other), Disabled::User(unknown)],
        left: vec![(sales, vec![bob, unknown]), (unknown, vec![bob])],
        certificates: vec![rows::Certificate { serial: "bb".into(), ..Default::default() }],
        ..Default::default()
    };
    replica.begin(&BeginEpoch { beyond, ..begin(true) });
    assert_eq!(code(replica.now(replica.new_owner(), Body::Release(Release::everything([1; 16])))), RejectedCode::None);
    let user = |replica: &Replica, id| replica.state.by_id::<rows::User>(id).expect("a user");
    assert!(!user(&replica, ann).active && user(&replica, ann).generation == 2);
    assert!(user(&replica, bob).active && user(&replica, bob).groups.is_empty());
    assert!(user(&replica, bob).disabled, "even if the directory pushes the user as active");
    assert!(replica.state.by_id::<rows::Device>(other).is_some_and(|row| row.disabled));
    assert!(replica.state.by_id::<rows::Device>(device).is_some_and(|row| row.revoked && row.generation == 2));
    assert!(replica.state.by_id::<rows::Connector>(connector).is_some_and(|row| row.revoked));
    let released = replica.now(replica.new_owner(), Body::Release(Release::of(Subject::Device(device))));
    assert_eq!(code(released), RejectedCode::NotFound, "a release does not undo a revocation");
    assert!(replica.state.row::<rows::Certificate>(b"bb").is_some());
}

#[test]
fn an_epoch_does_not_start_from_another_cluster_with_a_used_node_or_with_an_old_number() {
    let mut replica = peopled().replica;
    let before = (replica.state.state_hash(), replica.state.position());
    let Body::PutBroker(used) = broker(NODE) else { panic!("a broker") };
    for (wrong, refused) in [
        (BeginEpoch { cluster_id: [2; 16], ..begin(true) }, RejectedCode::Forbidden),
        (BeginEpoch { broker: used, ..begin(true) }, RejectedCode::Conflict),
        (BeginEpoch { epoch: 1, ..begin(true) }, RejectedCode::Invalid),
    ] {
        let error = replica.state.begin_epoch(replica.now_ms, &wrong, &mut replica.changes).expect_err("refused");
        assert_eq!(error.code, refused);
        assert_eq!((replica.state.state_hash(), replica.state.position()), before);
    }
}

#[test]
fn cluster_time_can_only_be_set_forward_and_only_by_an_owner() {
    let mut replica = Replica::new();
    let (owner, now_ms) = (replica.owner(), replica.now_ms);
    let to_ms = now_ms + 40 * 24 * 3_600_000;
    assert_eq!(
        replica.refused(replica.directory(), Body::SetTime(SetTime { time_ms: to_ms })),
        RejectedCode::Forbidden
    );
    replica.done(owner.clone(), Body::SetTime(SetTime { time_ms: to_ms }));
    assert_eq!(replica.state.time_ms(), to_ms);
    assert_eq!(replica.refused(owner.clone(), Body::SetTime(SetTime { time_ms: to_ms })), RejectedCode::Invalid);
    assert_eq!(replica.refused(owner, Body::SetTime(SetTime { time_ms: now_ms })), RejectedCode::Invalid);
    assert_eq!(replica.state.time_ms(), to_ms, "an entry with an earlier timestamp does not set it back");
}

#[test]
fn a_user_who_left_a_list_after_the_state_was_saved_is_no_longer_listed() {
    let Peopled { mut replica, ann, .. } = peopled();
    let list = crate::testing::objects("{kind: Group, name: temps, users: [ann]}");
    let temps = replica.done(replica.owner(), crate::testing::apply(list))[0];
    let beyond = Beyond { left: vec![(temps, vec![ann])], ..Default::default() };
    replica.begin(&BeginEpoch { beyond, ..begin(true) });
    assert_eq!(replica.state.by_id::<rows::Group>(temps).unwrap().users, []);
}
