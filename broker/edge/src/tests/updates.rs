//! Update offers, and the versions that machines report.

use std::sync::atomic::Ordering;

use selvedge_domain::command::{
    AdvanceUpdate, BeginAttempts, ChangeUpdates, StartUpdate, Subject, UpdateChange, UpdateStep,
};
use selvedge_domain::rows::UpdateGroup;
use selvedge_domain::{Actor, Body};
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{Hello, UpdateOffer, UpdateStatus};

use super::fixture::*;
use crate::FleetScope;

async fn attach_client(broker: &TestBroker) -> Attached {
    let hello = Hello {
        build: "0.5.0".into(),
        platform: "linux".into(),
        update: Some(UpdateStatus::default()),
        ..hello(&broker.client, 1)
    };
    broker.attach_with(&broker.client, hello).await.unwrap()
}

fn change(broker: &TestBroker, change: UpdateChange) {
    let command = ChangeUpdates { groups: vec![UpdateGroup::CLIENTS], change: Some(change) };
    broker.ground.apply(broker.owner.clone(), Body::ChangeUpdates(command));
}

fn start(broker: &TestBroker, version: &str) {
    change(broker, UpdateChange::Start(StartUpdate { version: version.into(), ..StartUpdate::default() }));
}

async fn next_offer(end: &mut Attached) -> UpdateOffer {
    end.until(|message| if let FromB::UpdateOffer(offer) = message { Some(offer.clone()) } else { None }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_are_told_of_a_package_unless_it_is_above_the_broker_or_their_target() {
    let broker = start_broker().await;
    let publish =
        |version: &str| broker.edge.set_client_packages([("linux".to_owned(), version.parse().unwrap())].into());
    publish("0.5.1");
    let mut client = attach_client(&broker).await;
    let offer = next_offer(&mut client).await;
    assert!(offer.version == "0.5.1" && offer.attempt == 0 && offer.download_url.ends_with("/download"), "{offer:?}");
    publish("999.0.0");
    assert_eq!(next_offer(&mut client).await, UpdateOffer::default());
    publish("0.5.1");
    assert_eq!(next_offer(&mut client).await, offer);
    start(&broker, "0.5.0");
    assert_eq!(next_offer(&mut client).await, UpdateOffer::default());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offer_is_withdrawn_without_a_lease_and_by_a_pause() {
    let broker = start_broker().await;
    start(&broker, "0.5.1");
    let group = UpdateGroup::CLIENTS;
    let revision = broker.edge.ground.state().update_plan(group).revision;
    let begin = BeginAttempts { machines: vec![Subject::Device(broker.client.id).into()], cohosted: Vec::new() };
    let step = AdvanceUpdate { group, revision, step: Some(UpdateStep::Begin(begin)) };
    broker.ground.apply(Actor::BROKER, Body::AdvanceUpdate(step));
    let mut client = attach_client(&broker).await;
    let offer = next_offer(&mut client).await;
    assert!(offer.attempt != 0 && offer.only_if_idle, "{offer:?}");
    broker.ground.lease.store(false, Ordering::SeqCst);
    assert_eq!(next_offer(&mut client).await, UpdateOffer::default());
    broker.ground.lease.store(true, Ordering::SeqCst);
    assert_eq!(next_offer(&mut client).await, offer);
    change(&broker, UpdateChange::Pause(()));
    assert_eq!(next_offer(&mut client).await, UpdateOffer::default());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fleet_has_each_machines_version_status_and_sessions() {
    let broker = start_broker().await;
    let _dialled = with_connector(&broker, Manner::echoes()).await;
    let mut client = attach_client(&broker).await;
    client.send(FromE::UpdateStatus(UpdateStatus { reason: "disk\nfull".into(), ..UpdateStatus::default() })).await;
    let _hop = open_echo(&broker, &mut client).await;

    let all = broker.edge.fleet(FleetScope::All).await;
    let laptop = &all.machines[&broker.client.id];
    assert!(laptop.has_sessions && all.unanswered.is_empty());
    assert_eq!(laptop.build, "0.5.0");
    assert_eq!(laptop.update.as_ref().unwrap().reason, "disk?full");
    let servers = broker.edge.fleet(FleetScope::Servers).await;
    assert_eq!(servers.machines.len(), 1);
    assert_eq!(servers.machines[&broker.connector.id].build, selvedge_types::version());
}
