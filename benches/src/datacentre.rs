//! A synthetic data centre: policies are suggested from one day, and judged by a later one.
//!
//! Services call one another at rates from once a day to once a second. Every host also runs an exporter that is scraped, a
//! log shipper and a nightly backup. Load balancers and two databases have no agent. Before the later day, a third of the
//! services are upgraded, a tenth of the hosts replaced, and one service gains a dependency. Both days have noise and scans.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_domain::agent::{
    End, Flow, Judge, Party, Peer, PeerListener, Program, Protocol, Rules, Side, SiteRules, Verdict, suggest,
};
use selvedge_domain::command::{Apply, ApplyPut};
use selvedge_domain::rows::{Enforcement, Mode, Site, Token, Transport};
use selvedge_domain::spec::{self, Object};
use selvedge_domain::{Actor, Body, Changes, Command, Id, State, policy, testing};

const HOSTS: usize = 200;
const SERVICES: usize = 40;
/// The first services have fixed roles.
const MONITORING: usize = 0;
const LOGS: usize = 1;
const BACKUP: usize = 2;
const EXPORTER_PORT: u16 = 9_100;
const PORTS: [u16; 8] = [443, 3_306, 5_432, 6_379, 8_080, 8_443, 9_092, 9_200];

/// How the suggestion did.
#[derive(Debug)]
pub struct Outcome {
    /// Suggested software identities.
    pub software: usize,
    /// Suggested policies.
    pub policies: usize,
    /// Pairs of software and software's port that the policies permit.
    pub pairs: usize,
    /// Distinct source address, destination address and port among the first day's legitimate flows.
    pub address_rules: usize,
    /// The same on the later day.
    pub flows: usize,
    /// How many of `flows` were refused.
    pub missed: usize,
    /// Attempts of scans on the later day.
    pub probes: usize,
    /// How many of `probes` passed.
    pub probes_passed: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Work,
    Noise,
    Scan,
}

/// A host with an agent, by its place, or another by its address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Host(usize),
    Unmanaged(IpAddr),
}

struct Connections {
    purpose: Purpose,
    from: (Place, Option<Program>),
    to: (Place, u16),
    count: u64,
}

struct Service {
    program: Program,
    port: u16,
    /// Whom it calls, and how often a day for each pair of hosts.
    calls: Vec<(usize, f64)>,
}

struct Centre {
    random: StdRng,
    services: Vec<Service>,
    /// The service and address of each host.
    hosts: Vec<(usize, IpAddr)>,
}

/// Generates a data centre from a seed, suggests policies for it, and judges them.
pub fn run(seed: u64) -> anyhow::Result<Outcome> {
    let mut centre = Centre::new(seed);
    let mut state = State::default();
    propose(&mut state, Actor::BOOTSTRAP, Body::InitCluster(testing::init()))?;
    propose(&mut state, Actor::BOOTSTRAP, testing::broker(1))?;
    apply(&mut state, vec![Object::Site(spec::Site { name: "dc".into(), resolvers: Vec::new() })])?;

    let first = centre.day();
    let proposal = suggest(&state, &first.iter().filter_map(|it| centre.reported(it)).collect::<Vec<_>>());
    let (software, policies) = (proposal.software.len(), proposal.policies.iter().filter(|it| !it.simulate).count());
    let rules = proposal.policies.iter().filter(|it| !it.simulate).filter_map(|policy| policy.allow.as_ref());
    let pairs = rules.map(|rule| rule.software.len() * (rule.tcp.len() + rule.udp.len())).sum();
    let objects = proposal.software.into_iter().map(|it| Object::Software(it.into()));
    apply(&mut state, objects.chain(proposal.policies.into_iter().map(Object::Policy)).collect())?;

    centre.age();
    let (later, judges) = (centre.day(), centre.judges(&state));
    let of = |day: &[Connections], purpose, passes: Option<bool>| {
        let is_wanted = |it: &&Connections| {
            it.purpose == purpose && passes.is_none_or(|passes| centre.passes(&judges, it) == passes)
        };
        day.iter().filter(is_wanted).map(|it| (it.from.0, it.to)).collect::<BTreeSet<_>>().len()
    };
    Ok(Outcome {
        software,
        policies,
        pairs,
        address_rules: of(&first, Purpose::Work, None),
        flows: of(&later, Purpose::Work, None),
        missed: of(&later, Purpose::Work, Some(false)),
        probes: of(&later, Purpose::Scan, None),
        probes_passed: of(&later, Purpose::Scan, Some(true)),
    })
}

