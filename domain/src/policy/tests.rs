use std::collections::BTreeMap;

use super::*;
use crate::command::PolicyReference;
use crate::name::Host;
use crate::rows::{self, PolicyMode, Transport};
use crate::segment::SegmentIndex;
use crate::spec;

fn compiled(cedar: &str) -> Result<crate::command::CompiledPolicy, Error> {
    compile(&spec::Policy { name: "p".into(), cedar: cedar.into(), simulate: false, ..Default::default() })
}

fn id(seq: u64) -> Id {
    Id::new(1, seq)
}

const ALICE: Id = Id::new(1, 1);
const BOB: Id = Id::new(1, 2);
const SALES: Id = Id::new(1, 3);
const BILLING: Id = Id::new(1, 4);
const CRM: Id = Id::new(1, 5);
const WILD: Id = Id::new(1, 6);
const OFFICE: Id = Id::new(1, 7);
const LAPTOP: Id = Id::new(1, 8);

/// A small company: `alice` is in `sales`, `bob` is not, `billing` is a workload.
struct Company {
    state: State,
    next: u64,
}

impl Company {
    fn new() -> Self {
        let mut company = Self { state: State::default(), next: 100 };
        company.put(&rows::Cluster { policy_revision: 7, ..Default::default() });
        company.put(&rows::Group { id: Some(SALES), number: 3, display_name: "sales".into(), ..Default::default() });
        company.put(&rows::Members { group: 3, from: 0, users: vec![1] });
        let user = |id, number, name: &str, groups: Vec<u32>| rows::User {
            id: Some(id),
            number,
            user_name: name.into(),
            active: true,
            groups,
            ..Default::default()
        };
        company.put(&user(ALICE, 1, "alice", vec![3]));
        company.put(&user(BOB, 2, "bob", vec![]));
        company.put(&rows::Workload { id: Some(BILLING), name: "billing".into(), ..Default::default() });
        company.put(&rows::Device { id: Some(LAPTOP), user: Some(ALICE), name: "laptop".into(), ..Default::default() });
        company.put(&rows::SegmentGroup { id: Some(OFFICE), name: "office".into(), former_names: Vec::new() });
        company.put(&rows::Zone { id: Some(id(9)), name: "internal".into(), pass: false, search: false });
        company.put(&segment(CRM, "crm", "crm.internal", true, vec![OFFICE]));
        company.put(&segment(WILD, "wild", "*.internal", true, vec![]));
        company
    }

    fn put<R: rows::Row>(&mut self, row: &R) {
        self.state.put(row);
    }

    /// Compiles and stores a policy as `apply` does.
    fn policy_in(mut self, mode: PolicyMode, cedar: &str) -> Self {
        let compiled = compiled(cedar).unwrap_or_else(|error| panic!("{error}"));
        let resolve = |name: &str| match name {
            "alice" => Some(ALICE),
            "bob" => Some(BOB),
            "sales" => Some(SALES),
            "billing" => Some(BILLING),
            "crm" => Some(CRM),
            "wild" => Some(WILD),
            "office" => Some(OFFICE),
            "gone" => Some(id(99)),
            _ => None,
        };
        let references = compiled.references.into_iter();
        self.next += 1;
        let row = rows::Policy {
            id: Some(id(self.next)),
            name: format!("p{}", self.next),
            source: cedar.into(),
            template: compiled.template,
            references: references
                .map(|PolicyReference { kind, name }| {
                    let id = resolve(&name);
                    rows::Reference { kind, id, name, ..Default::default() }
                })
                .collect(),
            mode: mode as i32,
            ..Default::default()
        };
        self.put(&row);
        self
    }

    fn policy(self, cedar: &str) -> Self {
        self.policy_in(PolicyMode::Enforce, cedar)
    }

    fn simulated(self, cedar: &str) -> Self {
        self.policy_in(PolicyMode::Simulate, cedar)
    }

    fn decide(&self, request: &Request) -> Verdict {
        decide(&self.state, &SegmentIndex::build(&self.state), &PolicyIndex::build(&self.state), request)
    }

