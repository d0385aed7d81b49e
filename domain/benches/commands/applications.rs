//! Transactions of applications and policies, by an administrator, a team lead and a publisher.

use selvedge_domain::command::{Apply, ApplyPut, LogIn, LogInOn, Publish, Service};
use selvedge_domain::rows::{ClaimValues, Proof};
use selvedge_domain::spec::{Edit, Key, Kind, Object};
use selvedge_domain::testing::{apply, objects};
use selvedge_domain::{Actor, Body, policy};

use crate::{Bench, configuration, names, people, secret};

pub fn administrator(bench: &mut Bench) {
    let n = bench.n;
    let owner = bench.owner.clone();
    bench.configure(names("team", n / 10).iter().map(|name| format!("{{kind: Group, name: {name}}}")));
    let apps = || (0..n).map(|at| segment(&format!("app{at}"), "corp.test", 2, 80, ""));
    bench.keep("Apply: create n applications", owner.clone(), configuration(apps()));
    let permits = policies("allow", n, |at| [format!("team{}", at / 10), format!("app{at}")]);
    bench.keep("Apply: create n policies", owner.clone(), apply(permits.clone()));
    let wide = format!("{{kind: Policy, name: wide, deny: {{users: [{}]}}}}", names("u", n / 10).join(","));
    bench.keep("Apply: create a deny that names n/10 users", owner.clone(), configuration([wide]));
    bench.measure(
        "Apply: change one of n applications",
        owner.clone(),
        configuration([segment("app0", "corp.test", 2, 81, "")]),
    );
    bench.measure("Apply: repeat n policies", owner.clone(), apply(permits.clone()));
    let wide = format!("{{kind: Policy, name: wide, deny: {{users: [{}]}}}}", names("v", n / 10).join(","));
    bench.measure("Apply: replace the n/10 users of a deny", owner.clone(), configuration([wide]));
    bench.configure(["{kind: PortalGroup, name: web, hostname: web.example.com}"]);
    let web = |at| {
        format!(
            "{{kind: WebApplication, name: w{at}, hostname: w{at}.example.com, portal_group: web, \
             segment: app{at}, host: h0.app{at}.corp.test}}"
        )
    };
    bench.keep("Apply: create n/10 web applications", owner.clone(), configuration((0..n / 10).map(web)));
    bench.measure("Apply: rename n/10 groups", owner.clone(), renames(Kind::Group, names("team", n / 10)));
    let disable = Vec::from_iter(names("app", n).iter().map(|name| Edit::disable(Kind::Segment, name, true)));
    bench.measure(
        "Apply: disable n applications",
        owner.clone(),
        Body::Apply(Apply { edits: disable, ..Apply::default() }),
    );

    let revision = policy::revision(&bench.replica.state);
    bench.keep("Apply: delete n policies", owner.clone(), deletes(Kind::Policy, names("allow", n)));
    let back = Apply { puts: permits, restores: Some(revision), ..Apply::default() };
    bench.measure("Apply: roll that back", owner.clone(), Body::Apply(back));
    bench.keep("Apply: rename n applications", owner.clone(), renames(Kind::Segment, names("app", n)));
    let Body::Apply(Apply { puts, .. }) = configuration(apps().take(n / 2)) else { unreachable!() };
    let Body::Apply(back) = deletes(Kind::Segment, names("new-app", n / 2)) else { unreachable!() };
    let back = Apply { puts, restores: Some(revision), ..back };
    bench.measure("Apply: roll back n/2 renames", owner.clone(), Body::Apply(back));
    bench.prepare(owner.clone(), deletes(Kind::WebApplication, names("w", n / 10)));
    bench.measure("Apply: delete n applications", owner, deletes(Kind::Segment, names("new-app", n)));
}

/// 9n/100 delegated applications with 20 hosts each, next to n/5 others and n/100 delegations.
pub fn lead(bench: &mut Bench) {
    let n = bench.n;
    let own = n * 9 / 100;
    let directory = bench.configure([people::PROVIDER])[0];
    people::create_users(bench, 1);
    let login = LogIn { on: Some(LogInOn::Api(secret("lead", 0))), ..people::log_in(bench, directory, "u0") };
    bench.configure((0..n / 100).flat_map(|at| {
        let leads = if at == 0 { "u0" } else { "" };
        let hosts = names("*.zone", 255).join(&format!(".t{at}.test','"));
        [
            format!("{{kind: SegmentGroup, name: t{at}}}"),
            format!(
                "{{kind: Delegation, name: t{at}, segment_group: t{at}, users: [{leads}], networks: [10.{at}.0.0/16], \
                 hosts: ['{hosts}.t{at}.test', '*.own.t{at}.test'], connector_groups: [g]}}"
            ),
        ]
    }));
    let lead = Actor::login(bench.prepare(Actor::BROKER, Body::LogIn(login))[0]);
    bench.configure((0..n / 5).map(|at| segment(&format!("app{at}"), "corp.test", 20, 80, "")));
    bench.prepare(bench.owner.clone(), apply(policies("allow", n / 5, |at| ["staff".into(), format!("app{at}")])));
    let apps = |port| configuration(names("own", own).iter().map(|name| segment(name, "own.t0.test", 20, port, "t0")));
    bench.keep("Apply, lead: create 9n/100 applications", lead.clone(), apps(80));
    let wide = format!(
        "{{kind: Policy, name: wide, allow: {{groups: [staff], segments: [{}]}}}}",
        names("own", own).join(",")
    );
    bench.keep("Apply, lead: create a policy that names them", lead.clone(), configuration([wide]));
    bench.measure("Apply, lead: change their port", lead.clone(), apps(81));
    bench.measure("Apply, administrator: change their port", bench.owner.clone(), apps(81));
    bench.measure("Apply, lead: rename them", lead.clone(), renames(Kind::Segment, names("own", own)));
    bench.prepare(lead.clone(), deletes(Kind::Policy, vec!["wide".into()]));
    bench.measure("Apply, lead: delete them", lead.clone(), deletes(Kind::Segment, names("own", own)));
    for part in 0..49 {
        let more = policies(&format!("more{part}-"), n / 5, |at| ["staff".into(), format!("app{at}")]);
        bench.prepare(bench.owner.clone(), apply(more));
    }
    bench.measure("Apply, lead: change their port, next to 10n policies", lead, apps(81));
    bench.measure("Apply, administrator: the same", bench.owner.clone(), apps(81));
}

