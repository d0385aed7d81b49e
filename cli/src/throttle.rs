//! Honours the `Retry-After` of brokers that shed or rate limit a request.

use std::sync::Once;
use std::time::Duration;

use reqwest::header::RETRY_AFTER;
use reqwest::{RequestBuilder, Response, StatusCode};
use tokio::time::{Instant, sleep};

/// How long to retry such a request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// The attempts at one request.
pub(crate) struct Throttle {
    deadline: Instant,
    retry_after: Option<Duration>,
}

impl Throttle {
    pub(crate) fn new() -> Self {
        Self { deadline: Instant::now() + RETRY_TIMEOUT, retry_after: None }
    }

    /// Sends an attempt, and notes the wait that a 429 response asks for.
    pub(crate) async fn send(&mut self, request: RequestBuilder) -> reqwest::Result<Response> {
        let response = request.send().await?;
        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            let seconds =
                response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
            self.retry_after = self.retry_after.max(seconds.map(|seconds| Duration::from_secs(seconds.max(1).into())));
        }
        Ok(response)
    }

    /// The longest wait that was asked for since the last call.
    pub(crate) fn take_wait(&mut self) -> Option<Duration> {
        self.retry_after.take()
    }

    /// Waits as asked. Returns false at once if no broker has asked for a retry, or it would be too late.
    pub(crate) async fn wait(&mut self) -> bool {
        let Some(wait) = self.take_wait().filter(|wait| Instant::now() + *wait < self.deadline) else { return false };
        announce_retry();
        sleep(wait).await;
        true
    }
}

/// Tells the user why the command is waiting: once, however many requests it makes.
pub(crate) fn announce_retry() {
    static ANNOUNCED: Once = Once::new();
    ANNOUNCED.call_once(|| crate::command::warn("note: the broker is overloaded or rate limiting requests; retrying"));
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};

    use super::*;

    #[tokio::test]
    async fn only_a_429_with_a_bearable_wait_is_retried() {
        selvedge_proto::tls::install_provider();
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        for (status, wait_s, is_retried) in [(429, 1, true), (429, 600, false), (503, 1, false)] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            std::thread::spawn(move || {
                let (mut socket, _) = listener.accept().unwrap();
                BufReader::new(&socket).lines().map(Result::unwrap).find(String::is_empty).unwrap();
                write!(socket, "HTTP/1.1 {status} No\r\nretry-after: {wait_s}\r\n\r\n").unwrap();
            });
            let mut throttle = Throttle::new();
            throttle.send(http.get(url)).await.unwrap();
            let refused = Instant::now();
            assert_eq!(throttle.wait().await, is_retried);
            assert!(!is_retried || refused.elapsed().as_secs() >= wait_s);
        }
    }
}
