//! Posture: which profiles a device satisfies, and what it lacks for the others.
//!
//! **Invariant:** a fact that is unknown, too old or from another source neither satisfies a profile nor rules it out.

use crate::id::Id;
use crate::policy::Attested;
use crate::rows::{self, DeviceFacts};
use crate::spec::{self, Accepted, CLIENT, RequiredCertificate, RequiredFile};
use crate::state::State;

/// How long `context.attested` has the facts that a device has signed, in milliseconds: a day.
pub const ATTESTED_MS: u64 = 24 * 3_600_000;
/// Facts that devices report themselves, besides files and certificates.
pub const CLIENT_FACTS: [&str; 6] = ["os", "os_version", "kernel", "disk_encrypted", "firewall", "screen_lock"];
/// Those that are `true` or `false`.
pub const CLIENT_FLAGS: [&str; 3] = ["disk_encrypted", "firewall", "screen_lock"];
/// The fact by which the exports of device management systems are matched with devices.
pub const SERIAL: &str = "serial";

/// What is known about a device at a certain time.
#[derive(Clone, Debug, PartialEq)]
pub struct Standing {
    /// Names of the profiles that it satisfies, sorted.
    pub profiles: Vec<String>,
    /// Names of the profiles that it may or may not satisfy, because facts are missing or too old.
    pub unknown: Vec<String>,
    /// What it has signed about itself.
    pub attested: Option<Attested>,
    /// When the facts will be too old for one of them, in milliseconds of cluster time.
    pub good_until_ms: u64,
}

impl State {
    /// What is known about a device at `now_ms`.
    pub fn posture_of(&self, device: Id, now_ms: u64) -> Standing {
        self.posture_by(&self.facts_about(device), now_ms)
    }

    /// What the reports about a device amount to at `now_ms`.
    pub(crate) fn posture_by(&self, reports: &[DeviceFacts], now_ms: u64) -> Standing {
        let mut standing =
            Standing { profiles: Vec::new(), unknown: Vec::new(), attested: None, good_until_ms: u64::MAX };
        for rows::Posture { profile, .. } in self.rows::<rows::Posture>() {
            if profile.unclear_minimum().is_some() {
                standing.unknown.push(profile.name);
                continue;
            }
            match check(&profile, reports, now_ms) {
                Ok(until_ms) => {
                    standing.good_until_ms = standing.good_until_ms.min(until_ms);
                    standing.profiles.push(profile.name);
                }
                Err(_) => match ruled_out_until(&profile, reports).filter(|until_ms| *until_ms > now_ms) {
                    Some(until_ms) => standing.good_until_ms = standing.good_until_ms.min(until_ms),
                    None => standing.unknown.push(profile.name),
                },
            }
        }
        standing.profiles.sort();
        let own = reports.iter().find(|report| report.source == CLIENT && now_ms < report.at_ms + ATTESTED_MS);
        if let Some(report) = own {
            standing.attested = Some(attested(report));
            standing.good_until_ms = standing.good_until_ms.min(report.at_ms + ATTESTED_MS);
        }
        standing
    }

    /// What a device lacks for a profile, in words; nothing if it satisfies the profile.
    pub fn lacks(&self, device: Id, profile: &spec::Posture, now_ms: u64) -> Vec<String> {
        match profile.unclear_minimum() {
            Some(flaw) => vec![flaw],
            None => check(profile, &self.facts_about(device), now_ms).err().unwrap_or_default(),
        }
    }

    /// What each source has reported about a device.
    pub fn facts_about(&self, device: Id) -> Vec<DeviceFacts> {
        self.rows_under(&device.key()).collect()
    }
}

/// A serial number in the form in which it is compared; `None` for what manufacturers write when there is none.
pub fn serial(text: &str) -> Option<String> {
    const PLACEHOLDERS: [&str; 12] = [
        "TOBEFILLEDBYO.E.M.",
        "DEFAULTSTRING",
        "SYSTEMSERIALNUMBER",
        "CHASSISSERIALNUMBER",
        "NOTSPECIFIED",
        "NOTAPPLICABLE",
        "NOTAVAILABLE",
        "UNKNOWN",
        "NONE",
        "N/A",
        "0123456789",
        "123456789",
    ];
    // Intune drops the spaces in those of virtual machines.
    let serial = text.replace(char::is_whitespace, "").to_ascii_uppercase();
    (serial.contains(|c| !matches!(c, '0' | '-')) && !PLACEHOLDERS.contains(&serial.as_str())).then_some(serial)
}

