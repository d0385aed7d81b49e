//! Writes offline grants. There is no event: a grant only bounds what `offline_for` allows.

use crate::command::Rejected;
use crate::decide::Draft;
use crate::id::Id;
use crate::offline;
use crate::rows::{Connector, OfflineGrant, Row as _};
use crate::state::Table;

pub(crate) fn grant(draft: &mut Draft, connectors: &[Id]) -> Result<(), Rejected> {
    draft.need_broker()?;
    extend(draft, connectors);
    for grant in Vec::from_iter(offline::forgettable(draft.state, draft.now_ms())) {
        draft.delete_quiet(Table::OfflineGrant, grant.key());
    }
    Ok(())
}

/// After a restore, any connector may hold a grant that the state lacks.
pub(crate) fn assume_renewed(draft: &mut Draft) {
    let connectors = Vec::from_iter(draft.state.rows::<Connector>().map(|it| it.id()));
    extend(draft, &connectors);
}

fn extend(draft: &mut Draft, connectors: &[Id]) {
    let applications = offline::applications(draft.state);
    for connector in connectors {
        for segment in Vec::from_iter(offline::served_by(draft.state, *connector, &applications)) {
            let until_ms = draft.now_ms() + offline::grant_ms(segment.offline_ms);
            let new = OfflineGrant { connector: *connector, segment: segment.id(), until_ms };
            if draft.state.row::<OfflineGrant>(&new.key()).is_none_or(|old| old.until_ms < until_ms) {
                draft.put_quiet(&new);
            }
        }
    }
}
