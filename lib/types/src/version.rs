//! The version of the running program. `scripts/dist-package` overwrites it in a compiled program, so that tests can
//! package one build under several versions.

/// `scripts/packaging.sh` searches for this, so it must occur only once in a program.
const MARKER: &str = "selvedge-version=";

/// The longest version, in bytes. `scripts/packaging.sh` has the same limit.
const VERSION_BYTES_MAX: usize = 64;

/// A constant, so that unoptimised builds do not include a second copy of the marker.
const MARKER_BYTES: usize = MARKER.len();

/// The marker and the version, padded with NUL.
static STAMP: [u8; MARKER_BYTES + VERSION_BYTES_MAX] = {
    let version = env!("CARGO_PKG_VERSION").as_bytes();
    let mut stamp = [0; MARKER_BYTES + VERSION_BYTES_MAX];
    let (marker, rest) = stamp.split_at_mut(MARKER_BYTES);
    marker.copy_from_slice(MARKER.as_bytes());
    rest.split_at_mut(version.len()).0.copy_from_slice(version);
    stamp
};

/// Returns the version of this program, such as `1.2.0`. Use it instead of `CARGO_PKG_VERSION`.
pub fn version() -> &'static str {
    // Keeps the compiler from copying the text or its length into callers.
    let stamp = std::hint::black_box(&STAMP);
    std::str::from_utf8(&stamp[MARKER_BYTES..]).expect("versions are ASCII").trim_end_matches('\0')
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_unpackaged_program_has_the_version_of_the_workspace() {
        assert_eq!(super::version(), env!("CARGO_PKG_VERSION"));
    }
}
