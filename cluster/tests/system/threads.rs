//! Leases and reads while a thread or a runtime is blocked.

use std::sync::Arc;
use std::time::Duration;

use crate::brokers::{Counting, PATIENCE, Setup, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_not_renewed_while_a_change_is_not_enforced() {
    let mut setup = Setup::new();
    let counting = Arc::new(Counting::default());
    setup.enforcer = counting.clone();
    let broker = setup.first().await;
    until("it holds a lease", || broker.cluster.lease().open()).await;
    let held = counting.clone();
    let (locked, is_locked) = tokio::sync::oneshot::channel();
    let (release, released) = std::sync::mpsc::sync_channel(1);
    let holder = std::thread::spawn(move || {
        let _gate = held.gate.lock().unwrap();
        locked.send(()).unwrap();
        released.recv().unwrap();
    });
    is_locked.await.unwrap();
    broker.create_token("slow").await.unwrap();
    until("the lease has expired", || !broker.cluster.lease().open()).await;
    release.send(()).unwrap();
    holder.join().unwrap();
    until("the lease is back", || broker.cluster.lease().open()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_can_no_longer_judge_its_sessions_stops() {
    let mut setup = Setup::new();
    let counting = Arc::new(Counting::default());
    setup.enforcer = counting.clone();
    let broker = setup.first().await;
    let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
    let holder = std::thread::spawn(move || {
        let _gate = counting.gate.lock().unwrap();
        // Returns when the other side is dropped.
        let _ = released.recv();
    });
    // The queue of changes to be judged is bounded: once it is full, nothing more is applied.
    let write = async {
        for number in 0..=u64::MAX {
            let name = format!("token-{number}");
            let _ = tokio::time::timeout(Duration::from_millis(200), broker.create_token(&name)).await;
        }
    };
    let why = tokio::select! {
        why = tokio::time::timeout(10 * PATIENCE, broker.cluster.fatal()) => why.expect("it must stop"),
        () = write => unreachable!("it never ends"),
    };
    assert_eq!(why.code(), "SE0103", "{why}");
    drop(release);
    holder.join().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_does_not_wait_for_the_runtime_of_an_earlier_one() {
    let setup = Setup::new();
    let brokers = setup.voters(1).await;
    // Nothing ever drives it.
    let starved = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    {
        let _entered = starved.enter();
        futures::FutureExt::now_or_never(brokers[0].cluster.linearizable(PATIENCE));
    }
    let read = brokers[0].cluster.linearizable(PATIENCE).await;
    starved.shutdown_background();
    read.unwrap();
}