/// Returns until when the profile is satisfied, or everything that is missing.
fn check(profile: &spec::Posture, reports: &[DeviceFacts], now_ms: u64) -> Result<u64, Vec<String>> {
    let source = profile.source();
    let Some(report) = reports.iter().find(|report| report.source.eq_ignore_ascii_case(source)) else {
        return Err(vec![match source {
            CLIENT => "the client has not reported anything yet".to_owned(),
            source => format!("`{source}` has not reported anything about this device"),
        }]);
    };
    let until_ms = report.at_ms.saturating_add(profile.max_age_ms());
    if until_ms <= now_ms {
        let minutes = now_ms.saturating_sub(report.at_ms) / 60_000;
        let most = profile.max_age_ms() / 60_000;
        return Err(vec![format!("the last report from `{source}` is {minutes} minutes old; the limit is {most}")]);
    }
    let fact = |name: &String| report.facts.get(name).map(String::as_str);
    let mut missing = Vec::new();
    for (name, accepted) in &profile.facts {
        match fact(name) {
            None => missing.push(format!("`{name}` is unknown")),
            Some(value) if !accepted.has(value) => {
                missing.push(format!("`{name}` is `{value}`, but must be {accepted}"));
            }
            Some(_) => {}
        }
    }
    for file in profile.files.iter().filter(|file| fact(&file.fact()) != Some("true")) {
        let what = if file.sha256.is_empty() { "does not exist" } else { "does not exist or has different content" };
        missing.push(format!("file `{}` {what}", file.path));
    }
    if let Some(certificate) = profile.certificate.as_ref().filter(|one| fact(&one.fact()) != Some("true")) {
        missing.push(format!("no valid certificate and key at `{}`", certificate.path));
    }
    if missing.is_empty() { Ok(until_ms) } else { Err(missing) }
}

/// Until when a reported fact shows that the profile is not satisfied; none if no fact does.
fn ruled_out_until(profile: &spec::Posture, reports: &[DeviceFacts]) -> Option<u64> {
    let report = reports.iter().find(|report| report.source.eq_ignore_ascii_case(profile.source()))?;
    let is_other =
        |(name, accepted): (&String, &Accepted)| report.facts.get(name).is_some_and(|value| !accepted.has(value));
    let mut checks =
        profile.files.iter().map(RequiredFile::fact).chain(profile.certificate.iter().map(RequiredCertificate::fact));
    let is_ruled_out = profile.facts.iter().any(is_other)
        || checks.any(|fact| report.facts.get(&fact).is_some_and(|value| value != "true"));
    is_ruled_out.then(|| report.at_ms.saturating_add(profile.max_age_ms()))
}

fn attested(report: &DeviceFacts) -> Attested {
    let text = |name: &str| report.facts.get(name).cloned();
    let flag = |name: &str| report.facts.get(name).and_then(|value| value.parse().ok());
    Attested {
        os: text("os"),
        os_version: text("os_version"),
        disk_encrypted: flag("disk_encrypted"),
        firewall: flag("firewall"),
        screen_lock: flag("screen_lock"),
    }
}

impl spec::Posture {
    /// Describes a lowest version of which digits would be ignored: every version is at least `22H2`.
    pub(crate) fn unclear_minimum(&self) -> Option<String> {
        let is_unclear = |least: &&str| {
            let first_word = parts(least).find(|part| part.parse::<u64>().is_err());
            first_word.is_some_and(|word| word.starts_with(|c: char| c.is_ascii_digit()))
        };
        self.facts.iter().find_map(|(name, accepted)| {
            let least = accepted.any.iter().filter_map(|value| value.strip_prefix(">=")).find(is_unclear)?;
            Some(format!(
                "fact `{name}`: `>={least}` cannot be compared: write only numbers, such as `>=10.0.19045` for \
                 Windows 10 22H2, or list the accepted values"
            ))
        })
    }
}

