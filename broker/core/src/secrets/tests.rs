//! Brokers reduced to their keys: each proposes what it would in a cluster, and the state decides.

use selvedge_domain::command::{Apply, ApplyPut, Body, PutBroker, RemoveBroker, SealedField};
use selvedge_domain::decide::{BeginEpoch, Beyond};
use selvedge_domain::rows::{BrokerRole, Receiver, Secret, Token};
use selvedge_domain::spec::{self, Object};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::testing::{self, Replica};
use selvedge_domain::{Actor, Changes, Outcome, RejectedCode};
use tempfile::TempDir;

use super::*;
use crate::issuer::Seal;

const TOKEN: Field<'_> = Field { kind: "receiver", name: "SIEM", field: "token" };

/// The brokers of a cluster, each with its keys.
struct KeyHolders {
    replica: Replica,
    brokers: Vec<Secrets>,
    dir: TempDir,
}

impl KeyHolders {
    /// The first two brokers serve `web`, the third does not.
    fn new() -> Self {
        let replica = Replica { state: State::default(), changes: Changes::default(), now_ms: 1 };
        let mut holders = Self { replica, brokers: Vec::new(), dir: tempfile::tempdir().unwrap() };
        holders.done(1, Actor::BOOTSTRAP, Body::InitCluster(testing::init()));
        for (node, web) in [(1, true), (2, true), (3, false)] {
            holders.add(node, web);
        }
        holders
    }

    fn add(&mut self, node: u64, web: bool) {
        let mut roles = vec![BrokerRole::Voter as i32, BrokerRole::Edge as i32];
        roles.extend(web.then_some(BrokerRole::Web as i32));
        let put = PutBroker { node, name: format!("b{node}"), roles, ..PutBroker::default() };
        let (proposer, actor) = match self.brokers.first() {
            Some(first) => (first.node, self.owner()),
            None => (node, Actor::BOOTSTRAP),
        };
        self.done(proposer, actor, Body::PutBroker(put));
        self.brokers.push(Secrets::new(node, Some(self.sealing_key(&format!("b{node}")))));
    }

    /// Begins an epoch from the state, with one broker, which has the sealing key of an earlier broker or a new one.
    fn restore(&mut self, epoch: u32, node: u64, key_of: Option<&str>) {
        let own = key_of.map(|name| self.sealing_key(name));
        let roles = BrokerRole::ALL.map(|role| role as i32).to_vec();
        let begin = BeginEpoch {
            cluster_id: testing::CLUSTER_ID,
            epoch,
            broker: PutBroker { node, name: format!("b{node}"), roles, ..PutBroker::default() },
            owner_sha256: [epoch as u8; 32],
            holds: false,
            beyond: Beyond::default(),
            sealing_key: own.as_ref().map_or_else(Vec::new, |own| own.public().to_vec()),
        };
        self.replica.state.begin_epoch(1, &begin, &mut Changes::default()).unwrap();
        let own = own.unwrap_or_else(|| self.sealing_key(&format!("b{node}")));
        self.brokers = vec![Secrets::new(node, Some(own))];
    }

    fn sealing_key(&self, name: &str) -> SealingKey {
        let seal = Seal::File(self.dir.path().join(format!("{name}.key")));
        let dir = self.dir.path().join(name);
        std::fs::create_dir_all(&dir).unwrap();
        let made = SealingKey::load_or_make(&dir, &seal).unwrap();
        let again = SealingKey::load_or_make(&dir, &seal).unwrap();
        assert_eq!(made.public(), again.public(), "the key is kept");
        again
    }

    fn owner(&self) -> Actor {
        let mut owners = self.replica.state.rows::<Token>().filter(|token| !token.revoked);
        let token = owners.next().unwrap();
        Actor::token(token.id(), token.generation)
    }

