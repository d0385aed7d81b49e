//! A directory that changes and reads users over SCIM, and takes access away.

use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{sessions, timed};
use crate::check::Attempt;
use crate::lab::api::send;
use crate::observed::{Asked, Failure, Revocation};
use crate::run::{Run, say};

const PAUSE: Duration = Duration::from_millis(200);
/// How long a revocation stays in force after the last fault if its session does not end: a broker that was cut off catches
/// up in that time.
const CATCH_UP_MS: u64 = 3_000;

/// Writes a unique value. If that fails, repeats it once at the next broker.
pub(super) async fn write(run: Arc<Run>, first: usize) {
    let registers = &run.directory.registers;
    let op = run.observed.lock().history.new_write(rand::random_range(0..registers.len()));
    for broker in [first, (first + 1) % run.lab.disks.len()] {
        let (key, value) = run.observed.lock().history.invoke(op, broker as u64);
        let operation = json!({ "op": "replace", "path": "displayName", "value": value });
        let request =
            run.directory.scim.patch(run.lab.web(broker), &format!("Users/{}", registers[key]), &operation, &value);
        let answer = timed(&run, Asked::Write(broker), send(request)).await;
        let mut observed = run.observed.lock();
        let Some((position, body)) = answer.and_then(|answer| Some((answer.position?, answer.body))) else {
            // A 429 does not prove that the change was not applied either.
            observed.history.answer(op, Attempt::Maybe);
            continue;
        };
        observed.history.answer(op, Attempt::Done(position));
        observed.answers.push((value, body["displayName"].as_str().unwrap_or_default().to_owned()));
        return;
    }
}

pub(super) async fn read(run: Arc<Run>, broker: usize) {
    let key = rand::random_range(0..run.directory.registers.len());
    let request = run.directory.scim.request(
        Method::GET,
        run.lab.web(broker),
        &format!("/scim/v2/Users/{}", run.directory.registers[key]),
    );
    let invoked = run.observed.lock().history.tick();
    // A broker without a lease may answer from its last state, if it says so.
    let current = async {
        match send(request).await {
            Ok(answer) if answer.is_stale => Err(Failure::Error("the response is marked as stale".to_owned())),
            result => result,
        }
    };
    if let Some(answer) = timed(&run, Asked::Read(broker), current).await {
        let value = answer.body["displayName"].as_str().unwrap_or_default().to_owned();
        run.observed.lock().history.read(key, value, answer.position.unwrap_or_default(), invoked);
    }
}

/// Keeps a session of a laptop's leaver open, and revokes their access whenever the run says so.
pub(super) async fn revoke_repeatedly(run: Arc<Run>, laptop: usize) {
    let mut orders = run.revoke.subscribe();
    let mut session = None;
    let is_open =
        |session: &Option<tokio::task::JoinHandle<()>>| session.as_ref().is_some_and(|task| !task.is_finished());
    loop {
        sleep(PAUSE).await;
        if orders.borrow_and_update().has_changed() {
            let index = revoke(&run, laptop, is_open(&session)).await;
            let enforced_ms = run.now_ms();
            while (is_open(&session) || is_open_at_application(&run, laptop))
                && run.now_ms() < run.observed.lock().healed_ms().max(enforced_ms).saturating_add(CATCH_UP_MS)
            {
                sleep(PAUSE).await;
            }
            // Signing in again restarts the client, which must first have had its chance to resume.
            while run.disables_users && is_open(&session) {
                sleep(PAUSE).await;
            }
            if !is_open(&session) {
                // It must be refused; otherwise its frames show that.
                session = sessions::open(&run, laptop, true, 0).await;
                sleep(if session.is_some() { 5 * PAUSE } else { Duration::ZERO }).await;
            }
            run.observed.lock().revocations[index].is_in_force = false;
            restore(&run, laptop).await;
            while run.disables_users
                && let Err(error) = run.lab.sign_leaver_in(laptop).await
            {
                say(&format!("cannot sign a re-enabled user in; retrying: {error:#}"));
                sleep(10 * PAUSE).await;
            }
        } else if !is_open(&session) {
            session = sessions::open(&run, laptop, true, 0).await;
        }
    }
}

/// A connector that is cut off still has the leaver's last session, and must not forward what reaches it later.
fn is_open_at_application(run: &Run, laptop: usize) -> bool {
    let observed = run.observed.lock();
    let last = observed.sessions.iter().rfind(|it| it.is_leaver && it.laptop == laptop && it.connector.is_some());
    last.is_some_and(|session| session.at_application.ending.is_none())
}

/// Asks all brokers with the same idempotency key, until one reports the change as enforced. Returns its index.
pub(crate) async fn revoke(run: &Run, laptop: usize, had_session: bool) -> usize {
    let asked_ms = run.now_ms();
    let (resource, operation) = access_change(run, laptop, false);
    let ask = |broker| {
        let request = run.directory.scim.patch(
            run.lab.web(broker),
            &resource,
            &operation,
            &format!("revoke-{laptop}-{asked_ms}"),
        );
        Box::pin(async {
            send(request.header("prefer", "enforced, wait=25")).await.ok().filter(|answer| answer.is_enforced).ok_or(())
        })
    };
    while select_ok((0..run.lab.disks.len()).map(ask)).await.is_err() {
        sleep(PAUSE).await;
    }
    let revocations = &mut run.observed.lock().revocations;
    let enforced_ms = run.now_ms();
    revocations.push(Revocation {
        laptop,
        asked_ms,
        enforced_ms,
        had_session,
        is_in_force: true,
        at_laptop: None,
        at_application: None,
    });
    revocations.len() - 1
}

pub(crate) async fn restore(run: &Run, laptop: usize) {
    let key = format!("restore-{laptop}-{}", run.now_ms());
    let (resource, operation) = access_change(run, laptop, true);
    for broker in (0..run.lab.disks.len()).cycle() {
        if run.lab.is_ready(broker).await
            && send(run.directory.scim.patch(run.lab.web(broker), &resource, &operation, &key)).await.is_ok()
        {
            return;
        }
        sleep(PAUSE).await;
    }
}

/// The SCIM resource and operation that give a leaver access, or take it away.
pub(super) fn access_change(run: &Run, laptop: usize, has_access: bool) -> (String, Value) {
    let leaver = &run.directory.leavers[&laptop];
    if run.disables_users {
        return (format!("Users/{leaver}"), json!({ "op": "replace", "path": "active", "value": has_access }));
    }
    let operation = if has_access {
        json!({ "op": "remove", "path": format!("members[value eq \"{leaver}\"]") })
    } else {
        json!({ "op": "add", "path": "members", "value": [{ "value": leaver }] })
    };
    (format!("Groups/{}", run.directory.revoked), operation)
}
