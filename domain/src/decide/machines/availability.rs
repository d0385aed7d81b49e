//! Availability of connectors, and how far log receivers have read.

use crate::command::{AvailabilityChange, CursorMove, Rejected, RejectedCode};
use crate::decide::Draft;
use crate::event::Event;
use crate::limits::{AVAILABILITY_CHANGES_MAX, CURSORS_MAX, DOWN_TARGETS_MAX};
use crate::rows::{Availability, Connector, Cursor, Receiver, Row as _};
use crate::state::Table;

pub(crate) fn change(draft: &mut Draft, changes: &[AvailabilityChange]) -> Result<(), Rejected> {
    draft.need_broker()?;
    if changes.len() > AVAILABILITY_CHANGES_MAX || changes.iter().any(|change| change.down.len() > DOWN_TARGETS_MAX) {
        return Err(Rejected::new(RejectedCode::Limit, "too many availability changes in one command"));
    }
    let broker = draft.proposer;
    for change in changes {
        if draft.state.by_id::<Connector>(change.connector).is_none() {
            continue;
        }
        let old = draft.state.row::<Availability>(&Availability::key_of(change.connector, broker));
        if old.as_ref().is_some_and(|old| old.stream > change.stream) {
            continue;
        }
        let same =
            old.as_ref().is_some_and(|old| (old.stream, old.up, &old.down) == (change.stream, change.up, &change.down));
        if !same {
            let since_ms = draft.now_ms();
            draft.emit(Event::AvailabilityPut(Availability {
                connector: Some(change.connector),
                broker,
                stream: change.stream,
                up: change.up,
                down: change.down.clone(),
                since_ms,
            }));
        }
    }
    Ok(())
}

pub(crate) fn move_cursors(draft: &mut Draft, moves: &[CursorMove]) -> Result<(), Rejected> {
    draft.need_broker()?;
    if moves.len() > CURSORS_MAX {
        return Err(Rejected::new(RejectedCode::Limit, "too many cursors in one command"));
    }
    for to in moves {
        // Each broker sends its own streams, and only it knows which ones it still has.
        if to.broker != draft.proposer || draft.state.by_id::<Receiver>(to.receiver).is_none() {
            continue;
        }
        let row = Cursor { receiver: Some(to.receiver), broker: to.broker, boot: to.boot, next_seq: to.next_seq };
        let old = draft.state.row::<Cursor>(&row.key());
        if to.next_seq == 0 {
            if old.is_some() {
                draft.delete_quiet(Table::Cursor, row.key());
            }
        } else if old.is_none_or(|old| old.next_seq < row.next_seq) {
            draft.put_quiet(&row);
        }
    }
    Ok(())
}
