//! The freshness lease, and the sessions that are held without it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_proto::frame::SessionCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

use super::fixture::*;
use crate::ground::Ground as _;
use crate::limits::Limits;
use crate::registry::sessions::tests::session_of;
use crate::session::lease::CUT_SPREAD;

#[tokio::test(flavor = "multi_thread")]
async fn flows_are_held_while_the_lease_is_expired_and_resume_when_it_returns() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    broker.ground.lease.store(false, Ordering::SeqCst);
    hop.write_all(b"later").await.unwrap();
    let mut answer = [0; 5];
    let early = tokio::time::timeout(Duration::from_millis(300), hop.read_exact(&mut answer)).await;
    assert!(early.is_err(), "nothing is forwarded without the lease");
    broker.ground.lease.store(true, Ordering::SeqCst);
    broker.ground.renewed.send_modify(|beginnings| *beginnings += 1);
    tokio::time::timeout(DEADLINE, hop.read_exact(&mut answer[..])).await.unwrap().unwrap();
    assert_eq!(&answer, b"later");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_expired_while_it_was_held_does_not_resume_when_the_lease_returns() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    // The login has expired; the session's own timer sleeps for as long as the verdict was valid at first. Nothing
    // checks the lease while it is expired.
    broker.ground.pass(Duration::from_secs(7_200));
    broker.ground.renewed.send_modify(|beginnings| *beginnings += 1);
    let _ = hop.write_all(b"late").await;
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(broker.why_ended().await, "expired");
}

#[tokio::test]
async fn sessions_are_cut_when_a_machine_wakes_that_slept_for_longer_than_the_hold_time() {
    let broker = start_broker().await;
    let session = session_of(1, 900, 901);
    let _entered = broker.edge.sessions.enter(&session, Limits::default()).unwrap();
    broker.ground.lease_over_ms.store(broker.ground.state().cluster().unwrap().hold_ms + 1, Ordering::SeqCst);
    broker.ground.renewed.send_modify(|beginnings| *beginnings += 1);
    tokio::time::timeout(DEADLINE, session.cut.cancelled()).await.expect("the session is cut");
    assert_eq!(session.cut_code(), Some(SessionCode::LeaseOver));
}

#[tokio::test]
async fn held_sessions_are_cut_one_after_the_other_once_the_hold_time_is_over() {
    let broker = start_broker().await;
    // The ID determines when, within the spread, a session is cut.
    let sessions = [0, u64::MAX / 2, u64::MAX].map(|id| session_of(id.into(), 900, 901));
    let _entered = sessions.each_ref().map(|session| broker.edge.sessions.enter(session, Limits::default()).unwrap());
    let hold = Duration::from_millis(broker.ground.state().cluster().unwrap().hold_ms);

    // From here on, time advances whenever all tasks are idle.
    tokio::time::pause();
    broker.ground.lease.store(false, Ordering::SeqCst);
    let begun = Instant::now();
    for (session, part) in sessions.iter().zip([0.0, 0.5, 1.0]) {
        let due = hold + CUT_SPREAD.mul_f64(part);
        tokio::time::timeout_at(begun + due * 2, session.cut.cancelled()).await.expect("the session is cut");
        let held = begun.elapsed();
        assert!(held >= due && held < due + CUT_SPREAD / 4, "{held:?} instead of {due:?}");
        assert_eq!(session.cut_code(), Some(SessionCode::LeaseOver));
    }
}
