use std::sync::Arc;

use super::*;
use crate::command::{Apply, ApplyPut, Body, RejectedCode, SetMode};
use crate::id::Id;
use crate::policy::{PolicyIndex, compile, expand};
use crate::rows::{Enforcement, Mode, Policy, PortRange, Site, Transport};
use crate::spec::{Key, Kind, Object};
use crate::state::IndexKey;
use crate::testing::{Replica, apply};

const FILES: &str = "
{kind: Site, name: dc}
{kind: Software, name: billing, packages: [billing], hosts: ['app-*']}
{kind: Software, name: db, paths: [/usr/bin/db]}
{kind: Software, name: internet, addresses: [public]}
{kind: Policy, name: billing-db, allow: {software: [billing], to: [db], tcp: [5432, 6000-6009]}}
{kind: Policy, name: billing-out, allow: {software: [billing], to: [internet], tcp: [443]}}
{kind: Policy, name: everybody, cedar: 'permit(principal, action, resource) when { context.observed.port > 0 };'}";
const APP: Id = Id::new(9, 1);
const DB: Id = Id::new(9, 2);

fn objects(lines: &str) -> Result<Body, String> {
    let parsed = crate::document::parse("f", &lines.trim().replace('\n', "\n---\n"), &|_, _| Err(String::new()));
    let put = |(_, mut object): (_, Object)| {
        let Object::Policy(policy) = &mut object else { return Ok(ApplyPut::new(object, None)) };
        let compiled = expand(policy).and_then(|()| compile(policy)).map_err(|error| error.to_string())?;
        Ok(ApplyPut::new(object, Some(compiled)))
    };
    Ok(apply(parsed.map_err(|wrong| wrong.1)?.into_iter().map(put).collect::<Result<_, String>>()?))
}

fn replica(more: &str) -> Replica {
    let mut replica = Replica::new();
    replica.done(replica.owner(), objects(&format!("{FILES}\n{more}")).unwrap());
    replica
}

fn policy(replica: &Replica, name: &str) -> Id {
    replica.state.find::<Policy>(IndexKey::name(name)).unwrap().id()
}

fn delete(kind: Kind, name: &str) -> Body {
    Body::Apply(Apply { deletes: vec![Key { kind, name: name.to_owned() }.into()], ..Apply::default() })
}

fn program(name: &str) -> Program {
    Program {
        path: format!("/usr/bin/{name}"),
        package: name.to_owned(),
        user: "root".to_owned(),
        ..Program::default()
    }
}

/// The rules of `app-1` at 10.0.0.1 and `db-1` at 10.0.0.2, of which these enforce.
fn rules(replica: &Replica, enforcing: &[Id]) -> SiteRules {
    let mut site = SiteRules::compile(&replica.state, replica.state.rows::<Site>().next().unwrap().id(), |_| true);
    let peer = |id, name: &str, address: &str| Peer {
        id,
        name: name.into(),
        up: true,
        addresses: vec![address.into()],
        ..Peer::default()
    };
    site.programs = vec![program("db"), program("billing")];
    let listeners = [5_432, 6_005, 7_000].map(|port| PeerListener { port, ..PeerListener::default() }).into();
    site.peers = vec![peer(APP, "app-1", "10.0.0.1"), Peer { listeners, ..peer(DB, "db-1", "10.0.0.2") }];
    site.modes = enforcing
        .iter()
        .map(|id| Enforcement { id: Some(*id), mode: Mode::Enforce as i32, ..Default::default() })
        .collect();
    site
}

fn verdict(site: &SiteRules, agent: Id, from: End, to: End, port: u16) -> Verdict {
    Judge::new(Rules { agent, site: site.clone(), ..Rules::default() })
        .decide(&from, &to, Transport::Tcp, port, 5)
        .verdict
}

fn flow(program: Program, count: u64) -> Flow {
    Flow {
        site: "dc".into(),
        side: Side::Client,
        from: Party { host: "app-1".into(), program: Some(program), ..Party::default() },
        to: Party { host: "db-1".into(), program: Some(self::program("db")), ..Party::default() },
        port: 5_432,
        transport: Protocol::Tcp,
        verdict: Verdict::Observed,
        simulated: None,
        policies: Vec::new(),
        established: false,
        count,
        since_ms: 0,
    }
}

fn local(program: Program) -> End {
    End::Local(Some(Arc::new(program)))
}

fn remote(address: &str) -> End {
    End::Remote(address.parse().unwrap())
}

