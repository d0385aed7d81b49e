//! How long it takes to answer a question about the state a million events ago, and what that costs the broker.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use selvedge_benches::machine::{Moment, rss_bytes, take_peak_rss_bytes};
use tokio::runtime::Runtime;

use crate::Findings;
use crate::brokers::{Brokers, Users};

const CLIENTS: usize = 256;
const AT_AIM_S: f64 = 10.0;
const MEMORY_RATIO_AIM: f64 = 2.0;

pub fn run(bin: &Path, runtime: &Runtime, events: usize, findings: &mut Findings) -> anyhow::Result<()> {
    let count = (events / 10).max(1);
    println!("history: {count} users, then {events} changes of their attributes");
    let ours = Brokers::start(bin, "lan")?;
    let deployment = &ours.deployment;
    deployment.apply_segments(&[("payroll", "payroll.internal", 443)]);
    deployment.apply_lines("{kind: Policy, name: everybody, cedar: 'permit(principal, action, resource);'}");
    let client = Arc::new(runtime.block_on(ours.client())?);
    let users = runtime.block_on(Users::make(&client, count))?;
    std::thread::sleep(Duration::from_secs(1));
    let then = selvedge_domain::end_date::text(selvedge_proto::tls::system_time()());
    std::thread::sleep(Duration::from_secs(1));
    runtime.block_on(async {
        let stream = client.stream(CLIENTS, users.change(0, 0)).await?;
        let change = async |place: usize| {
            for event in (place..events).step_by(CLIENTS) {
                stream.propose(place, users.change(event % count, event as u64 + 1)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..CLIENTS).map(&change)).await
    })?;
    deployment.apply_lines("{kind: Policy, name: nobody, cedar: 'forbid(principal, action, resource);'}");

    // The command line asks the first broker.
    let pid = deployment.broker_pid(0);
    let before = rss_bytes(pid)?;
    take_peak_rss_bytes(pid)?;
    let is_done = AtomicBool::new(false);
    let (answer, took, has_kept_lease) = std::thread::scope(|scope| {
        let broker = &deployment.brokers[0];
        let watcher = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) && broker.is_ready() {
                std::thread::sleep(Duration::from_millis(100));
            }
            is_done.load(Ordering::Relaxed)
        });
        let begun = Moment::now();
        let answer = deployment.run(&["policy", "who-can", "payroll.internal:443", "--at", &then, "--json"]);
        let took = begun.elapsed().as_secs_f64();
        is_done.store(true, Ordering::Relaxed);
        (answer, took, watcher.join().is_ok_and(|has_kept| has_kept))
    });
    ensure!(answer.status.success(), "{}", String::from_utf8_lossy(&answer.stderr));
    let found = serde_json::from_slice::<serde_json::Value>(&answer.stdout)?["count"].as_u64();
    ensure!(found == Some(count as u64), "{found:?} users could reach the application, expected {count}");
    let ratio = take_peak_rss_bytes(pid)? as f64 / before as f64;
    findings.key("at_s", took, 2);
    findings.key("at_memory_ratio", ratio, 2);
    findings.must(took <= AT_AIM_S, || format!("at_s is {took:.1}, expected at most {AT_AIM_S:.0}"));
    findings.must(ratio <= MEMORY_RATIO_AIM, || format!("at_memory_ratio is {ratio:.2}, expected at most 2"));
    findings.must(has_kept_lease, || "the broker lost its lease while it answered".to_owned());
    Ok(())
}
