//! What administrators and users are shown about a device. All but the time is the client's own claim.

use crate::name::is_invisible;
use crate::rows::{DeviceFacts, Sighting};
use crate::spec::CLIENT;
use crate::{Id, State, posture};

/// A device's details, as printable text. Each is `None` if unknown.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DeviceDetails {
    /// Operating system and version, such as `macOS 15.3`.
    pub system: Option<String>,
    /// Version of the client.
    pub client_version: Option<String>,
    /// Serial number, in capitals and without spaces.
    pub serial: Option<String>,
    /// Cluster time; up to about an hour behind.
    pub last_seen_ms: Option<u64>,
}

impl State {
    /// Combines a device's last sighting with its own posture report.
    pub fn device_details(&self, device: Id) -> DeviceDetails {
        let sighting = self.by_id::<Sighting>(device);
        let report = self.row::<DeviceFacts>(&DeviceFacts::key_of(device, CLIENT));
        let fact = |name: &str| visible(report.as_ref()?.facts.get(name)?);
        let os = fact("os").or_else(|| visible(&sighting.as_ref()?.platform));
        DeviceDetails {
            system: os.map(|os| system(&os, fact("os_version"))),
            client_version: sighting.as_ref().and_then(|row| visible(&row.client_version)),
            serial: fact(posture::SERIAL).and_then(|text| posture::serial(&text)),
            last_seen_ms: sighting.map(|row| row.at_ms).max(report.map(|row| row.at_ms)),
        }
    }
}

/// Returns true if a device that was last seen at this time may still be connected: recording lags by a few minutes.
pub fn is_recent(last_seen_ms: u64, now_ms: u64) -> bool {
    const RECENT_MS: u64 = 65 * 60_000;
    now_ms.saturating_sub(last_seen_ms) < RECENT_MS
}

fn visible(text: &str) -> Option<String> {
    let text = text.trim();
    (!text.is_empty()).then(|| text.replace(is_invisible, "?"))
}

fn system(os: &str, version: Option<String>) -> String {
    let name = match os {
        "macos" => "macOS".to_owned(),
        "rhel" | "sles" => os.to_uppercase(),
        _ => os.chars().take(1).flat_map(char::to_uppercase).chain(os.chars().skip(1)).collect(),
    };
    match version {
        Some(version) => format!("{name} {version}"),
        None => name,
    }
}
