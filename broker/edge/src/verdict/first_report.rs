//! A device that has just attached is not refused for the posture that it is about to report.

use std::time::Duration;

use selvedge_domain::posture::ATTESTED_MS;
use selvedge_domain::rows::{self, DeviceFacts};

use selvedge_domain::spec::{self, CLIENT};
use selvedge_domain::{Id, State};

use crate::Edge;
use crate::caller::standing::Caller;
use crate::registry::ends::End;

/// How long after attaching a device's first report is waited for, and how often it is looked for.
const FIRST_REPORT_WAIT: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Before a device that has just attached is refused, waits for the report that it is about to send. Every kind of refusal
/// waits, so that the delay says nothing about the endpoint.
pub(crate) async fn await_report(edge: &Edge, end: &End, is_refused: impl FnOnce(&Caller) -> bool) {
    let Some((caller, device)) = end.caller.as_ref().and_then(|caller| Some((caller, caller.device?))) else { return };
    let is_awaited =
        || end.since.elapsed() < FIRST_REPORT_WAIT && is_report_due(&edge.ground.state(), device, edge.ground.now_ms());
    if is_awaited() && is_refused(caller) {
        while is_awaited() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

/// Returns true if a device has reported nothing, nothing lately, or not about every file that a profile names.
fn is_report_due(state: &State, device: Id, now_ms: u64) -> bool {
    let Some(last) = state.row::<DeviceFacts>(&DeviceFacts::key_of(device, CLIENT)) else {
        return true;
    };
    let age_ms = now_ms.saturating_sub(last.at_ms);
    let lacks = |profile: spec::Posture| {
        age_ms >= profile.max_age_ms() || profile.files.iter().any(|file| !last.facts.contains_key(&file.fact()))
    };
    age_ms >= ATTESTED_MS || own_profiles(state).any(lacks)
}

/// Profiles that need facts from the device itself.
pub(crate) fn own_profiles(state: &State) -> impl Iterator<Item = spec::Posture> {
    state.rows::<rows::Posture>().map(|row| row.profile).filter(|profile| profile.source() == CLIENT)
}
