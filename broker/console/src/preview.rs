//! Limits how long a preview may take.

use std::time::Duration;

use axum::http::StatusCode;
use selvedge_broker_web::REQUEST_TIMEOUT;
use selvedge_broker_web::ask::Refused;

/// Shorter than the limit of the whole request, whose error must assume that a form has changed something.
const TIMEOUT: Duration = REQUEST_TIMEOUT.saturating_sub(Duration::from_secs(20));

/// Waits for work that changes nothing.
pub(crate) async fn in_time<T>(preview: impl Future<Output = Result<T, Refused>>) -> Result<T, Refused> {
    let why = "the preview timed out, and nothing was changed: try again, or split the change".to_owned();
    let timed_out = Refused { status: StatusCode::GATEWAY_TIMEOUT, why };
    tokio::time::timeout(TIMEOUT, Box::pin(preview)).await.unwrap_or(Err(timed_out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_preview_says_that_nothing_was_changed_before_its_request_times_out() {
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, in_time::<()>(std::future::pending())).await;
        assert!(answer.unwrap().unwrap_err().why.contains("nothing was changed"));
    }
}
