//! Sends new sessions past an overloaded broker. Only the excess goes elsewhere, so callers do not move as a herd.

use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::metrics::SESSIONS_ENDED;
use selvedge_link::selection::Stream;
use selvedge_link::stream::Link;
use selvedge_proto::control::OpenRefused;
use selvedge_proto::frame::SessionCode;

use super::{Caller, HASHER, Recent, RetryBudget, Throttle};
use crate::source::Own;
use crate::{Client, Error};

/// Overload adds no control stream beyond this number: handshakes are load too.
const STREAMS_MAX: usize = 3;
/// How long the status shows a refusal: users look only after a connection has failed.
const SHOWN_FOR: Duration = Duration::from_secs(60);

impl Client {
    /// Refuses a new session that would be neither sent to a broker nor retried, before a front end spends work on it.
    pub fn check_overload(&self) -> Result<(), Error> {
        let caller = self.caller();
        if self.0.budgets.with(caller, RetryBudget::is_spent)
            && let Ok(own) = self.own()
            && let Some(wait) = own.shortest_wait(caller)
        {
            metrics::counter!(SESSIONS_ENDED, "code" => SessionCode::Busy.as_str()).increment(1);
            return Err(overloaded(wait));
        }
        Ok(())
    }
}

impl Own {
    /// The best stream on which this caller may request a new session now.
    pub(crate) async fn link_to_open(
        &self,
        caller: Caller,
        host: &str,
        port: u16,
        avoid: Option<u64>,
    ) -> Result<Arc<Link>, Error> {
        let best = self.link(host, port, avoid).await?;
        match self.throttles.with((caller, best.broker.node), Throttle::wait) {
            None => Ok(best),
            Some(wait) => self.unthrottled_link(caller, avoid).ok_or_else(|| overloaded(wait)),
        }
    }

    /// The error for a caller whom this broker has recently refused for load.
    pub(crate) fn recent_overload(&self, caller: Caller, node: u64) -> Option<Error> {
        self.throttles.with((caller, node), |throttle, now| throttle.ticket_wait(now)).map(overloaded)
    }

    /// Waits until there is such an error.
    pub(crate) async fn await_overload(&self, caller: Caller, node: u64) -> Error {
        loop {
            let shed = self.shed.notified();
            if let Some(error) = self.recent_overload(caller, node) {
                return error;
            }
            shed.await;
        }
    }

    /// Throttles a caller who was refused for load. Clears the refusal's wait if another broker can be asked at once.
    pub(crate) fn heed_overload(&self, caller: Caller, node: u64, refused: &mut OpenRefused) {
        if !refused.overloaded {
            return;
        }
        let retry_after = Duration::from_millis(refused.retry_after_ms);
        self.throttles.with((caller, node), |throttle, now| throttle.refused(now, retry_after));
        self.shed.notify_waiters();
        if self.unthrottled_link(caller, Some(node)).is_some() {
            refused.retry_after_ms = 0;
        } else if self.links.all().len() < STREAMS_MAX {
            self.attach_to_another();
        }
    }

    /// Names of the attached brokers that have recently refused this client's own sessions for load.
    pub(crate) fn overloaded_brokers(&self) -> Vec<String> {
        let caller = Caller::new("", &[]);
        let has_refused =
            |node| self.throttles.with((caller, node), |throttle, now| throttle.was_refused_within(SHOWN_FOR, now));
        self.links
            .all()
            .iter()
            .filter(|link| has_refused(link.broker.node))
            .map(|link| link.broker.name.clone())
            .collect()
    }

    /// `None` unless the caller is throttled at every usable broker.
    fn shortest_wait(&self, caller: Caller) -> Option<Duration> {
        self.links.usable().iter().map(|link| self.throttles.with((caller, link.broker.node), Throttle::wait)).min()?
    }

    fn unthrottled_link(&self, caller: Caller, avoid: Option<u64>) -> Option<Arc<Link>> {
        let streams: Vec<Stream> = self.links.usable().iter().map(|link| link.view()).collect();
        self.links.to(first_unthrottled(&self.throttles, caller, &streams, avoid)?)
    }

    /// Each process has its own order of brokers, which spreads the excess over all of them.
    fn attach_to_another(&self) {
        let list = self.end.brokers();
        let others = list.brokers.iter().filter(|broker| !broker.draining && self.links.to(broker.node).is_none());
        if let Some(broker) = others.min_by_key(|broker| HASHER.hash_one(broker.node)) {
            self.links.demand(broker.node);
        }
    }
}

fn first_unthrottled(
    throttles: &Recent<(Caller, u64), Throttle>,
    caller: Caller,
    streams: &[Stream],
    avoid: Option<u64>,
) -> Option<u64> {
    let mut nodes = streams.iter().filter(|it| Some(it.node) != avoid && !it.is_in_doubt).map(|it| it.node);
    nodes.find(|node| throttles.with((caller, *node), Throttle::wait).is_none())
}

fn overloaded(wait: Duration) -> Error {
    Error::Overloaded { retry_after_ms: (wait.as_millis() as u64).max(1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_broker_takes_what_the_first_sheds() {
        let throttles: Recent<(Caller, u64), Throttle> = Recent::new(Throttle::new);
        let streams = [1, 2, 3].map(|node| Stream { node, is_in_doubt: node == 3, ..Stream::default() });
        let [greedy, quiet] = [1, 2].map(Caller);
        let choose = |caller| first_unthrottled(&throttles, caller, &streams, None);
        let shed = |node| throttles.with((greedy, node), |throttle, now| throttle.refused(now, Duration::MAX));
        assert_eq!(choose(greedy), Some(1));
        shed(1);
        assert_eq!((choose(greedy), choose(quiet)), (Some(2), Some(1)));
        shed(2);
        assert_eq!(choose(greedy), None, "the third broker is silent");
    }
}
