use super::*;
use crate::command::{Apply, ApplyDelete, Body, ChangeGroup, GroupFields, SetGroupRole};
use crate::rows::AdminRole;
use crate::spec::Kind;
use crate::testing::{self, Replica, apply, objects};

/// `ann` is in `sales`, `bob` is in no group, and `sales` may use `crm`.
fn office() -> Replica {
    let mut replica = Replica::new();
    let ann = replica.user("ann");
    replica.user("bob");
    let sales = GroupFields { display_name: "sales".into(), members: vec![ann], ..GroupFields::default() };
    replica.done(replica.directory(), Body::CreateGroup(sales));
    replica.done(replica.owner(), apply(testing::group_objects()));
    put(&mut replica, &[&segment("crm", "hosts: [crm.internal]"), &segment("ledger", "hosts: [ledger.internal]")]);
    put(&mut replica, &["{kind: Policy, name: crm, allow: {groups: [sales], segments: [crm]}}"]);
    replica
}

fn segment(name: &str, more: &str) -> String {
    format!("{{kind: Segment, name: {name}, tcp: ['443'], connector_groups: [g], {more}}}")
}

fn put(replica: &mut Replica, lines: &[&str]) {
    replica.done(replica.owner(), apply(objects(&lines.join("\n---\n"))));
}

fn delete(replica: &mut Replica, kind: Kind, name: &str) {
    let deletes = vec![ApplyDelete { kind: kind as i32, name: name.into() }];
    replica.done(replica.owner(), Body::Apply(Apply { deletes, ..Apply::default() }));
}

fn compared(before: &State, replica: &Replica, has_time: &dyn Fn() -> bool) -> Comparison {
    let before = IndexedState::new(before, &SegmentIndex::default(), &PolicyIndex::default());
    compare(&before, &before.similar(&replica.state), replica.now_ms, has_time)
}

/// One line for each effect of a change.
fn effects(replica: &mut Replica, change: impl FnOnce(&mut Replica)) -> Vec<String> {
    let before = replica.state.clone();
    change(replica);
    let line = |(effect, principals): (Effect, Principals)| {
        let name =
            |it: Principal| before.by_id::<crate::rows::User>(it.id()).map_or("anonymous".into(), |it| it.user_name);
        let Effect { direction, target, certainty, from_ms, cause } = effect;
        let mut words = vec![format!("{direction:?} {certainty:?} {target:?}")];
        words.extend(principals.iter().copied().map(name));
        words.extend(
            cause.permits.iter().map(|it| format!("+{it}")).chain(cause.denies.iter().map(|it| format!("-{it}"))),
        );
        words.extend(
            cause
                .groups
                .iter()
                .map(|it| format!("@{it}"))
                .chain(cause.destination)
                .chain(from_ms.map(|_| "later".into())),
        );
        words.join(" ").replace('"', "")
    };
    compared(&before, replica, &|| true).effects.into_iter().map(line).collect()
}

fn applying(replica: &mut Replica, lines: &[&str]) -> Vec<String> {
    effects(replica, |replica| put(replica, lines))
}

#[test]
fn a_policy_a_deny_and_a_membership_name_who_is_concerned_and_why() {
    let replica = &mut office();
    let all = "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}";
    assert_eq!(
        applying(replica, &[all]),
        ["Gain Always Application(crm) bob +all", "Gain Always Application(ledger) ann bob +all"]
    );
    let deny = "{kind: Policy, name: no, deny: {groups: [sales], segments: [ledger]}}";
    assert_eq!(applying(replica, &[deny]), ["Loss Always Application(ledger) ann -no"]);
    let (id, remove) =
        (replica.state.group_id_named("sales").unwrap(), vec![replica.state.user_id_named("ann").unwrap()]);
    let leave = Body::ChangeGroup(ChangeGroup { id, remove, ..ChangeGroup::default() });
    assert_eq!(
        effects(replica, |it| _ = it.done(it.directory(), leave)),
        ["Gain Always Application(ledger) ann -no @sales"]
    );
}

