//! `renewals.json`: the chain of renewals by which a restored cluster recognises this machine.

use std::path::Path;

use selvedge_proto::lineage::{Claim, RENEWALS_MAX, endorse};
use selvedge_proto::renewal::Renewal;
use selvedge_proto::state_file;
use selvedge_proto::tls::Identity;

use crate::enrol::Error;
use crate::state::{State, write_private};
use crate::trust;

const FILE: &str = "renewals.json";

/// Records a renewal. To be called before the old key is overwritten.
pub(crate) fn extend(dir: &Path, old: &Identity, new: &Identity) -> Result<(), Error> {
    let mut renewals = load(dir);
    let renewal = endorse(old, &new.peer().map_err(trust::Error::from)?)?;
    // Failed attempts to save a new key must not push the history out.
    renewals.retain(|earlier| earlier.certificate != renewal.certificate);
    renewals.insert(0, renewal);
    renewals.truncate(RENEWALS_MAX);
    Ok(write_private(&dir.join(FILE), serde_json::json!(renewals).to_string().as_bytes())?)
}

/// Signs `purpose`, and adds the machine's name and renewals.
pub(crate) fn claim(dir: &Path, own: &Identity, purpose: &[u8]) -> Result<Claim, Error> {
    let name = State::load(dir).map(|state| state.name).unwrap_or_default();
    Ok(Claim { request: Renewal::new(own, purpose.to_vec())?, name, renewals: load(dir) })
}

/// An unreadable file must not stop a renewal: the certificate would expire.
fn load(dir: &Path) -> Vec<Renewal> {
    let cure = "it starts again at the next renewal; if the cluster is restored from an older backup, an administrator \
                must run `selvedge cluster readmit`";
    state_file::or_report(state_file::json(&dir.join(FILE), cure)).unwrap_or_default()
}
