//! Profiles: one client for each organisation on the same machine.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::os::ThisMachine;
use crate::up::machine::Machine as _;

const DEFAULT: &str = "default";
const DEVICE_PREFIX: &str = "sv-";
/// The name of a network device has at most 15 characters, including the prefix.
const NAME_BYTES_MAX: usize = 12;

/// The name of a profile. Sorts by precedence: the default profile first, then alphabetically.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Profile(Option<String>);

/// A text that cannot name a profile.
#[derive(Debug, thiserror::Error)]
#[error("a profile name has 1 to {NAME_BYTES_MAX} letters, digits or hyphens, and does not begin with a hyphen")]
pub struct InvalidProfile;

impl Profile {
    /// The profile that a network device belongs to.
    pub(crate) fn of_device(device: &str) -> Option<Self> {
        let profile: Self = device.strip_prefix(DEVICE_PREFIX).unwrap_or(DEFAULT).parse().ok()?;
        (profile.device() == device).then_some(profile)
    }

    /// The other profiles whose `client up` is running, in order of precedence.
    pub(crate) fn others(&self) -> Vec<Self> {
        let mut all: Vec<Self> = ThisMachine::devices().iter().filter_map(|name| Self::of_device(name)).collect();
        all.retain(|other| other != self);
        all.sort();
        all
    }

    /// What to add to the news that this profile is not running.
    pub(crate) fn hint(&self) -> String {
        let others: Vec<String> = self.others().iter().map(|other| format!("`--profile {other}`")).collect();
        if others.is_empty() { String::new() } else { format!("; for a running profile, use {}", others.join(" or ")) }
    }

    /// `None` for the default profile.
    pub(crate) fn name(&self) -> Option<&str> {
        self.0.as_deref()
    }

    pub(crate) fn is_default(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn device(&self) -> String {
        self.name().map_or_else(|| ThisMachine::DEVICE.to_owned(), |name| format!("{DEVICE_PREFIX}{name}"))
    }

    pub(crate) fn has_device(&self) -> bool {
        ThisMachine::devices().contains(&self.device())
    }

    /// This profile's name for a directory, socket or table that the default profile calls `base`.
    pub(crate) fn qualify(&self, base: &str) -> String {
        self.name().map_or_else(|| base.to_owned(), |name| format!("{base}-{name}"))
    }

    /// What to append to a command that users are told to run.
    pub(crate) fn flag(&self) -> String {
        self.name().map_or_else(String::new, |name| format!(" --profile {name}"))
    }
}

impl FromStr for Profile {
    type Err = InvalidProfile;

    fn from_str(text: &str) -> Result<Self, InvalidProfile> {
        let is_plain = !text.starts_with('-') && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if !is_plain || !(1..=NAME_BYTES_MAX).contains(&text.len()) {
            return Err(InvalidProfile);
        }
        Ok(Self((!text.eq_ignore_ascii_case(DEFAULT)).then(|| text.to_ascii_lowercase())))
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name().unwrap_or(DEFAULT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_of_a_profile_differs_only_in_its_names() {
        let template = include_str!("../../deploy/systemd/selvedge-client@.service");
        let plain = template.replace(" (profile %i)", "").replace(" --profile %i", "").replace("-%i", "");
        let plain = plain.replace("# Only the default profile can have an exit.\nUnsetEnvironment=SELVEDGE_EXIT\n", "");
        let default = include_str!("../../deploy/systemd/selvedge-client.service");
        assert_eq!(plain, default.replace("Wants=selvedge-exit-block.service\n", ""));
    }

    #[test]
    fn a_name_is_safe_in_paths_and_identifies_one_device() {
        for text in ["", "../a", "a b", "-a", "a%d", "thirteen-long"] {
            assert!(text.parse::<Profile>().is_err(), "{text}");
        }
        assert_eq!(Profile::of_device("sv-acme"), Some("Acme".parse().unwrap()));
        assert_eq!(Profile::of_device("selvedge0"), Some(Profile::default()));
        assert!(["eth0", "sv-default", "sv-Acme"].iter().all(|device| Profile::of_device(device).is_none()));
    }
}