#[test]
fn a_changed_condition_counts_only_for_those_whom_it_concerns() {
    let replica = &mut office();
    let policy = |users: &str, when: &str| {
        format!("{{kind: Policy, name: p, allow: {{users: [{users}], segments: [ledger], when: {{{when}}}}}}}")
    };
    let (office, both) = ("network: [192.0.2.0/24]", "network: [192.0.2.0/24], posture: [safe]");
    put(replica, &["{kind: Posture, name: safe, source: mdm, facts: {compliant: true}}"]);
    assert_eq!(applying(replica, &[&policy("ann", office)]), ["Gain Conditional Application(ledger) ann +p"]);
    assert_eq!(applying(replica, &[&policy("ann, bob", office)]), ["Gain Conditional Application(ledger) bob +p"]);
    assert_eq!(applying(replica, &[&policy("ann, bob", both)]), ["Loss Possible Application(ledger) ann bob +p"]);
    let weaker = applying(replica, &["{kind: Posture, name: safe, source: mdm, facts: {compliant: false}}"]);
    assert!(weaker.contains(&"Gain Possible Application(ledger) ann bob +p".to_owned()), "{weaker:?}");
    assert_eq!(applying(replica, &[&policy("ann, bob", "")]), ["Gain Possible Application(ledger) ann bob +p"]);
}

#[test]
fn a_changed_destination_is_a_change_and_a_timeout_is_not() {
    let replica = &mut office();
    assert_eq!(applying(replica, &[&segment("crm", "hosts: [crm.internal], idle_timeout_s: 5")]), [""; 0]);
    assert_eq!(
        applying(replica, &[&segment("crm", "hosts: [crm.internal, '*.db.internal']")]),
        ["Gain Always Application(crm) ann +crm *.db.internal:443"]
    );
    assert_eq!(
        applying(replica, &[&segment("pay", "hosts: [pay.db.internal]")]),
        ["Loss Always Application(crm) ann +crm"]
    );
    assert_eq!(effects(replica, |it| delete(it, Kind::Segment, "pay")), ["Gain Always Application(crm) ann +crm"]);
    let elsewhere = segment("crm", "hosts: [crm.internal, '*.db.internal']").replace("[g]", "[g, h]");
    let rerouted = applying(replica, &["{kind: ConnectorGroup, name: h, region: eu}", &elsewhere]);
    assert!(matches!(&rerouted[..], [only] if only.starts_with("Gain Possible Application(crm) ann")), "{rerouted:?}");
}

#[test]
fn lifting_the_deny_of_a_network_may_open_the_names_in_it() {
    let replica = &mut office();
    let deny = "{kind: Policy, name: no, deny: {groups: [sales], segments: [vault]}}";
    put(replica, &[&segment("vault", "networks: [10.1.0.0/16]"), deny]);
    let narrower = applying(replica, &[&segment("vault", "networks: [10.1.0.0/24]")]);
    assert!(narrower.contains(&"Gain Possible Application(crm) ann -no".to_owned()), "{narrower:?}");
    assert_eq!(effects(replica, |it| delete(it, Kind::Policy, "no")), ["Gain Possible Application(crm) ann -no"]);
}

#[test]
fn a_later_end_date_is_a_gain_from_the_earlier_one() {
    let replica = &mut office();
    let until = |date: &str| {
        format!("{{kind: Policy, name: crm, expires: '{date}', allow: {{groups: [sales], segments: [crm]}}}}")
    };
    assert_eq!(applying(replica, &[&until("2030-01-01")]), ["Loss Always Application(crm) ann +crm later"]);
    assert_eq!(applying(replica, &[&until("2031-01-01")]), ["Gain Always Application(crm) ann +crm later"]);
}