/// n/10 services of one rule, next to n/10 web applications and n/200 other rules.
pub fn publishing(bench: &mut Bench) {
    let n = bench.n;
    let owner = bench.owner.clone();
    let publishing = |at| join_rule(&format!("r{at}"), &format!("connector_group: g, publish: {{domain: k{at}.test}}"));
    let rule = bench.configure((0..=n / 200).map(publishing))[0];
    bench.configure(["{kind: PortalGroup, name: web, hostname: web.example.com}"]);
    bench.configure((0..n / 10).flat_map(|at| {
        let web = format!(
            "{{kind: WebApplication, name: w{at}, hostname: w{at}.example.com, portal_group: web, segment: app{at}}}"
        );
        [segment(&format!("app{at}"), "corp.test", 1, 80, ""), web]
    }));
    let publish = |prefix| {
        let service = |name| Service { name, tcp: (1..=100).collect(), udp: Vec::new() };
        let services = names(prefix, n / 10).into_iter().map(service).collect();
        Body::Publish(Publish { rule, proof: proof(), services, expect_revision: None })
    };
    bench.keep("Publish: n/10 services with 100 ports each", Actor::BROKER, publish("s"));
    let named = names("s", n / 20).join(".k0.test,");
    bench.configure([format!("{{kind: Policy, name: wide, allow: {{groups: [staff], segments: [{named}.k0.test]}}}}")]);
    bench.measure("Publish: replace them, with half named by a policy", Actor::BROKER, publish("t"));
    bench.measure(
        "Apply: create an application next to them",
        owner.clone(),
        configuration([segment("one", "corp.test", 1, 80, "")]),
    );
    bench.measure("Apply: delete the join rules", owner, deletes(Kind::JoinRule, names("r", n / 200)));
}

/// A join rule that admits [`proof`].
pub fn join_rule(name: &str, fields: &str) -> String {
    format!("{{kind: JoinRule, name: {name}, issuer: 'https://ci.test', audience: a, claims: {{sub: job}}, {fields}}}")
}

pub fn proof() -> Proof {
    let claims = [("sub".to_owned(), ClaimValues { values: vec!["job".to_owned()] })].into();
    Proof { issuer: "https://ci.test".into(), audience: "a".into(), key: String::new(), claims }
}

/// Policies that each permit a group to use an application. Compiles only one, because that is slow.
pub fn policies(prefix: &str, count: usize, named: impl Fn(usize) -> [String; 2]) -> Vec<ApplyPut> {
    let model = objects("{kind: Policy, name: p, allow: {groups: [g], segments: [s]}}").remove(0);
    let copy = |at| {
        let mut put = model.clone();
        let [group, segment] = named(at);
        for reference in put.compiled.iter_mut().flat_map(|compiled| &mut compiled.references) {
            reference.name.clone_from(if reference.kind == "Group" { &group } else { &segment });
        }
        let Some(Object::Policy(written)) = &mut put.object else { unreachable!() };
        written.name = format!("{prefix}{at}");
        written.cedar.clear();
        let rule = written.allow.as_mut().expect("the model has `allow`");
        rule.groups = vec![group];
        rule.segments = vec![segment];
        policy::expand(written).expect("a valid rule");
        put
    };
    (0..count).map(copy).collect()
}

pub fn segment(name: &str, domain: &str, hosts: usize, port: u16, group: &str) -> String {
    let hosts = Vec::from_iter((0..hosts).map(|at| format!("h{at}.{name}.{domain}"))).join(",");
    format!(
        "{{kind: Segment, name: {name}, hosts: [{hosts}], tcp: ['{port}'], connector_groups: [g], groups: [{group}]}}"
    )
}

pub fn deletes(kind: Kind, names: Vec<String>) -> Body {
    Body::Apply(Apply {
        deletes: names.into_iter().map(|name| Key { kind, name }.into()).collect(),
        ..Apply::default()
    })
}

pub fn renames(kind: Kind, names: Vec<String>) -> Body {
    let edits = names.iter().map(|name| Edit::rename(kind, name, &format!("new-{name}"))).collect();
    Body::Apply(Apply { edits, ..Apply::default() })
}
