//! Brokers reduced to their keys: each proposes what it would in a cluster, and the state decides.

use selvedge_domain::command::{
    Apply, ApplyPut, Body, Command, InitCluster, PutBroker, RaiseMinVersion, RemoveBroker, SealedField,
};
use selvedge_domain::decide::{BeginEpoch, Beyond};
use selvedge_domain::rows::{BrokerRole, Receiver, Secret, Token};
use selvedge_domain::spec::{self, Object};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Actor, Changes, Outcome, RejectedCode};
use tempfile::TempDir;

use super::*;
use crate::issuer::Seal;

const TOKEN: Field<'_> = Field { kind: "receiver", name: "SIEM", field: "token" };

struct World {
    state: State,
    brokers: Vec<Secrets>,
    dir: TempDir,
}

impl World {
    /// The first two brokers serve `web`, the third does not.
    fn new(version: u32) -> Self {
        let mut world = Self { state: State::default(), brokers: Vec::new(), dir: tempfile::tempdir().unwrap() };
        let init = InitCluster {
            cluster_id: vec![1; 16],
            trust_domain: "demo.test".to_owned(),
            owner_sha256: vec![9; 32],
            knock_secret: vec![8; 32],
            lease_ms: 10_000,
            hold_ms: 30_000,
            version,
            ..InitCluster::default()
        };
        world.done(1, Actor::BOOTSTRAP, Body::InitCluster(init));
        for (node, web) in [(1, true), (2, true), (3, false)] {
            world.add(node, web);
        }
        world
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
            cluster_id: [1; 16],
            epoch,
            broker: PutBroker { node, name: format!("b{node}"), roles, ..PutBroker::default() },
            owner_sha256: [epoch as u8; 32],
            holds: false,
            beyond: Beyond::default(),
            sealing_key: own.as_ref().map_or_else(Vec::new, |own| own.public().to_vec()),
        };
        self.state.begin_epoch(1, &begin, &mut Changes::default()).unwrap();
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
        let mut owners = self.state.rows::<Token>().filter(|token| !token.revoked);
        let token = owners.next().unwrap();
        Actor::token(token.id(), token.generation)
    }

    fn apply(&mut self, proposer: u64, actor: Actor, body: Body) -> Outcome {
        self.state.apply(1, &Command::new(actor, proposer, None, body), &mut Changes::default())
    }

    fn done(&mut self, proposer: u64, actor: Actor, body: Body) {
        let outcome = self.apply(proposer, actor, body.clone());
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?} for {body:?}");
    }

    /// Lets every broker do its part until there is nothing left to do; returns the number of commands.
    fn settle(&mut self) -> usize {
        let mut commands = 0;
        loop {
            let next = |broker: &Secrets| {
                let body = broker.own_part(&self.state).or_else(|| broker.shared_part(&self.state));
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
        let value = self.brokers[0].seal(&self.state, SecretScope::Brokers, TOKEN, token.as_bytes()).unwrap();
        self.done(self.brokers[0].node, self.owner(), receiver(value));
    }

    fn token(&self) -> Secret {
        let siem = self.state.find::<Receiver>(IndexKey::name("siem")).unwrap();
        self.state.secret(Table::Receiver, siem.id(), "token").unwrap()
    }

    fn open(&self, broker: usize) -> Result<String, Error> {
        let clear = self.brokers[broker].open(&self.state, TOKEN, &self.token().value)?;
        Ok(String::from_utf8(clear.to_vec()).unwrap())
    }

    fn rotate(&mut self, scope: SecretScope) {
        let add = self.brokers[0].new_key(&self.state, scope).unwrap();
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
    let mut world = World::new(2);
    assert!(world.settle() > 0);
    world.put_token("s3cret");
    assert!(!world.token().value.bytes.windows(6).any(|bytes| bytes == b"s3cret"));
    for broker in 0..3 {
        assert_eq!(world.open(broker).as_deref(), Ok("s3cret"));
    }
    let of = Field { kind: "directory", name: "corp", field: "client_secret" };
    let login = world.brokers[1].seal(&world.state, SecretScope::Web, of, b"login").unwrap();
    assert_eq!(world.brokers[0].open(&world.state, of, &login).unwrap().as_slice(), b"login");
    let missing = Error::NoKey { scope: "web", number: 1 };
    assert_eq!(world.brokers[2].open(&world.state, of, &login), Err(missing), "it does not serve `web`");
    assert_eq!(world.brokers[2].missing(&world.state), 0);
}

#[test]
fn a_secret_opens_only_for_its_own_field_and_only_unmodified() {
    let mut world = World::new(2);
    world.settle();
    world.put_token("s3cret");
    let (state, broker, value) = (&world.state, &world.brokers[0], world.token().value);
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
    let mut world = World::new(2);
    world.settle();
    world.put_token("s3cret");
    let (before, old_key) = (world.token(), world.state.secret_key(1, 1).unwrap());
    // The removed broker had the key.
    world.done(1, world.owner(), Body::RemoveBroker(RemoveBroker { node: 3 }));
    assert!(old_key.share(3).is_some() && world.state.secret_key(1, 1).unwrap().share(3).is_none());
    world.rotate(SecretScope::Brokers);
    assert_eq!(world.open(1).as_deref(), Ok("s3cret"), "readable before it is resealed");
    world.brokers.truncate(2);
    world.settle();
    let numbers: Vec<_> = world.state.rows::<SecretKey>().map(|key| (key.scope, key.number)).collect();
    assert_eq!(numbers, [(1, 2), (2, 1)]);
    assert_eq!((before.value.key, world.token().value.key), (1, 2));
    for broker in 0..2 {
        assert_eq!(world.open(broker).as_deref(), Ok("s3cret"));
    }
    // A value that was sealed under the deleted key would be lost.
    let refused = world.apply(1, world.owner(), receiver(before.value));
    assert!(matches!(refused, Outcome::Refused(refused) if refused.code == RejectedCode::Conflict));
}

#[test]
fn only_an_owner_may_replace_a_key_that_brokers_have() {
    let mut world = World::new(2);
    world.settle();
    let add = world.brokers[0].new_key(&world.state, SecretScope::Brokers).unwrap();
    let refused = world.apply(1, Actor::BROKER, Body::AddSecretKey(add.clone()));
    assert!(matches!(refused, Outcome::Refused(refused) if refused.code == RejectedCode::Forbidden));
    world.done(1, world.owner(), Body::AddSecretKey(add.clone()));
    let twice = world.apply(1, world.owner(), Body::AddSecretKey(add));
    assert!(matches!(twice, Outcome::Refused(refused) if refused.code == RejectedCode::Conflict));
}

#[test]
fn a_broker_that_lost_its_own_key_gets_every_cluster_key_again() {
    let mut world = World::new(2);
    world.settle();
    world.put_token("s3cret");
    world.brokers[2] = Secrets::new(3, Some(world.sealing_key("b3 anew")));
    assert_eq!(world.open(2), Err(Error::NoKey { scope: "brokers", number: 1 }));
    world.settle();
    assert_eq!(world.open(2).as_deref(), Ok("s3cret"));
}

#[test]
fn a_cluster_with_earlier_rules_has_no_secrets_until_its_version_is_raised() {
    let mut world = World::new(1);
    assert_eq!(world.settle(), 0);
    world.done(1, world.owner(), Body::RaiseMinVersion(RaiseMinVersion { version: 2 }));
    assert!(world.settle() > 0);
    world.put_token("s3cret");
    assert_eq!(world.open(2).as_deref(), Ok("s3cret"));
}

#[test]
fn a_broker_without_web_passes_on_its_keys_when_no_other_is_left() {
    let mut world = World::new(2);
    world.settle();
    world.put_token("s3cret");
    for node in [1, 2] {
        world.done(node, world.owner(), Body::RemoveBroker(RemoveBroker { node }));
    }
    world.brokers.drain(..2);
    world.add(4, true);
    let last = world.apply(4, world.owner(), Body::RemoveBroker(RemoveBroker { node: 3 }));
    assert!(matches!(last, Outcome::Refused(refused) if refused.code == RejectedCode::Conflict), "it has the only key");
    world.settle();
    assert_eq!(world.open(1).as_deref(), Ok("s3cret"));
}

#[test]
fn a_share_for_an_outdated_sealing_key_is_dropped_and_created_again() {
    let mut world = World::new(2);
    world.settle();
    world.put_token("s3cret");
    let add = world.brokers[0].new_key(&world.state, SecretScope::Brokers).unwrap();
    let anew = Secrets::new(3, Some(world.sealing_key("b3 anew")));
    let Some(said) = anew.own_part(&world.state) else { panic!("it has another key") };
    world.done(3, Actor::BROKER, said);
    world.done(1, world.owner(), Body::AddSecretKey(add));
    world.brokers[2] = anew;
    assert_eq!(world.brokers[2].missing(&world.state), 2);
    world.settle();
    assert_eq!((world.brokers[2].missing(&world.state), world.open(2).as_deref()), (0, Ok("s3cret")));
}

#[test]
fn secrets_survive_a_restore_with_a_brokers_own_key_and_can_be_entered_again_after_one_without() {
    let mut world = World::new(2);
    world.settle();
    world.put_token("s3cret");
    for (epoch, node) in [(2, 12), (3, 11)] {
        world.restore(epoch, node, Some("b1"));
        assert_eq!(world.open(0).as_deref(), Ok("s3cret"), "epoch {epoch}");
        world.settle();
    }
    world.restore(4, 13, None);
    assert!(world.open(0).is_err());
    world.settle();
    world.put_token("again");
    assert_eq!(world.open(0).as_deref(), Ok("again"));
}