#[test]
fn roles_leads_anonymous_callers_and_programs_are_covered() {
    let replica = &mut office();
    let group = replica.state.group_id_named("sales").unwrap();
    let role = Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Admin as i32 });
    assert_eq!(effects(replica, |it| _ = it.done(it.owner(), role)), ["Gain Always Role(admin) ann @sales"]);
    let delegation = "{kind: Delegation, name: pay, segment_group: pay, users: [bob], networks: [10.2.0.0/16], connector_groups: [g]}";
    assert_eq!(
        applying(replica, &["{kind: SegmentGroup, name: pay}", delegation]),
        ["Gain Always Delegation(pay) bob"]
    );

    let web =
        |more: &str| format!("{{kind: WebApplication, name: w, hostname: w.example.com, portal_group: apps, {more}}}");
    let open = "{kind: Policy, name: open, cedar: 'permit(principal is Anonymous, action, resource);'}";
    put(replica, &["{kind: PortalGroup, name: apps, hostname: apps.example.com}", open, &web("segment: crm")]);
    let hook = "open_paths: [{path: /hook, from: [192.0.2.0/24]}]";
    assert_eq!(
        applying(replica, &[&web(&format!("segment: crm, {hook}"))]),
        ["Gain Always Application(crm) anonymous +open"]
    );
    assert_eq!(
        applying(replica, &[&web(&format!("segment: ledger, {hook}"))]),
        ["Gain Always Application(ledger) anonymous +open", "Loss Always Application(crm) anonymous +open"]
    );
    let talk = r#"{kind: Policy, name: t, cedar: 'permit(principal, action == Action::"talk", resource);'}"#;
    assert_eq!(applying(replica, &[talk]), ["Gain Possible Talk(t)"]);
}

#[test]
fn a_result_that_is_cut_short_says_so() {
    let mut replica = office();
    let before = replica.state.clone();
    delete(&mut replica, Kind::Policy, "crm");
    assert!(compared(&before, &replica, &|| true).is_complete);
    assert!(!compared(&before, &replica, &|| false).is_complete);
}

#[test]
fn a_wider_join_rule_workload_or_provider_may_be_a_gain() {
    let replica = &mut office();
    let rule = |claims: &str| {
        format!(
            "{{kind: JoinRule, name: ci, issuer: 'https://ci.test', audience: selvedge, workload: bot, claims: {{{claims}}}}}"
        )
    };
    let workload =
        |name: &str, addresses: &str| format!("{{kind: Workload, name: {name}, site: vpc, addresses: [{addresses}]}}");
    let provider = |issuer: &str| format!("{{kind: Directory, name: sso, issuer: 'https://{issuer}', client_id: c}}");
    put(
        replica,
        &[
            "{kind: Site, name: vpc}",
            &rule("repository: acme/shop"),
            &workload("web", "10.1.0.0/24"),
            &provider("a.test"),
        ],
    );
    for (object, expected) in [
        (rule("repository: 'acme/*'"), &["Gain Possible JoinRule(ci)"][..]),
        (rule("repository: 'acme/*', ref: main"), &["Loss Possible JoinRule(ci)"]),
        (workload("web", "10.0.0.0/8"), &["Gain Possible Workload(web)"]),
        (workload("db", "10.1.0.0/24"), &["Gain Possible Workload(db)", "Loss Possible Workload(web)"]),
        (workload("db", "10.1.0.7"), &["Gain Possible Workload(web)", "Loss Possible Workload(db)"]),
        (provider("b.test"), &["Gain Possible Directory(sso)", "Loss Possible Directory(sso)"]),
    ] {
        assert_eq!(applying(replica, &[&object]), expected, "{object}");
    }
}

#[test]
fn the_users_who_gain_many_applications_are_stored_once() {
    let mut replica = office();
    let applications = Vec::from_iter((0..5).map(|at| segment(&format!("a{at}"), &format!("hosts: [a{at}.internal]"))));
    put(&mut replica, &Vec::from_iter(applications.iter().map(String::as_str)));
    put(&mut replica, &["{kind: Policy, name: all, allow: {directories: [demo]}}"]);
    let before = replica.state.clone();
    ["cy", "di", "ed"].into_iter().for_each(|name| _ = replica.user(name));
    let effects = compared(&before, &replica, &|| true).effects;
    let first = effects.values().next().unwrap();
    assert_eq!((effects.len(), first.len()), (7, 3));
    assert!(effects.values().all(|users| Arc::ptr_eq(users, first)));
}
