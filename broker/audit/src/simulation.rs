//! What would have happened to recorded sessions, denials and flows with another configuration.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use selvedge_api::config::{Simulated, VerdictChange};
use selvedge_domain::State;
use selvedge_domain::agent::{self, Flow, review};
use selvedge_domain::credential::CredentialKind;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{Inputs, PolicyIndex, Verdict, changed_profiles};
use selvedge_domain::rows::{Segment, User};
use selvedge_domain::segment::{Endpoint, HIDDEN_HOST, SegmentIndex, parse_network};
use selvedge_domain::state::Table;
use selvedge_storage::audit::Journal;

use crate::{Decision, RecordedFlows, each_decision};

/// Longest time to read records.
const TIME_MAX: Duration = Duration::from_secs(60);

/// When each application was requested, by the inputs of the decision.
type Asked = HashMap<String, BTreeMap<Endpoint, Vec<u64>>>;

/// Two configurations to compare.
pub struct Simulation {
    before: Side,
    after: Side,
    /// Posture profiles that differ.
    profiles: BTreeSet<String>,
    now_ms: u64,
}

struct Side {
    state: Arc<State>,
    segments: SegmentIndex,
    policies: PolicyIndex,
}

impl Side {
    fn of(state: Arc<State>, like: Option<&Self>) -> Self {
        let policies = like.map_or_else(|| PolicyIndex::build(&state), |like| like.policies.rebuild(&state));
        Self { segments: SegmentIndex::build(&state), policies, state }
    }

    fn indexes(&self) -> (&SegmentIndex, &PolicyIndex) {
        (&self.segments, &self.policies)
    }
}

impl Simulation {
    /// Prepares to compare the current state with another one.
    pub fn new(before: Arc<State>, after: Arc<State>, now_ms: u64) -> Self {
        let profiles = changed_profiles(&before, &after);
        let before = Side::of(before, None);
        Self { after: Side::of(after, Some(&before)), before, profiles, now_ms }
    }

    /// Evaluates everything that this broker has recorded since a time, and the sessions that are `live` now. Blocks.
    ///
    /// **Errors:** if the journal cannot be read.
    pub fn run(
        &self,
        journal: &Journal,
        live: BTreeSet<String>,
        since_ms: u64,
    ) -> Result<Simulated, selvedge_storage::Error> {
        let (mut asked, mut hidden) = (Asked::new(), 0);
        let read =
            each_decision(
                journal,
                since_ms,
                TIME_MAX,
                live,
                |Decision { inputs, endpoint, at_ms, .. }| match &endpoint.host {
                    Host::Name(name) if name == HIDDEN_HOST => hidden += 1,
                    _ => asked.entry(inputs).or_default().entry(endpoint).or_default().push(at_ms),
                },
            )?;
        let mut simulated =
            Simulated { more: read.more, ended_credentials: self.ended_credentials(), ..Simulated::default() };
        self.judge_all(asked, &read.inputs, &mut simulated);
        simulated.unknown += hidden;
        if self.before.state.count(Table::Agent) > 0 {
            let recorded = RecordedFlows::read(journal, since_ms)?;
            simulated.more |= recorded.since_ms > since_ms;
            self.judge_flows(recorded.flows().collect(), &mut simulated);
        }
        simulated.changes.sort_by_key(|change| Reverse(change.count));
        Ok(simulated)
    }

    fn ended_credentials(&self) -> Vec<String> {
        let mut ended = Vec::new();
        for kind in [CredentialKind::Login, CredentialKind::PortalToken] {
            let [before, after] =
                [&self.before, &self.after].map(|side| side.state.credentials(kind, None, self.now_ms));
            let after: HashMap<_, _> = after.into_iter().map(|it| (it.id, it.expires_ms)).collect();
            for old in before.into_iter().filter(|it| after.get(&it.id) != Some(&it.expires_ms)) {
                let Some(user) = old.user.and_then(|id| self.before.state.by_id::<User>(id)) else { continue };
                let effect = if after.contains_key(&old.id) { "expire earlier" } else { "end" };
                ended.push(format!("the {} `{}` of `{}` would {effect}", old.label, old.name, user.user_name));
            }
        }
        ended
    }

    fn judge_flows(&self, mut flows: Vec<Flow>, simulated: &mut Simulated) {
        agent::complete(&self.before.state, &mut flows);
        let (unchanged, changes) = review::compare(&self.before.state, &self.after.state, &flows);
        simulated.unchanged = simulated.unchanged.saturating_add(unchanged);
        for review::Changed { from, to, talk, count, last_ms } in changes {
            let total = if talk.allowed { &mut simulated.newly_allowed } else { &mut simulated.newly_denied };
            *total = total.saturating_add(count);
            let (allowed, why) = (talk.allowed, talk.why());
            simulated.changes.push(VerdictChange {
                user: from,
                application: to,
                allowed,
                moved_to: None,
                why,
                count,
                last_ms,
            });
        }
    }

