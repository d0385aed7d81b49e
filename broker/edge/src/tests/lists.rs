//! Broker lists, which issuers sign and the other brokers pass on.

use selvedge_broker_core::routing::Routing;
use selvedge_domain::Body;
use selvedge_domain::command::DrainBroker;
use selvedge_proto::control::Brokers;
use selvedge_proto::relay::SoftState;

use super::fixture::*;
use crate::{Edge, Limits, Parts};

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_an_issuer_adopts_the_newest_list_signed_by_an_issuer() {
    let broker = start_broker().await;
    let other = Edge::new(Parts {
        name: "b2".into(),
        offline_file: broker.dir.path().join("other.json"),
        region: "here".into(),
        ground: broker.ground.clone(),
        anchors: broker.edge.anchors.clone(),
        tls: broker.edge.tls.clone(),
        audit: broker.edge.audit.clone(),
        issuer: None,
        decider: broker.edge.decider.clone(),
        routing: Routing::new(NODE + 1),
        secrets: broker.edge.secrets.clone(),
        relay: broker.edge.relay.clone(),
        limits: Limits::default(),
        countries: Default::default(),
        public_url: String::new(),
    });
    let mut lists = broker.edge.brokers.subscribe();
    let first = lists.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    let forged = Brokers { signature: vec![0; 70], ..first.clone() };
    let mut told = broker.edge.soft_state(0);
    told.brokers = Some(forged);
    other.hear(told, None);
    assert_eq!(other.broker_list(), None);
    other.hear(broker.edge.soft_state(0), None);
    assert_eq!(other.broker_list(), Some(first.clone()));

    broker
        .ground
        .apply(broker.owner.clone(), Body::DrainBroker(DrainBroker { node: NODE, draining: true, within_ms: 60_000 }));
    let second = lists.wait_for(|list| *list != Some(first.clone())).await.unwrap().clone();
    other.hear(broker.edge.soft_state(0), None);
    assert_eq!(other.broker_list(), second);
    let old = SoftState { node: NODE, brokers: Some(first), ..Default::default() };
    other.hear(old, None);
    assert_eq!(other.broker_list(), second, "an older list is ignored");
}
