//! Windows and macOS: the service manager is not told whether a service is ready. Only the health port says so.

use std::time::Duration;

/// Never returns.
pub(crate) async fn report(_trouble: impl Fn() -> Option<String>, _start_wait: Duration) {
    std::future::pending().await
}

pub(crate) fn stopping() {}
