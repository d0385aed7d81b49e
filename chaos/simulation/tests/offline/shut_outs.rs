//! Shut-outs under seeded partitions and crashes. `Held`, `ShutOut` and the state machine are real; Raft, the leases, the disks and
//! the network are models.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_domain::command::{Disable, Disabled, ReplaceUser, UserFields};
use selvedge_domain::rows::User;
use selvedge_domain::shut_out::{Held, Order, Orderer, ShutOut};
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Actor, Body, Id, Outcome, State};

const SEEDS: u64 = 60;
const USERS: usize = 4;
/// The last one has no role `web`: it holds copies, and neither accepts nor proposes.
const BROKERS: usize = 4;
const WEB_BROKERS: usize = 3;
/// Steps are further apart than brokers' estimates of cluster time.
const STEP_MS: u64 = 5_000;
const CLOCK_ERROR_MS: i64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    AdmittedWhereAccepted,
    AdmittedAfterHealing,
    ShutOutAfterEnabling,
    GaveAccess,
    NeverSettled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    NotSaved,
    DroppedWithLease,
    AnyPushEnables,
    DatedByLastState,
    DatedAtProposal,
}

#[test]
fn a_shut_out_is_in_force_at_once_and_everywhere_after_healing() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let all = 1..=number("SELVEDGE_SEEDS").unwrap_or(SEEDS);
    for seed in number("SELVEDGE_SEED").map_or(all, |seed| seed..=seed) {
        let replay = format!("SELVEDGE_SEED={seed} scripts/cargo test -p selvedge-simulation --test offline shut_out");
        assert_eq!(run(seed, None), Ok(()), "{replay}");
    }
}

