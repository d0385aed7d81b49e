//! ACME orders: one broker at a time orders for a name, and every `web` broker can answer the challenge.

use super::secret;
use crate::command::{OrderCertificate, OrderStep, Rejected, RejectedCode};
use crate::decide::{Draft, check_sha256, invalid};
use crate::event::Event;
use crate::name::Host;
use crate::rows::WebCertificate;
use crate::state::{IndexKey, Table};

/// Longest reservation, in milliseconds.
const RESERVE_MS_MAX: u64 = 6 * 3_600_000;
/// Longest wait for an authority, in milliseconds.
const DEFER_MS_MAX: u64 = 7 * 86_400_000;
/// Longest error or URL that is kept.
const TEXT_CHARS_MAX: usize = 500;

pub(crate) fn order(draft: &mut Draft, order: &OrderCertificate) -> Result<(), Rejected> {
    draft.need_broker()?;
    if !matches!(Host::parse(&order.name), Ok(Host::Name(_))) {
        return Err(invalid("a certificate needs a host name"));
    }
    let new = || WebCertificate { id: Some(draft.next_id()), name: order.name.clone(), ..WebCertificate::default() };
    let mut row = draft.state.find::<WebCertificate>(IndexKey::name(&order.name)).unwrap_or_else(new);
    if row.broker != draft.proposer && row.reserved_until_ms > draft.now_ms() {
        return Err(Rejected::new(RejectedCode::Conflict, "another broker is ordering this certificate"));
    }
    row.broker = draft.proposer;
    row.challenge.clear();
    let clipped = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect();
    match order.step.as_ref().ok_or_else(|| invalid("the step is missing"))? {
        OrderStep::Reserve(for_ms) => {
            row.reserved_until_ms = draft.now_ms() + RESERVE_MS_MAX.min(*for_ms);
            row.error.clear();
        }
        OrderStep::Challenge(digest) => {
            check_sha256(digest)?;
            row.challenge.clone_from(digest);
        }
        OrderStep::Issued(authority) => (row.authority, row.issued_ms) = (clipped(authority), draft.now_ms()),
        OrderStep::Failed(why) => row.error = clipped(why),
        OrderStep::Deferred(deferral) => {
            row.error = clipped(&deferral.error);
            row.deferred_by = clipped(&deferral.authority);
            row.deferred_until_ms = draft.now_ms() + DEFER_MS_MAX.min(deferral.wait_ms);
        }
    }
    draft.ids.push(row.id());
    draft.emit(Event::WebCertificatePut(row));
    secret::put_fields(draft, Table::WebCertificate, &order.secrets)
}

/// Ends all reservations, challenges and waits, with which a stolen broker could delay the next certificate.
pub(crate) fn cancel_orders(draft: &mut Draft) {
    for row in Vec::from_iter(draft.state.rows::<WebCertificate>()) {
        let row = WebCertificate { reserved_until_ms: 0, deferred_until_ms: 0, challenge: Vec::new(), ..row };
        draft.emit(Event::WebCertificatePut(row));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::OrderDeferral;
    use crate::testing::Replica;
    use crate::{Actor, Body};

    #[test]
    fn a_wait_is_replicated_and_binds_one_authority_for_at_most_a_week() {
        let mut replica = Replica::new();
        let deferral = OrderDeferral { authority: "a".to_owned(), wait_ms: u64::MAX, error: "limit".to_owned() };
        let step = Some(OrderStep::Deferred(deferral));
        let body = Body::OrderCertificate(OrderCertificate { name: "a.example".to_owned(), step, secrets: Vec::new() });
        replica.done(Actor::BROKER, body);
        let row = replica.state.rows::<WebCertificate>().next().unwrap();
        assert!(row.is_deferred("a", replica.now_ms + DEFER_MS_MAX / 2));
        assert!(!row.is_deferred("a", replica.now_ms + 2 * DEFER_MS_MAX));
        assert!(!row.is_deferred("b", replica.now_ms));
    }
}
