//! Deletes rows that are no longer needed: otherwise the state would grow for as long as a cluster lives.

use crate::command::{Rejected, RowKey};
use crate::decide::Draft;
use crate::limits::{ADDRESS_MS, REQUEST_MS, SEGMENT_HOLD_S_MAX};
use crate::rows::{
    AccessRequest, Address, Certificate, CutSession, Device, DeviceFacts, EnrolKey, Enrolment, Idempotency, LastWrite,
    Login, LoginCode, PortalToken, Provisioning, Readmission, RecentLogout, Row, Secret, Sighting, Suspension,
};
use crate::spec::CLIENT;
use crate::state::{State, Table};

/// How long certificates and enrolment secrets are kept after they expire, in milliseconds: a day longer than an
/// expired certificate can be renewed.
pub(crate) const ENDED_MS: u64 = 31 * 24 * 3_600_000;
/// How long a request for readmission is kept after its machine has stopped asking, in milliseconds.
const READMISSION_MS: u64 = 3 * 24 * 3_600_000;
/// How long the answer to a shut-out is kept for brokers that hold a copy, in milliseconds.
const SUSPENSION_MS: u64 = 7 * 24 * 3_600_000;

/// A row that is needed only for a limited time.
trait Ends: Row {
    /// Returns true if the row is no longer needed.
    fn is_over(&self, state: &State, now_ms: u64) -> bool;
}

impl Ends for Idempotency {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        self.expires_ms <= now_ms
    }
}

impl Ends for Certificate {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        self.not_after_ms.saturating_add(ENDED_MS) <= now_ms
    }
}

impl Ends for EnrolKey {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        self.expires_ms.saturating_add(ENDED_MS) <= now_ms
    }
}

impl Ends for Enrolment {
    fn is_over(&self, state: &State, _: u64) -> bool {
        state.by_id::<EnrolKey>(self.key.unwrap_or_default()).is_none()
    }
}

impl Ends for Login {
    fn is_over(&self, state: &State, now_ms: u64) -> bool {
        self.expires_ms <= now_ms || self.id().epoch < state.position().epoch
    }
}

impl Ends for PortalToken {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        self.expires_ms.max(self.created_ms).saturating_add(ENDED_MS) <= now_ms
    }
}

impl Ends for Readmission {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        !self.rejected && self.asked_ms.saturating_add(READMISSION_MS) <= now_ms
    }
}

impl Ends for LoginCode {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        self.expires_ms <= now_ms
    }
}

impl Ends for RecentLogout {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        self.expires_ms <= now_ms
    }
}

impl Ends for DeviceFacts {
    fn is_over(&self, state: &State, _: u64) -> bool {
        // The serial number of a stolen device is needed after its revocation.
        let is_shown = || self.source == CLIENT && state.by_id::<Sighting>(self.device).is_some();
        state.by_id::<Device>(self.device).is_none_or(|device| device.revoked && !is_shown())
    }
}

impl Ends for Sighting {
    fn is_over(&self, state: &State, _: u64) -> bool {
        state.by_id::<Device>(self.device).is_none()
    }
}

impl Ends for LastWrite {
    fn is_over(&self, state: &State, _: u64) -> bool {
        let owners = [Table::User, Table::Group, Table::Device, Table::Directory];
        owners.iter().all(|table| state.stored(*table, &self.key()).is_none())
    }
}

impl Ends for Provisioning {
    fn is_over(&self, state: &State, _: u64) -> bool {
        state.directory_generation(self.id()).is_none()
    }
}

impl Ends for Suspension {
    fn is_over(&self, state: &State, now_ms: u64) -> bool {
        self.answered_ms.saturating_add(SUSPENSION_MS) <= now_ms && self.open_refusals(state).next().is_none()
    }
}

impl Ends for Address {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        self.used_ms.saturating_add(ADDRESS_MS) <= now_ms
    }
}

impl Ends for CutSession {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        // Twice the hold time, which begins only when the connector notices that its hop is gone.
        self.at_ms.saturating_add(2_000 * u64::from(SEGMENT_HOLD_S_MAX)) <= now_ms
    }
}

impl Ends for AccessRequest {
    fn is_over(&self, _: &State, now_ms: u64) -> bool {
        self.asked_ms.max(self.until_ms).saturating_add(REQUEST_MS) <= now_ms
    }
}