    fn judge_all(&self, asked: Asked, inputs: &HashMap<String, Inputs>, simulated: &mut Simulated) {
        let (known, unknown): (Vec<_>, Vec<_>) = asked.into_iter().partition(|(hash, _)| inputs.contains_key(hash));
        simulated.unknown = unknown.iter().flat_map(|(_, asked)| asked.values()).map(|times| times.len() as u64).sum();
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let judge = |part: &[(String, BTreeMap<Endpoint, Vec<u64>>)]| {
            let mut tally = Tally::default();
            part.iter().for_each(|(hash, asked)| self.judge(&inputs[hash], asked, &mut tally));
            tally
        };
        let parts: Vec<Tally> = std::thread::scope(|scope| {
            let parts = known.chunks(known.len().div_ceil(threads).max(1));
            let running: Vec<_> = parts.map(|part| scope.spawn(|| judge(part))).collect();
            running.into_iter().map(|part| part.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
        });
        let mut changes: BTreeMap<(String, String, bool), VerdictChange> = BTreeMap::new();
        for Tally { unchanged, changes: some } in parts {
            simulated.unchanged += unchanged;
            for change in some {
                let count = if change.allowed { &mut simulated.newly_allowed } else { &mut simulated.newly_denied };
                *count += change.count;
                let key = (change.user.clone(), change.application.clone(), change.allowed);
                match changes.get_mut(&key) {
                    Some(known) => {
                        known.count += change.count;
                        // A real loss must not hide behind a move.
                        if known.moved_to.is_some() && change.moved_to.is_none() {
                            known.moved_to = None;
                            known.why = change.why;
                        }
                        known.last_ms = known.last_ms.max(change.last_ms);
                    }
                    None => drop(changes.insert(key, change)),
                }
            }
        }
        simulated.changes = changes.into_values().collect();
        simulated.changes.sort_by_key(|change| Reverse(change.count));
    }

    /// Compares the verdicts for what one caller has asked for under the same circumstances.
    fn judge(&self, inputs: &Inputs, asked: &BTreeMap<Endpoint, Vec<u64>>, tally: &mut Tally) {
        let before = inputs.within(&self.before.state, &BTreeSet::new(), self.now_ms);
        let after = inputs.within(&self.after.state, &self.profiles, self.now_ms);
        let (same, sides) = (before == after, [&self.before, &self.after].map(Side::indexes));
        for (endpoint, times) in asked {
            if same && before.is_same(endpoint, sides) {
                tally.unchanged += times.len() as u64;
                continue;
            }
            let mut times = times.clone();
            times.sort_unstable();
            let mut verdicts: Option<[Verdict; 2]> = None;
            for at_ms in times {
                let is_good = |verdicts: &[Verdict; 2]| verdicts.iter().all(|one| at_ms < one.good_until_ms);
                let [old, new] = verdicts.take().filter(is_good).unwrap_or_else(|| match same {
                    true => before.decide_twice(sides, endpoint, at_ms),
                    false => [
                        before.decide(sides[0].0, sides[0].1, endpoint, at_ms),
                        after.decide(sides[1].0, sides[1].1, endpoint, at_ms),
                    ],
                });
                let moved_to = self
                    .new_endpoint(endpoint, &old, &new)
                    .filter(|to| after.decide(sides[1].0, sides[1].1, to, at_ms).allowed);
                tally.add(&after, endpoint, at_ms, &old, &new, moved_to.as_ref().map(name_of));
                verdicts = Some([old, new]);
            }
        }
    }

    /// The endpoint that replaces one which an application has given up. Only removing a host or port is not a move.
    fn new_endpoint(&self, endpoint: &Endpoint, old: &Verdict, new: &Verdict) -> Option<Endpoint> {
        let id =
            old.segment.filter(|id| old.allowed && !new.allowed && new.matched.iter().all(|it| it.segment != *id))?;
        let before = self.before.state.by_id::<Segment>(id)?;
        let after = self.after.state.by_id::<Segment>(id)?;
        let mut moved = endpoint.clone();
        if !self.after.segments.having(&endpoint.host).contains(&id) {
            let names = after.hosts.iter().filter_map(|host| Host::parse(host).ok());
            let single =
                after.networks.iter().filter_map(|it| parse_network(it)).filter(|it| it.network() == it.broadcast());
            let mut hosts = names.chain(single.map(|it| Host::Address(it.network())));
            moved.host = hosts.find(|host| !self.before.segments.having(host).contains(&id))?;
        }
        let has_port = |segment: &Segment, port: u32| {
            segment
                .ports
                .iter()
                .any(|it| it.transport == endpoint.transport as i32 && (it.first..=it.last).contains(&port))
        };
        if !has_port(&after, endpoint.port.into()) {
            let added = after.ports.iter().find(|it| has_port(&after, it.first) && !has_port(&before, it.first))?;
            moved.port = added.first.try_into().ok()?;
        }
        Some(moved)
    }
}

#[derive(Default)]
struct Tally {
    unchanged: u64,
    changes: Vec<VerdictChange>,
}

impl Tally {
    fn add(
        &mut self,
        inputs: &Inputs,
        endpoint: &Endpoint,
        at_ms: u64,
        old: &Verdict,
        new: &Verdict,
        moved_to: Option<String>,
    ) {
        if old.allowed == new.allowed {
            self.unchanged += 1;
            return;
        }
        let application = name_of(endpoint);
        let is_same = |last: &&mut VerdictChange| {
            last.application == application
                && last.allowed == new.allowed
                && last.user == inputs.name()
                && last.moved_to == moved_to
        };
        if let Some(last) = self.changes.last_mut().filter(is_same) {
            last.count += 1;
            last.last_ms = at_ms;
            return;
        }
        let why = match (&moved_to, new.deciding.first()) {
            (Some(to), _) => format!("the application moves to `{to}`, where policy allows it"),
            (None, Some(policy)) if new.allowed => format!("policy `{}` allows it", policy.name),
            _ => new.reason.to_string(),
        };
        let (user, allowed) = (inputs.name().to_owned(), new.allowed);
        self.changes.push(VerdictChange { user, application, allowed, moved_to, why, count: 1, last_ms: at_ms });
    }
}

fn name_of(endpoint: &Endpoint) -> String {
    let text = endpoint.to_string();
    match text.split_once('/') {
        Some(("udp", address)) => format!("{address}/udp"),
        Some((_, address)) => address.to_owned(),
        None => text,
    }
}
