//! Users' internet traffic: examples, and random changes of exits, internet applications and their policies.

use std::collections::BTreeMap;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use selvedge_domain::command::{Apply, ApplyDelete, Body, GroupFields};
use selvedge_domain::name::Host;
use selvedge_domain::policy::effects::{Direction, IndexedState, Target, compare};
use selvedge_domain::policy::{self, Context, Entitlements, PolicyIndex, Principal, Request, Verdict};
use selvedge_domain::rows::{ConnectorGroup, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::spec::Kind;
use selvedge_domain::state::IndexKey;
use selvedge_domain::testing::{self, Replica};
use selvedge_domain::{Id, State};

/// The private applications have public names and addresses too.
const PRIVATE: &str = "{kind: Zone, name: corp.example}
    {kind: Segment, name: wiki, hosts: [wiki.example], networks: [192.0.2.0/24], tcp: ['443'], inclusive: true, connector_groups: [g]}";
const EXIT: &str = "{kind: Segment, name: out, exit: true, tcp: ['1-65535'], udp: ['1-65535'], connector_groups: [g]}";
const PERMIT: &str = "{kind: Policy, name: out, allow: {action: egress, groups: [sales], segments: [out]}}";
const NEVER_THROUGH_AN_EXIT: [&str; 9] = [
    "wiki.example",
    "a.corp.example",
    "printer",
    "192.0.2.7",
    "10.0.0.1",
    "169.254.169.254",
    "::ffff:127.0.0.1",
    "64:ff9b::10.0.0.1",
    "2002:c000:207::1",
];
const PUBLIC: [&str; 5] = ["news.example", "eu.crm.example", "casino.example", "198.51.100.7", "2001:db8::7"];

/// `ann` is in `sales`, and `bob` is in no group.
struct Office {
    replica: Replica,
    users: [Id; 2],
    exit: Id,
}

impl Office {
    fn new(lines: &[&str]) -> Self {
        let mut replica = Replica::new();
        let users = ["ann", "bob"].map(|name| replica.user(name));
        let sales = GroupFields { display_name: "sales".into(), members: vec![users[0]], ..GroupFields::default() };
        replica.done(replica.directory(), Body::CreateGroup(sales));
        replica.done(replica.owner(), testing::apply(testing::group_objects()));
        let exit = replica.state.find::<ConnectorGroup>(IndexKey::name("g")).unwrap().id();
        let mut office = Self { replica, users, exit };
        [PRIVATE].iter().chain(lines).flat_map(|text| text.lines()).for_each(|line| office.put(line));
        office
    }

    fn put(&mut self, line: &str) {
        self.replica.done(self.replica.owner(), testing::apply(testing::objects(line.trim())));
    }

    /// `target` is `HOST`, or `HOST=ADDRESS` once it is resolved. `udp/` may precede it.
    fn verdict(&self, state: &State, user: usize, target: &str, through_exit: bool) -> Verdict {
        let (transport, target) =
            target.strip_prefix("udp/").map_or((Transport::Tcp, target), |it| (Transport::Udp, it));
        let (host, resolved) = target.split_once('=').map_or((target, None), |(host, it)| (host, it.parse().ok()));
        let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: 443, transport };
        let context = Context { exit: through_exit.then_some(self.exit), resolved, ..Context::default() };
        let request = Request { principal: Principal::User(self.users[user]), endpoint, context };
        policy::decide(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request)
    }

    /// Those of the targets that `ann` reaches.
    fn reached(&self, targets: &str, through_exit: bool) -> String {
        let is_allowed = |target: &&str| self.verdict(&self.replica.state, 0, target, through_exit).allowed;
        Vec::from_iter(targets.split_whitespace().filter(is_allowed)).join(" ")
    }
}