/// Secrets of other objects are deleted with them.
impl Ends for Secret {
    fn is_over(&self, state: &State, _: u64) -> bool {
        self.table == Table::Login as u32 && state.by_id::<Login>(self.object).is_none()
    }
}

impl State {
    /// Rows that are no longer needed. Slow: scans whole tables.
    pub fn over(&self, now_ms: u64) -> Vec<RowKey> {
        let mut over = Vec::new();
        self.find_over::<Certificate>(now_ms, &mut over);
        if !over.is_empty() {
            // These say which key and which authority an offline machine has, and whether it needs an upgrade.
            let last = self.last_certificates();
            over.retain(|row| !last.contains(&row.key));
        }
        self.find_over::<Idempotency>(now_ms, &mut over);
        self.find_over::<EnrolKey>(now_ms, &mut over);
        self.find_over::<Enrolment>(now_ms, &mut over);
        self.find_over::<Login>(now_ms, &mut over);
        self.find_over::<LoginCode>(now_ms, &mut over);
        self.find_over::<RecentLogout>(now_ms, &mut over);
        self.find_over::<Secret>(now_ms, &mut over);
        self.find_over::<DeviceFacts>(now_ms, &mut over);
        self.find_over::<AccessRequest>(now_ms, &mut over);
        self.find_over::<Sighting>(now_ms, &mut over);
        self.find_over::<Address>(now_ms, &mut over);
        self.find_over::<CutSession>(now_ms, &mut over);
        self.find_over::<PortalToken>(now_ms, &mut over);
        self.find_over::<Readmission>(now_ms, &mut over);
        self.find_over::<LastWrite>(now_ms, &mut over);
        self.find_over::<Provisioning>(now_ms, &mut over);
        self.find_over::<Suspension>(now_ms, &mut over);
        over
    }

    fn find_over<R: Ends>(&self, now_ms: u64, over: &mut Vec<RowKey>) {
        over.extend(
            self.rows::<R>()
                .filter(|row| row.is_over(self, now_ms))
                .map(|row| RowKey { table: R::TABLE as u32, key: row.key() }),
        );
    }
}

/// Deletes those of the given rows that are no longer needed.
pub(crate) fn forget(draft: &mut Draft, rows: &[RowKey]) -> Result<(), Rejected> {
    draft.need_broker()?;
    for RowKey { table, key } in rows {
        match u8::try_from(*table).ok().and_then(Table::from_number) {
            Some(Table::Idempotency) => forget_row::<Idempotency>(draft, key),
            Some(Table::Certificate) => forget_row::<Certificate>(draft, key),
            Some(Table::EnrolKey) => forget_row::<EnrolKey>(draft, key),
            Some(Table::Enrolment) => forget_row::<Enrolment>(draft, key),
            Some(Table::Login) => forget_row::<Login>(draft, key),
            Some(Table::LoginCode) => forget_row::<LoginCode>(draft, key),
            Some(Table::RecentLogout) => forget_row::<RecentLogout>(draft, key),
            Some(Table::Secret) => forget_row::<Secret>(draft, key),
            Some(Table::DeviceFacts) => forget_row::<DeviceFacts>(draft, key),
            Some(Table::AccessRequest) => forget_row::<AccessRequest>(draft, key),
            Some(Table::Sighting) => forget_row::<Sighting>(draft, key),
            Some(Table::Address) => forget_row::<Address>(draft, key),
            Some(Table::CutSession) => forget_row::<CutSession>(draft, key),
            Some(Table::PortalToken) => forget_row::<PortalToken>(draft, key),
            Some(Table::Readmission) => forget_row::<Readmission>(draft, key),
            Some(Table::LastWrite) => forget_row::<LastWrite>(draft, key),
            Some(Table::Provisioning) => forget_row::<Provisioning>(draft, key),
            Some(Table::Suspension) => forget_row::<Suspension>(draft, key),
            _ => {}
        }
    }
    Ok(())
}

fn forget_row<R: Ends>(draft: &mut Draft, key: &[u8]) {
    if draft.state.row::<R>(key).is_some_and(|row| row.is_over(draft.state, draft.now_ms())) {
        draft.delete_quiet(R::TABLE, key.to_vec());
    }
}
