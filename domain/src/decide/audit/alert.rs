//! Remembers which problems each destination has been told about.

use prost::Message as _;

use crate::command::{RecordAlerts, Rejected};
use crate::decide::{Draft, invalid};
use crate::id::Id;
use crate::limits::{OPEN_ALERT_BYTES_MAX, OPEN_ALERTS_MAX};
use crate::rows::{OpenAlert, Row};
use crate::state::Table;

pub(crate) fn record(draft: &mut Draft, RecordAlerts { raised, resolved }: &RecordAlerts) -> Result<(), Rejected> {
    draft.need_broker()?;
    for key in resolved.iter().map(Row::key) {
        if draft.state.stored(Table::OpenAlert, &key).is_some() {
            draft.delete_quiet(Table::OpenAlert, key);
        }
    }
    for alert in raised {
        if alert.encoded_len() > OPEN_ALERT_BYTES_MAX {
            return Err(invalid(format!("an alert has at most {OPEN_ALERT_BYTES_MAX} bytes")));
        }
        // The channel may have been deleted during the delivery.
        if alert.channel.is_none_or(|id| draft.state.stored(Table::Channel, &id.key()).is_some()) {
            draft.put_quiet(alert);
        }
    }
    if draft.state.count(Table::OpenAlert) > OPEN_ALERTS_MAX {
        return Err(invalid(format!("the cluster stores at most {OPEN_ALERTS_MAX} open alerts")));
    }
    Ok(())
}

pub(crate) fn forget_channel(draft: &mut Draft, channel: Id) {
    let prefix = OpenAlert::keys_of(Some(channel));
    let keys: Vec<_> = draft.state.rows_under::<OpenAlert>(&prefix).map(|alert| alert.key()).collect();
    for key in keys {
        draft.delete_quiet(Table::OpenAlert, key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, Body, RejectedCode};
    use crate::testing::Replica;

    fn alert() -> OpenAlert {
        OpenAlert { kind: "connector".into(), subject: "1-7".into(), ..OpenAlert::default() }
    }

    fn raise(alert: OpenAlert) -> Body {
        Body::RecordAlerts(RecordAlerts { raised: vec![alert], resolved: Vec::new() })
    }

    #[test]
    fn recording_an_alert_is_idempotent_and_adds_no_event() {
        let mut replica = Replica::new();
        let position = replica.state.position();
        let resolve = || Body::RecordAlerts(RecordAlerts { raised: Vec::new(), resolved: vec![alert()] });
        let orphan = raise(OpenAlert { channel: Some(Id::new(1, 999)), ..alert() });
        for (body, count) in [(raise(alert()), 1), (raise(alert()), 1), (resolve(), 0), (resolve(), 0), (orphan, 0)] {
            replica.done(Actor::BROKER, body);
            assert_eq!((replica.state.count(Table::OpenAlert), replica.state.position()), (count, position));
        }
    }

    #[test]
    fn only_brokers_record_alerts_of_a_bounded_size() {
        let mut replica = Replica::new();
        assert_eq!(replica.refused(replica.owner(), raise(alert())), RejectedCode::Forbidden);
        let large = OpenAlert { message: "x".repeat(OPEN_ALERT_BYTES_MAX), ..alert() };
        assert_eq!(replica.refused(Actor::BROKER, raise(large)), RejectedCode::Invalid);
    }
}