#[test]
fn no_permit_that_an_earlier_release_could_store_opens_the_internet_to_users() {
    let crm =
        "{kind: Segment, name: crm, internet: true, hosts: ['*.crm.example'], tcp: ['443'], connector_groups: [g]}";
    let mut office = Office::new(&[EXIT, crm]);
    for scope in [
        "principal, action, resource",
        r#"principal, action == Action::"egress", resource"#,
        r#"principal in Group::"sales", action, resource"#,
        r#"principal is User, action in [Action::"connect", Action::"egress"], resource"#,
    ] {
        let condition = r#"principal in Group::"sales" || principal is Workload"#;
        office.put(&format!("{{kind: Policy, name: old, cedar: 'permit({scope}) when {{ {condition} }};'}}"));
        assert_eq!(
            [office.reached("eu.crm.example", false), office.reached("news.example", true)],
            ["", ""],
            "{scope}"
        );
    }
    office.put("{kind: Policy, name: new, allow: {action: egress, users: [ann, bob]}}");
    assert_eq!(
        [office.reached("eu.crm.example", false), office.reached("news.example", true)],
        ["eu.crm.example", "news.example"]
    );
    assert_eq!(office.reached("eu.crm.example=192.0.2.7 eu.crm.example=64:ff9b::10.0.0.1 news.example", false), "");
    assert_eq!(office.reached("eu.crm.example", true), "", "it may trust the address of this connector group");
}

#[test]
fn an_exit_is_limited_and_denied_by_name_address_and_port() {
    let mut office = Office::new(&[EXIT, PERMIT]);
    let all = "news.example news.example=203.0.113.1 a.casino.example 203.0.113.1 198.51.100.7";
    assert_eq!(office.reached(&format!("{all} news.example=192.0.2.7 news.example=10.0.0.1"), true), all);
    office.put("{kind: Segment, name: bad, internet: true, hosts: ['*.casino.example'], networks: [203.0.113.0/24], tcp: ['443']}");
    assert_eq!(office.reached(all, true), all, "an application for workloads hides nothing");
    office.put("{kind: Policy, name: no, deny: {groups: [sales], segments: [bad]}}");
    assert_eq!(office.reached(all, true), "news.example 198.51.100.7");
    assert_eq!(office.reached("udp/news.example udp/a.casino.example udp/wiki.example", true), "udp/news.example");
    office.put(&EXIT.replace("tcp:", "hosts: ['*.git.example'], networks: [198.51.100.0/24], tcp:"));
    let some = "a.git.example=2001:db8::1 news.example=198.51.100.7 198.51.100.7";
    assert_eq!(office.reached(&format!("{some} news.example=2001:db8::1 2001:db8::1"), true), some);
    office.put(&EXIT.replace("1-65535", "80"));
    assert_eq!(office.reached(all, true), "");
}

#[test]
fn a_private_application_is_closed_to_exits_at_every_port() {
    let ssh = "{kind: Segment, name: ssh, hosts: [shell.example], networks: [198.51.100.0/24], tcp: ['22'], connector_groups: [g]}";
    let office = Office::new(&[EXIT, PERMIT, ssh]);
    assert_eq!(
        office.reached("shell.example 198.51.100.7 news.example=198.51.100.7 news.example", true),
        "news.example"
    );
}

#[test]
fn a_deny_of_connect_covers_egress() {
    let office = Office::new(&[
        "{kind: Segment, name: crm, internet: true, hosts: [crm.example], tcp: ['443'], connector_groups: [g]}",
        "{kind: Policy, name: crm, allow: {action: egress, groups: [sales], segments: [crm]}}",
        "{kind: Policy, name: no, deny: {action: connect, users: [ann], segments: [crm]}}",
    ]);
    assert_eq!(office.reached("crm.example", false), "");
}

