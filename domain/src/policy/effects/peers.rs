//! Groups principals whom the policies about an endpoint cannot tell apart, so that each kind is decided once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::concerned::{Audience, open_applications, principal_of};
use super::{BATCH, IndexedState};
use crate::policy::entitlement::segments_of;
use crate::policy::evaluate::resource_scopes;
use crate::policy::loaded::Loaded;
use crate::policy::reach::members;
use crate::policy::same_server::{Way, possible_aliases};
use crate::policy::{Context, Principal, claims};
use crate::register::Inherited;
use crate::rows::{Directory, User, Workload};
use crate::segment::Endpoint;
use crate::state::Table;
use crate::{Id, State};

/// An endpoint, and what its policies in both states can ask about.
pub(super) struct Question<'a> {
    pub sides: [&'a IndexedState<'a>; 2],
    pub endpoint: Endpoint,
    pub now_ms: u64,
    pub policies: BTreeMap<(usize, Id), &'a Arc<Loaded>>,
    pub distinctions: Distinctions,
}

/// What the policies about an endpoint can ask about a principal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Distinctions {
    pub attributes: BTreeSet<String>,
    /// The users and groups that they name, each with the lists that it is in. Users in the same lists are alike.
    named: BTreeMap<Id, Vec<usize>>,
    group_numbers: BTreeSet<u32>,
    /// One of them takes access away from a user or group.
    restricts: bool,
    reads_name: bool,
}

/// All that the policies can see of a user in one state.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Traits {
    is_admitted: bool,
    directory: Option<Id>,
    groups: Vec<u32>,
    /// The named users and groups whose restrictions they inherit.
    inherited: Vec<Id>,
    attributes: BTreeMap<String, Vec<String>>,
    claims_vary: bool,
    end_dates: (u64, Vec<(u32, u64)>),
}

impl<'a> Question<'a> {
    pub fn new(sides: [&'a IndexedState<'a>; 2], endpoint: Endpoint, now_ms: u64) -> Self {
        let mut policies = BTreeMap::new();
        for (at, side) in sides.into_iter().enumerate() {
            let [matched, covering] = segments_of(&side.segments, &endpoint);
            let mut wider = [covering, side.segments.covering_any_address(&endpoint, &matched)].concat();
            let is_inexact = Way::of(&endpoint.host, &matched) != Way::Exact;
            if is_inexact && let Some(first) = matched.first() {
                let aliases = possible_aliases(&side.segments, &side.policies, &endpoint, first);
                wider.extend(aliases.iter().filter_map(|host| side.segments.server_at(host, &endpoint)));
            }
            let about = |segments| resource_scopes(segments).into_iter().flat_map(move |scope| side.about(&scope));
            let relevant = about(&matched).chain(about(&wider).filter(|it| it.forbids()));
            policies.extend(relevant.map(|loaded| ((at, loaded.row.id()), loaded)));
        }
        let mut named = BTreeMap::<Id, Vec<usize>>::new();
        let mut lists = 0..;
        for policy in policies.values() {
            let of_rule = (policy.row.allow.is_some() || policy.row.deny.is_some()).then(|| lists.next()).flatten();
            for reference in policy.row.references.iter().filter(|reference| reference.holder_kind().is_some()) {
                // Cedar can treat each name differently.
                let list = of_rule.or_else(|| lists.next());
                reference.id.into_iter().for_each(|id| named.entry(id).or_default().extend(list));
                reference.namesakes.iter().for_each(|id| named.entry(*id).or_default().extend(lists.next()));
            }
        }
        let groups = named.keys().flat_map(|id| sides.iter().filter_map(|side| side.state.group_head(*id)));
        let group_numbers = groups.map(|group| group.number).collect();
        // Their numbers tell groups apart, and the same group is often in several lists.
        for (id, lists) in &mut named {
            if sides.iter().any(|side| side.state.stored(Table::Group, &id.key()).is_some()) {
                lists.clear();
            }
        }
        let distinctions = Distinctions {
            attributes: policies.values().flat_map(|it| it.attributes()).cloned().collect(),
            restricts: policies.values().any(|it| it.row.references.iter().any(|reference| reference.denies)),
            reads_name: policies.values().any(|it| it.reads_name()),
            group_numbers,
            named,
        };
        Self { sides, endpoint, now_ms, policies, distinctions }
    }

