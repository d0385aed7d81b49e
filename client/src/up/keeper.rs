//! Keeps the machine set up while its network, its name servers and the private zones change.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use selvedge_proto::cause;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::claims::{Claims, Table};
use super::machine::{Domains, Exemptions, Machine};
use super::peers::{Hosts, Peers};
use super::pool::Pool;
use super::resolver_check::{self, ResolverCheck};
use super::routes::{Lifelines, Routes};
use super::{OWN_V6, Options, Setup, Shared, exit};
use crate::{Error, Report, Status};

/// How often to look at the machine. A new `resolv.conf` sends private names to other name servers for up to twice as long.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for a broker before telling the user why nothing happens.
const QUIET_FOR: Duration = Duration::from_secs(5);

/// How often to try whether packets reach our name server.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// What the machine is to be set up for.
#[derive(Default)]
struct Wanted {
    /// `None` until the zones are known. Until then, programs keep asking others: we would only pass everything on to them.
    domains: Option<Domains>,
    /// What this profile claims whenever it works.
    claims: Claims,
    /// The brokers and proxies of all profiles.
    lifelines: Vec<IpAddr>,
    is_offline: bool,
    /// Why packets do not reach our name server.
    obstacle: Option<String>,
    /// What to tell the user about the exit, or why it does not work. `None` at first, and without one.
    exit: Option<Result<String, String>>,
}

/// Everything that setting up needs on a thread that may block.
struct Keeper<M> {
    machine: M,
    options: Options,
    wanted: Wanted,
    routes: Routes,
    /// Who had a connection to this machine when the networks last changed.
    visitors: Vec<IpAddr>,
    has_address_v6: bool,
    exemptions: Exemptions,
    peers: Peers,
    /// What the other profiles were last told.
    published: Claims,
    share: Share,
}

/// What the other profiles leave to this one, and the claims that it was computed from.
#[derive(Default)]
struct Share {
    table: Table,
    networks: Vec<IpNet>,
    overlaps: Vec<String>,
}

