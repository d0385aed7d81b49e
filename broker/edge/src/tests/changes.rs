//! Changes, and the sessions that they cut.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_domain::command::{Apply, ApplyPut, RemoveBroker, ReplaceUser, Revoke, SetTime, Subject};
use selvedge_domain::rows::EnrolKind;
use selvedge_domain::{Actor, Body, spec};
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::ticket_hello;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::world::*;
use crate::Ground as _;
use crate::limits::Limits;
use crate::registry::sessions::tests::session_of;

const ONLY_HR: &str = r#"permit(principal, action, resource in Segment::"hr");"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_user_loses_the_live_session_before_enforce_returns() {
    let world = world().await;
    let _dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;

    let change = Body::ReplaceUser(ReplaceUser { id: world.user, version: None, fields: user_fields(false) });
    let changes = world.ground.apply(world.directory.clone(), change).1;
    let confirmed = world.enforce(changes).await.expect("a session was cut");
    assert!(world.edge.sessions().is_empty());
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(world.why_ended().await, "revoked");
    tokio::time::timeout(DEADLINE, confirmed).await.expect("the connector confirms");

    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Reauthenticate as u32);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_change_cuts_only_the_sessions_it_forbids() {
    let world = world().await;
    let _dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;
    let changes = apply(&world.ground, &world.owner, r#"permit(principal, action, resource in Segment::"crm");"#);
    assert!(world.enforce(changes).await.is_none(), "nothing was cut");
    hop.write_all(b"still").await.unwrap();
    let mut answer = [0; 5];
    hop.read_exact(&mut answer).await.unwrap();
    assert_eq!(world.edge.session_count(), 1);
    world.enforce(apply(&world.ground, &world.owner, ONLY_HR)).await;
    assert_eq!(world.edge.session_count(), 0);
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(client.ending().await, "access ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_when_its_segment_moves_to_other_connectors() {
    let world = world().await;
    let _dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;
    world.enforce(move_elsewhere(&world.ground, &world.owner)).await;
    assert_eq!(world.edge.session_count(), 0);
    assert!(drain(&mut hop).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_goes_on_when_a_narrower_segment_of_the_same_connectors_takes_over() {
    let world = world().await;
    let put = |objects: Vec<spec::Object>| {
        let puts = objects.into_iter().map(|object| ApplyPut::new(object, None)).collect();
        world.ground.apply(world.owner.clone(), Body::Apply(Apply { puts, ..Apply::default() })).1
    };
    let spec::Object::Segment(broad) = segment("broad", "*.internal", "dc") else { unreachable!() };
    apply(&world.ground, &world.owner, "permit(principal, action, resource);");
    put(vec![spec::Object::Segment(spec::Segment { inclusive: true, ..broad }), segment("crm", "old.internal", "dc")]);
    let _dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;

    assert!(world.enforce(put(vec![segment("crm", "crm.internal", "dc")])).await.is_none(), "nothing was cut");
    hop.write_all(b"still").await.unwrap();
    hop.read_exact(&mut [0; 5]).await.unwrap();
    world.enforce(apply(&world.ground, &world.owner, ONLY_HR)).await;
    assert!(drain(&mut hop).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_device_loses_its_control_stream_and_tickets() {
    let world = world().await;
    let mut client = world.attach(&world.client, 1).await;
    let ticket = client.ticket().await;
    let revoke = Body::Revoke(Revoke { subject: Some(Subject::Device(world.client.id)) });
    let changes = world.ground.apply(world.owner.clone(), revoke).1;
    world.enforce(changes).await;
    client.has_ended().await;
    assert!(
        world.shows(&ticket_hello("b1.demo.test", &ticket)).await.is_empty(),
        "the ticket is void without its stream"
    );
    assert!(world.edge.tickets.expect(1, &ticket).is_none());
    assert!(world.attach_with(&world.client, hello(&world.client, 2)).await.is_err(), "the device cannot attach again");
}

/// Moves cluster time forward.
pub(super) async fn set_time(world: &World, by: Duration) {
    let time_ms = world.ground.now_ms() + by.as_millis() as u64;
    let changes = world.ground.apply(world.owner.clone(), Body::SetTime(SetTime { time_ms })).1;
    world.ground.pass(by);
    world.enforce(changes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_when_setting_cluster_time_forward_expires_its_login() {
    let world = world().await;
    let _dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;
    set_time(&world, LOGIN_LIFE).await;
    assert!(world.edge.sessions().is_empty());
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(world.why_ended().await, "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_expires_according_to_the_cluster_time_that_was_set() {
    let world = world().await;
    let _dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;
    let left = Duration::from_millis(200);
    set_time(&world, LOGIN_LIFE - left).await;
    assert_eq!(world.edge.session_count(), 1, "the login has not expired yet");
    world.ground.pass(left);
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(world.why_ended().await, "expired");
    assert_eq!(client.ending().await, "the login has ended; log in again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_outside_the_zones_is_sent_when_its_permit_begins() {
    let world = world().await;
    let puts = vec![ApplyPut::new(segment("www", "www.example.com", "dc"), None)];
    apply(&world.ground, &world.owner, ONLY_HR);
    world.ground.apply(world.owner.clone(), Body::Apply(Apply { puts, ..Apply::default() }));
    let later = r#"permit(principal, action, resource in Segment::"www")
        when { context has auth_age && context.auth_age >= 600 };"#;
    apply(&world.ground, &world.owner, later);
    let mut client = world.attach(&world.client, 1).await;
    let names = |message: &FromB| match message {
        FromB::Zones(zones) => Some(zones.names.clone()),
        _ => None,
    };
    assert!(client.until(names).await.is_empty());
    world.ground.pass(Duration::from_secs(600));
    assert_eq!(client.until(names).await, ["www.example.com"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_broker_cuts_every_session_before_it_reports_the_removal_as_enforced() {
    let world = world().await;
    let _dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;
    let removal = world.ground.apply(world.owner.clone(), Body::RemoveBroker(RemoveBroker { node: NODE })).1;
    world.enforce(removal).await;
    assert!(world.edge.sessions().is_empty());
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(world.why_ended().await, "drained");
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_this_broker_during_an_open_leaves_no_session() {
    let world = world().await;
    let dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let ticket = client.ticket().await;
    let (edge, owner) = (Arc::downgrade(&world.edge), world.owner.clone());
    world.ground.after_state(move |ground| {
        let begun = edge.upgrade().is_none_or(|edge| edge.session_count() > 0);
        if begun {
            ground.apply(owner.clone(), Body::RemoveBroker(RemoveBroker { node: NODE }));
        }
        begun
    });
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::BrokerDraining as u32);
    assert_eq!(*dialed.borrow(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unconfirmed_cut_counts_once_the_fence_is_over_and_the_connector_is_told_of_no_later_lease() {
    let world = world().await;
    let _dialed = with_connector(&world, Manner::never_confirms()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;
    let (before_ms, later_ms) = (5_000, 60_000);
    world.ground.lease_left_ms.store(before_ms, Ordering::SeqCst);
    let confirmed = world.enforce(apply(&world.ground, &world.owner, ONLY_HR)).await;
    let mut confirmed = confirmed.expect("a session was cut");
    assert!(world.edge.sessions().is_empty(), "cutting does not wait for the connector");
    assert!(drain(&mut hop).await.is_empty());

    world.ground.lease_left_ms.store(later_ms, Ordering::SeqCst);
    assert!(world.edge.lease_left_for(world.connector.id) <= before_ms);
    assert_eq!(world.edge.lease_left_for(world.client.id), later_ms, "other ends are told the whole lease");
    assert!(tokio::time::timeout(Duration::ZERO, &mut confirmed).await.is_err());
    tokio::time::timeout(DEADLINE, confirmed).await.expect("its fence is over");
    assert_eq!(world.edge.lease_left_for(world.connector.id), later_ms);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_does_not_wait_for_a_revoked_connector() {
    let world = world().await;
    let _dialed = with_connector(&world, Manner::never_confirms()).await;
    let mut client = world.attach(&world.client, 1).await;
    let mut hop = open_echo(&world, &mut client).await;
    let revoke = Body::Revoke(Revoke { subject: Some(Subject::Connector(world.connector.id)) });
    let changes = world.ground.apply(world.owner.clone(), revoke).1;
    assert!(world.enforce(changes).await.is_none());
    assert!(world.edge.sessions().is_empty());
    assert!(drain(&mut hop).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_not_enforced_while_a_flow_is_between_reading_and_forwarding() {
    let world = world().await;
    // This user does not exist, so any policy change cuts the session; the test decides when it ends.
    let session = session_of(1, 900, 901);
    session.carried.store(true, Ordering::SeqCst);
    let entered = world.edge.sessions.enter(&session, Limits::default()).unwrap();
    let changes = apply(&world.ground, &world.owner, ONLY_HR);
    let (edge, state) = (world.edge.clone(), world.ground.state());
    let enforcing = tokio::task::spawn_blocking(move || drop(edge.enforce(&state, &changes.events)));
    tokio::time::timeout(DEADLINE, session.cut.cancelled()).await.expect("the session is cut");
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!enforcing.is_finished(), "a byte may still be forwarded");
    drop(entered);
    tokio::time::timeout(DEADLINE, enforcing).await.expect("enforcing ends with the session").unwrap();
}

type Change = fn(&TestGround, &Actor);
const CHANGES: [Change; 2] =
    [|ground, owner| drop(apply(ground, owner, ONLY_HR)), |ground, owner| drop(move_elsewhere(ground, owner))];

#[tokio::test(flavor = "multi_thread")]
async fn a_change_right_after_the_verdict_is_seen_before_the_dial() {
    for change in CHANGES {
        let world = world().await;
        let dialed = with_connector(&world, Manner::echoes()).await;
        let mut client = world.attach(&world.client, 1).await;
        let ticket = client.ticket().await;
        let (edge, owner) = (Arc::downgrade(&world.edge), world.owner.clone());
        world.ground.after_state(move |ground| {
            // The state that was just read allows the session; the next one does not.
            let begun = edge.upgrade().is_none_or(|edge| edge.session_count() > 0);
            if begun {
                change(ground, &owner);
            }
            begun
        });
        client.open("crm.internal", 80, &ticket).await;
        assert_eq!(client.refusal().await.code, SessionCode::Refused as u32);
        assert_eq!(*dialed.borrow(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_during_the_first_dial_is_seen_before_the_second() {
    for change in CHANGES {
        let world = world().await;
        let other = enrol(&world.ground, &world.issuer, &world.owner, EnrolKind::Connector, "dc");
        let manner = || {
            let (ground, owner) = (world.ground.clone(), world.owner.clone());
            Manner::answers_with(move || {
                change(&ground, &owner);
                SessionCode::AppRefused
            })
        };
        let dialed = [with_connector(&world, manner()).await, attach_connector(&world, &other, manner()).await];
        let mut client = world.attach(&world.client, 1).await;
        let ticket = client.ticket().await;
        client.open("crm.internal", 80, &ticket).await;
        assert_eq!(client.refusal().await.code, SessionCode::Refused as u32);
        assert_eq!(dialed.map(|dialed| *dialed.borrow()).iter().sum::<usize>(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_whose_certificate_has_expired_since_it_attached_is_not_dialed() {
    let world = world().await;
    let until_ms = world.ground.now_ms() + 60_000;
    let short = enrol_until(&world.ground, &world.issuer, &world.owner, EnrolKind::Connector, "dc", until_ms);
    let dialed = attach_connector(&world, &short, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    world.ground.pass(Duration::from_secs(120));
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Unavailable as u32);
    assert_eq!(*dialed.borrow(), 0);
    wait_for(|| world.edge.routing.via(short.id).is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_revoked_in_the_state_is_not_dialed_even_before_its_stream_is_closed() {
    let world = world().await;
    let dialed = with_connector(&world, Manner::echoes()).await;
    let mut client = world.attach(&world.client, 1).await;
    let ticket = client.ticket().await;
    // The state has the revocation, but it has not been enforced yet.
    let revoke = Body::Revoke(Revoke { subject: Some(Subject::Connector(world.connector.id)) });
    world.ground.apply(world.owner.clone(), revoke);
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Unavailable as u32);
    assert_eq!(*dialed.borrow(), 0);
}