#[test]
fn lost_and_revived_shut_outs_are_found() {
    use Violation::{AdmittedAfterHealing, AdmittedWhereAccepted, ShutOutAfterEnabling};
    const LOST: &[Violation] = &[AdmittedWhereAccepted, AdmittedAfterHealing];
    for (bug, violations) in [
        (Bug::NotSaved, LOST),
        (Bug::DroppedWithLease, LOST),
        (Bug::AnyPushEnables, LOST),
        (Bug::DatedByLastState, LOST),
        (Bug::DatedAtProposal, &[ShutOutAfterEnabling]),
    ] {
        let is_found = |seed| run(seed, Some(bug)).is_err_and(|violation| violations.contains(&violation));
        assert!((1..=5 * SEEDS).any(is_found), "{bug:?} was not found");
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), Violation> {
    let mut world = World::new(seed, bug);
    for _ in 0..40 {
        world.step()?;
    }
    world.side = [0; BROKERS];
    for _ in 0..3 {
        world.leader.now_ms += STEP_MS;
        world.commit(Actor::BROKER, Body::Tick(()));
        (0..BROKERS).try_for_each(|broker| world.work(broker))?;
    }
    world.check_healed()
}

struct Broker {
    state: State,
    held: Held,
    disk: Vec<ShutOut>,
    clock_error_ms: i64,
}

/// Why a user must stay out, with the brokers that have accepted that without a quorum.
#[derive(Clone, Default)]
struct Expected {
    by_directory: Option<Vec<usize>>,
    by_administrator: Option<Vec<usize>>,
}

struct World {
    rng: StdRng,
    bug: Option<Bug>,
    leader: Replica,
    users: [Id; USERS],
    expected: [Expected; USERS],
    brokers: [Broker; BROKERS],
    /// Brokers on the same side reach each other.
    side: [u8; BROKERS],
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut leader = Replica::new();
        let users = std::array::from_fn(|number| leader.user(&format!("user{number}")));
        let brokers = std::array::from_fn(|_| Broker {
            state: leader.state.clone(),
            held: Held::default(),
            disk: Vec::new(),
            clock_error_ms: rng.random_range(-CLOCK_ERROR_MS..CLOCK_ERROR_MS),
        });
        Self { rng, bug, leader, users, expected: Default::default(), brokers, side: [0; BROKERS] }
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.leader.now_ms += STEP_MS;
        let (broker, user) = (self.rng.random_range(0..BROKERS), self.rng.random_range(0..USERS));
        let web = broker % WEB_BROKERS;
        match self.rng.random_range(0..12) {
            0..=2 => self.side = std::array::from_fn(|_| self.rng.random_range(0..3)),
            3 => self.restart(broker),
            4 | 5 => self.shut_out(web, user, Order::Deactivate),
            6 => self.shut_out(web, user, Order::DisableUser),
            7 | 8 if self.has_quorum(web) => drop(self.push(user, None)),
            9 | 10 if self.has_quorum(web) && self.push(user, Some(true)) => self.expected[user].by_directory = None,
            11 if self.has_quorum(web) => self.enable(user),
            _ => {}
        }
        self.check_accepting_brokers()?;
        for broker in 0..BROKERS {
            if self.rng.random_bool(0.4) {
                self.work(broker)?;
            }
        }
        self.check_accepting_brokers()
    }

    fn has_quorum(&self, broker: usize) -> bool {
        self.side[..WEB_BROKERS].iter().filter(|side| **side == self.side[broker]).count() > WEB_BROKERS / 2
    }

    fn commit(&mut self, actor: Actor, body: Body) -> bool {
        matches!(self.leader.apply(NODE, actor, body), Outcome::Done { .. })
    }

    fn row(&self, user: usize) -> User {
        self.leader.state.by_id(self.users[user]).expect("no user is deleted")
    }

    /// Changes an attribute, and `active` if it is given.
    fn push(&mut self, user: usize, active: Option<bool>) -> bool {
        let row = self.row(user);
        let display_name = self.leader.now_ms.to_string();
        let fields = UserFields { active: active.unwrap_or(row.active), display_name, ..testing::user(&row.user_name) };
        let keeps_active = active.is_none() && self.bug != Some(Bug::AnyPushEnables);
        self.commit(
            self.leader.directory(),
            Body::ReplaceUser(ReplaceUser { id: row.id(), version: None, keeps_active, fields }),
        )
    }

    fn set_disabled(&mut self, user: usize, disabled: bool) -> bool {
        let subject = Some(Disabled::User(self.users[user]));
        self.commit(self.leader.owner(), Body::Disable(Disable { subject, disabled }))
    }

    /// An administrator cannot undo a deactivation that the directory has committed.
    fn enable(&mut self, user: usize) {
        if self.set_disabled(user, false) {
            self.expected[user] =
                Expected { by_directory: (!self.row(user).active).then(Vec::new), by_administrator: None };
        }
    }

    fn shut_out(&mut self, broker: usize, user: usize, order: Order) {
        let is_committed = self.has_quorum(broker);
        let is_directory = order == Order::Deactivate;
        let expected = &mut self.expected[user];
        let accepting = if is_directory { &mut expected.by_directory } else { &mut expected.by_administrator };
        accepting.get_or_insert_default().extend((!is_committed).then_some(broker));
        if is_committed {
            assert!(if is_directory { self.push(user, Some(false)) } else { self.set_disabled(user, true) });
            return;
        }
        let Broker { state, clock_error_ms, .. } = &self.brokers[broker];
        let now_ms = if self.bug == Some(Bug::DatedByLastState) { 0 } else { self.leader.now_ms };
        let actor = if is_directory { self.leader.directory() } else { self.leader.owner() };
        let by = Orderer::new(state, &actor, String::new(), String::new());
        let shut_out =
            ShutOut::accept(state, now_ms.saturating_add_signed(*clock_error_ms), NODE, by, order, self.users[user]);
        let shut_out = shut_out.expect("the credential is valid");
        for other in 0..BROKERS {
            // Announcements get lost.
            if other == broker || (self.side[other] == self.side[broker] && self.rng.random_bool(0.7)) {
                self.hold(other, vec![shut_out.clone()]);
            }
        }
    }

    fn hold(&mut self, broker: usize, shut_outs: Vec<ShutOut>) {
        let Broker { state, held, disk, .. } = &mut self.brokers[broker];
        for shut_out in shut_outs {
            held.add(state, shut_out);
        }
        if self.bug != Some(Bug::NotSaved) {
            *disk = held.all().cloned().collect();
        }
    }

    fn restart(&mut self, broker: usize) {
        self.brokers[broker].held = Held::default();
        self.hold(broker, self.brokers[broker].disk.clone());
    }

    /// What a broker's background jobs do.
    fn work(&mut self, broker: usize) -> Result<(), Violation> {
        if !self.has_quorum(broker) {
            for other in 0..WEB_BROKERS {
                if self.side[other] == self.side[broker] {
                    self.hold(broker, self.brokers[other].held.all().cloned().collect());
                }
            }
            return Ok(());
        }
        let mut answered = Vec::new();
        for shut_out in Vec::from_iter(self.brokers[broker].held.all().cloned()) {
            if self.bug == Some(Bug::DroppedWithLease) || (broker < WEB_BROKERS && self.propose(shut_out.clone())?) {
                answered.push(shut_out);
            }
        }
        let Broker { state, held, .. } = &mut self.brokers[broker];
        *state = self.leader.state.clone();
        held.review(state, &answered);
        self.hold(broker, Vec::new());
        Ok(())
    }

    /// Returns true if the answer arrives. A proposal without one may have been committed.
    fn propose(&mut self, mut shut_out: ShutOut) -> Result<bool, Violation> {
        if self.bug == Some(Bug::DatedAtProposal) {
            shut_out.at_ms = self.leader.now_ms;
        }
        let before: [User; USERS] = std::array::from_fn(|user| self.row(user));
        let is_healed = self.side == [0; BROKERS];
        let is_committed = (is_healed || self.rng.random()) && self.commit(Actor::BROKER, Body::Suspend(shut_out));
        for (user, old) in before.iter().enumerate() {
            let new = self.row(user);
            if (new.active && !old.active) || (old.disabled && !new.disabled) || new.groups != old.groups {
                return Err(Violation::GaveAccess);
            }
        }
        Ok(is_committed && (is_healed || self.rng.random()))
    }

    fn admits(&self, broker: usize, user: usize) -> bool {
        let (Broker { state, held, .. }, id) = (&self.brokers[broker], self.users[user]);
        state.by_id::<User>(id).is_some_and(|row| row.is_enabled()) && !held.covers(id)
    }

    fn check_accepting_brokers(&self) -> Result<(), Violation> {
        for (user, Expected { by_directory, by_administrator }) in self.expected.iter().enumerate() {
            if by_directory.iter().chain(by_administrator).flatten().any(|broker| self.admits(*broker, user)) {
                return Err(Violation::AdmittedWhereAccepted);
            }
        }
        Ok(())
    }

    fn check_healed(&self) -> Result<(), Violation> {
        for (user, Expected { by_directory, by_administrator }) in self.expected.iter().enumerate() {
            let is_out = by_directory.is_some() || by_administrator.is_some();
            if (0..BROKERS).any(|broker| self.admits(broker, user) == is_out) {
                return Err(if is_out { Violation::AdmittedAfterHealing } else { Violation::ShutOutAfterEnabling });
            }
        }
        if self.brokers.iter().all(|broker| broker.held.all().len() == 0) {
            Ok(())
        } else {
            Err(Violation::NeverSettled)
        }
    }
}