    fn done(&mut self, proposer: u64, actor: Actor, body: Body) {
        let outcome = self.replica.apply(proposer, actor, body.clone());
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?} for {body:?}");
    }

    /// Lets every broker do its part until there is nothing left to do; returns the number of commands.
    fn settle(&mut self) -> usize {
        let mut commands = 0;
        loop {
            let next = |broker: &Secrets| {
                let body = broker.own_part(&self.replica.state).or_else(|| broker.shared_part(&self.replica.state));
                body.map(|body| (broker.node, body))
            };
            let Some((node, body)) = self.brokers.iter().find_map(next) else { return commands };
            self.done(node, Actor::BROKER, body);
            commands += 1;
            assert!(commands < 100, "there is an end to it");
        }
    }

    /// A receiver with a secret token, sealed by the first broker.
    fn put_token(&mut self, token: &str) {
        let value = self.brokers[0].seal(&self.replica.state, SecretScope::Brokers, TOKEN, token.as_bytes()).unwrap();
        self.done(self.brokers[0].node, self.owner(), receiver(value));
    }

    fn token(&self) -> Secret {
        let siem = self.replica.state.find::<Receiver>(IndexKey::name("siem")).unwrap();
        self.replica.state.secret(Table::Receiver, siem.id(), "token").unwrap()
    }

    fn open(&self, broker: usize) -> Result<String, Error> {
        let clear = self.brokers[broker].open(&self.replica.state, TOKEN, &self.token().value)?;
        Ok(String::from_utf8(clear.to_vec()).unwrap())
    }

    fn rotate(&mut self, scope: SecretScope) {
        let add = self.brokers[0].new_key(&self.replica.state, scope).unwrap();
        self.done(1, self.owner(), Body::AddSecretKey(add));
    }
}

fn receiver(token: Sealed) -> Body {
    let siem = spec::Receiver { name: "siem".to_owned(), address: "siem.test:514".to_owned(), ..Default::default() };
    let mut put = ApplyPut::new(Object::Receiver(siem.into()), None);
    put.secrets.push(SealedField { field: "token".to_owned(), value: token });
    Body::Apply(Apply { puts: vec![put], ..Apply::default() })
}

#[test]
fn a_secret_sealed_by_one_broker_opens_on_every_broker_that_may_have_it() {
    let mut holders = KeyHolders::new();
    assert!(holders.settle() > 0);
    holders.put_token("s3cret");
    assert!(!holders.token().value.bytes.windows(6).any(|bytes| bytes == b"s3cret"));
    for broker in 0..3 {
        assert_eq!(holders.open(broker).as_deref(), Ok("s3cret"));
    }
    let of = Field { kind: "directory", name: "corp", field: "client_secret" };
    let login = holders.brokers[1].seal(&holders.replica.state, SecretScope::Web, of, b"login").unwrap();
    assert_eq!(holders.brokers[0].open(&holders.replica.state, of, &login).unwrap().as_slice(), b"login");
    let missing = Error::NoKey { scope: "web", number: 1 };
    assert_eq!(holders.brokers[2].open(&holders.replica.state, of, &login), Err(missing), "it does not serve `web`");
    assert_eq!(holders.brokers[2].missing(&holders.replica.state), 0);
}

#[test]
fn a_secret_opens_only_for_its_own_field_and_only_unmodified() {
    let mut holders = KeyHolders::new();
    holders.settle();
    holders.put_token("s3cret");
    let (state, broker, value) = (&holders.replica.state, &holders.brokers[0], holders.token().value);
    for other in [Field { kind: "policy", ..TOKEN }, Field { name: "other", ..TOKEN }, Field { field: "key", ..TOKEN }]
    {
        assert_eq!(broker.open(state, other, &value), Err(Error::Unseal), "{other:?}");
    }
    for at in 0..value.bytes.len() {
        let mut changed = value.clone();
        changed.bytes[at] ^= 1;
        assert_eq!(broker.open(state, TOKEN, &changed), Err(Error::Unseal));
    }
}

