//! Limits per caller: a token bucket for the request rate and a counter for concurrent requests.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use axum::extract::Request;
use parking_lot::Mutex;
use selvedge_broker_core::overload::{self, Work};
use selvedge_domain::Id;
use selvedge_proto::places::prefix;

use crate::route::{REQUESTS_MAX, Source};
use crate::{BrokerContext, Problem, REQUESTS_REFUSED_TOTAL};

/// Callers tracked at once; beyond this, callers whose bucket has refilled are dropped first.
pub const CALLERS_MAX: usize = 16_384;
/// In-flight requests per credential: an eighth of all requests, and a quarter of the proposals a broker may have in
/// flight. Further requests are answered with 429.
pub const REQUESTS_PER_CALLER_MAX: usize = 128;

/// Caller that a limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Who {
    /// An administrator's token.
    Token(Id),
    /// A directory.
    Directory(Id),
    /// Requests that may take access away, of a token or directory that has used up its own limit.
    Reserve(Id),
    /// Requests of an administrator that are served even during overload.
    Interactive(Id),
    /// Failed authentications from an address prefix.
    Failures(IpAddr),
    /// Enrolments from an address prefix.
    Enrolments(IpAddr),
    /// Steps of logins from an address prefix, which may be a whole office. They store nothing for strangers.
    Logins(IpAddr),
    /// Sign-outs from an address prefix, which its sign-ins must not crowd out.
    Logouts(IpAddr),
    /// Back-channel logouts from an address prefix. A provider may sign out all its users at once.
    ProviderLogouts(IpAddr),
    /// Warnings about failed back-channel logouts from an address prefix.
    FailedLogouts(IpAddr),
    /// Renewals of an end's certificate: each adds a row that every broker keeps in memory for weeks.
    Renewals(Id),
    /// Sign-ins of a local user that do not count against their address prefix. Each is a row for ten minutes.
    SignIns(Id),
    /// Mails to a user who has forgotten their password.
    Recoveries(Id),
    /// New identities of a join rule.
    Joins(Id),
    /// Refused tokens from an address prefix: each gets an audit record.
    FailedJoins(IpAddr),
    /// Requests of the ephemeral identity with this key to renew or leave.
    Ephemeral([u8; 32]),
    /// Lists of services for a join rule: each change has every session judged again.
    Publications(Id),
}

impl Who {
    /// Requests per second, and burst size.
    fn rate(self) -> (f64, f64) {
        match self {
            Self::Token(_) => (100.0, 400.0),
            // Enough to import 50,000 users in a minute. Admission control sheds their creation if a broker is busy.
            Self::Directory(_) => (2_000.0, 5_000.0),
            Self::Failures(_) | Self::FailedJoins(_) => (2.0, 60.0),
            Self::Reserve(_) => (20.0, 200.0),
            Self::Interactive(_) => (1.0, 30.0),
            Self::Joins(_) => (200.0, 2_000.0),
            Self::Ephemeral(_) => (1.0, 10.0),
            Self::Publications(_) => (0.5, 20.0),
            Self::Logins(_) | Self::Logouts(_) => (100.0, 2_000.0),
            Self::Enrolments(_) => (5.0, 120.0),
            Self::ProviderLogouts(_) => (200.0, 10_000.0),
            Self::FailedLogouts(_) => (1.0 / 60.0, 10.0),
            Self::Renewals(_) | Self::SignIns(_) | Self::Recoveries(_) => (1.0 / 600.0, 5.0),
        }
    }
}

struct Bucket {
    left: f64,
    at: Instant,
}

/// Token buckets by caller.
#[derive(Default)]
pub struct Limiter(Mutex<HashMap<Who, Bucket>>);

impl Limiter {
    /// Takes a token from the caller's bucket, or returns the seconds until one is available.
    pub fn take(&self, who: Who, now: Instant) -> Result<(), u64> {
        self.with(who, now, |left| {
            if *left >= 1.0 {
                *left -= 1.0;
                return Ok(());
            }
            Err(((1.0 - *left) / who.rate().0).ceil().max(1.0) as u64)
        })
    }

    /// Returns the token of a caller who has proved who they are, so that a whole office can share an address.
    pub fn refund(&self, who: Who, now: Instant) {
        self.with(who, now, |left| *left += 1.0);
    }

