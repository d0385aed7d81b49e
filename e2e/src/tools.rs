//! Third-party programs and released builds. Tests never install them: `scripts/test` does that before they start.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the path of a program that `scripts/tool` has installed. Panics if it has not.
pub fn tool(name: &str) -> PathBuf {
    path_from("tool", &["--installed", name])
}

/// The same, but installs a missing program. For benchmarks.
pub fn install_tool(name: &str) -> PathBuf {
    path_from("tool", &[name])
}

/// Returns the binary of a released commit. Panics if `scripts/released` has none.
pub fn released_build(commit: &str) -> PathBuf {
    path_from("released", &["--installed", commit])
}

fn path_from(script: &str, arguments: &[&str]) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts").join(script);
    let output = Command::new(script).args(arguments).output().expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().last().expect("the script prints a path").into()
}

/// Variables that set a program's wall clock as `setting` says, such as `+3d`, or as the file with that path does.
/// `faketime` is the path of that tool.
pub fn fake_clock(faketime: &Path, setting: &str) -> [(&'static str, String); 4] {
    let library = faketime.with_file_name("root/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1");
    [
        ("LD_PRELOAD", crate::text(&library).to_owned()),
        (if setting.starts_with('/') { "FAKETIME_TIMESTAMP_FILE" } else { "FAKETIME" }, setting.to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Returns true if tests should run more seeds and rounds (`make test-long`).
pub fn is_long() -> bool {
    std::env::var_os("SELVEDGE_LONG").is_some()
}