    fn explain(&self, request: &Request) -> Explanation {
        explain(&self.state, &SegmentIndex::build(&self.state), &PolicyIndex::build(&self.state), request)
    }
}

fn segment(id: Id, name: &str, host: &str, inclusive: bool, groups: Vec<Id>) -> rows::Segment {
    rows::Segment {
        id: Some(id),
        name: name.into(),
        hosts: vec![host.into()],
        ports: vec![rows::PortRange { transport: Transport::Tcp as i32, first: 8080, last: 8080 }],
        inclusive,
        groups,
        ..Default::default()
    }
}

fn ask(principal: Principal, host: &str, port: u16) -> Request {
    let endpoint = Endpoint { host: Host::parse(host).unwrap(), port, transport: Transport::Tcp };
    Request { principal, endpoint, context: Context { now_ms: 1_000_000_000_000, ..Default::default() } }
}

fn alice() -> Request {
    ask(Principal::User(ALICE), "crm.internal", 8080)
}

fn bob() -> Request {
    ask(Principal::User(BOB), "crm.internal", 8080)
}

const SALES_MAY: &str =
    r#"permit(principal in Group::"sales", action == Action::"connect", resource in Segment::"crm");"#;

#[test]
fn names_become_numbered_references_wherever_they_appear() {
    let compiled = compiled(
        r#"permit(principal is User in Group::"sales", action, resource in SegmentGroup::"office")
           when { principal in [Group::"sales", Group::"ops"] && resource in Segment::"crm" && principal != User::"$0" };"#,
    )
    .unwrap();
    let names: Vec<&str> = compiled.references.iter().map(|reference| reference.name.as_str()).collect();
    assert_eq!(names, ["sales", "office", "ops", "crm", "$0"]);
    assert!(!compiled.template.contains("sales") && compiled.template.contains("$4"));
}

#[test]
fn anything_but_one_valid_policy_is_rejected_with_a_reason() {
    let long =
        format!("permit(principal, action, resource) when {{ {} }};", ["context.observed.port == 1"; 400].join(" || "));
    for (cedar, reason) in [
        ("", "0 policies"),
        ("permit(principal, action, resource);permit(principal, action, resource);", "2 policies"),
        ("permit(principal == ?principal, action, resource);", "template"),
        ("permit(principal, action", "not valid Cedar"),
        ("permit(principal, action, resource) when { context.nothing == 1 };", "does not match the schema"),
        ("permit(principal, action, resource) when { context.observed.port == \"80\" };", "does not match the schema"),
        ("permit(principal, action == Action::\"delete\", resource);", "does not match the schema"),
        ("permit(principal in Team::\"x\", action, resource);", "does not match the schema"),
        ("permit(principal == Device::\"1-2\", action, resource);", "only `User`"),
        ("permit(principal, action, resource == Endpoint::\"tcp/x:1\");", "only `User`"),
        ("permit(principal in Segment::\"crm\", action, resource);", "does not match the schema"),
        (&long, "nested too deeply"),
        (&" ".repeat(crate::limits::POLICY_BYTES_MAX + 1), "more than"),
    ] {
        let error = compiled(cedar).expect_err(cedar).to_string();
        assert_eq!(error.matches("policy `p`").count(), 1, "{error}");
        assert!(error.contains(reason), "{cedar}: {error}");
    }
}

#[test]
fn names_can_be_anything_that_directories_use() {
    for name in ["QA – Отдел IT", "Büro “Ost”", "Admin аbc", "営業/East", "naïve’s"] {
        let compiled = compiled(&format!("permit(principal in Group::\"{name}\", action, resource);")).unwrap();
        assert_eq!(compiled.references[0].name, name);
    }
    let hidden = compiled("permit(principal in Group::\"a\u{202e}b\", action, resource);");
    assert!(hidden.unwrap_err().to_string().contains("BIDI"));
}