impl Outcome {
    /// Returns how many fewer policies there are than rules by address, in percent.
    pub fn rule_reduction_pct(&self) -> f64 {
        100.0 - 100.0 * self.policies as f64 / self.address_rules as f64
    }

    /// Returns the share of the later day's flows that were refused, in percent.
    pub fn missed_pct(&self) -> f64 {
        100.0 * self.missed as f64 / self.flows as f64
    }
}

impl Centre {
    fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut service = |number: usize| {
            let mut program = program(&format!("service{number}"), "svc");
            program.unit = format!("service{number}.service");
            match random.random_range(0..10) {
                0..2 => (program.package, program.version) = Default::default(),
                2..4 => (program.container, program.unit) = (format!("{number:012x}"), String::new()),
                _ => {}
            }
            // Only later services, so that there are tiers.
            let callees = if number <= BACKUP || number + 1 == SERVICES { 0 } else { random.random_range(1..=5) };
            let call = |_| (random.random_range(number + 1..SERVICES), 10_f64.powf(random.random_range(0.0..5.0)));
            let calls = (0..callees).map(call).collect();
            Service { program, port: *PORTS.choose(&mut random).expect("there are ports"), calls }
        };
        let services = (0..SERVICES).map(&mut service).collect();
        let host = |number| {
            let service = if number < SERVICES { number } else { random.random_range(0..SERVICES) };
            (service, IpAddr::from([10, 0, 1, number as u8]))
        };
        let hosts = (0..HOSTS).map(host).collect();
        Self { random, services, hosts }
    }

    /// What happens before the later day.
    fn age(&mut self) {
        for service in &mut self.services {
            if !self.random.random_ratio(1, 3) {
                continue;
            }
            service.program.sha256 = format!("{:064x}", self.random.random::<u128>());
            service.program.version = service.program.version.replace("1.0", "1.1");
            service.program.container = service.program.container.replace('0', "f");
        }
        for (number, host) in self.hosts.iter_mut().enumerate().filter(|_| self.random.random_ratio(1, 10)) {
            host.1 = [10, 0, 2, number as u8].into();
        }
        let caller = self.random.random_range(BACKUP + 1..SERVICES - 1);
        self.services[caller].calls.push((self.random.random_range(caller + 1..SERVICES), 100.0));
    }

    fn day(&mut self) -> Vec<Connections> {
        let mut all = self.work();
        let legitimate: BTreeSet<_> = all.iter().map(|it| (it.from.1.clone(), it.to)).collect();
        let mut add = |purpose, from: &(Place, Option<Program>), to, count| {
            // A scanning service also comes across what it uses anyway, and that cannot be told apart.
            if !legitimate.contains(&(from.1.clone(), to)) || from.1.is_none() {
                all.push(Connections { purpose, from: from.clone(), to, count });
            }
        };
        let Self { random, services, hosts } = self;
        let served = |host: usize| (Place::Host(host), services[hosts[host].0].port);
        let on = |host, name| (Place::Host(host), Some(program(name, "admin")));
        for _ in 0..60 {
            let tool = ["curl", "psql", "wget", "redis-cli"].choose(random).expect("there are tools");
            add(
                Purpose::Noise,
                &on(random.random_range(0..HOSTS), tool),
                served(random.random_range(0..HOSTS)),
                random.random_range(1..3),
            );
        }
        // Services that still try a server that is gone.
        for host in (0..10).map(|_| random.random_range(0..HOSTS)).collect::<Vec<_>>() {
            let from = (Place::Host(host), Some(services[hosts[host].0].program.clone()));
            add(Purpose::Noise, &from, (Place::Host(random.random_range(0..HOSTS)), 11_211), 1_440);
        }
        // The same scanners on both days, so that whatever was learnt from the first would show.
        let (scanner, compromised) = ((Place::Unmanaged([10, 9, 9, 9].into()), None), HOSTS / 2);
        let compromised = (Place::Host(compromised), Some(services[hosts[compromised].0].program.clone()));
        for host in 0..HOSTS {
            for port in PORTS.into_iter().chain([21, 23, 445, EXPORTER_PORT]) {
                // A vulnerability scanner runs four times a day.
                add(Purpose::Scan, &scanner, (Place::Host(host), port), 4);
            }
            // A port that is open everywhere leaves no closed ones to notice.
            add(Purpose::Scan, &on(7, "netcat"), (Place::Host(host), EXPORTER_PORT), 1);
            for port in [5_432, 6_379, 8_080] {
                add(Purpose::Scan, &compromised, (Place::Host(host), port), 1);
            }
        }
        // A slow one, which knows where to look.
        (0..8).for_each(|step| add(Purpose::Scan, &on(11, "nmap"), served(BACKUP + 1 + 4 * step), 1));
        all
    }

    fn work(&mut self) -> Vec<Connections> {
        let Self { random, services, hosts } = self;
        let of = |service: usize| (0..HOSTS).filter(|host| hosts[*host].0 == service).collect::<Vec<_>>();
        let at = |service: usize| {
            of(service).into_iter().map(|host| (Place::Host(host), services[service].port)).collect::<Vec<_>>()
        };
        let mut all = Vec::new();
        let mut add = |from: (Place, Option<Program>), to: Vec<(Place, u16)>, rate: f64| {
            for to in to {
                let count = (rate * random.random_range(0.5..1.5)) as u64;
                all.extend((count > 0).then(|| Connections { purpose: Purpose::Work, from: from.clone(), to, count }));
            }
        };
        for (host, (number, _)) in hosts.iter().enumerate() {
            let (service, here) = (&services[*number], Place::Host(host));
            let own = || (here, Some(service.program.clone()));
            service.calls.iter().for_each(|(callee, rate)| add(own(), at(*callee), *rate));
            add((here, Some(program("shipper", "root"))), at(LOGS), 24.0);
            add((here, Some(program("backup", "root"))), at(BACKUP)[..1].to_vec(), 2.0);
            if *number == MONITORING {
                add(own(), (0..HOSTS).map(|host| (Place::Host(host), EXPORTER_PORT)).collect(), 5_760.0);
            }
            if number % 10 == 9 {
                add(own(), vec![(Place::Unmanaged([10, 8, 0, *number as u8 / 20].into()), 5_432)], 500.0);
            }
        }
        for (balancer, service) in (1..=2).flat_map(|balancer| (BACKUP + 1..=BACKUP + 4).map(move |it| (balancer, it)))
        {
            add((Place::Unmanaged([10, 7, 0, balancer].into()), None), at(service), 50_000.0);
        }
        all
    }

    fn listener(&self, (place, port): (Place, u16)) -> Option<Program> {
        let Place::Host(host) = place else { return None };
        let service = &self.services[self.hosts[host].0];
        (port == EXPORTER_PORT)
            .then(|| program("exporter", "nobody"))
            .or((port == service.port).then(|| service.program.clone()))
    }

    fn address(&self, place: Place) -> IpAddr {
        match place {
            Place::Host(host) => self.hosts[host].1,
            Place::Unmanaged(address) => address,
        }
    }

    /// The flow as the client's agent reports it, or the server's if the client has none.
    fn reported(&self, it: &Connections) -> Option<Flow> {
        let party = |place, program| match place {
            Place::Host(host) => Party { host: format!("host{host}"), program, ..Party::default() },
            Place::Unmanaged(address) => Party { address: Some(address), ..Party::default() },
        };
        let (from, to) = (party(it.from.0, it.from.1.clone()), party(it.to.0, self.listener(it.to)));
        (from.is_managed() || to.is_managed()).then(|| Flow {
            site: "dc".into(),
            side: if from.is_managed() { Side::Client } else { Side::Server },
            from,
            to,
            port: it.to.1,
            transport: Protocol::Tcp,
            verdict: Verdict::Observed,
            simulated: None,
            policies: Vec::new(),
            established: false,
            count: it.count,
            since_ms: 0,
        })
    }

    /// The agents of all hosts, enforcing.
    fn judges(&self, state: &State) -> Vec<Judge> {
        let id = state.rows::<Site>().next().expect("it was applied").id();
        let mut site = SiteRules::compile(state, id, |_| true);
        site.modes.push(Enforcement { id: Some(id), mode: Mode::Enforce as i32, ..Enforcement::default() });
        site.programs =
            self.services.iter().map(|it| it.program.clone()).chain([program("exporter", "nobody")]).collect();
        for (host, (service, address)) in self.hosts.iter().enumerate() {
            let listener = |(port, program): (u16, usize)| PeerListener {
                port: port.into(),
                program: program as u32,
                ..PeerListener::default()
            };
            site.peers.push(Peer {
                id: Id::new(9, host as u64),
                name: format!("host{host}"),
                up: true,
                addresses: vec![address.to_string()],
                listeners: [(self.services[*service].port, *service), (EXPORTER_PORT, SERVICES)].map(listener).into(),
                ..Peer::default()
            });
        }
        site.peers
            .iter()
            .map(|peer| Judge::new(Rules { agent: peer.id, site: site.clone(), ..Rules::default() }))
            .collect()
    }

    /// Returns true if the agents at both ends let it pass.
    fn passes(&self, judges: &[Judge], it: &Connections) -> bool {
        [it.from.0, it.to.0].into_iter().all(|place| {
            let Place::Host(host) = place else { return true };
            let end = |at, program: Option<Program>| {
                if at == place { End::Local(program.map(Arc::new)) } else { End::Remote(self.address(at)) }
            };
            let (from, to) = (end(it.from.0, it.from.1.clone()), end(it.to.0, self.listener(it.to)));
            judges[host].decide(&from, &to, Transport::Tcp, it.to.1, 0).verdict != Verdict::Denied
        })
    }
}

fn program(name: &str, user: &str) -> Program {
    let (path, package, user) = (format!("/usr/bin/{name}"), name.to_owned(), user.to_owned());
    Program { path, package, user, version: "1.0".into(), sha256: "0".repeat(64), ..Program::default() }
}

fn apply(state: &mut State, objects: Vec<Object>) -> anyhow::Result<()> {
    let put = |mut object: Object| {
        let compiled = match &mut object {
            Object::Policy(written) => Some(policy::expand(written).and_then(|()| policy::compile(written))?),
            _ => None,
        };
        Ok(ApplyPut::new(object, compiled))
    };
    let puts = objects.into_iter().map(put).collect::<anyhow::Result<_>>()?;
    let token = state.rows::<Token>().next().expect("the cluster has an owner");
    let owner = Actor::token(token.id(), token.generation);
    propose(state, owner, Body::Apply(Apply { puts, ..Apply::default() }))
}

fn propose(state: &mut State, actor: Actor, body: Body) -> anyhow::Result<()> {
    let outcome = state.apply(1, &Command::new(actor, 1, None, body), &mut Changes::default());
    ensure!(matches!(outcome, selvedge_domain::Outcome::Done { .. }), "{outcome:?}");
    Ok(())
}
