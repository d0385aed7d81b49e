//! An authority's request not to be asked again for some time.
//!
//! **Source** RFC 8555, section 6.6; RFC 9110, section 10.2.3.

use std::fmt;
use std::time::Duration;

use http::{HeaderMap, StatusCode, header};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;

use crate::Failure;

/// An error response with `Retry-After`.
#[derive(Debug)]
pub struct Deferral {
    /// How long to wait, at most [`Deferral::WAIT_MAX`].
    pub wait: Duration,
    status: StatusCode,
    until: Timestamp,
    detail: Option<String>,
}

impl Deferral {
    /// The longest rate limits last a week. A longer wait is a mistake, and could outlast the certificate.
    pub const WAIT_MAX: Duration = Duration::from_hours(7 * 24);

    /// The deferral that caused a failure, if one did.
    pub fn of(failure: &Failure) -> Option<&Self> {
        match failure.downcast_ref::<instant_acme::Error>() {
            Some(instant_acme::Error::Other(cause)) => cause.downcast_ref(),
            _ => failure.downcast_ref(),
        }
    }

    pub(crate) fn read(status: StatusCode, headers: &HeaderMap, body: &[u8], now: Timestamp) -> Option<Self> {
        // The ACME library repeats a request that got 400 for a stale nonce.
        let wait = retry_after(headers, now).filter(|_| status.as_u16() > 400)?;
        let detail = serde_json::from_slice::<instant_acme::Problem>(body).ok().and_then(|problem| problem.detail);
        Some(Self { wait, status, until: now.checked_add(wait).ok()?, detail })
    }

    /// Returns true if the authority is unavailable, rather than limiting one name.
    pub fn is_outage(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }
}

impl fmt::Display for Deferral {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the CA allows no retry before {:.0} (HTTP status {})", self.until, self.status.as_u16())?;
        self.detail.as_ref().map_or(Ok(()), |detail| write!(f, ": {detail}"))
    }
}

impl std::error::Error for Deferral {}

/// The wait in `Retry-After`. A date counts from the response's own `Date`, because our clock may differ.
pub(crate) fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = |name: header::HeaderName| headers.get(name)?.to_str().ok().map(str::trim);
    let date = |text: &str| DateTimeParser::new().parse_timestamp(text).ok();
    let value = text(header::RETRY_AFTER)?;
    let wait = match value.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let sent = text(header::DATE).and_then(date).unwrap_or(now);
            Duration::try_from(date(value)?.duration_since(sent)).ok()?
        }
    };
    Some(wait.min(Deferral::WAIT_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(status: u16, retry_after: &str) -> Option<Deferral> {
        let headers = HeaderMap::from_iter([
            (header::RETRY_AFTER, retry_after.parse().unwrap()),
            (header::DATE, "Thu, 01 Jan 2026 01:00:00 GMT".parse().unwrap()),
        ]);
        let now = "2026-01-01T00:00:00.5Z".parse().unwrap();
        Deferral::read(StatusCode::from_u16(status).unwrap(), &headers, br#"{"detail":"too many"}"#, now)
    }

    #[test]
    fn both_forms_of_retry_after_defer_for_at_most_a_week() {
        for (status, value, wait_s) in [
            (429, "122400", Some(122_400)),
            (503, "Thu, 01 Jan 2026 01:05:00 GMT", Some(300)),
            (429, "18446744073709551615", Some(604_800)),
            (429, "Thu, 01 Jan 2026 00:30:00 GMT", None),
            (429, "soon", None),
            (200, "3", None),
        ] {
            assert_eq!(read(status, value).map(|it| it.wait.as_secs()), wait_s, "{status} {value}");
        }
    }

    #[test]
    fn a_deferral_is_found_inside_the_library_error_and_names_its_end() {
        let failure: Failure = instant_acme::Error::Other(read(429, "122400").unwrap().into()).into();
        assert!(!Deferral::of(&failure).unwrap().is_outage());
        assert_eq!(
            failure.to_string(),
            "the CA allows no retry before 2026-01-02T10:00:00Z (HTTP status 429): too many"
        );
    }
}
