use std::time::Duration;

use selvedge_link::resume::Gate;
use selvedge_link::testing::Cluster;
use selvedge_link::{clock, dial};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::*;
use crate::tests::connector_of;

fn connector(allow: &str) -> (Arc<Role>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (connector_of(&Cluster::new(), dir.path(), &format!("allow = ['{allow}']")), dir)
}

/// A handover with one session, and the application's end of its connection.
async fn handover(paused_ms: u64) -> (Handover, TcpStream) {
    let (role, _dir) = connector("127.0.0.1");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let entry = Entry::default();
    let socket = TcpStream::connect(entry.address.get_or_init(|| listener.local_addr().unwrap())).await.unwrap();
    dial::reset_on_close(&socket);
    let (held, _) = Held::restore(held::Snapshot::example(paused_ms)).unwrap();
    assert_eq!(held.snapshot(), Some(held::Snapshot::example(paused_ms)));
    let (stream, carrier) = resume::pair(Gate::Closed);
    stream.begin_with(b"unacknowledged");
    role.successor.pass_session(&entry, &held, App::Tcp(socket, Default::default(), None), &carrier).unwrap();
    (collect(&role).await, listener.accept().await.unwrap().0)
}

async fn assert_reset(mut app: TcpStream) {
    let read = timeout(Duration::from_secs(20), app.read_u8()).await.expect("the connection ends");
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_session_passes_through_a_process_unchanged_and_is_reset_if_nobody_takes_it() {
    let (first, app) = handover(clock::boot_ms()).await;
    let state = first.state.clone();
    let (role, _dir) = connector("127.0.0.1");
    take_over(&role, first).unwrap();
    tokio::task::yield_now().await;
    let second = collect(&role).await;
    assert_eq!((&second.state, second.sockets.len()), (&state, 1));
    drop(second);
    assert_reset(app).await;
}

#[tokio::test]
async fn the_original_deadline_and_the_new_allow_list_apply_and_an_unreported_end_is_passed_on() {
    for (age_ms, allow, code) in
        [(60_000, "127.0.0.1", SessionCode::HoldOver), (0, "10.0.0.1", SessionCode::NotAllowed)]
    {
        let (handover, app) = handover(clock::boot_ms().saturating_sub(age_ms)).await;
        let (role, _dir) = connector(allow);
        take_over(&role, handover).unwrap();
        assert_reset(app).await;
        role.successor.reports.cancel();
        let state = State::decode(&collect(&role).await.state[..]).unwrap();
        assert_eq!(state.sessions[0].ended, Some(code as i32));
    }
}

#[tokio::test]
async fn the_next_process_knows_which_sessions_have_ended_or_never_started() {
    let [(old, _old_dir), (new, _new_dir)] = ["127.0.0.1"; 2].map(connector);
    let (held, _) = Held::restore(held::Snapshot::example(0)).unwrap();
    old.endings.add(&held, SessionCode::AppReset);
    let caller = "spiffe://td/client/1-2".parse().unwrap();
    old.spares.unstarted.note(&caller, 5);
    old.spares.unstarted.bar(&caller, 6);
    take_over(&new, collect(&old).await).unwrap();
    assert_eq!(new.endings.all(), old.endings.all());
    assert!(!old.spares.unstarted.start(&caller, 5) && !new.spares.unstarted.start(&caller, 5));
    assert_eq!([5, 6].map(|id| crate::spares::give_up(&new, &caller, id)), [true, false]);
}

#[tokio::test]
async fn the_next_process_protects_the_brokers_addresses_without_a_lookup() {
    let [(old, _old_dir), (new, _new_dir)] = ["127.0.0.1"; 2].map(connector);
    old.find_brokers().await;
    assert!(!new.knows_brokers());
    take_over(&new, collect(&old).await).unwrap();
    assert!(new.knows_brokers());
    assert_eq!(new.brokers.load_full(), old.brokers.load_full());
}

#[tokio::test]
async fn unreadable_state_resets_the_sessions() {
    let changes: [fn(&mut State); 4] = [
        |state| state.version += 1,
        |state| state.connector.push('0'),
        |state| state.sessions[0].sockets = 2,
        |state| state.sessions[0].held = None,
    ];
    for change in changes {
        let (Handover { state, sockets }, app) = handover(clock::boot_ms()).await;
        let mut state = State::decode(&state[..]).unwrap();
        change(&mut state);
        let (role, _dir) = connector("127.0.0.1");
        let taken = take_over(&role, Handover { state: state.encode_to_vec(), sockets });
        assert!(role.entries().is_empty(), "{taken:?}");
        assert_reset(app).await;
    }
}
