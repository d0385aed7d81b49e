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

use super::fixture::*;
use crate::Ground as _;
use crate::limits::Limits;
use crate::registry::sessions::tests::session_of;

const ONLY_HR: &str = r#"permit(principal, action, resource in Segment::"hr");"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_user_loses_the_live_session_before_enforce_returns() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;

    let change = Body::ReplaceUser(ReplaceUser {
        id: broker.user,
        version: None,
        keeps_active: false,
        fields: user_fields(false),
    });
    let changes = broker.ground.apply(broker.directory.clone(), change).1;
    let confirmed = broker.enforce(changes).await.expect("a session was cut");
    assert!(broker.edge.sessions().is_empty());
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(broker.why_ended().await, "revoked");
    tokio::time::timeout(DEADLINE, confirmed).await.expect("the connector confirms");

    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Reauthenticate as u32);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_change_cuts_only_the_sessions_it_forbids() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    let changes = apply(&broker.ground, &broker.owner, r#"permit(principal, action, resource in Segment::"crm");"#);
    assert!(broker.enforce(changes).await.is_none(), "nothing was cut");
    hop.write_all(b"still").await.unwrap();
    let mut answer = [0; 5];
    hop.read_exact(&mut answer).await.unwrap();
    assert_eq!(broker.edge.session_count(), 1);
    broker.enforce(apply(&broker.ground, &broker.owner, ONLY_HR)).await;
    assert_eq!(broker.edge.session_count(), 0);
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(client.ending().await, "access ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_when_its_segment_moves_to_other_connectors() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    broker.enforce(move_elsewhere(&broker.ground, &broker.owner)).await;
    assert_eq!(broker.edge.session_count(), 0);
    assert!(drain(&mut hop).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_goes_on_when_a_narrower_segment_of_the_same_connectors_takes_over() {
    let broker = start_broker().await;
    let put = |objects: Vec<spec::Object>| {
        let puts = objects.into_iter().map(|object| ApplyPut::new(object, None)).collect();
        broker.ground.apply(broker.owner.clone(), Body::Apply(Apply { puts, ..Apply::default() })).1
    };
    let spec::Object::Segment(broad) = segment("broad", "*.internal", "dc") else { unreachable!() };
    apply(&broker.ground, &broker.owner, "permit(principal, action, resource);");
    put(vec![spec::Object::Segment(spec::Segment { inclusive: true, ..broad }), segment("crm", "old.internal", "dc")]);
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;

    assert!(broker.enforce(put(vec![segment("crm", "crm.internal", "dc")])).await.is_none(), "nothing was cut");
    hop.write_all(b"still").await.unwrap();
    hop.read_exact(&mut [0; 5]).await.unwrap();
    broker.enforce(apply(&broker.ground, &broker.owner, ONLY_HR)).await;
    assert!(drain(&mut hop).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_device_loses_its_control_stream_and_tickets() {
    let broker = start_broker().await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    let revoke = Body::Revoke(Revoke { subject: Some(Subject::Device(broker.client.id)) });
    let changes = broker.ground.apply(broker.owner.clone(), revoke).1;
    broker.enforce(changes).await;
    client.has_ended().await;
    assert!(
        broker.shows(&ticket_hello("b1.demo.test", &ticket)).await.is_empty(),
        "the ticket is void without its stream"
    );
    assert!(broker.edge.tickets.expect(1, &ticket).is_none());
    assert!(
        broker.attach_with(&broker.client, hello(&broker.client, 2)).await.is_err(),
        "the device cannot attach again"
    );
}

/// Moves cluster time forward.
pub(super) async fn set_time(broker: &TestBroker, by: Duration) {
    let time_ms = broker.ground.now_ms() + by.as_millis() as u64;
    let changes = broker.ground.apply(broker.owner.clone(), Body::SetTime(SetTime { time_ms })).1;
    broker.ground.pass(by);
    broker.enforce(changes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_when_setting_cluster_time_forward_expires_its_login() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    set_time(&broker, LOGIN_LIFE).await;
    assert!(broker.edge.sessions().is_empty());
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(broker.why_ended().await, "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_expires_according_to_the_cluster_time_that_was_set() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    let left = Duration::from_millis(200);
    set_time(&broker, LOGIN_LIFE - left).await;
    assert_eq!(broker.edge.session_count(), 1, "the login has not expired yet");
    broker.ground.pass(left);
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(broker.why_ended().await, "expired");
    assert_eq!(client.ending().await, "your sign-in has ended; sign in again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_outside_the_zones_is_sent_when_its_permit_begins() {
    let broker = start_broker().await;
    let puts = vec![ApplyPut::new(segment("www", "www.example.com", "dc"), None)];
    apply(&broker.ground, &broker.owner, ONLY_HR);
    broker.ground.apply(broker.owner.clone(), Body::Apply(Apply { puts, ..Apply::default() }));
    let later = r#"permit(principal, action, resource in Segment::"www")
        when { context has auth_age && context.auth_age >= 600 };"#;
    apply(&broker.ground, &broker.owner, later);
    let mut client = broker.attach(&broker.client, 1).await;
    let names = |message: &FromB| match message {
        FromB::Zones(zones) => Some(zones.names.clone()),
        _ => None,
    };
    assert!(client.until(names).await.is_empty());
    broker.ground.pass(Duration::from_secs(600));
    assert_eq!(client.until(names).await, ["www.example.com"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_broker_cuts_every_session_before_it_reports_the_removal_as_enforced() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    let removal = broker.ground.apply(broker.owner.clone(), Body::RemoveBroker(RemoveBroker { node: NODE })).1;
    broker.enforce(removal).await;
    assert!(broker.edge.sessions().is_empty());
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(broker.why_ended().await, "drained");
}

#[tokio::test]
async fn removing_this_broker_during_an_open_leaves_no_session() {
    let broker = start_broker().await;
    let dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    let (edge, owner) = (Arc::downgrade(&broker.edge), broker.owner.clone());
    broker.ground.after_state(move |ground| {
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
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::never_confirms()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    let (before_ms, later_ms) = (5_000, 60_000);
    broker.ground.lease_left_ms.store(before_ms, Ordering::SeqCst);
    let confirmed = broker.enforce(apply(&broker.ground, &broker.owner, ONLY_HR)).await;
    let mut confirmed = confirmed.expect("a session was cut");
    assert!(broker.edge.sessions().is_empty(), "cutting does not wait for the connector");
    assert!(drain(&mut hop).await.is_empty());

    broker.ground.lease_left_ms.store(later_ms, Ordering::SeqCst);
    assert!(broker.edge.lease_left_for(broker.connector.id) <= before_ms);
    assert_eq!(broker.edge.lease_left_for(broker.client.id), later_ms, "other ends are told the whole lease");
    assert!(tokio::time::timeout(Duration::ZERO, &mut confirmed).await.is_err());
    tokio::time::timeout(DEADLINE, confirmed).await.expect("its fence is over");
    assert_eq!(broker.edge.lease_left_for(broker.connector.id), later_ms);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_does_not_wait_for_a_revoked_connector() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::never_confirms()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    let revoke = Body::Revoke(Revoke { subject: Some(Subject::Connector(broker.connector.id)) });
    let changes = broker.ground.apply(broker.owner.clone(), revoke).1;
    assert!(broker.enforce(changes).await.is_none());
    assert!(broker.edge.sessions().is_empty());
    assert!(drain(&mut hop).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_not_enforced_while_a_flow_is_between_reading_and_forwarding() {
    let broker = start_broker().await;
    // This user does not exist, so any policy change cuts the session; the test decides when it ends.
    let session = session_of(1, 900, 901);
    session.carried.store(true, Ordering::SeqCst);
    let entered = broker.edge.sessions.enter(&session, Limits::default()).unwrap();
    let changes = apply(&broker.ground, &broker.owner, ONLY_HR);
    let (edge, state) = (broker.edge.clone(), broker.ground.state());
    let enforcing = tokio::task::spawn_blocking(move || drop(edge.enforce(&state, &changes.events)));
    tokio::time::timeout(DEADLINE, session.cut.cancelled()).await.expect("the session is cut");
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!enforcing.is_finished(), "a byte may still be forwarded");
    drop(entered);
    tokio::time::timeout(DEADLINE, enforcing).await.expect("enforcing ends with the session").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_that_is_being_refused_is_not_a_session_that_a_change_would_end() {
    let broker = start_broker().await;
    let session = session_of(1, 900, 901);
    let _entered = broker.edge.sessions.enter(&session, Limits::default()).unwrap();
    assert!(broker.edge.would_end(&broker.ground.state()).is_empty());
    session.carried.store(true, Ordering::SeqCst);
    assert_eq!(broker.edge.would_end(&broker.ground.state()).len(), 1);
}

type Change = fn(&TestGround, &Actor);
const CHANGES: [Change; 2] =
    [|ground, owner| drop(apply(ground, owner, ONLY_HR)), |ground, owner| drop(move_elsewhere(ground, owner))];

#[tokio::test]
async fn a_change_right_after_the_verdict_is_seen_before_the_dial() {
    for change in CHANGES {
        let broker = start_broker().await;
        let dialed = with_connector(&broker, Manner::echoes()).await;
        let mut client = broker.attach(&broker.client, 1).await;
        let ticket = client.ticket().await;
        let (edge, owner) = (Arc::downgrade(&broker.edge), broker.owner.clone());
        broker.ground.after_state(move |ground| {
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
        let broker = start_broker().await;
        let other = enrol(&broker.ground, &broker.issuer, &broker.owner, EnrolKind::Connector, "dc");
        let manner = || {
            let (ground, owner) = (broker.ground.clone(), broker.owner.clone());
            Manner::answers_with(move || {
                change(&ground, &owner);
                SessionCode::AppRefused
            })
        };
        let dialed = [with_connector(&broker, manner()).await, attach_connector(&broker, &other, manner()).await];
        let mut client = broker.attach(&broker.client, 1).await;
        let ticket = client.ticket().await;
        client.open("crm.internal", 80, &ticket).await;
        assert_eq!(client.refusal().await.code, SessionCode::Refused as u32);
        assert_eq!(dialed.map(|dialed| *dialed.borrow()).iter().sum::<usize>(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_whose_certificate_has_expired_since_it_attached_is_not_dialed() {
    let broker = start_broker().await;
    let until_ms = broker.ground.now_ms() + 60_000;
    let short = enrol_until(&broker.ground, &broker.issuer, &broker.owner, EnrolKind::Connector, "dc", until_ms);
    let dialed = attach_connector(&broker, &short, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    broker.ground.pass(Duration::from_secs(120));
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Unavailable as u32);
    assert_eq!(*dialed.borrow(), 0);
    wait_for(|| broker.edge.routing.via(short.id).is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_revoked_in_the_state_is_not_dialed_even_before_its_stream_is_closed() {
    let broker = start_broker().await;
    let dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    // The state has the revocation, but it has not been enforced yet.
    let revoke = Body::Revoke(Revoke { subject: Some(Subject::Connector(broker.connector.id)) });
    broker.ground.apply(broker.owner.clone(), revoke);
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Unavailable as u32);
    assert_eq!(*dialed.borrow(), 0);
}

#[tokio::test]
async fn a_thousand_cuts_at_once_leave_the_connector_attached() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let end = broker.edge.ends.connector(broker.connector.id).expect("attached");
    let sessions: Vec<_> = (0..1_000).map(|id| crate::registry::sessions::tests::session_of(id, 1, 1)).collect();
    let cuts = sessions
        .iter()
        .map(|it| crate::session::dial::cut(&broker.edge, broker.connector.id, it, SessionCode::Revoked));
    let confirmed = futures::future::join_all(cuts).await;
    assert!(!end.closed.is_cancelled() && confirmed[0], "{}", end.why_closed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_control_stream_ends_with_its_certificate_although_nothing_changes() {
    let broker = start_broker().await;
    let until_ms = broker.ground.now_ms() + 60_000;
    let short = enrol_until(&broker.ground, &broker.issuer, &broker.owner, EnrolKind::Connector, "dc", until_ms);
    let mut connector = broker.attach(&short, 1).await;
    connector.ticket().await;
    broker.ground.pass(Duration::from_secs(120));
    let reason = |message: &FromB| if let FromB::GoAway(away) = message { Some(away.reason.clone()) } else { None };
    assert_eq!(connector.until(reason).await, "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_told_its_names_among_thousands_of_others_and_only_when_they_change() {
    let broker = start_broker().await;
    let put = |object| {
        let puts = vec![ApplyPut::new(object, None)];
        broker.ground.apply(broker.owner.clone(), Body::Apply(Apply { puts, ..Apply::default() })).1
    };
    let spec::Object::Segment(many) = segment("many", "a.example.com", "dc") else { unreachable!() };
    let hosts = (0..1_000).map(|n| format!("a{n}.example.com")).collect();
    put(spec::Object::Segment(spec::Segment { hosts, ..many }));
    put(segment("www", "www.example.com", "dc"));
    apply(
        &broker.ground,
        &broker.owner,
        r#"permit(principal == User::"ann@demo.test", action, resource in Segment::"www");"#,
    );
    let mut client = broker.attach(&broker.client, 1).await;
    let names = |message: &FromB| if let FromB::Zones(zones) = message { Some(zones.names.clone()) } else { None };
    assert_eq!(client.until(names).await, ["www.example.com"]);
    broker.enforce(put(segment("other", "*.other.example.com", "dc"))).await;
    broker.enforce(put(segment("www", "web.example.com", "dc"))).await;
    assert_eq!(client.until(names).await, ["web.example.com"]);
}