/// Follows changes until `stop`, and then restores the machine.
///
/// **Errors:** if the machine cannot be set up in the first place, or not be restored.
pub(super) async fn keep<M: Machine>(
    shared: &Arc<Shared>,
    machine: M,
    options: Options,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let exemptions = options.exit.as_ref().map(|_| exit::exemptions::<M>(&options.except, options.allow_lan));
    let mut keeper = Keeper {
        exemptions: exemptions.unwrap_or_default(),
        machine,
        options,
        wanted: Wanted::default(),
        routes: Routes::default(),
        visitors: Vec::new(),
        has_address_v6: false,
        peers: Peers::default(),
        published: Claims::default(),
        share: Share::default(),
    };
    if keeper.options.exit.is_some() {
        // At once: the block also keeps this process from resolving the brokers' names in any other way.
        keeper.wanted.domains = Some(Domains { all: vec![String::new()], search: Vec::new() });
    }
    let mut tell_at = Some(Instant::now() + QUIET_FOR);
    let mut probe_at = Instant::now();
    let mut lifelines = Lifelines::default();
    let mut hosts = Hosts::default();
    let mut check = ResolverCheck::default();
    let mut has_worked = false;
    let mut is_up_untold = false;
    let mut told_exit = None;
    let outcome = loop {
        let learning = async {
            let (status, wanted) = (shared.client.status().await.ok(), &mut keeper.wanted);
            keeper.peers.refresh(&shared.profile).await;
            // Before the other profiles' brokers are resolved, whose names may be in our zones.
            shared.claims.store(Arc::new(keeper.peers.table(&shared.profile, &keeper.published)));
            wanted.is_offline = status.as_ref().is_none_or(super::is_offline);
            // An exit's block comes first: it stops every leak, and the brokers' names resolve only once it is set up.
            let is_due = |status: &Status| has_worked || shared.exit.is_none() || !status.is_remembered;
            if let Some(status) = status.as_ref().filter(|status| status.zones.is_some() && is_due(status)) {
                if probe_at <= Instant::now() {
                    wanted.obstacle = shared.probe::<M>(&keeper.options, wanted.obstacle.is_some()).await?;
                    probe_at = Instant::now() + PROBE_INTERVAL;
                }
                wanted.domains = Some(shared.domains::<M>(status, keeper.options.all_names || shared.exit.is_some()));
                if !keeper.peers.is_empty() && !wanted.is_offline {
                    hosts.refresh(&shared.client).await;
                }
                wanted.claims = shared.claims_of(status, &hosts, &keeper.options);
            }
            wanted.claims.lifelines = shared.client.lifelines();
            if !wanted.claims.networks.is_empty() || (shared.exit.is_some() && has_worked) {
                if wanted.is_offline {
                    lifelines.retry_unresolved();
                }
                let all = shared.lifelines_with(&wanted.claims);
                wanted.lifelines = lifelines.refresh(all).await;
            }
            if let Some((exit, group)) = shared.exit.as_ref().zip(keeper.options.exit.as_ref()) {
                exit.note(&lifelines);
                let now = exit_state(status.as_ref(), group);
                exit.set_working(matches!(now, Some(Ok(_))));
                // A start is no outage.
                let outage =
                    || (wanted.exit.is_some() || tell_at.is_none()).then(|| Err("no broker is connected".to_owned()));
                wanted.exit = now.or_else(outage);
            }
            if wanted.domains.is_some() && !wanted.is_offline {
                is_up_untold |= tell_at.replace(Instant::now() + QUIET_FOR).is_none();
            } else if tell_at.take_if(|at| *at <= Instant::now()).is_some() {
                let reason = status.and_then(|status| status.last_error).unwrap_or_else(|| "timed out".to_owned());
                (shared.report)(Report::Waiting(reason));
            }
            Ok(())
        };
        match stop.run_until_cancelled(learning).await {
            Some(Ok(())) => {}
            ended => break ended.unwrap_or(Ok(())),
        }
        let looking = shared.clone();
        let look = move || (keeper.set_up(&looking), keeper);
        let mut setup: Setup;
        (setup, keeper) = spawn_blocking(look).await.map_err(|error| Error::Machine(cause::describe(&error)))?;
        if let (Some(problem), None, false) = (&setup.problem, &setup.resolver, has_worked) {
            break Err(Error::Machine(problem.clone()));
        }
        if !has_worked && !keeper.peers.all_defer_to(&shared.profile) {
            setup.resolver = None;
        }
        has_worked |= setup.resolver.is_some() || setup.trusted;
        if M::NEEDS_RESOLVER_CHECK {
            check.amend(&mut setup, resolver_check::probe);
        }
        shared.announce(setup, &mut is_up_untold);
        if keeper.wanted.exit != told_exit {
            told_exit.clone_from(&keeper.wanted.exit);
            let problem = shared.setup.load().exit_problem.clone().map(Report::Trouble);
            problem.or(told_exit.clone().and_then(Result::ok).map(Report::Exit)).into_iter().for_each(&*shared.report);
        }
        stop.run_until_cancelled(sleep(if keeper.wanted.domains.is_some() { INTERVAL } else { INTERVAL / 5 })).await;
    };
    shared.claims.store(Arc::new(keeper.peers.table(&shared.profile, &Claims::default())));
    keeper.peers.hand_over(&shared.profile).await;
    shared.captive.save();
    // The others may be stopping too, so whatever they have not taken over is restored.
    keeper.machine.share_with(Vec::new());
    let restored = spawn_blocking(move || keeper.machine.restore()).await.map_err(std::io::Error::other).flatten();
    outcome.and(restored.map_err(|error| Error::Machine(cause::describe(&error))))
}

/// What to tell the user about an exit, or why it does not work. `None` while no broker is connected.
fn exit_state(status: Option<&Status>, group: &str) -> Option<Result<String, String>> {
    let status = status?;
    if status.is_expelled || status.must_enrol || status.login.as_ref().is_some_and(|login| !login.is_valid()) {
        return Some(Err("you are not signed in, or access was revoked".to_owned()));
    }
    (status.zones.is_some() && !super::is_offline(status)).then(|| exit::describe(status, group))
}

