//! Keeps an open control stream alive, and dispatches the broker's messages.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use selvedge_proto::control::egress_answer::Way;
use selvedge_proto::control::{LeaseAsk, Ping, Pong, SessionEnded, Trouble, from_broker, from_end};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::{Authorities, Kind};
use selvedge_types::limits::LEASE_MS_MAX;
use tokio::time::sleep;
use tracing::{info, warn};

use super::error::rejected;
use super::{Answer, Error, Event, Events, Inbound, Link, Resolved, micros};
use crate::clock;
use crate::end::{End, Told};
use crate::pulse::{Beat, Pulse};

/// Maximum number of tickets to keep, however many a broker sends.
const TICKETS_KEPT_MAX: usize = 128;
const TICK: Duration = Duration::from_secs(1);
pub(super) const LEASE_ASKS_MAX: usize = 8;

impl Link {
    /// Serves the stream until it ends, and returns the reason.
    pub async fn serve(self: &Arc<Self>, end: &Arc<End>, mut inbound: Inbound, events: Option<&Events>) -> Error {
        self.tell(events, Event::Attached).await;
        self.ask_for_tickets();
        let mut emergencies = end.compromised_below.subscribe();
        let compromised = async { emergencies.wait_for(|below| self.authority < *below).await.is_ok() };
        let error = tokio::select! {
            biased;
            true = compromised => Error::Closed,
            ended = self.run(end, &mut inbound, events) => ended.err().unwrap_or(Error::Closed),
        };
        self.close();
        // Dropping the senders cancels every pending request.
        self.pending.lock().take();
        self.renewal.lock().take();
        self.tell(events, Event::Detached).await;
        error
    }

    async fn run(
        self: &Arc<Self>,
        end: &Arc<End>,
        inbound: &mut Inbound,
        events: Option<&Events>,
    ) -> Result<(), Error> {
        let mut tick = std::pin::pin!(sleep(Duration::ZERO));
        let is_connector = end.spiffe.kind() == Kind::Connector;
        let mut pulse = Pulse::new(Instant::now());
        let mut lease_asks: VecDeque<(u64, u64)> = VecDeque::new();
        let mut told_trouble = Trouble::default();
        loop {
            let message = tokio::select! {
                () = self.closed.cancelled() => return Ok(()),
                () = self.needed(end), if !self.rest().is_zero() => {
                    pulse.wake(Instant::now());
                    let soon = tick.deadline().min((Instant::now() + TICK).into());
                    tick.as_mut().reset(soon);
                    if !is_connector {
                        end.woken.notify_one();
                    }
                    continue;
                }
                () = &mut tick => {
                    let now = Instant::now();
                    tick.as_mut().reset((now + TICK).into());
                    let trouble = Trouble { text: end.trouble.lock().clone(), block_lists: end.block_list_trouble.lock().clone() };
                    if trouble != told_trouble && self.try_send(from_end::Message::Trouble(trouble.clone())).is_ok() {
                        told_trouble = trouble;
                    }
                    // A broker without tickets to give does not answer: ask again.
                    self.tickets_asked.store(0, Ordering::Release);
                    self.ask_for_tickets();
                    if self.fence.sessions() == 0 {
                        // Nobody asks about the lease now, and the next session must not flee from an old answer.
                        self.is_lease_ending.store(false, Ordering::Relaxed);
                    }
                    let lacks_tickets = !is_connector && self.tickets_wanted > 0 && self.tickets.lock().is_empty();
                    let may_rest = self.is_resting() && !lacks_tickets && end.paused.sessions() == 0;
                    let rest = if may_rest { self.rest() } else { Duration::ZERO };
                    let lease_left = Duration::from_millis(self.fence.until_ms().saturating_sub(clock::boot_ms()));
                    let nonce = match pulse.tick(now, rest, (is_connector && self.fence.sessions() > 0).then_some(lease_left)) {
                        Beat::Rest(left) => {
                            tick.as_mut().reset((now + left).into());
                            continue;
                        }
                        Beat::Ping(nonce) => nonce,
                        // A broker with many streams may only be overloaded, and new handshakes would keep it so.
                        Beat::Silent(silence) if silence < self.rest() => {
                            self.is_in_doubt.store(true, Ordering::Relaxed);
                            end.woken.notify_one();
                            continue;
                        }
                        Beat::Silent(_) => return Err(Error::Silent),
                    };
                    self.send_if_room(from_end::Message::Ping(Ping { nonce, ..Ping::default() }))?;
                    if self.fence.sessions() > 0 {
                        lease_asks.truncate(LEASE_ASKS_MAX);
                        lease_asks.push_front((nonce, clock::boot_ms()));
                        self.send_if_room(from_end::Message::LeaseAsk(LeaseAsk { nonce }))?;
                    }
                    continue;
                }
                message = inbound.messages.message() => message?.ok_or(Error::Closed)?,
            };
            pulse.hear(Instant::now());
            self.is_in_doubt.store(false, Ordering::Relaxed);
            let Some(message) = message.message else { continue };
            match message {
                from_broker::Message::Ping(Ping { nonce, rest_ms, rtt_us, no_lease, offline_ms }) => {
                    self.offline_ms.store(offline_ms, Ordering::Relaxed);
                    self.lacks_quorum.store(no_lease, Ordering::Relaxed);
                    if self.rest_ms.swap(rest_ms, Ordering::Relaxed) > 0 && rest_ms == 0 {
                        tick.as_mut().reset(Instant::now().into());
                        end.woken.notify_one();
                    }
                    if rtt_us > 0 && self.is_resting() {
                        self.measured(Duration::from_micros(rtt_us.into()));
                    }
                    if nonce != 0 || rest_ms == 0 {
                        self.send_if_room(from_end::Message::Pong(Pong { nonce }))?;
                    }
                }
                from_broker::Message::Pong(Pong { nonce }) if nonce & crate::flush::REQUEST != 0 => {
                    self.answer(nonce ^ crate::flush::REQUEST, Answer::Stored(true));
                }
                from_broker::Message::Pong(Pong { nonce }) => {
                    pulse.pong(Instant::now(), nonce).into_iter().for_each(|rtt| self.measured(rtt));
                }
                from_broker::Message::LeaseLeft(left) => {
                    self.is_lease_ending.store(left.is_ending, Ordering::Relaxed);
                    // Counted from the moment of asking, so the deadline is never later than the broker's own.
                    if let Some((_, asked_ms)) = lease_asks.iter().find(|(nonce, _)| *nonce == left.nonce) {
                        self.fence.extend(asked_ms.saturating_add(left.left_ms.min(LEASE_MS_MAX)));
                    }
                }
                other => {
                    self.take(end, other, events).await?;
                    // Time spent waiting for room in this machine's own queues is not the broker's silence.
                    pulse.hear(Instant::now());
                }
            }
        }
    }

