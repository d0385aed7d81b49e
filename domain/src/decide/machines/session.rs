//! Remembers cut sessions for as long as a connector can hold one.

use crate::command::{CutSessions, Rejected};
use crate::decide::{Draft, invalid};
use crate::rows::CutSession;

pub(crate) fn cut(draft: &mut Draft, CutSessions { sessions }: &CutSessions) -> Result<(), Rejected> {
    draft.need_broker()?;
    if sessions.iter().any(|session| session.len() != 16) {
        return Err(invalid("a session ID has 16 bytes"));
    }
    for session in sessions {
        draft.put_quiet(&CutSession { session: session.clone(), at_ms: draft.now_ms() });
    }
    Ok(())
}
