//! Programs that tests need, and tests that have to do without.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the path of a program that `scripts/tool` installs, or prints why there is none.
pub fn tool(name: &str) -> Option<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/tool");
    let output = Command::new(script).arg(name).output().ok()?;
    if !output.status.success() {
        eprintln!("cannot get `{name}`: {}", String::from_utf8_lossy(&output.stderr));
        return None;
    }
    String::from_utf8(output.stdout).ok()?.trim().lines().last().map(PathBuf::from)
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

/// Reports a skipped test.
pub fn skip(test: &str, needs: &str) {
    use std::io::Write as _;
    println!("SKIP {test}: needs {needs}");
    if let Some(file) = std::env::var_os("SELVEDGE_SKIPS") {
        let file = std::fs::File::options().append(true).create(true).open(file);
        writeln!(file.expect("the list of skips"), "SKIP {test}: needs {needs}").expect("the list of skips is written");
    }
}

/// Returns true if tests should run more seeds and rounds (`make test-long`).
pub fn is_long() -> bool {
    std::env::var_os("SELVEDGE_LONG").is_some()
}