#[test]
fn after_a_rotation_every_secret_is_resealed_and_the_old_key_is_deleted() {
    let mut holders = KeyHolders::new();
    holders.settle();
    holders.put_token("s3cret");
    let (before, old_key) = (holders.token(), holders.replica.state.secret_key(1, 1).unwrap());
    // The removed broker had the key.
    holders.done(1, holders.owner(), Body::RemoveBroker(RemoveBroker { node: 3 }));
    assert!(old_key.share(3).is_some() && holders.replica.state.secret_key(1, 1).unwrap().share(3).is_none());
    holders.rotate(SecretScope::Brokers);
    assert_eq!(holders.open(1).as_deref(), Ok("s3cret"), "readable before it is resealed");
    holders.brokers.truncate(2);
    holders.settle();
    let numbers: Vec<_> = holders.replica.state.rows::<SecretKey>().map(|key| (key.scope, key.number)).collect();
    assert_eq!(numbers, [(1, 2), (2, 1)]);
    assert_eq!((before.value.key, holders.token().value.key), (1, 2));
    for broker in 0..2 {
        assert_eq!(holders.open(broker).as_deref(), Ok("s3cret"));
    }
    // A value that was sealed under the deleted key would be lost.
    let refused = holders.replica.apply(1, holders.owner(), receiver(before.value));
    assert!(matches!(refused, Outcome::Refused(refused) if refused.code == RejectedCode::Conflict));
}

#[test]
fn only_an_owner_may_replace_a_key_that_brokers_have() {
    let mut holders = KeyHolders::new();
    holders.settle();
    let add = holders.brokers[0].new_key(&holders.replica.state, SecretScope::Brokers).unwrap();
    let refused = holders.replica.apply(1, Actor::BROKER, Body::AddSecretKey(add.clone()));
    assert!(matches!(refused, Outcome::Refused(refused) if refused.code == RejectedCode::Forbidden));
    holders.done(1, holders.owner(), Body::AddSecretKey(add.clone()));
    let twice = holders.replica.apply(1, holders.owner(), Body::AddSecretKey(add));
    assert!(matches!(twice, Outcome::Refused(refused) if refused.code == RejectedCode::Conflict));
}

#[test]
fn a_broker_that_lost_its_own_key_gets_every_cluster_key_again() {
    let mut holders = KeyHolders::new();
    holders.settle();
    holders.put_token("s3cret");
    holders.brokers[2] = Secrets::new(3, Some(holders.sealing_key("b3 anew")));
    assert_eq!(holders.open(2), Err(Error::NoKey { scope: "brokers", number: 1 }));
    holders.settle();
    assert_eq!(holders.open(2).as_deref(), Ok("s3cret"));
}

#[test]
fn a_broker_without_web_passes_on_its_keys_when_no_other_is_left() {
    let mut holders = KeyHolders::new();
    holders.settle();
    holders.put_token("s3cret");
    for node in [1, 2] {
        holders.done(node, holders.owner(), Body::RemoveBroker(RemoveBroker { node }));
    }
    holders.brokers.drain(..2);
    holders.add(4, true);
    let last = holders.replica.apply(4, holders.owner(), Body::RemoveBroker(RemoveBroker { node: 3 }));
    assert!(matches!(last, Outcome::Refused(refused) if refused.code == RejectedCode::Conflict), "it has the only key");
    holders.settle();
    assert_eq!(holders.open(1).as_deref(), Ok("s3cret"));
}

#[test]
fn a_share_for_an_outdated_sealing_key_is_dropped_and_created_again() {
    let mut holders = KeyHolders::new();
    holders.settle();
    holders.put_token("s3cret");
    let add = holders.brokers[0].new_key(&holders.replica.state, SecretScope::Brokers).unwrap();
    let anew = Secrets::new(3, Some(holders.sealing_key("b3 anew")));
    let Some(said) = anew.own_part(&holders.replica.state) else { panic!("it has another key") };
    holders.done(3, Actor::BROKER, said);
    holders.done(1, holders.owner(), Body::AddSecretKey(add));
    holders.brokers[2] = anew;
    assert_eq!(holders.brokers[2].missing(&holders.replica.state), 2);
    holders.settle();
    assert_eq!((holders.brokers[2].missing(&holders.replica.state), holders.open(2).as_deref()), (0, Ok("s3cret")));
}

