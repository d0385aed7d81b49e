use std::collections::BTreeSet;

use proptest::prelude::*;

use super::Circumstance::{Address, Country, Device, Platform, Program, SignIn};
use super::*;
use crate::name::Host;
use crate::rows::Transport;
use crate::segment::SegmentIndex;
use crate::testing::{self, Replica};

const CONDITIONS: [&str; 9] = [
    "network: [10.0.0.0/8]",
    "network: [10.1.0.0/16, 192.0.2.7]",
    "country: [DE]",
    "platform: [linux]",
    "program: [ssh]",
    "forwarded: true",
    "posture: [safe]",
    "login_method: [mfa]",
    "login_method: [hwk], network: [10.0.0.0/8]",
];

struct Office {
    state: State,
    segments: SegmentIndex,
    policies: PolicyIndex,
    ann: Id,
}

impl Office {
    /// Each rule is `allow` or `deny`, and its further fields.
    fn new(rules: &[(&str, String)]) -> Self {
        let mut replica = Replica::new();
        let ann = replica.user("ann");
        let mut objects = testing::group_objects();
        objects.push(testing::segment("crm", "crm.test", "443"));
        objects.extend(testing::objects("{kind: Posture, name: safe, source: mdm, facts: {compliant: true}}"));
        for (at, (effect, more)) in rules.iter().enumerate() {
            objects.extend(testing::objects(&format!(
                "{{kind: Policy, name: p{at}, {effect}: {{users: [ann], {more}}}}}"
            )));
        }
        replica.done(replica.owner(), testing::apply(objects));
        let state = replica.state;
        Self { segments: SegmentIndex::build(&state), policies: PolicyIndex::build(&state), state, ann }
    }

    fn request(&self, context: Context) -> Request {
        let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: Transport::Tcp };
        Request { principal: Principal::User(self.ann), endpoint, context }
    }

    fn allows(&self, context: Context) -> bool {
        decide(&self.state, &self.segments, &self.policies, &self.request(context)).allowed
    }

    fn outlook(&self) -> Outlook {
        let open = [Address, Country, Platform, Program, Device, SignIn].into();
        Outlook::of(&self.state, &self.segments, &self.policies, &self.request(Context::default()), &open)
    }
}

fn circumstances() -> impl Strategy<Value = Context> {
    use proptest::sample::{select, subsequence};
    let texts = |all: Vec<&str>| Vec::from_iter(all.into_iter().map(str::to_owned));
    let source = select(vec!["10.1.2.3", "10.200.0.1", "192.0.2.7", "192.0.2.8", "203.0.113.9", "2001:db8::1"]);
    let client = (select(PLATFORMS.to_vec()), select(vec!["ssh", "curl"]), any::<bool>());
    let proofs = (subsequence(vec!["safe"], 0..=1), subsequence(vec!["pwd", "mfa", "hwk"], 0..=3));
    (source, select(vec!["DE", "FR"]), client, proofs).prop_map(
        move |(source, country, (platform, program, forwarded), (posture, methods))| Context {
            source: source.parse().ok(),
            country: Some(country.to_owned()),
            claimed: Some(Claimed { platform: Some(platform.to_owned()), program: Some(program.to_owned()) }),
            forwarded,
            posture: texts(posture),
            auth_methods: texts(methods),
            ..Context::default()
        },
    )
}

fn rule() -> impl Strategy<Value = (&'static str, String)> {
    use proptest::sample::select;
    (select(vec!["allow", "allow", "deny"]), select(vec!["when", "unless"]), select(CONDITIONS.to_vec()))
        .prop_map(|(effect, clause, condition)| (effect, format!("{clause}: {{{condition}}}")))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_definite_answer_is_the_decision_in_all_circumstances(
        rules in proptest::collection::vec(rule(), 1..4),
        real in proptest::collection::vec(circumstances(), 30),
    ) {
        let office = Office::new(&rules);
        let outlook = office.outlook();
        if let Some(context) = &outlook.allowed_in {
            prop_assert!(office.allows(context.clone()));
        }
        for context in real.into_iter().filter(|_| outlook.depends_on.is_empty()) {
            prop_assert_eq!(office.allows(context), outlook.is_allowed());
        }
    }
}

#[test]
fn an_answer_depends_only_on_what_can_change_it() {
    let network = |effect, clause| (effect, format!("{clause}: {{network: [10.0.0.0/8]}}"));
    let always = ("allow", "segments: [crm]".to_owned());
    let mfa = ("allow", "when: {login_method: [mfa]}".to_owned());
    for (rules, is_possible, depends_on) in [
        (vec![network("allow", "when")], true, &[Address][..]),
        (vec![always.clone(), network("deny", "unless")], true, &[Address]),
        (vec![mfa.clone(), network("deny", "when")], true, &[Address, SignIn]),
        (vec![always, mfa], true, &[]),
        (vec![network("allow", "when"), network("allow", "unless")], true, &[]),
        (vec![network("allow", "when"), network("deny", "when")], false, &[]),
    ] {
        let outlook = Office::new(&rules).outlook();
        assert_eq!(outlook.allowed_in.is_some(), is_possible, "{rules:?}");
        assert_eq!(outlook.depends_on, BTreeSet::from_iter(depends_on.iter().copied()), "{rules:?}");
    }
}

#[test]
fn unmet_conditions_are_explained_in_words() {
    let office = Office::new(&[("allow", "when: {network: [10.0.0.0/8], country: [DE]}".to_owned())]);
    let request = office.request(Context { country: Some("DE".to_owned()), ..Context::default() });
    let explanation = explain(&office.state, &office.segments, &office.policies, &request);
    let words = explanation.policies[0].unmet.as_ref().and_then(Unmet::in_words);
    assert_eq!(words.as_deref(), Some("it applies only if they connect from 10.0.0.0/8"));
}

#[test]
fn the_access_map_of_an_application_has_the_denies_of_a_wider_one() {
    let mut replica = Replica::new();
    replica.user("ann");
    let segments = vec![testing::segment("crm", "crm.corp.test", "443"), testing::segment("all", "*.corp.test", "443")];
    let rules = "{kind: Policy, name: stop, deny: {users: [ann], segments: [all]}}\n---\n\
        {kind: Policy, name: go, allow: {users: [ann], segments: [all]}}";
    replica
        .done(replica.owner(), testing::apply([testing::group_objects(), segments, testing::objects(rules)].concat()));
    let state = &replica.state;
    let crm = state.find::<crate::rows::Segment>(crate::state::IndexKey::name("crm")).unwrap().id();
    let focus = access_map::Focus::Application(crm);
    let paths = access_map::paths(state, &SegmentIndex::build(state), &PolicyIndex::build(state), focus);
    assert_eq!(Vec::from_iter(paths.iter().map(|path| path.policy.as_str())), ["stop"]);
}

#[test]
fn a_deny_without_conditions_is_definite_however_many_circumstances_the_permits_have() {
    let permits = (0..13).map(|number| ("allow", format!("when: {{login_method: [m{number}]}}")));
    let outlook = Office::new(&Vec::from_iter(permits.chain([("deny", "segments: [crm]".to_owned())]))).outlook();
    assert_eq!(outlook, Outlook { allowed_in: None, depends_on: BTreeSet::new() });
}