#[test]
fn deeply_nested_text_is_rejected_without_a_stack_overflow() {
    let times = |text: &str, count: usize| text.repeat(count);
    let conditions = |bytes: usize| {
        [
            times("(", bytes),
            format!("{}true{}", times("(", bytes / 2 - 4), times(")", bytes / 2 - 4)),
            format!("{}true", times("!", bytes - 4)),
            format!("{}true", times("!(", bytes / 2)),
            format!("{}true{} == []", times("[", bytes / 2 - 8), times("]", bytes / 2 - 8)),
            times("true||", bytes / 6) + "true",
            times("true&&", bytes / 6) + "true",
            times("1+", bytes / 2 - 8) + "1 == 1",
            times("if true then ", bytes / 13),
            format!("context{}", times(".a", bytes / 2 - 8)),
        ]
    };
    // From the maximum length down to what is passed on to the parser.
    for bytes in [crate::limits::POLICY_BYTES_MAX - 100, 2_000, 1_700, 600, 300, 200] {
        for condition in conditions(bytes) {
            let shown: String = condition.chars().take(12).collect();
            let result = compiled(&format!("permit(principal, action, resource) when {{ {condition} }};"));
            assert!(result.is_err() || bytes < 400, "{shown}");
        }
    }
    let clauses = format!("permit(principal, action, resource) {};", times("when { context.observed.port > 1 } ", 70));
    assert!(compiled(&clauses).is_ok(), "{:?}", compiled(&clauses));
}

#[test]
fn an_optional_attribute_without_has_is_rejected() {
    for (cedar, fine) in [
        ("context.auth_age < 3600", false),
        ("context has auth_age && context.auth_age < 3600", true),
        ("context.attested.disk_encrypted", false),
        ("context has attested && context.attested.disk_encrypted", false),
        ("context has attested && context.attested has disk_encrypted && context.attested.disk_encrypted", true),
        ("context has attested.disk_encrypted && context.attested.disk_encrypted", true),
        ("context.observed has source && context.observed.source.isInRange(ip(\"10.0.0.0/8\"))", true),
    ] {
        let result = compiled(&format!("permit(principal, action, resource) when {{ {cedar} }};"));
        assert_eq!(result.is_ok(), fine, "{cedar}: {result:?}");
    }
}

#[test]
fn the_default_is_deny() {
    let verdict = Company::new().decide(&alice());
    assert!(!verdict.allowed);
    assert_eq!(verdict.reason, Reason::NoPermit);
    assert_eq!((verdict.revision, verdict.good_until_ms, verdict.simulated_differs), (7, u64::MAX, None));
}

#[test]
fn a_member_of_the_group_is_allowed_and_another_is_not() {
    let company = Company::new().policy(SALES_MAY);
    let verdict = company.decide(&alice());
    assert!(verdict.allowed, "{verdict:?}");
    assert_eq!(verdict.segment, Some(CRM));
    assert_eq!(verdict.deciding[0].name, "p101");
    assert_eq!(company.decide(&bob()).reason, Reason::NoPermit);
}