    /// Returns when a request or a session begins to depend on this broker, or a paused session on any.
    async fn needed(&self, end: &End) {
        tokio::select! {
            () = self.fence.needed.notified() => {}
            () = end.paused.needed.notified() => {}
        }
    }

    async fn take(
        self: &Arc<Self>,
        end: &Arc<End>,
        message: from_broker::Message,
        events: Option<&Events>,
    ) -> Result<(), Error> {
        use from_broker::Message;
        match message {
            Message::Opened(opened) => self.answer(opened.request, Answer::Opened(Box::new(opened))),
            Message::OpenRefused(refused) => self.answer(refused.request, Answer::Refused(refused)),
            Message::WhyAnswer(why) => {
                self.answer(why.request, why.catalogue.map_or(Answer::Why(why.text), Answer::Catalogue))
            }
            Message::ResolveAnswer(resolved) if resolved.busy => self.answer(resolved.request, Answer::Busy),
            Message::ResolveAnswer(resolved) if resolved.unavailable => {
                self.answer(resolved.request, Answer::Unavailable)
            }
            Message::ResolveAnswer(resolved) if !resolved.host.is_empty() => {
                self.answer(resolved.request, Answer::Named(resolved.host));
            }
            Message::QueryAnswer(answer) if answer.busy => self.answer(answer.request, Answer::Busy),
            Message::ForwardAnswer(answer) if answer.busy => self.answer(answer.request, Answer::Busy),
            Message::CredentialAnswer(answer) => self.answer(answer.request, Answer::Credential(answer)),
            Message::ForwardAnswer(answer) => self.answer(answer.request, Answer::Permitted(answer.permitted)),
            Message::EgressAnswer(answer) => {
                let way = answer.way.ok_or(Error::Protocol("an `EgressAnswer` without a route"))?;
                if let Some(Answer::Egress(Way::Direct(direct))) = self.try_answer(answer.request, Answer::Egress(way))
                {
                    // Nobody waits for it any more, and the broker has no deadline for it.
                    let (session, code) = (direct.session, SessionCode::PeerGone as u32);
                    self.send(from_end::Message::SessionEnded(SessionEnded { session, code, ..Default::default() }))
                        .await?;
                }
            }
            Message::ResolveAnswer(resolved) => {
                let number = resolved.number.checked_sub(1);
                let port = u16::try_from(resolved.port).ok().filter(|port| *port != 0);
                let chain = resolved.chain;
                let found = address(&resolved.address).map(|address| Resolved { address, number, port, chain });
                self.answer(resolved.request, Answer::Resolved(found));
            }
            Message::Query(query) => self.tell(events, Event::Query(query)).await,
            Message::QueryAnswer(answer) => self.answer(answer.request, Answer::Records(answer)),
            Message::Dial(dial) => self.tell(events, Event::Dial(Box::new(dial))).await,
            Message::Cut(cut) => self.tell(events, Event::Cut(cut)).await,
            Message::CheckSession(check) => self.tell(events, Event::Check(check)).await,
            Message::Spare(spare) => self.tell(events, Event::Spare(spare)).await,
            Message::Targets(targets) => self.tell(events, Event::Targets(targets)).await,
            Message::HostRules(rules) => self.tell(events, Event::Rules(rules)).await,
            Message::HostReportAnswer(answer) => self.answer(answer.request, Answer::Stored(answer.stored)),
            Message::VisitAnswer(answer) => self.answer(answer.request, Answer::Visit(Box::new(answer))),
            Message::OfflineAnswer(answer) => self.answer(answer.request, Answer::Offline(Box::new(answer))),
            Message::PortalSettings(settings) => end.take_portal_settings(settings, self.authority),
            Message::Tickets(tickets) => {
                self.keep(&tickets.tickets);
                self.tell(events, Event::Tickets).await;
            }
            Message::Authorities(bytes) => match Authorities::from_bytes(&bytes) {
                Ok(history) => end.take_authorities(&history),
                Err(error) => warn!(%error, "rejected malformed certificate authorities"),
            },
            Message::Brokers(brokers) => end.take_brokers(&brokers),
            Message::Checkpoint(signed) => end.checkpoints.keep(&signed, &self.shown_checkpoint),
            Message::KnockKeys(keys) => end.take_knock_keys(&keys),
            Message::Branding(branding) => drop(end.branding.send_replace(branding)),
            Message::LoginStatus(status) => drop(end.login.send_replace(Some(status))),
            Message::Posture(posture) => drop(end.posture.send_replace(Some(Told::new(self.broker.node, posture)))),
            Message::Zones(zones) => end.take_zones(zones),
            Message::UpdateOffer(offer) => {
                *self.update_offer.lock() = offer;
                end.updates.changed.notify_one();
            }
            Message::Renewed(renewed) => {
                if let Some(waiting) = self.renewal.lock().take() {
                    // The requester may have stopped waiting.
                    let _ = waiting.send(renewed);
                }
            }
            Message::GoAway(away) => {
                if let Some(rejected) = rejected(end, &away.reason) {
                    return Err(rejected);
                }
                // A planned rotation can finish before this end has presented its new certificate. Direct sessions then
                // wait for the next stream.
                if away.reason == "authority_retired" && self.own_authority != end.authority() {
                    self.is_replaced.store(true, Ordering::Release);
                    return Err(Error::Closed);
                }
                info!(broker = self.broker.name, reason = away.reason, "redirected to another broker");
                self.leave();
                end.woken.notify_one();
            }
            Message::Upgrade(upgrade) => {
                return Err(Error::Upgrade { min: upgrade.protocol_min, max: upgrade.protocol_max });
            }
            Message::Hello(_) => return Err(Error::Protocol("a second `Hello`")),
            Message::Ping(_) | Message::Pong(_) | Message::LeaseLeft(_) => {}
        }
        Ok(())
    }