impl RequiredFile {
    /// Name of the fact that says whether the file is there.
    pub fn fact(&self) -> String {
        match self.sha256.as_str() {
            "" => format!("file {}", self.path),
            sha256 => format!("file {} {}", self.path, sha256.to_ascii_lowercase()),
        }
    }
}

impl RequiredCertificate {
    /// Name of the fact that says whether the device has proven the certificate's key.
    pub fn fact(&self) -> String {
        format!("certificate {} {}", self.path, hex(&crate::sha256(&[self.authority.trim().as_bytes()])[..8]))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Accepted {
    /// Returns true if a value is accepted.
    pub fn has(&self, value: &str) -> bool {
        self.any.iter().any(|wanted| match wanted.strip_prefix(">=") {
            Some(least) => version(value) >= version(least) && value.contains(|c: char| c.is_ascii_digit()),
            None => wanted.eq_ignore_ascii_case(value),
        })
    }
}

impl std::fmt::Display for Accepted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let one = |wanted: &String| match wanted.strip_prefix(">=") {
            Some(least) => format!("`{}` or later", least.trim()),
            None => format!("`{wanted}`"),
        };
        f.write_str(&self.any.iter().map(one).collect::<Vec<_>>().join(" or "))
    }
}

/// The numbers of a version, without zeros at the end: `6.1.0-18-amd64` is 6, 1, 0, 18.
fn version(text: &str) -> Vec<u64> {
    let mut numbers: Vec<u64> = parts(text).map_while(|part| part.parse().ok()).collect();
    while numbers.last() == Some(&0) {
        numbers.pop();
    }
    numbers
}

fn parts(version: &str) -> impl Iterator<Item = &str> {
    version.trim().split(['.', '-', '_', '+', '~', ' '])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn accepted(any: &[&str]) -> Accepted {
        Accepted { any: any.iter().map(|value| (*value).to_owned()).collect() }
    }

    #[test]
    fn versions_are_compared_by_number() {
        for (least, version, holds) in [
            (">=12", "12", true),
            (">=12", "12.4", true),
            (">= 12.0", "12", true),
            (">=12", "9.13", false),
            (">=6.1.0-18", "6.1.0-9-amd64", false),
            (">=6.1", "6.1.0-18-amd64", true),
            (">=10.0.19045", "10.0.9600", false),
            (">=0", "unknown", false),
        ] {
            assert_eq!(accepted(&[least]).has(version), holds, "{version} {least}");
        }
        assert!(accepted(&["debian", "Ubuntu"]).has("ubuntu") && !accepted(&["debian"]).has("debian 12"));
    }

    #[test]
    fn a_profile_holds_only_with_recent_facts_from_its_source() {
        let device = Id::new(1, 7);
        let profile = spec::Posture {
            name: "laptop".into(),
            facts: [("disk_encrypted".to_owned(), accepted(&["true"])), ("os".to_owned(), accepted(&["debian"]))]
                .into(),
            max_age_s: 600,
            ..Default::default()
        };
        let report = |source: &str, facts: &[(&str, &str)]| DeviceFacts {
            device,
            source: source.into(),
            at_ms: 1_000_000,
            facts: facts
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect::<BTreeMap<_, _>>(),
            ..Default::default()
        };
        let good = [("disk_encrypted", "true"), ("os", "debian")];
        let own = [report(CLIENT, &good)];
        assert_eq!(check(&profile, &own, 1_000_000), Ok(1_600_000));
        assert_eq!(check(&profile, &own, 1_599_999), Ok(1_600_000));
        assert!(check(&profile, &own, 1_600_000).unwrap_err()[0].contains("10 minutes old"));
        assert!(check(&profile, &[report("intune", &good)], 1_000_000).unwrap_err()[0].contains("not reported"));
        let missing = check(&profile, &[report(CLIENT, &[("disk_encrypted", "false")])], 1_000_000).unwrap_err();
        assert_eq!(missing, ["`disk_encrypted` is `false`, but must be `true`", "`os` is unknown"]);
    }

    #[test]
    fn placeholders_are_no_serial_numbers() {
        assert_eq!(serial(" VMware-56 4d\n").as_deref(), Some("VMWARE-564D"));
        for text in ["", "0", "0000-0000", "To be filled by O.E.M.", "Default string"] {
            assert_eq!(serial(text), None, "{text}");
        }
    }
}
