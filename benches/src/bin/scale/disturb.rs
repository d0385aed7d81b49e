//! What users should not notice: changes, pushes from directories, console viewers, and connections that never get anywhere.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::bail;
use futures::future::try_join_all;
use reqwest::StatusCode;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::time::{interval, sleep, timeout};

use crate::api::{Api, address_in};
use crate::organisation::{Organisation, Size, segment, user_name};
use crate::trouble;

const PUSH_INTERVAL: Duration = Duration::from_millis(50);
const STRANGERS: usize = 2_000;
/// Time in which a disturbance reaches its full strength.
pub const RAMP: Duration = Duration::from_millis(2_500);
/// Pause before a viewer or stranger that was turned away connects again.
const RETRY: Duration = Duration::from_secs(1);
/// The first bytes of a TLS record with a ClientHello.
const HELLO_START: [u8; 11] = [22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3];

/// Applies a change that concerns no client: in turn, a segment that nobody may use, and a permit for a user without a device.
pub async fn change_for_nobody(api: &Api, organisation: &Organisation, n: usize) -> anyhow::Result<()> {
    let allow = json!({ "users": [user_name(organisation.size.users - 1 - n)], "segments": ["s0"] });
    let object = match n % 2 {
        0 => segment("unused", &format!("unused{n}.corp.test"), 9, "c0"),
        _ => json!({ "Policy": { "name": "unused", "allow": allow } }),
    };
    api.apply(&[object]).await
}

/// Adds a deny with two tests for every tenth application. Every later change has to check these tests.
pub async fn add_denies(api: &Api, size: Size, port: u16) -> anyhow::Result<()> {
    let deny = |n: usize| {
        // Its members have no client that uses this application.
        let group = format!("g{}", (n + size.segments / 2) % size.segments);
        let to = format!("{}:{port}", size.host(n));
        let tests = [
            json!({ "groups": [group], "to": to, "allowed": false }),
            json!({ "user": user_name(n), "to": to, "allowed": true }),
        ];
        let deny = json!({ "groups": [group], "segments": [format!("s{n}")] });
        json!({ "Policy": { "name": format!("deny{n}"), "deny": deny, "tests": tests } })
    };
    api.apply(&(0..size.segments).step_by(10).map(deny).collect::<Vec<_>>()).await
}

/// A busy day for administrators. Returns only if something fails.
pub async fn administration(api: &Api, organisation: &Organisation) -> anyhow::Result<()> {
    let viewers = try_join_all(organisation.admins.iter().enumerate().map(|(n, admin)| view(admin, n)));
    tokio::try_join!(change(api, organisation), push(organisation), viewers).map(drop)
}

/// Every second, takes an application from one group and gives it to another.
async fn change(api: &Api, organisation: &Organisation) -> anyhow::Result<Infallible> {
    let mut ticks = interval(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        let group = format!("g{}", rand::random_range(0..organisation.size.segments));
        api.apply(&[json!({ "Policy": { "name": "moving", "allow": { "groups": [group], "segments": ["s0"] } } })])
            .await?;
    }
}

async fn push(organisation: &Organisation) -> anyhow::Result<Infallible> {
    let mut ticks = interval(PUSH_INTERVAL);
    loop {
        ticks.tick().await;
        let user = rand::random_range(0..organisation.size.users);
        organisation.patch(user, user, "title", json!(rand::random::<u32>().to_string())).await?;
    }
}

/// Keeps the overview open, as a browser does.
async fn view(admin: &Api, n: usize) -> anyhow::Result<Infallible> {
    sleep(Duration::from_millis(100) * n as u32).await;
    let http = admin.in_network(n)?.http;
    let mut events = loop {
        let request = http.get(format!("https://{}/console/live?page=/console", admin.web(n)));
        let request = request.header("cookie", format!("__Host-selvedge-console={}", admin.token));
        match request.send().await.and_then(reqwest::Response::error_for_status) {
            Err(error) if is_shed(&error) => sleep(RETRY).await,
            response => break response?,
        }
    };
    while let Some(chunk) = events.chunk().await? {
        if chunk.starts_with(b"event: stale") {
            trouble::print("the console cannot keep its overview up to date");
        }
    }
    bail!("the console has stopped updating its overview")
}

fn is_shed(error: &reqwest::Error) -> bool {
    matches!(error.status(), Some(StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE))
}

/// Keeps connections to the edges open, half of them silent and half sending a byte a second. Returns only if that fails.
pub async fn strangers(edges: &[SocketAddr]) -> anyhow::Result<()> {
    try_join_all((0..STRANGERS).map(|n| linger(edges[n % edges.len()], n))).await.map(drop)
}

async fn linger(edge: SocketAddr, n: usize) -> anyhow::Result<Infallible> {
    let mut pause = sleep(RAMP.mul_f64(rand::random()));
    loop {
        pause.await;
        pause = sleep(RETRY);
        let socket = TcpSocket::new_v4()?;
        socket.bind((address_in(1_000 + n % 100), 0).into())?;
        let mut stream = match socket.connect(edge).await {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => continue,
            connected => connected?,
        };
        let mut slow = HELLO_START.into_iter().filter(|_| n % 2 == 1);
        while timeout(Duration::from_secs(1), stream.read_u8()).await.is_err() {
            if let Some(byte) = slow.next() {
                // The next read notices if the broker has closed it.
                _ = stream.write_u8(byte).await;
            }
        }
    }
}