impl<M: Machine> Keeper<M> {
    fn set_up(&mut self, shared: &Shared) -> Setup {
        let pool = shared.pool.load();
        let network = self.machine.network(pool.server);
        let trusted = self.options.trusted.iter().any(|one| one.is(&network, pool.own.into()));
        let conflict = self.peers.conflict();
        self.claim(shared, !trusted && conflict.is_none());
        let permitted = &self.share.networks[..];
        // Whoever is logged in here from one of these networks could not undo the new routes.
        if permitted != self.routes.permitted() {
            self.visitors = M::visitors();
        }
        shared.captive.save();
        let unreachable = self.wanted.is_offline.then(|| self.wanted.lifelines.clone());
        let bypassed = shared.captive.bypass.lock().update(unreachable, Instant::now());
        let mut needed = [&self.wanted.lifelines[..], &self.visitors].concat();
        if !bypassed.is_empty() && M::has_strict_reverse_path() {
            needed.extend(shared.captive.bypass.lock().unused_addresses());
        }
        self.routes.update(permitted, &network, &needed, &[&self.options.except[..], &[pool.network.into()]].concat());
        let mut setup = Setup {
            device: shared.profile.device(),
            pool: pool.network.to_string(),
            name_servers: network.servers().map(|server| server.ip()).collect(),
            trusted,
            not_routed: self.routes.left_out.iter().map(ToString::to_string).collect(),
            problem: conflict.or(self.wanted.obstacle.clone()).filter(|_| !trusted),
            resolver: None,
            profile: shared.profile.name().map(str::to_owned),
            overlaps: self.share.overlaps.clone(),
            offline: self.wanted.is_offline,
            bypassed,
            exit: self.options.exit.clone(),
            exit_problem: self.wanted.exit.clone().and_then(Result::err).map(|why| {
                format!(
                    "the internet is blocked, because {why}; to connect without the exit, run `{} down`",
                    crate::os::PROGRAM
                )
            }),
            ..Setup::default()
        };
        shared.network.store(Arc::new(network));
        let routed = self.route(shared);
        // With a name server that does not answer, public names would fail too.
        let redirected = match self.wanted.domains.as_ref().filter(|_| !trusted && setup.problem.is_none()) {
            Some(domains) => {
                self.machine.redirect(pool.server, domains).map(|how| setup.resolver = Some(how.to_owned()))
            }
            None => self.machine.restore(),
        };
        setup.problem = redirected.and(routed).err().map(|error| cause::describe(&error)).or(setup.problem);
        // Only now, because the other profiles take it as confirmation that the machine is set up accordingly.
        shared.claims.store(Arc::new(self.share.table.clone()));
        setup
    }

    /// Decides what to tell the other profiles, and what they leave to this one.
    fn claim(&mut self, shared: &Shared, is_active: bool) {
        let Wanted { claims, obstacle, .. } = &self.wanted;
        let known = shared.claims.load();
        let serving = known.0.iter().filter(|(profile, it)| **profile != shared.profile && it.server.is_some());
        self.published = Claims {
            server: claims.server.filter(|_| is_active && obstacle.is_none()),
            networks: if is_active { claims.networks.clone() } else { Vec::new() },
            defers_to: serving.map(|(profile, _)| profile.clone()).collect(),
            ..claims.clone()
        };
        let table = self.peers.table(&shared.profile, &self.published);
        if table != self.share.table {
            self.share =
                Share { networks: table.networks(&shared.profile), overlaps: table.overlaps(&shared.profile), table };
        }
        self.machine.share_with(self.peers.servers());
    }

    fn route(&mut self, shared: &Shared) -> std::io::Result<()> {
        let is_v6 = |network: &IpNet| network.addr().is_ipv6();
        if !self.has_address_v6 && (shared.exit.is_some() || self.routes.networks.iter().any(is_v6)) {
            // Fails if the machine does not use IPv6.
            self.has_address_v6 = shared.device.add_address_v6(OWN_V6, 128).is_ok();
        }
        let usable = self.routes.networks.iter().copied().filter(|network| self.has_address_v6 || !is_v6(network));
        shared.routed.store(Arc::new(usable.collect()));
        let everything = if shared.exit.is_some() { self.machine.route_everything(&self.exemptions) } else { Ok(()) };
        self.machine.route(&shared.routed.load()).and(everything)
    }
}

