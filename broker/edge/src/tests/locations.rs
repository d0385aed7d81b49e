//! Connectors resolve restricted names, and brokers enforce the answers.

use selvedge_domain::rows::Location;
use selvedge_domain::testing;
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{Locations, locations};

use super::fixture::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_is_told_the_restricted_names_and_speaks_only_for_those() {
    let broker = start_broker().await;
    let disabled =
        "{kind: Segment, name: hr, hosts: [hr.internal], tcp: ['80'], connector_groups: [dc], disabled: true}";
    broker.enforce(broker.ground.apply(broker.owner.clone(), testing::apply(testing::objects(disabled))).1).await;
    let recording = tokio::spawn(crate::roles::locations::record(broker.edge.clone()));
    let mut connector = broker.attach(&broker.connector, 1).await;
    let told =
        connector.until(|message| if let FromB::Targets(told) = message { Some(told.clone()) } else { None }).await;
    assert_eq!(told.restricted_names, ["hr.internal"]);

    let found = |name: &str| locations::Location { name: name.into(), addresses: vec!["10.0.0.5".into()] };
    connector.send(FromE::Locations(Locations { locations: vec![found("bank.example"), found("hr.internal")] })).await;
    let stored = || Vec::from_iter(broker.edge.ground.state().rows::<Location>().map(|row| row.name));
    wait_for(|| !stored().is_empty()).await;
    assert_eq!(stored(), ["hr.internal"]);
    recording.abort();
}