#[test]
fn random_changes_are_all_reported_and_open_nothing_private() {
    let segment =
        |name: &str, more: &str| (Kind::Segment, name.to_owned(), format!("{{kind: Segment, name: {name}, {more}}}"));
    let policy =
        |name: &str, more: &str| (Kind::Policy, name.to_owned(), format!("{{kind: Policy, name: {name}, {more}}}"));
    let objects = [
        segment("out", "exit: true, tcp: ['1-65535'], connector_groups: [g]"),
        segment("out", "exit: true, tcp: ['80'], connector_groups: [g]"),
        segment("out", "exit: true, networks: [0.0.0.0/0], tcp: ['443'], connector_groups: [g]"),
        segment("web", "exit: true, hosts: ['*.example'], tcp: ['443'], connector_groups: [g]"),
        segment("crm", "internet: true, hosts: ['*.crm.example'], tcp: ['443'], connector_groups: [g]"),
        segment("crm", "internet: true, hosts: ['*.crm.example'], tcp: ['443']"),
        segment("crm", "hosts: ['*.crm.example'], tcp: ['443'], connector_groups: [g]"),
        segment("bad", "internet: true, hosts: [casino.example], networks: [198.51.100.0/24], tcp: ['443']"),
        policy("one", "allow: {action: egress, groups: [sales], segments: [out]}"),
        policy("one", "allow: {action: egress, users: [bob], groups: [sales], segments: [web, crm]}"),
        policy("two", "allow: {action: egress, users: [bob]}"),
        policy("two", "cedar: 'permit(principal, action, resource);'"),
        policy("no", "deny: {groups: [sales], segments: [bad]}"),
        policy("no", "deny: {action: egress, users: [bob], segments: [crm]}"),
    ];
    let mut changes = 0;
    for seed in 0..crate::seeds() {
        let mut random = StdRng::seed_from_u64(seed);
        let mut office = Office::new(&[]);
        let mut stored = BTreeMap::new();
        for _ in 0..30 {
            let (kind, name, line) = objects.choose(&mut random).unwrap();
            let before = office.replica.state.clone();
            let body = match stored.insert((*kind as i32, name), line) {
                Some(same) if same == line => {
                    stored.remove(&(*kind as i32, name));
                    Body::Apply(Apply {
                        deletes: vec![ApplyDelete { kind: *kind as i32, name: name.clone() }],
                        ..Apply::default()
                    })
                }
                _ => testing::apply(testing::objects(line)),
            };
            office.replica.propose(office.replica.owner(), body);
            changes += check(&office, &before, line.contains("exit: true"), &format!("seed {seed}, {line}"));
        }
    }
    assert!(changes > 50, "only {changes} verdicts changed");
}

/// Returns the number of verdicts on the internet that have changed.
fn check(office: &Office, before: &State, is_about_exit: bool, step: &str) -> usize {
    let after = &office.replica.state;
    let [old, new] = [before, after].map(|it| IndexedState::new(it, &SegmentIndex::default(), &PolicyIndex::default()));
    let effects = compare(&old, &new, after.time_ms(), &|| true).effects;
    let (segments, policies) = (SegmentIndex::build(after), PolicyIndex::build(after));
    let mut changes = 0;
    for (user, id) in office.users.into_iter().enumerate() {
        let principal = Principal::User(id);
        for host in NEVER_THROUGH_AN_EXIT {
            assert!(!office.verdict(after, user, host, true).allowed, "{step}: {host}");
        }
        for (host, through_exit) in PUBLIC.into_iter().flat_map(|host| [(host, false), (host, true)]) {
            let [old, new] = [before, after].map(|state| office.verdict(state, user, host, through_exit));
            if let Some(segment) = new.segment {
                let entitled =
                    Entitlements::new(after, &segments, &policies, segment).of(principal, &[Context::default()]);
                assert!(entitled.is_some(), "{step}: a review omits {host}");
            }
            if old.allowed == new.allowed {
                continue;
            }
            assert!(through_exit || !is_about_exit, "{step}: an exit has changed the verdict about {host}");
            let (direction, having) = if new.allowed { (Direction::Gain, new) } else { (Direction::Loss, old) };
            let reached = having.matched.iter().find(|it| Some(it.segment) == having.segment).unwrap();
            let target = if reached.internet { Target::Egress } else { Target::Application }(reached.name.clone());
            let is_reported = effects
                .iter()
                .any(|(it, who)| (it.direction, &it.target) == (direction, &target) && who.contains(&principal));
            assert!(is_reported, "{step}: {direction:?} of {host} by {principal} is not among {effects:?}");
            changes += usize::from(reached.internet);
        }
    }
    changes
}
