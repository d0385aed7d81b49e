//! The oldest release whose machines and CLI a broker serves. All releases speak protocol 1, so their build decides.

use crate::Version;

/// The oldest supported release.
pub const OLDEST: &str = "0.5.0";

/// A program is older than [`OLDEST`]. Older programs show this text to their operator.
///
/// It leaves out the reported build, because 0.2.0 calls itself 0.1.0, and 0.4.0 calls itself 0.3.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this version of Selvedge is too old for the cluster, which requires {OLDEST} or later: install {} on this machine",
    crate::version()
)]
pub struct TooOld;

/// Checks the build that a program reports, such as `0.5.0`.
///
/// **Errors** if it is older than [`OLDEST`], or is not a version.
pub fn check(build: &str) -> Result<(), TooOld> {
    let oldest: Version = OLDEST.parse().expect("the constant is a version");
    match build.parse::<Version>() {
        Ok(version) if version >= oldest => Ok(()),
        _ => Err(TooOld),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_from_the_oldest_supported_release_on_pass() {
        for build in ["0.5.0", "0.5.1", "0.6.0-rc.1", "0.10.0", "1.0.0", crate::version()] {
            assert_eq!(check(build), Ok(()), "{build}");
        }
        for build in ["0.1.0", "0.3.0", "0.4.99", "0.5.0-rc.1", "", "0.5", "latest"] {
            assert_eq!(check(build), Err(TooOld), "{build}");
        }
    }
}
