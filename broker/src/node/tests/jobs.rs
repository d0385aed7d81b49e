//! Panics every job that a broker has started, so that a new one is covered too.

use selvedge_cluster::Fatal;
use selvedge_proto::jobs;

use super::*;

fn status(cluster: &Cluster, name: &str) -> jobs::Status {
    cluster.jobs().statuses().into_iter().find(|job| job.name == name).unwrap_or_else(|| panic!("`{name}` has ended"))
}

/// A single broker meets every condition.
async fn settled(cluster: &Cluster) -> Vec<jobs::Status> {
    until("every job runs", || cluster.jobs().statuses().iter().all(|job| job.is_running)).await;
    cluster.jobs().statuses()
}

async fn failing_jobs(brokers: &Brokers) -> Vec<String> {
    let tls = tls::pinned_web_client(brokers.pin, &tls::system_time()).unwrap();
    let client = selvedge_proto::http_client::direct(tls).build().unwrap();
    let request = client.get(format!("https://{}/api/v1/health", brokers.machines[0].web)).bearer_auth(&brokers.owner);
    let health: Value = request.send().await.unwrap().json().await.unwrap();
    let findings = health["findings"].as_array().unwrap().iter().filter(|finding| finding["kind"] == "job_failing");
    findings.map(|finding| finding["subject"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_job_that_may_restart_survives_a_panic_and_is_reported() {
    let mut brokers = Brokers::new().await;
    let cluster = brokers.machines[0].cluster().clone();
    let names = Vec::from_iter(settled(&cluster).await.iter().filter(|job| !job.is_vital).map(|job| job.name));
    for expected in ["alerts", "backups", "sign-in-revalidation", "end-dates", "acme"] {
        assert!(names.contains(&expected), "{names:?}");
    }
    assert_eq!(failing_jobs(&brokers).await, [""; 0]);
    for name in &names {
        cluster.jobs().inject_panic(name);
        until(&format!("`{name}` has failed"), || status(&cluster, name).failures == 1).await;
    }
    settled(&cluster).await;
    assert_eq!(failing_jobs(&brokers).await, Vec::from_iter(names.iter().map(|name| format!("{name} on b1"))));
    brokers.join("").await;
    brokers.machines[0].stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_vital_job_stops_the_broker_with_its_name() {
    let mut tested = Vec::new();
    loop {
        let mut brokers = Brokers::new().await;
        let Running { cluster, ended, .. } = brokers.machines[0].running.take().unwrap();
        let is_next = |job: &jobs::Status| job.is_vital && !tested.contains(&job.name);
        let Some(job) = cluster.jobs().statuses().into_iter().find(is_next) else { break };
        cluster.jobs().inject_panic(job.name);
        let outcome = tokio::time::timeout(PATIENCE, ended).await.expect(job.name).unwrap();
        assert!(matches!(&outcome, Err(Error::Fatal(Fatal::Job(it))) if it.job == job.name), "{job:?}: {outcome:?}");
        tested.push(job.name);
        cluster.stop().await;
    }
    assert!(["lease", "enforcement", "edge-listener"].iter().all(|name| tested.contains(name)), "{tested:?}");
}
