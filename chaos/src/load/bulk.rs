//! Large changes, which give the links between brokers bytes to carry.

use std::time::Duration;

use anyhow::ensure;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::lab::REVOKED;
use crate::lab::api::send;
use crate::run::Run;

/// A little below the limit of a Cedar policy.
const POLICY_BYTES: u64 = 30_000;
/// A command then nearly fills a log entry.
const POLICIES_PER_COMMAND: usize = 30;
/// Commands overlap, so that the log grows faster than a thin link can carry it.
const IN_FLIGHT_MAX: usize = 4;
/// Time limit for the attempts at one command, which other faults may disturb.
const COMMAND_LIMIT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Applies new policies of this total size, which change nobody's access. Returns the proof.
pub(crate) async fn apply(run: &Run, bytes: u64) -> anyhow::Result<String> {
    let sizes = (0..bytes).step_by(POLICY_BYTES as usize).map(|done| POLICY_BYTES.min(bytes - done));
    let policies: Vec<Value> = sizes.map(policy).collect();
    let commands = policies.chunks(POLICIES_PER_COMMAND).map(|policies| commit(run, policies.to_vec()));
    let retries: Vec<u32> = stream::iter(commands).buffer_unordered(IN_FLIGHT_MAX).try_collect().await?;
    Ok(format!("commands committed: {}, retries: {}", retries.len(), retries.iter().sum::<u32>()))
}

/// Returns the number of retries.
async fn commit(run: &Run, objects: Vec<Value>) -> anyhow::Result<u32> {
    let body = json!({ "objects": objects });
    let deadline = Instant::now() + COMMAND_LIMIT;
    let mut retries = 0;
    loop {
        // Another broker would have to forward the bytes, which takes as long as replicating them.
        let leader = run.observed.lock().leader(run.now_ms()).unwrap_or(0);
        let request = run.directory.owner.request(Method::POST, run.lab.web(leader), "/api/v1/apply").json(&body);
        let Err(why) = send(request).await else { return Ok(retries) };
        ensure!(Instant::now() < deadline, "the change kept failing: {why}");
        retries += 1;
        sleep(RETRY_PAUSE).await;
    }
}

/// Repeats the rule for revoked users, with a comment that is random, so that it hardly compresses.
fn policy(bytes: u64) -> Value {
    // A linear congruential generator, because `rand` takes seconds for megabytes in a development build.
    let mut state: u64 = rand::random();
    let mut comment = vec![0; bytes as usize];
    for byte in &mut comment {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        *byte = b'0' + (state >> 58) as u8;
    }
    let comment = String::from_utf8_lossy(&comment);
    let rule = format!(r#"forbid(principal in Group::"{REVOKED}", action == Action::"connect", resource);"#);
    let name = format!("chaos-bulk-{:x}", rand::random::<u64>());
    json!({ "Policy": { "name": name, "cedar": format!("// {comment}\n{rule}") } })
}
