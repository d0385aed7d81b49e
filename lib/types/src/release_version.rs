//! The version of a release.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const BYTES_MAX: usize = 64;

/// A semantic version without build metadata. Pre-releases sort before their release. Safe to use in a file name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version(semver::Version);

/// The text is not a [`Version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a version such as `1.2.3` or `1.2.3-rc.1`")]
pub struct InvalidVersion;

impl Version {
    /// The version of this program.
    pub fn current() -> Self {
        crate::version().parse().expect("cargo and `scripts/dist-package` accept only semantic versions")
    }
}

impl FromStr for Version {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        // Build metadata has no order, so it could disguise a downgrade.
        if text.len() > BYTES_MAX || text.contains('+') {
            return Err(InvalidVersion);
        }
        text.parse().map(Self).map_err(|_| InvalidVersion)
    }
}

impl TryFrom<String> for Version {
    type Error = InvalidVersion;

    fn try_from(text: String) -> Result<Self, InvalidVersion> {
        text.parse()
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_by_number_with_pre_releases_first() {
        let texts = ["0.9.0", "0.10.0-rc.2", "0.10.0-rc.10", "0.10.0", "1.0.0"];
        assert!(texts.map(|text| text.parse::<Version>().unwrap()).is_sorted_by(|a, b| a < b));
        for text in ["", "1.2", "v1.2.3", "1.2.3+4", "1.2.3-../x", &format!("1.2.3-{}", "a".repeat(BYTES_MAX))] {
            assert_eq!(text.parse::<Version>(), Err(InvalidVersion), "{text}");
        }
    }
}
