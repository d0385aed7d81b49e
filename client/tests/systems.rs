//! In the crates of `selvedge-client`, code for one operating system is only in the folders for it.

use std::path::{Path, PathBuf};

const CRATES: [&str; 6] = ["lib/types", "proto", "lib/link", "connector", "lib/session", "client"];

const FOLDERS: [&str; 4] = ["proto/src/os", "lib/link/src/os", "lib/session/src/os", "client/src/os"];

const SIGNS: [&str; 25] = [
    "target_os",
    "target_family",
    "target_vendor",
    "target_env",
    "(unix",
    "(windows",
    "std::os::",
    "::unix::",
    "::windows::",
    "UnixStream",
    "UnixListener",
    "UnixDatagram",
    "rustix::",
    "libc::",
    "nix::",
    "windows_sys",
    "windows_service",
    "sd_notify::",
    "winreg",
    "\"/proc",
    "\"/sys",
    "\"/etc",
    "\"/var",
    "\"/run",
    "\"/usr",
];

#[test]
fn only_the_folders_for_operating_systems_have_code_for_one() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let (inside, outside): (Vec<_>, Vec<_>) = (CRATES.iter())
        .flat_map(|name| sources(&root.join(name).join("src")))
        .partition(|file| FOLDERS.iter().any(|folder| file.starts_with(root.join(folder))));
    assert!(inside.iter().flat_map(|file| findings(file)).count() > 50, "the search finds such code where it is");
    let wrong: Vec<_> = outside.iter().flat_map(|file| findings(file)).collect();
    assert!(wrong.is_empty(), "move this into the crate's `os` folder:\n{}", wrong.join("\n"));
}

/// The lines of a file that are for one system. Unit tests are not searched: they run only on Linux.
fn findings(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap();
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let is_specific = |line: &str| {
        let is_word = |(at, sign): (usize, &str)| {
            !sign.starts_with('(') || !line[at + sign.len()..].starts_with(|c: char| c == '_' || c.is_alphanumeric())
        };
        !line.starts_with("//") && SIGNS.iter().any(|sign| line.match_indices(sign).any(is_word))
    };
    let lines = code.lines().map(str::trim).zip(1..).filter(|(line, _)| is_specific(line));
    lines.map(|(line, number)| format!("{}:{number}: {line}", file.display())).collect()
}

fn sources(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        return std::fs::read_dir(path).unwrap().flat_map(|entry| sources(&entry.unwrap().path())).collect();
    }
    let is_source = path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("tests.rs");
    is_source.then(|| path.to_owned()).into_iter().collect()
}