    /// If any of these audiences is everybody: those whom the endpoint's permits are about.
    pub fn audience<'b>(&self, mut all: impl Iterator<Item = &'b Audience>) -> Option<Audience> {
        let permits = self.policies.values().filter(|policy| !policy.forbids());
        all.any(|audience| audience.is_everybody).then(|| Audience::union(permits.map(|policy| Audience::of(policy))))
    }

    /// Divides an audience into non-empty sets of peers. `None` if the time has run out.
    pub fn peers(
        &self,
        audience: &Audience,
        is_all_permitted: bool,
        has_time: &dyn Fn() -> bool,
    ) -> Option<Vec<BTreeSet<Principal>>> {
        let mut alone = Vec::new();
        let mut by_traits = BTreeMap::<_, Vec<_>>::new();
        for (nth, principal) in self.principals(audience, is_all_permitted).into_iter().enumerate() {
            (nth % BATCH != 0 || has_time()).then_some(())?;
            match principal {
                Principal::User(id) if !self.distinctions.reads_name => {
                    let traits = self.sides.map(|it| Some(self.traits(it.state, it.state.by_id(id)?)));
                    by_traits.entry((self.distinctions.named.get(&id), traits)).or_default().push(principal);
                }
                _ => alone.push(vec![principal]),
            }
        }
        Some(alone.into_iter().chain(by_traits.into_values()).map(BTreeSet::from_iter).collect())
    }

    /// Returns true if an attribute that these policies read can differ from one of a user's sign-ins to the next.
    pub fn claims_vary(&self, state: &State, user: &User, pushed: &BTreeMap<String, Vec<String>>) -> bool {
        let directory = user.directory.unwrap_or_default();
        let is_pushed = |name: &&String| match claims::is_groups(name) {
            true => state.first_pushed_group(directory).is_some(),
            false => pushed.keys().any(|it| it.eq_ignore_ascii_case(name)),
        };
        let open = Vec::from_iter(self.distinctions.attributes.iter().filter(|name| !is_pushed(name)));
        if open.is_empty() {
            return false;
        }
        let provider = state.by_id::<Directory>(directory).and_then(|it| it.login);
        let logins = state.logins_of(user.id()).into_iter();
        let of_logins = logins.flat_map(|it| it.claims.into_keys().chain(it.omitted).chain(it.unasked));
        let mut claimed = provider.into_iter().flat_map(|it| it.claims.into_keys()).chain(of_logins);
        claimed.any(|claim| open.iter().any(|name| name.eq_ignore_ascii_case(&claim)))
    }

    /// Returns true if membership in a group can matter.
    pub fn has_group(&self, number: u32) -> bool {
        self.distinctions.group_numbers.contains(&number)
            || self.distinctions.attributes.iter().any(|name| claims::is_groups(name))
    }

    fn principals(&self, audience: &Audience, is_all_permitted: bool) -> BTreeSet<Principal> {
        let Audience { is_everybody, groups, principals } = audience;
        let mut found = principals.clone();
        for state in self.sides.map(|it| it.state) {
            if *is_everybody {
                found.append(&mut state.ids(Table::User).map(Principal::User).collect());
                found.extend(state.rows::<Workload>().map(|it| Principal::Workload(it.id())));
                found.extend(open_applications(state).map(|it| Principal::Anonymous(it.id())));
            } else {
                let all = |group: &Id| members(state, *group).chain(state.former_members(*group));
                found.extend(groups.iter().flat_map(all).map(Principal::User));
            }
        }
        for state in
            self.sides.map(|it| it.state).into_iter().filter(|_| self.distinctions.restricts && !is_all_permitted)
        {
            let heirs = state.heirs(found.iter().map(|principal| principal.id()));
            found.extend(heirs.into_iter().filter_map(|id| principal_of(state, id)));
        }
        found
    }

    fn traits(&self, state: &State, user: User) -> Traits {
        let user = user.at(self.now_ms);
        let mut attributes = BTreeMap::new();
        if !self.distinctions.attributes.is_empty() {
            attributes = claims::of(state, &user, &Context::default(), Some(&self.distinctions.attributes));
        }
        let mut inherited = Vec::new();
        if self.distinctions.restricts {
            let Inherited { predecessors, groups } =
                state.inherited(user.id(), &Vec::from_iter(state.group_ids_of(&user)));
            inherited
                .extend(predecessors.into_iter().chain(groups).filter(|id| self.distinctions.named.contains_key(id)));
        }
        let dated = user.membership_ends.iter().filter(|end| self.has_group(end.number));
        Traits {
            is_admitted: user.is_enabled() && !state.is_held(user.id(), user.vouched_epoch),
            directory: user.directory,
            groups: user.groups.iter().copied().filter(|number| self.has_group(*number)).collect(),
            inherited,
            claims_vary: self.claims_vary(state, &user, &attributes),
            attributes,
            end_dates: (user.expires_ms, dated.map(|end| (end.number, end.expires_ms)).collect()),
        }
    }
}