    fn keep(&self, tickets: &[Vec<u8>]) {
        let mut kept = self.tickets.lock();
        kept.extend(tickets.iter().filter_map(|ticket| Ticket::from_bytes(ticket)));
        let excess = kept.len().saturating_sub(TICKETS_KEPT_MAX);
        kept.drain(..excess);
        self.tickets_asked.store(0, Ordering::Release);
        self.tickets_came.notify_waiters();
    }

    /// Sends a message that the next tick repeats. A burst may fill the queue; a broker that is gone falls silent.
    fn send_if_room(&self, message: from_end::Message) -> Result<(), Error> {
        self.try_send(message).or_else(|error| if matches!(error, Error::Busy) { Ok(()) } else { Err(error) })
    }

    fn measured(&self, sample: Duration) {
        let old = self.rtt_us();
        let smoothed = (old * 7 + micros(sample)) / 8;
        // At a broker with many streams, samples are rare, and a slow one more often means a queue than a distance.
        self.rtt_us
            .store(if self.rest().is_zero() { smoothed } else { smoothed.min(micros(sample)) }, Ordering::Relaxed);
    }

    fn answer(&self, request: u64, answer: Answer) {
        // The requester may have stopped waiting; the broker cleans up after its own deadlines.
        self.try_answer(request, answer);
    }

    /// Returns the answer if nobody waits for it.
    fn try_answer(&self, request: u64, answer: Answer) -> Option<Answer> {
        match self.pending.lock().as_mut().and_then(|pending| pending.remove(&request)) {
            Some(waiting) => waiting.send(answer).err(),
            None => Some(answer),
        }
    }

    async fn tell(self: &Arc<Self>, events: Option<&Events>, event: Event) {
        if let Some(events) = events {
            // Fails only while the role is being stopped.
            let _ = events.send((self.clone(), event)).await;
        }
    }
}

/// Parses an address of 4 or 16 bytes.
fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = || <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    <[u8; 16]>::try_from(bytes).map(IpAddr::from).or_else(|_| four()).ok()
}