    /// Like [`Limiter::take`], but leaves the token in the bucket.
    pub fn peek(&self, who: Who, now: Instant) -> Result<(), u64> {
        self.with(who, now, |left| {
            if *left >= 1.0 { Ok(()) } else { Err(((1.0 - *left) / who.rate().0).ceil().max(1.0) as u64) }
        })
    }

    fn with<R>(&self, who: Who, now: Instant, use_it: impl FnOnce(&mut f64) -> R) -> R {
        let (per_second, at_once) = who.rate();
        let mut buckets = self.0.lock();
        if buckets.len() >= CALLERS_MAX && !buckets.contains_key(&who) {
            buckets.retain(|who, bucket| refilled(*who, bucket, now) < who.rate().1);
            if buckets.len() >= CALLERS_MAX {
                buckets.clear();
            }
        }
        let bucket = buckets.entry(who).or_insert(Bucket { left: at_once, at: now });
        let passed_s = now.saturating_duration_since(bucket.at).as_secs_f64();
        bucket.left = (bucket.left + passed_s * per_second).min(at_once);
        bucket.at = now;
        use_it(&mut bucket.left)
    }
}

fn refilled(who: Who, bucket: &Bucket, now: Instant) -> f64 {
    let (per_second, at_once) = who.rate();
    (bucket.left + now.saturating_duration_since(bucket.at).as_secs_f64() * per_second).min(at_once)
}

/// Applies the rate limit for enrolments and renewals, and returns the caller's address.
pub fn limit(context: &BrokerContext, request: &Request) -> Result<SocketAddr, Problem> {
    limit_as(Who::Enrolments, context, request)
}

/// The same for the steps of a login.
pub fn limit_login(context: &BrokerContext, request: &Request) -> Result<SocketAddr, Problem> {
    limit_as(Who::Logins, context, request)
}

/// The same for any limit per address prefix.
pub fn limit_as(
    who: fn(std::net::IpAddr) -> Who,
    context: &BrokerContext,
    request: &Request,
) -> Result<SocketAddr, Problem> {
    let source = request.extensions().get::<Source>().map(|source| source.0);
    let source = source.ok_or_else(|| Problem::malformed("the caller's address is unknown"))?;
    take(context, who(prefix(source.ip())))?;
    Ok(source)
}

/// Takes a token from a caller's bucket.
pub fn take(context: &BrokerContext, who: Who) -> Result<(), Problem> {
    context.limits.rates.take(who, Instant::now()).map_err(|retry_after_s| {
        ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "rate").increment(1);
        Problem::too_many(retry_after_s)
    })
}

/// Concurrent requests that sheddable ones leave free.
const REQUESTS_RESERVED: usize = REQUESTS_MAX / 8;

/// Admits or sheds one caller's work.
pub fn admit(context: &BrokerContext, work: Work, caller: impl Into<overload::Caller>) -> Result<(), Problem> {
    if context.limits.requests.available_permits() < REQUESTS_RESERVED {
        ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "busy").increment(1);
        return Err(Problem::unavailable("busy", "too many concurrent requests"));
    }
    context.limits.overload.admit(work, caller).map_err(|shed| Problem::overloaded(shed.retry_after))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_requests_that_are_not_refunded_use_up_a_limit() {
        let (limiter, now) = (Limiter::default(), Instant::now());
        let office = Who::Failures([192, 0, 2, 0].into());
        for _ in 0..1_000 {
            limiter.take(office, now).unwrap();
            limiter.refund(office, now);
        }
        assert_eq!((0..1_000).filter(|_| limiter.take(office, now).is_ok()).count(), 60);
    }

    #[test]
    fn a_caller_over_its_rate_limit_waits_and_others_do_not() {
        let limiter = Limiter::default();
        let now = Instant::now();
        let one = Who::Token(Id::new(1, 1));
        for _ in 0..400 {
            limiter.take(one, now).unwrap();
        }
        assert_eq!(limiter.take(one, now), Err(1));
        assert_eq!(limiter.take(Who::Token(Id::new(1, 2)), now), Ok(()));
        assert_eq!(limiter.take(one, now + Duration::from_millis(20)), Ok(()));
    }
}