#[test]
fn a_client_is_judged_by_its_program_and_the_listener_of_the_other_host() {
    let site = rules(&replica(""), &[APP]);
    let billing = || program("billing");
    for (from, to, port, expected) in [
        (billing(), "10.0.0.2", 5_432, Verdict::Allowed),
        (billing(), "10.0.0.2", 6_005, Verdict::Allowed),
        (billing(), "10.0.0.2", 6_006, Verdict::Denied),
        (billing(), "10.0.0.2", 7_000, Verdict::Denied),
        (billing(), "192.0.2.1", 443, Verdict::Allowed),
        (billing(), "10.0.0.3", 443, Verdict::Denied),
        (program("curl"), "10.0.0.2", 5_432, Verdict::Denied),
        (Program { modified: true, ..billing() }, "10.0.0.2", 5_432, Verdict::Denied),
        (Program { container: "a".into(), ..billing() }, "10.0.0.2", 5_432, Verdict::Denied),
    ] {
        assert_eq!(verdict(&site, APP, local(from.clone()), remote(to), port), expected, "{from:?} {to}:{port}");
    }
}

#[test]
fn a_server_admits_a_host_that_enforces_or_whose_permitted_program_has_been_seen() {
    let replica = replica("");
    let at_db = |site: &SiteRules| verdict(site, DB, remote("10.0.0.1"), local(program("db")), 5_432);
    let (mut alone, mut both) = (rules(&replica, &[DB]), rules(&replica, &[DB, APP]));
    assert_eq!((at_db(&alone), at_db(&both)), (Verdict::Denied, Verdict::Allowed));
    (alone.peers[0].clients, both.peers[0].up) = (vec![1], false);
    assert_eq!((at_db(&alone), at_db(&both)), (Verdict::Allowed, Verdict::Denied));
    // Whatever its agent claims, `billing` exists only on some hosts.
    (both.peers[0].up, both.peers[0].clients, both.peers[0].name) = (true, vec![1], "other".into());
    assert_eq!(at_db(&both), Verdict::Denied);
}

#[test]
fn a_server_does_not_rely_on_a_client_that_lets_the_port_pass() {
    let replica = replica("");
    let at_db = |site: &SiteRules, port| verdict(site, DB, remote("10.0.0.1"), local(program("db")), port);
    let mut site = rules(&replica, &[DB, APP]);
    site.peers[0].essentials = vec![PortRange { transport: 0, first: 5_432, last: 5_432 }];
    assert_eq!((at_db(&site, 5_432), at_db(&site, 6_005)), (Verdict::Denied, Verdict::Allowed));
    // The other host observes, and does not know yet that the protected software has port 6006.
    let site = rules(&replica, &[policy(&replica, "billing-db")]);
    assert_eq!((at_db(&site, 6_006), at_db(&site, 6_005)), (Verdict::Denied, Verdict::Allowed));
}

#[test]
fn an_essential_port_needs_no_permit_but_obeys_a_deny() {
    let replica = replica("{kind: Policy, name: no-ssh, deny: {software: [billing], tcp: [22]}}");
    let ssh = |enforcing: &[Id], name: &str| {
        let judge = Judge::new(Rules { agent: APP, site: rules(&replica, enforcing), ..Rules::default() });
        let decision = judge.decide_essential(&local(program(name)), &remote("10.0.0.2"), Transport::Tcp, 22, 5);
        (decision.verdict, decision.simulated)
    };
    assert_eq!(ssh(&[APP], "ssh"), (Verdict::Allowed, None));
    assert_eq!(ssh(&[APP], "billing"), (Verdict::Denied, None));
    assert_eq!(ssh(&[policy(&replica, "no-ssh")], "billing"), (Verdict::Denied, None));
    assert_eq!(ssh(&[], "billing"), (Verdict::Observed, None));
}

#[test]
fn an_enforced_forbid_spares_its_exception_and_cannot_be_deleted() {
    let cedar = r#"forbid(principal, action == Action::"talk", resource in Software::"db") unless { principal in Software::"billing" };"#;
    let mut replica = replica(&format!("{{kind: Policy, name: only, cedar: '{cedar}'}}"));
    let target = policy(&replica, "only");
    let at_db = |from| verdict(&rules(&replica, &[target]), DB, remote(from), local(program("db")), 7_000);
    assert_eq!((at_db("10.0.0.1"), at_db("10.0.0.9")), (Verdict::Observed, Verdict::Denied));

    replica.done(replica.owner(), Body::SetMode(SetMode { target, mode: Mode::Enforce as i32, trial_ms: TRIAL_MS }));
    assert_eq!(replica.refused(replica.owner(), delete(Kind::Policy, "only")), RejectedCode::InUse);
}