impl Shared {
    /// Finds out whether packets reach our name server. If that is news, tries other addresses.
    async fn probe<M: Machine>(&self, options: &Options, is_known: bool) -> Result<Option<String>, Error> {
        let obstacle = match self.pool_conflict() {
            None => self.pool.load_full().obstacle().await,
            conflict => conflict,
        };
        let Some(obstacle) = obstacle else { return Ok(None) };
        if !is_known
            && self
                .change_pool(&Pool::candidates::<M>(&self.profile, options.pool).unwrap_or_default(), &obstacle)
                .await?
        {
            return Ok(None);
        }
        Ok(Some(format!(
            "{obstacle}; add an exception for the interface `{}`, or choose other addresses with `--pool`",
            self.profile.device()
        )))
    }

    /// Profiles that start at the same moment can choose the same pool. The first in order keeps it.
    fn pool_conflict(&self) -> Option<String> {
        let pool = self.pool.load();
        let table = self.claims.load();
        let (other, _) = table.0.iter().find(|(other, it)| **other < self.profile && it.server == Some(pool.server))?;
        Some(format!("profile `{other}` uses {}", pool.network))
    }

    fn claims_of(&self, status: &Status, hosts: &Hosts, options: &Options) -> Claims {
        let wildcards = status.wildcards.iter().map(|domain| format!("*.{domain}"));
        let hosts: BTreeSet<String> = status.names.iter().chain(&hosts.all).cloned().chain(wildcards).collect();
        Claims {
            server: Some(self.pool.load().server),
            zones: self.zones(status),
            hosts: hosts.into_iter().collect(),
            search: status.search.clone(),
            networks: status.networks.clone(),
            except: options.except.iter().map(ToString::to_string).collect(),
            ..Claims::default()
        }
    }

    /// `host:port` of the brokers and proxies of all profiles.
    fn lifelines_with(&self, own: &Claims) -> Vec<String> {
        let table = self.claims.load();
        let others = table.0.iter().filter(|(profile, _)| **profile != self.profile).map(|(_, claims)| claims);
        others.chain([own]).flat_map(|claims| claims.lifelines.clone()).collect()
    }

    /// The private zones, and the reverse zones of our addresses.
    fn zones(&self, status: &Status) -> Vec<String> {
        let [first, second, ..] = self.pool.load().own.octets();
        let mut all: Vec<String> = status.zones.iter().flatten().cloned().collect();
        all.push(format!("{second}.{first}.in-addr.arpa"));
        if let Some(network) = *self.network_v6.lock() {
            let digits: Vec<String> =
                hex::encode(&network.addr().octets()[..6]).chars().rev().map(String::from).collect();
            all.push(format!("{}.ip6.arpa", digits.join(".")));
        }
        all
    }

    fn domains<M: Machine>(&self, status: &Status, all_names: bool) -> Domains {
        let mut all: Vec<String> = all_names.then(String::new).into_iter().chain(self.zones(status)).collect();
        all.extend(status.wildcards.iter().chain(&status.names).cloned());
        // Azure's public `db.database.windows.net` is an alias of `db.privatelink.database.windows.net`.
        let public: Vec<String> =
            all.iter().filter_map(|name| Some(name.split_once("privatelink.")?.1.to_owned())).collect();
        all.extend(public);
        all.extend(selvedge_session::dns::reverse_zones(&self.routed.load()));
        if M::NEEDS_RESOLVER_CHECK {
            all.insert(0, resolver_check::ZONE.to_owned());
        }
        Domains { all, search: status.search.clone() }
    }

    /// Tells the user what has changed. That private names work is told only once a broker is connected too.
    fn announce(&self, now: Setup, is_up_untold: &mut bool) {
        let before = self.setup.swap(Arc::new(now.clone()));
        for overlap in now.overlaps.iter().filter(|overlap| !before.overlaps.contains(overlap)) {
            (self.report)(Report::Trouble(overlap.clone()));
        }
        for page in now.bypassed.iter().filter(|page| !before.bypassed.contains(page)) {
            (self.report)(Report::Trouble(format!(
                "until a broker is connected, connections to {page} go to this network's sign-in page"
            )));
        }
        let is_working = now.resolver.is_some() && now.problem.is_none();
        *is_up_untold |= is_working && (before.resolver.is_none() || before.problem.is_some());
        if is_working && !now.offline && std::mem::take(is_up_untold) {
            (self.report)(Report::Up);
        }
        match now.problem {
            Some(problem) if before.problem.as_ref() != Some(&problem) => (self.report)(Report::Trouble(problem)),
            None if now.trusted && !before.trusted => (self.report)(Report::Direct),
            _ => {}
        }
    }
}
