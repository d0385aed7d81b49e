//! Changes to users over SCIM, as fast as the broker accepts them. Each adds at least one audit record.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use selvedge_e2e::Deployment;
use serde_json::json;

/// Each directory may send 200 requests per second.
const DIRECTORIES: usize = 32;

/// Directories, and the users that they keep changing.
pub struct Changes {
    runtime: tokio::runtime::Runtime,
    /// Token and user IDs of each directory.
    directories: Vec<(String, Vec<String>)>,
    changes: Arc<AtomicU64>,
}

impl Changes {
    /// Creates one user for each request that is to be in flight; their number is rounded up to a multiple of 32.
    pub fn new(deployment: &Deployment, in_flight: usize) -> anyhow::Result<Self> {
        let directory = |number: usize| {
            let token = deployment.directory(&format!("bench{number}"));
            let user = |user| deployment.user(&token, &format!("bench{user}@test.example"));
            let users = (0..in_flight.div_ceil(DIRECTORIES)).map(user).collect();
            (token, users)
        };
        Ok(Self {
            runtime: tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?,
            directories: (0..DIRECTORIES).map(directory).collect(),
            changes: Arc::default(),
        })
    }

    /// Number of changes made so far.
    pub fn acknowledged(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Changes users at a broker's web listener while `during` runs.
    pub fn run<R>(&self, web: SocketAddr, during: impl FnOnce() -> R) -> anyhow::Result<R> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = tokio::task::JoinSet::new();
        for (token, users) in &self.directories {
            let client = reqwest::Client::builder().tls_danger_accept_invalid_certs(true).build()?;
            for id in users {
                let request = client
                    .patch(format!("https://{web}/scim/v2/Users/{id}"))
                    .bearer_auth(token)
                    .header("content-type", "application/scim+json");
                let (stop, changes) = (stop.clone(), self.changes.clone());
                tasks.spawn_on(change(request, stop, changes), self.runtime.handle());
            }
        }
        let result = during();
        stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.runtime.block_on(tasks.join_next()) {
            ended??;
        }
        Ok(result)
    }
}

async fn change(
    request: reqwest::RequestBuilder,
    stop: Arc<AtomicBool>,
    changes: Arc<AtomicU64>,
) -> anyhow::Result<()> {
    let mut number = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let body = json!({
            "schemas": ["urn:ietf:params:scim:api:messages:2.0:PatchOp"],
            "Operations": [{ "op": "replace", "path": "displayName", "value": format!("Change {number}") }],
        });
        let request = request.try_clone().expect("a request without a stream").body(body.to_string());
        let status = request.send().await?.status();
        if status.as_u16() == 429 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        ensure!(status.is_success(), "a change was answered with {status}");
        changes.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