#[test]
fn an_address_that_two_hosts_claim_must_be_permitted_for_both() {
    let mut site = rules(&replica(""), &[APP]);
    site.peers.push(Peer { id: Id::new(9, 3), name: "other".into(), listeners: Vec::new(), ..site.peers[1].clone() });
    let to_db = |site: &SiteRules| verdict(site, APP, local(program("billing")), remote("10.0.0.2"), 5_432);
    assert_eq!(to_db(&site), Verdict::Denied);
    site.peers[2].up = false;
    assert_eq!(to_db(&site), Verdict::Allowed);
}

#[test]
fn policies_for_sessions_and_for_agents_do_not_apply_to_each_other() {
    let mut replica = replica("{kind: Policy, name: nobody, deny: {when: {country: [KP]}}}");
    assert_eq!((PolicyIndex::build(&replica.state).len(), rules(&replica, &[]).policies.len()), (2, 2));
    for (policy, why) in [
        ("allow: {software: [billing], segments: [crm]}", "can only have `software`, `to`"),
        ("allow: {to: [db]}", "`allow` needs `software`"),
        ("allow: {software: [db], tcp: [0]}", "not a valid port"),
        ("allow: {groups: [a], tcp: [80]}", "require `software`"),
        ("cedar: 'forbid(principal in Software::\"db\", action, resource);'", "must have `action == "),
    ] {
        let error = objects(&format!("{{kind: Policy, name: p, {policy}}}")).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    assert_eq!(replica.refused(replica.owner(), delete(Kind::Software, "db")), RejectedCode::InUse);
}

#[test]
fn only_what_is_new_is_suggested_and_what_is_rare_or_modified_permits_nothing() {
    let replica = replica("");
    let modified = Program { modified: true, ..program("billing") };
    let flows = [flow(program("billing"), 9), flow(program("reports"), 9), flow(program("psql"), 1), flow(modified, 9)];
    let Proposal { software, policies, left_out } = suggest(&replica.state, &flows);
    assert_eq!(software.iter().map(|it| &it.name).collect::<Vec<_>>(), ["psql", "reports"]);
    let policies: Vec<_> = policies.iter().map(|it| (it.name.as_str(), it.simulate)).collect();
    assert_eq!(policies, [("reports-to-db", false), ("rare-psql-to-db", true)]);
    assert_eq!(left_out, ["`/usr/bin/billing` differs from what its package installed"]);
    let permitted: Vec<_> = map(&replica.state, &flows).into_iter().filter(|edge| edge.permitted).collect();
    assert_eq!((permitted.len(), &*permitted[0].from.name), (1, "billing"));
}

#[test]
fn a_host_that_has_got_an_agent_since_is_not_suggested_by_its_address() {
    let replica = replica("");
    let unmanaged = |address: &str| Party { address: address.parse().ok(), ..Party::default() };
    let mut flows = [
        Flow { to: unmanaged("10.0.0.2"), ..flow(program("reports"), 9) },
        Flow { side: Side::Server, from: unmanaged("10.0.0.1"), ..flow(Program::default(), 9) },
        Flow { side: Side::Server, from: unmanaged("10.0.0.9"), ..flow(Program::default(), 9) },
    ];
    let sources =
        |flows: &[Flow]| suggest(&replica.state, flows).software.into_iter().map(|it| it.name).collect::<Vec<_>>();
    assert_eq!(sources(&flows), ["10.0.0.1", "10.0.0.2", "10.0.0.9", "reports"]);
    hindsight::complete_at(&rules(&replica, &[]), &mut flows);
    assert_eq!(sources(&flows), ["10.0.0.9", "reports"]);
}

#[test]
fn rules_that_are_too_large_lose_permits_and_keep_denies() {
    use prost::Message as _;
    let policy = |effect: &str| crate::rows::Policy {
        name: effect.to_owned(),
        template: serde_json::json!({ "effect": effect, "padding": "x".repeat(1_000) }).to_string(),
        ..Default::default()
    };
    let rules = SiteRules { policies: ["permit", "forbid", "permit"].map(policy).into(), ..SiteRules::default() };
    for (bytes_max, kept) in
        [(4_000, &["permit", "forbid", "permit"][..]), (2_500, &["permit", "forbid"]), (1_500, &["forbid"]), (500, &[])]
    {
        let reduced = rules.reduced_to(bytes_max);
        assert!(reduced.encoded_len() <= bytes_max && reduced.policies.iter().map(|policy| &policy.name).eq(kept));
    }
}
