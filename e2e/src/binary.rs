//! The binary under test.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// Names the binary under test.
pub(crate) const VARIABLE: &str = "SELVEDGE_BIN";

/// Returns the path of the binary under test.
///
/// That is `SELVEDGE_BIN` if it is set. Otherwise the first call builds the binary: Cargo does not do that for the tests
/// of another package, which would then run an outdated one.
pub fn binary() -> &'static Path {
    static BINARY: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| match std::env::var_os(VARIABLE) {
        Some(path) => std::fs::canonicalize(&path).map_err(|error| format!("{VARIABLE}={}: {error}", path.display())),
        None => build(),
    });
    BINARY.as_ref().unwrap_or_else(|error| panic!("no binary to test: {error}"))
}

/// Removes every `SELVEDGE_*` variable that a command would inherit.
pub fn without_settings(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("SELVEDGE_")) {
        command.env_remove(name);
    }
    command
}

fn build() -> Result<PathBuf, String> {
    let mut cargo = Command::new(env!("CARGO"));
    // Without `--package`, dependencies get the same features as for `cargo test`, and are not compiled a second time.
    cargo.args(["build", "--locked", "--bin", "selvedge"]);
    cargo.arg("--message-format=json-render-diagnostics");
    // Cargo sets these for a test. Build scripts that watch them would run again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("..")).stdin(Stdio::null());
    let output = cargo.output().map_err(|error| format!("cannot run cargo: {error}"))?;
    if !output.status.success() {
        return Err(format!("the build failed:\n{}", String::from_utf8_lossy(&output.stderr)));
    }
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .filter(|message| message["target"]["name"] == "selvedge")
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .ok_or_else(|| "cargo did not report an executable".to_owned())
}