#[test]
fn a_workload_reaches_what_it_may_and_nothing_else() {
    let company =
        Company::new().policy(r#"permit(principal == Workload::"billing", action, resource in Segment::"wild");"#);
    assert!(company.decide(&ask(Principal::Workload(BILLING), "ledger.internal", 8080)).allowed);
    assert!(!company.decide(&ask(Principal::Workload(id(50)), "ledger.internal", 8080)).allowed);
    assert!(!company.decide(&ask(Principal::User(ALICE), "ledger.internal", 8080)).allowed);
}

#[test]
fn segment_groups_are_ancestors_of_the_endpoint() {
    let company = Company::new().policy(r#"permit(principal, action, resource in SegmentGroup::"office");"#);
    assert!(company.decide(&bob()).allowed);
    assert!(!company.decide(&ask(Principal::User(BOB), "other.internal", 8080)).allowed);
}

#[test]
fn a_forbid_beats_every_permit() {
    let company = Company::new().policy(SALES_MAY).policy(r#"forbid(principal == User::"alice", action, resource);"#);
    let verdict = company.decide(&alice());
    assert_eq!(verdict.reason.code(), "forbidden");
    assert_eq!(verdict.deciding[0].name, "p102");
}

#[test]
fn the_segment_is_the_most_specific_one_that_a_deciding_permit_reaches() {
    let company = Company::new().policy(r#"permit(principal, action, resource in Segment::"wild");"#);
    let verdict = company.decide(&alice());
    assert_eq!(verdict.matched.iter().map(|m| m.segment).collect::<Vec<_>>(), [CRM, WILD]);
    assert_eq!(verdict.segment, Some(WILD));
    assert_eq!(company.policy(SALES_MAY).decide(&alice()).segment, Some(CRM));
}

#[test]
fn unknown_hosts_and_ports_are_denied_before_any_policy() {
    let company = Company::new().policy("permit(principal, action, resource);");
    assert_eq!(company.decide(&ask(Principal::User(ALICE), "crm.elsewhere", 8080)).reason, Reason::NoSegment);
    assert_eq!(company.decide(&ask(Principal::User(ALICE), "crm.internal", 22)).reason, Reason::WrongPort);
}

#[test]
fn inactive_deleted_and_revoked_principals_are_denied_before_any_policy() {
    let mut company = Company::new().policy("permit(principal, action, resource);");
    let mut with_laptop = alice();
    with_laptop.context.device = Some(LAPTOP);
    assert!(company.decide(&with_laptop).allowed);
    assert!(company.decide(&ask(Principal::Device(LAPTOP), "crm.internal", 8080)).allowed);

    assert_eq!(company.decide(&ask(Principal::User(id(50)), "crm.internal", 8080)).reason, Reason::PrincipalUnknown);
    let user: rows::User = company.state.by_id(ALICE).unwrap();
    company.put(&rows::User { active: false, ..user });
    assert_eq!(company.decide(&alice()).reason, Reason::PrincipalInactive);
    let workload: rows::Workload = company.state.by_id(BILLING).unwrap();
    company.put(&rows::Workload { revoked: true, ..workload });
    assert_eq!(
        company.decide(&ask(Principal::Workload(BILLING), "crm.internal", 8080)).reason,
        Reason::PrincipalRevoked
    );
    let device: rows::Device = company.state.by_id(LAPTOP).unwrap();
    company.put(&rows::Device { revoked: true, ..device });
    let mut with_laptop = bob();
    with_laptop.context.device = Some(LAPTOP);
    assert_eq!(company.decide(&with_laptop).reason, Reason::DeviceRevoked);
    assert!(company.explain(&with_laptop).message.ends_with("` is revoked"));
}

#[test]
fn a_deleted_group_that_a_policy_names_matches_nobody() {
    let company = Company::new().policy(r#"permit(principal in Group::"gone", action, resource);"#);
    assert_eq!(company.decide(&alice()).reason, Reason::NoPermit);

    let mut company = Company::new().policy(SALES_MAY);
    company.state.delete(crate::state::Table::Group, SALES.key().to_vec());
    assert_eq!(company.decide(&alice()).reason, Reason::NoPermit, "the number of a deleted group is ignored");
}

#[test]
fn a_policy_that_fails_denies_and_is_named() {
    let overflow = r#"permit(principal, action, resource in Segment::"crm") when { 9223372036854775807 + context.observed.port > 0 };"#;
    let company = Company::new().policy(SALES_MAY).policy(overflow);
    let verdict = company.decide(&alice());
    assert!(matches!(&verdict.reason, Reason::PolicyError { policy, .. } if policy.name == "p102"), "{verdict:?}");
    assert!(!verdict.allowed);

    let elsewhere = overflow.replace("crm", "wild");
    let company = Company::new().policy(SALES_MAY).policy(&elsewhere);
    assert!(!company.decide(&alice()).allowed, "both segments were matched");
    let company =
        Company::new().policy(SALES_MAY).policy(&overflow.replace(r#"(principal,"#, r#"(principal == User::"bob","#));
    assert!(company.decide(&alice()).allowed, "a policy that cannot apply to the request is not evaluated");
}

#[test]
fn a_policy_that_cannot_be_loaded_denies_everything_it_could_match() {
    for broken in [
        rows::Policy { template: "{".into(), ..Default::default() },
        rows::Policy { template: compiled(SALES_MAY).unwrap().template, ..Default::default() },
    ] {
        let mut company = Company::new().policy(SALES_MAY);
        company.put(&rows::Policy { id: Some(id(500)), name: "broken".into(), ..broken });
        let verdict = company.decide(&alice());
        assert!(matches!(&verdict.reason, Reason::PolicyError { policy, .. } if policy.id == id(500)), "{verdict:?}");
        assert_eq!(PolicyIndex::build(&company.state).broken().count(), 1);
        assert_eq!(company.explain(&alice()).change.unwrap(), "correct policy `broken`");
    }
}

#[test]
fn simulated_policies_are_recorded_but_not_enforced() {
    let company = Company::new().simulated(SALES_MAY);
    let verdict = company.decide(&alice());
    assert!(!verdict.allowed);
    assert_eq!(verdict.simulated_differs, Some(true));
    assert_eq!(company.explain(&alice()).change.unwrap(), "enforce policy `p101`, which is simulated");

    let company = Company::new()
        .policy(SALES_MAY)
        .simulated(r#"forbid(principal, action, resource) when { context.observed.port == 1 };"#);
    let verdict = company.decide(&alice());
    assert!(verdict.allowed);
    assert_eq!(verdict.simulated_differs, Some(false));
}

#[test]
fn indexes_of_another_revision_deny() {
    let mut company = Company::new().policy(SALES_MAY);
    let (segments, policies) = (SegmentIndex::build(&company.state), PolicyIndex::build(&company.state));
    company.put(&rows::Cluster { policy_revision: 8, ..Default::default() });
    assert_eq!(decide(&company.state, &segments, &policies, &alice()).reason, Reason::Stale);
    let policies = policies.rebuild(&company.state);
    assert!(decide(&company.state, &SegmentIndex::build(&company.state), &policies, &alice()).allowed);
}

#[test]
fn a_verdict_that_depends_on_time_is_valid_until_it_could_change() {
    let may_when = |condition: &str| {
        Company::new().policy(&format!("permit(principal, action, resource) when {{ {condition} }};"))
    };
    let mut request = alice();
    let now_ms = request.context.now_ms;
    request.context.auth_time_ms = Some(now_ms - 3_590_000);

    let age = may_when("context has auth_age && context.auth_age <= 3600").decide(&request);
    assert!(age.allowed);
    assert_eq!(age.good_until_ms, now_ms + 10_000);
    let far = may_when("context has auth_age && context.auth_age <= 86400").decide(&request);
    assert_eq!(far.good_until_ms, now_ms + TIMED_VERDICT_MS_MAX);
    let hour = may_when("context.clock.hour < 24").decide(&request);
    assert_eq!(hour.good_until_ms, (now_ms / 3_600_000 + 1) * 3_600_000);
    let now = may_when("context.clock.now < datetime(\"2001-09-09T01:46:41Z\")").decide(&request);
    assert!(now.allowed && now.good_until_ms <= now_ms + TIMED_VERDICT_MS_MAX);
    let untimed = may_when("context has auth_age && context.observed.port == 8080").decide(&request);
    assert!(untimed.allowed);
    assert_eq!(untimed.good_until_ms, u64::MAX);
}

#[test]
fn hours_follow_the_time_zone_with_its_daylight_saving() {
    let company = Company::new().policy(
        r#"permit(principal, action, resource) when {
            context.clock.local.hasTag("Europe/Berlin") && context.clock.local.getTag("Europe/Berlin").time >= 800 };"#,
    );
    let allowed_at = |at: &str| {
        let mut request = alice();
        request.context.now_ms = at.parse::<jiff::Timestamp>().unwrap().as_millisecond().cast_unsigned();
        company.decide(&request).allowed
    };
    // 8:00 in Berlin is 7:00 UTC in winter and 6:00 UTC in summer.
    assert!(!allowed_at("2026-01-15T06:59:59Z") && allowed_at("2026-01-15T07:00:00Z"));
    assert!(!allowed_at("2026-07-15T05:59:59Z") && allowed_at("2026-07-15T06:00:00Z"));
}

#[test]
fn policies_read_attributes_that_directories_push() {
    let mut company = Company::new().policy(
        r#"permit(principal, action, resource) when {
            principal.hasTag("title") && principal.getTag("title").contains("Buyer") };"#,
    );
    assert!(!company.decide(&alice()).allowed);
    let user: rows::User = company.state.by_id(ALICE).unwrap();
    company.put(&rows::User { attributes: r#"{"title": "Buyer"}"#.into(), ..user });
    assert!(company.decide(&alice()).allowed && !company.decide(&bob()).allowed);
}

#[test]
fn policies_about_several_groups_are_found_by_each_of_them() {
    let mut company = Company::new().policy(
        r#"permit(principal, action, resource) when { principal in [Group::"sales"] || principal in [User::"bob"] };"#,
    );
    for _ in 0..20 {
        company = company.policy(r#"permit(principal, action, resource) when { principal in [Workload::"billing"] };"#);
    }
    let index = PolicyIndex::build(&company.state);
    let candidates = |who: Id| {
        let subject = subject::Subject::find(&company.state, Principal::User(who)).unwrap().0;
        let matched = SegmentIndex::build(&company.state).matched(&alice().endpoint);
        index.candidates(&subject.scopes(), &evaluate::resource_scopes(&matched)).len()
    };
    assert_eq!((candidates(ALICE), candidates(BOB)), (1, 1));
    assert!(company.decide(&alice()).allowed && company.decide(&bob()).allowed);
}

#[test]
fn whoever_is_allowed_is_among_those_who_might_be() {
    for cedar in [
        "permit(principal, action, resource);",
        "permit(principal is User, action, resource in Segment::\"crm\");",
        "permit(principal in Group::\"sales\", action, resource);",
        "permit(principal == User::\"bob\", action, resource);",
        "permit(principal == Workload::\"billing\", action, resource);",
        "permit(principal, action, resource) when { principal in [Group::\"sales\"] || principal in [User::\"bob\"] };",
        "permit(principal, action, resource) when { principal in [User::\"bob\"] && context.observed.port == 8080 };",
        "permit(principal, action, resource) unless { principal in [User::\"bob\"] };",
        "permit(principal, action, resource) when { principal.name == \"alice\" };",
    ] {
        let company = Company::new().policy(cedar);
        let (segments, policies) = (SegmentIndex::build(&company.state), PolicyIndex::build(&company.state));
        let might = might_reach(&company.state, &segments, &policies, &alice().endpoint);
        let all = [Principal::User(ALICE), Principal::User(BOB), Principal::Workload(BILLING)];
        let allowed = all.map(|one| company.decide(&ask(one, "crm.internal", 8080)).allowed);
        assert!(allowed.contains(&true), "{cedar}");
        for (principal, allowed) in all.into_iter().zip(allowed) {
            assert!(!allowed || might.contains(&principal), "{principal:?}: {cedar}");
        }
    }
}

#[test]
fn expected_verdicts_are_checked_for_users_groups_and_workloads() {
    let expected = |json: &str| serde_json::from_str::<spec::Expected>(json).unwrap();
    let mut company = Company::new().policy(SALES_MAY);
    // The users of this company have no directory, and so belong to the one with the default ID.
    company.put(&rows::Directory { id: Some(Id::default()), name: "demo".into(), ..Default::default() });
    let profile = spec::Posture { name: "encrypted".into(), ..Default::default() };
    company.put(&rows::Posture { id: Some(id(90)), profile });
    company = company
        .policy(r#"forbid(principal is User, action, resource) unless { context.posture.contains("encrypted") };"#);
    let mut row: rows::Policy = company.state.rows().next().unwrap();
    row.tests = [
        r#"{"user": "alice", "to": "crm.internal:8080", "allowed": true}"#,
        r#"{"user": "alice", "to": "crm.internal:8080", "lacks": ["encrypted"], "allowed": false}"#,
        r#"{"groups": ["sales"], "to": "crm.internal:8080", "allowed": true}"#,
        r#"{"workload": "billing", "to": "crm.internal:8080", "allowed": false}"#,
        r#"{"user": "gone", "to": "crm.internal:8080", "allowed": true}"#,
        r#"{"user": "bob", "to": "crm.internal:8080", "allowed": true}"#,
        r#"{"groups": ["sales"], "to": "crm.internal:8080", "allowed": false}"#,
        r#"{"user": "bob", "to": "crm.internal", "allowed": true}"#,
    ]
    .map(expected)
    .to_vec();
    company.put(&row);
    let checked = check_expected(&company.state, 1);
    assert_eq!((checked.met, checked.skipped.len()), (4, 1), "{checked:?}");
    for (unmet, why) in checked.unmet.iter().zip([
        "test `bob to crm.internal:8080` expects access, but it is denied: no policy allows it",
        "test `sales to crm.internal:8080` expects a denial, but access is allowed",
        "`to` must be `HOST:PORT`",
    ]) {
        assert!(unmet.to_string().contains(why), "{unmet}");
    }
    assert_eq!(checked.unmet.len(), 3);
}

#[test]
fn missing_posture_is_an_unmet_condition_and_not_a_failure() {
    let company = Company::new().policy(
        "permit(principal, action, resource) when { context has attested.disk_encrypted && context.attested.disk_encrypted };",
    );
    assert_eq!(company.decide(&alice()).reason, Reason::NoPermit);
    let mut request = alice();
    request.context.attested = Some(Attested::default());
    assert_eq!(company.decide(&request).reason, Reason::NoPermit);
    request.context.attested = Some(Attested { disk_encrypted: Some(true), ..Default::default() });
    assert!(company.decide(&request).allowed);
}

#[test]
fn an_explanation_names_the_first_unmet_condition_and_the_smallest_change() {
    let company = Company::new().policy(SALES_MAY);
    let denied = company.explain(&bob());
    assert!(!denied.allowed);
    assert_eq!(denied.zone.as_deref(), Some("internal"));
    assert_eq!(denied.segments[0].name, "crm");
    let unmet = denied.policies[0].unmet.as_ref().unwrap();
    assert_eq!((unmet.part.as_str(), unmet.text.as_str()), ("principal", r#"principal in Group::"sales""#));
    assert_eq!(denied.change.as_deref(), Some("add `bob` to group `sales`"));
    let printed = denied.to_string();
    assert!(
        printed.starts_with("DENIED: no policy allows it\n") && printed.contains("to change  add `bob`"),
        "{printed}"
    );

    let allowed = company.explain(&alice());
    assert!(allowed.allowed && allowed.policies[0].deciding && allowed.change.is_none());
    assert_eq!(allowed.segment.as_deref(), Some("crm"));
    assert_eq!(allowed.groups, ["sales"]);
}

#[test]
fn an_explanation_names_every_change_that_access_needs() {
    let deny = "forbid(principal, action, resource);";
    let change = Company::new().policy(SALES_MAY).policy(deny).policy(deny).explain(&bob()).change.unwrap();
    let denies = "also narrow or remove policy `p102`; also narrow or remove policy `p103`";
    assert_eq!(change, format!("add `bob` to group `sales`; {denies}"));

    for not_sales in [
        r#"forbid(principal in Group::"sales", action, resource);"#,
        r#"forbid(principal, action, resource) when { principal is Workload || principal in [Group::"sales"] };"#,
    ] {
        let change = Company::new().policy(SALES_MAY).policy(not_sales).explain(&bob()).change.unwrap();
        assert_eq!(change, "add a policy that allows `bob` to access application `crm`", "{not_sales}");
    }
}

#[test]
fn an_explanation_splits_conditions() {
    let first_unmet = |conditions: &str| {
        let company =
            Company::new().policy(&format!(r#"permit(principal, action, resource in Segment::"crm") {conditions};"#));
        let mut request = bob();
        request.context.broker_region = "eu".into();
        let explanation = company.explain(&request);
        let unmet = explanation.policies[0].unmet.clone().unwrap();
        (unmet.part, unmet.text, explanation.change.unwrap())
    };
    let (part, text, change) =
        first_unmet(r#"when { context.observed.broker_region == "eu" && principal in Group::"sales" }"#);
    assert_eq!((part.as_str(), text.as_str()), ("when", r#"principal in Group::"sales""#));
    assert_eq!(change, "add `bob` to group `sales`");

    let (part, text, _) =
        first_unmet(r#"when { context.observed.port == 8080 } unless { context.observed.broker_region == "eu" }"#);
    assert_eq!(part, "unless");
    assert!(text.contains("broker_region") && text.contains("\"eu\""), "{text}");

    let (part, text, _) = first_unmet(r#"when { principal is Workload }"#);
    assert_eq!((part.as_str(), text.as_str()), ("when", "principal is Workload"));

    let (_, text, change) = first_unmet("when { context has auth_age && context.auth_age < 60 }");
    assert_eq!(text, "context has auth_age");
    assert!(change.contains("context has auth_age"), "{change}");
}

#[test]
fn an_explanation_names_the_missing_fact_for_permits_and_forbids() {
    let asks = r#"context.posture.contains("encrypted")"#;
    let permit = format!("permit(principal, action, resource) when {{ {asks} }};");
    let forbid = format!("forbid(principal, action, resource) unless {{ {asks} }};");
    let accepted = spec::Accepted { any: vec!["true".into()] };
    let required: BTreeMap<_, _> = [("disk_encrypted".to_owned(), accepted)].into();
    for policies in [&[&*permit][..], &[SALES_MAY, &*forbid]] {
        let mut company = policies.iter().fold(Company::new(), |company, policy| company.policy(policy));
        let profile = spec::Posture { name: "encrypted".into(), facts: required.clone(), ..Default::default() };
        company.put(&rows::Posture { id: Some(id(90)), profile });
        company.put(&rows::Device { id: Some(id(91)), ..Default::default() });
        let facts = [("disk_encrypted".to_owned(), "false".to_owned())].into();
        company.put(&rows::DeviceFacts { device: id(91), source: "client".into(), facts, ..Default::default() });
        let mut request = alice();
        request.context.device = Some(id(91));
        request.context.now_ms = 1;
        let explained = company.explain(&request);
        let lacks = "`disk_encrypted` is `false`, but must be `true`";
        assert_eq!(explained.posture, [ProfileTrace { name: "encrypted".into(), lacks: vec![lacks.into()] }]);
        assert_eq!(explained.change.unwrap(), format!("make the device pass posture check `encrypted`: {lacks}"));
        request.context.posture = vec!["encrypted".into()];
        let explained = company.explain(&request);
        assert!(explained.allowed && explained.posture.is_empty());
    }
}

#[test]
fn an_explanation_covers_what_is_denied_before_any_policy() {
    let mut company = Company::new().policy("permit(principal, action, resource);");
    let explained = |company: &Company, host, port| company.explain(&ask(Principal::User(ALICE), host, port));
    assert_eq!(explained(&company, "a.elsewhere", 1).change.unwrap(), "add `a.elsewhere` to an application");
    assert_eq!(explained(&company, "crm.internal", 22).change.unwrap(), "add tcp port 22 to application `crm`");
    assert_eq!(explained(&company, "a.elsewhere", 1).zone, None);
    let user: rows::User = company.state.by_id(ALICE).unwrap();
    company.put(&rows::User { active: false, ..user });
    let inactive = company.explain(&alice());
    assert_eq!(inactive.change.unwrap(), "activate `alice` in its directory");
    assert_eq!(inactive.policies.len(), 1, "the results of policies are still shown");
    let unknown = company.explain(&ask(Principal::User(id(77)), "crm.internal", 8080));
    assert_eq!((unknown.reason.code(), unknown.principal.as_str()), ("principal_unknown", "User 1-77"));
}

#[test]
fn only_policies_whose_scope_can_match_are_evaluated() {
    let mut company = Company::new();
    for _ in 0..50 {
        company = company.policy(r#"permit(principal == User::"bob", action, resource in Segment::"wild");"#);
    }
    company = company.policy(SALES_MAY);
    let index = PolicyIndex::build(&company.state);
    let subject = subject::Subject::find(&company.state, Principal::User(ALICE)).unwrap().0;
    let matched = SegmentIndex::build(&company.state).matched(&alice().endpoint);
    let candidates = index.candidates(&subject.scopes(), &evaluate::resource_scopes(&matched));
    assert_eq!(candidates.len(), 1);
    assert!(candidates[0].body().is_ok());
    assert_eq!(index.loaded(), 1, "the others are not even loaded");
    assert_eq!(index.len(), 51);
}