#[test]
fn secrets_survive_a_restore_with_a_brokers_own_key_and_can_be_entered_again_after_one_without() {
    let mut holders = KeyHolders::new();
    holders.settle();
    holders.put_token("s3cret");
    for (epoch, node) in [(2, 12), (3, 11)] {
        holders.restore(epoch, node, Some("b1"));
        assert_eq!(holders.open(0).as_deref(), Ok("s3cret"), "epoch {epoch}");
        holders.settle();
    }
    holders.restore(4, 13, None);
    assert!(holders.open(0).is_err());
    holders.settle();
    holders.put_token("again");
    assert_eq!(holders.open(0).as_deref(), Ok("again"));
}

#[test]
fn after_an_emergency_and_a_crash_secrets_open_only_with_new_sealing_keys() {
    check_emergency(|_| true);
}

#[test]
fn an_emergency_keeps_secrets_whose_key_the_proposer_lacks() {
    check_emergency(|key| key.number > 1);
}

fn check_emergency(proposer_has: fn(&AddSecretKey) -> bool) {
    use selvedge_domain::command::{CaStep, ChangeCa, EmergencyRotation, RecoverFromTheft, Suspects};
    use selvedge_domain::rows::{Broker, CaAuthority};

    let mut holders = KeyHolders::new();
    holders.done(1, holders.owner(), testing::broker(1));
    let step = Some(CaStep::Publish(CaAuthority::default()));
    holders.done(1, Actor::BROKER, Body::ChangeCa(ChangeCa { document: vec![1], step, ..ChangeCa::default() }));
    holders.settle();
    holders.put_token("hunter2");
    let ssh = selvedge_domain::spec::ServerKind::Ssh;
    let key = crate::server_credentials::new_key(&holders.brokers[0], &holders.replica.state, ssh, "", 0).unwrap();
    holders.done(1, holders.owner(), Body::AddServerKey(key));
    let started = |holders: &KeyHolders| {
        Vec::from([1, 2, 3].map(|node| {
            let dir = holders.dir.path().join(format!("b{node}"));
            let seal = Seal::File(dir.with_extension("key"));
            Secrets::new(node, SealingKey::load(&dir, &seal).unwrap()).stored_in(dir, seal)
        }))
    };
    let leaked = started(&holders);

    let state = &holders.replica.state;
    let own = Broker { sealing_key: leaked[0].next_sealing_key().unwrap(), ..state.broker(1).unwrap() };
    let mut secret_keys = leaked[0].replacement_keys(state, &own).unwrap();
    secret_keys.retain(proposer_has);
    let rotation = EmergencyRotation {
        expect_revision: state.ca_revision(),
        successor: CaAuthority {
            serial: 1,
            own_expires_ms: u64::MAX,
            shares: secret_keys[0].shares.clone(),
            ..CaAuthority::default()
        },
        document: vec![2],
        sealing_key: own.sealing_key,
        secret_keys,
        owner_sha256: vec![40; 32],
        kept_sha256: Suspects::default().kept_sha256(state),
        ..EmergencyRotation::default()
    };
    let recovery = RecoverFromTheft { stolen: Vec::new(), rotation: Some(Box::new(rotation)) };
    holders.done(1, Actor::BROKER, Body::RecoverFromTheft(recovery));
    assert_eq!(holders.replica.state.server_keys(ssh).count(), 0);
    holders.brokers = started(&holders);
    holders.settle();

    holders.brokers = started(&holders);
    assert!((0..3).all(|broker| holders.open(broker).unwrap() == "hunter2"));
    holders.brokers = leaked;
    assert!((0..3).all(|broker| holders.open(broker).is_err()));
}
