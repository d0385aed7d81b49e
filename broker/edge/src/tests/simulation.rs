//! Recorded decisions, repeated exactly and with other policies.

use selvedge_api::config::{Simulated, VerdictChange};
use selvedge_broker_audit::simulation::Simulation;
use selvedge_broker_audit::{Decision, each_block, inputs_of};
use selvedge_domain::command::{Apply, ApplyPut, Body};
use selvedge_domain::policy::{PolicyIndex, revision};
use selvedge_domain::segment::SegmentIndex;
use selvedge_domain::{Changes, Command, State, spec};
use selvedge_proto::frame::SessionCode;

use super::fixture::*;
use crate::Ground as _;

impl TestBroker {
    /// The state after these objects are applied, which does not affect the edge.
    fn draft(&self, objects: Vec<spec::Object>) -> State {
        let put = |object| {
            let compiled = match &object {
                spec::Object::Policy(policy) => selvedge_domain::policy::compile(policy).ok(),
                _ => None,
            };
            ApplyPut::new(object, compiled)
        };
        let body = Body::Apply(Apply { puts: objects.into_iter().map(put).collect(), ..Apply::default() });
        let (mut state, command) =
            (self.ground.state().as_ref().clone(), Command::new(self.owner.clone(), self.ground.node(), None, body));
        let outcome = state.apply(self.ground.now_ms(), &command, &mut Changes::default());
        assert!(matches!(outcome, selvedge_domain::Outcome::Done { .. }), "{outcome:?}");
        state
    }

    fn simulate(&self, objects: Vec<spec::Object>) -> Simulated {
        let (before, after) = (self.ground.state(), self.draft(objects));
        Simulation::new(before, after.into(), self.ground.now_ms())
            .run(self.edge.audit.journal(), Default::default(), 0)
            .unwrap()
    }
}

fn policy(name: &str, cedar: &str) -> spec::Object {
    spec::Object::Policy(spec::Policy { name: name.into(), cedar: cedar.into(), ..spec::Policy::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_sessions_and_denials_are_judged_by_a_draft() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    apply(&broker.ground, &broker.owner, "permit(principal, action, resource in Segment::\"crm\");");
    let first = revision(&broker.ground.state());
    let mut client = broker.attach(&broker.client, 1).await;
    let _hop = open_echo(&broker, &mut client).await;
    for _ in 0..2 {
        let ticket = client.ticket().await;
        client.open("hr.internal", 80, &ticket).await;
        assert_eq!(client.refusal().await.code, SessionCode::Refused as u32);
    }

    let same = broker.simulate(vec![policy("other", "permit(principal, action, resource in Segment::\"crm\");")]);
    assert_eq!(same, Simulated { unchanged: 3, ..Simulated::default() });
    let (now, later) = (broker.ground.state(), broker.ground.now_ms() + 60_000);
    let live = broker.edge.sessions().into_iter().map(|session| session.session);
    let simulation = Simulation::new(now.clone(), now, later);
    let [none, open] = [Default::default(), live.collect()]
        .map(|live| simulation.run(broker.edge.audit.journal(), live, later).unwrap().unchanged);
    assert_eq!((none, open), (0, 1), "a session that began earlier is still used");
    let name = broker.ground.state().rows::<selvedge_domain::rows::User>().next().unwrap().user_name;
    let group =
        spec::Object::Group(spec::Group { name: "new".into(), users: vec![name.clone()], ..Default::default() });
    let forbid = policy("crm", "forbid(principal, action, resource in Segment::\"crm\");");
    let permit = policy("hr", "permit(principal in Group::\"new\", action, resource in Segment::\"hr\");");
    let other = broker.simulate(vec![forbid, permit, group]);
    assert_eq!((other.newly_allowed, other.newly_denied, other.unchanged, other.unknown), (2, 1, 0, 0));
    let change =
        |change: &VerdictChange| (change.user.clone(), change.application.clone(), change.allowed, change.count);
    let changes: Vec<_> = other.changes.iter().map(change).collect();
    assert_eq!(changes, [(name.clone(), "hr.internal:80".into(), true, 2), (name, "crm.internal:80".into(), false, 1)]);

    let connectors = broker.ground.state().rows::<selvedge_domain::rows::ConnectorGroup>().next().unwrap().name;
    let moved = spec::Object::Segment(spec::Segment {
        name: "crm".into(),
        hosts: vec!["new.internal".into()],
        tcp: vec!["8002".into()],
        connector_groups: vec![connectors],
        ..Default::default()
    });
    assert_eq!(broker.simulate(vec![moved.clone()]).changes[0].moved_to.as_deref(), Some("new.internal:8002"));
    let denied = broker.simulate(vec![moved, policy("none", "forbid(principal, action, resource);")]);
    assert_eq!(denied.changes[0].moved_to, None);

    apply(&broker.ground, &broker.owner, "forbid(principal, action, resource);");
    let mut decisions = Vec::new();
    each_block(
        broker.edge.audit.journal(),
        |_| true,
        |records| {
            decisions.extend(records.iter().filter_map(Decision::of));
            std::ops::ControlFlow::Continue(())
        },
    )
    .unwrap();
    let then = broker.ground.state().at_revision(first).unwrap();
    let (segments, policies) = (SegmentIndex::build(&then), PolicyIndex::build(&then));
    let inputs = inputs_of(broker.edge.audit.journal(), [decisions[0].inputs.clone()].into()).unwrap();
    let replayed =
        decisions.iter().map(|one| inputs[&one.inputs].explain(&then, &segments, &policies, &one.endpoint, one.at_ms));
    let replayed: Vec<_> = replayed.map(|why| (why.host, why.allowed, why.revision)).collect();
    let hr = ("hr.internal".to_owned(), false, first);
    assert_eq!(replayed, [("crm.internal".to_owned(), true, first), hr.clone(), hr]);
}
