//! The architecture: which crate may use which, and which libraries each may name.
//!
//! These tests only read manifests and sources.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Each crate by its folder, and the crates directly below it. It may use those and all that they may use, and no other, in
/// tests and build scripts too.
const ARROWS: [(&str, &[&str]); 36] = [
    ("lib/types", &[]),
    ("proto", &["lib/types"]),
    ("lib/acme", &["proto", "lib/types"]),
    ("lib/update", &["proto", "lib/types"]),
    ("domain", &["lib/types"]),
    ("lib/api", &["domain"]),
    ("storage", &["lib/types"]),
    ("cluster", &["domain", "storage", "proto"]),
    ("broker/core", &["cluster", "lib/update"]),
    ("broker/audit", &["broker/core", "lib/api"]),
    ("broker/edge", &["broker/audit"]),
    ("broker/context", &["broker/edge"]),
    ("broker/identity", &["broker/context"]),
    ("broker/scim", &["broker/context"]),
    ("broker/jobs", &["broker/identity", "broker/scim", "lib/acme"]),
    ("broker/web", &["broker/jobs"]),
    ("broker/console", &["broker/web"]),
    ("broker", &["broker/console"]),
    ("lib/link", &["proto", "lib/types", "lib/update"]),
    ("connector", &["lib/link"]),
    ("integrations/kubernetes", &["lib/link"]),
    ("lib/session", &["lib/link"]),
    ("client", &["lib/session", "connector"]),
    ("gateway", &["lib/session"]),
    ("portal", &["lib/session", "lib/acme", "integrations/kubernetes"]),
    ("integrations/sync", &["lib/api", "proto"]),
    ("agent", &["lib/link", "domain"]),
    ("demo/launcher", &[]),
    ("demo", &["demo/launcher", "broker/audit", "storage", "proto"]),
    (
        "cli",
        &["broker", "client", "gateway", "portal", "agent", "integrations/kubernetes", "integrations/sync", "chaos"],
    ),
    ("e2e", &["demo/launcher", "proto", "lib/update"]),
    ("chaos", &["demo", "domain"]),
    ("chaos/fuzz", &[]),
    ("chaos/simulation", &["chaos", "broker", "lib/session", "connector"]),
    ("benches", &["broker", "lib/session", "connector", "demo", "e2e"]),
    (".config/workspace-hack", &[]),
];

/// Crates that the tests of every crate may use.
const FOR_TESTS: [&str; 3] = ["e2e", "chaos/fuzz", ".config/workspace-hack"];

/// The folders of the edge. Each may import only from those before it.
const EDGE_FOLDERS: [&str; 8] = ["caller", "registry", "verdict", "session", "names", "roles", "server", "peers"];

/// Libraries that only one crate may name.
const FENCES: [(&str, &str); 2] = [("openraft", "cluster"), ("rocksdb", "storage")];

/// Crates that would give `domain` a socket, a clock, a disk, a thread or randomness.
const IMPURE_CRATES: [&str; 12] = [
    "tokio", "mio", "socket2", "hyper", "reqwest", "tonic", "axum", "rustls", "openraft", "rocksdb", "quinn", "turmoil",
];
const IMPURE_NAMES: [&str; 10] = [
    "std::net::Tcp",
    "std::net::Udp",
    "std::fs",
    "std::thread",
    "std::process",
    "SystemTime::now",
    "Instant::now",
    "rand::",
    "Uuid::new_v4",
    "Uuid::now_v7",
];

/// Further cryptography libraries are more code to trust; `rsa` also has a known timing leak.
const BANNED: [&str; 5] = ["ring", "openssl", "openssl-sys", "native-tls", "rsa"];

#[test]
fn no_dependency_arrow_runs_backwards() {
    let members = members();
    let listed: BTreeSet<&str> = ARROWS.iter().map(|(name, _)| *name).collect();
    let found: BTreeSet<&str> = members.keys().map(String::as_str).collect();
    assert_eq!(listed, found, "`ARROWS` does not match the members of the workspace");

    let mut wrong = Vec::new();
    for (name, member) in &members {
        let allowed = below(name);
        for dependency in member.dependencies.iter().filter(|d| members.contains_key(*d) && *d != name) {
            let is_for_tests = FOR_TESTS.contains(&dependency.as_str()) && !member.linked.contains(dependency);
            if !allowed.contains(dependency.as_str()) && !is_for_tests {
                wrong.push(format!("`{name}` uses `{dependency}`"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_clients_program_links_nothing_of_a_broker() {
    let tree = tree(&["--package", "selvedge-client"]);
    assert!(tree.contains("rustls"), "{tree:?}");
    let is_heavy = |name: &&String| ["cedar", "rocksdb", "openraft"].iter().any(|part| name.contains(part));
    let heavy: Vec<_> = tree.iter().filter(is_heavy).collect();
    assert!(heavy.is_empty(), "`selvedge-client` links {heavy:?}");
}

#[test]
fn the_folders_of_the_edge_import_in_one_direction() {
    let sources = members()["broker/edge"].folder.join("src");
    let mut wrong = Vec::new();
    for (at, folder) in EDGE_FOLDERS.iter().enumerate() {
        for later in &EDGE_FOLDERS[at + 1..] {
            wrong.extend(lines_naming(&sources.join(folder), &format!("crate::{later}::")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_tests_of_every_crate_share_their_compiled_dependencies() {
    let hack = ".config/workspace-hack";
    let members = members();
    let lacking = members.iter().filter(|(name, member)| *name != hack && !member.dependencies.contains(hack));
    let lacking: Vec<_> = lacking.map(|(name, _)| name).collect();
    assert!(lacking.is_empty(), "add `selvedge-workspace-hack` to the `[dev-dependencies]` of {lacking:?}");
}

#[test]
fn a_fenced_library_is_named_in_one_crate_only() {
    let members = members();
    let mut wrong = Vec::new();
    for (library, owner) in FENCES {
        for (name, member) in members.iter().filter(|(name, _)| *name != owner) {
            if member.dependencies.contains(library) {
                wrong.push(format!("`{name}` depends on `{library}`"));
            }
            wrong.extend(lines_naming(&member.folder, &format!("{library}::")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn domain_has_no_runtime_no_socket_no_clock_and_no_randomness() {
    let tree = tree(&["--package", "selvedge-domain"]);
    let impure: Vec<_> = IMPURE_CRATES.iter().filter(|name| tree.contains(**name)).collect();
    assert!(impure.is_empty(), "`domain` reaches {impure:?}");

    let sources = members()["domain"].folder.join("src");
    let wrong: Vec<_> = IMPURE_NAMES.iter().flat_map(|name| lines_naming(&sources, name)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn one_cryptography_library_is_compiled() {
    let tree = tree(&["--workspace"]);
    let banned: Vec<_> = BANNED.iter().filter(|name| tree.contains(**name)).collect();
    assert!(banned.is_empty(), "the build contains {banned:?}: see deny.toml for why it must not");
}

/// The crates that a crate may use.
fn below(name: &str) -> BTreeSet<&'static str> {
    let direct = ARROWS.iter().filter(|(own, _)| *own == name).flat_map(|(_, direct)| *direct);
    direct.flat_map(|direct| below(direct).into_iter().chain([*direct])).collect()
}

struct Member {
    folder: PathBuf,
    /// Of every kind; workspace members by their folder, others by the name of their package.
    dependencies: BTreeSet<String>,
    /// Those that are not only for tests.
    linked: BTreeSet<String>,
}

/// The workspace's members, by their folder.
fn members() -> BTreeMap<String, Member> {
    let metadata: serde_json::Value =
        serde_json::from_str(&cargo(&["metadata", "--format-version", "1", "--no-deps"])).expect("cargo prints JSON");
    let root = Path::new(text(&metadata["workspace_root"]));
    let relative = |path: &Path| path.strip_prefix(root).expect("members are in the workspace").display().to_string();
    let name = |dependency: &serde_json::Value| match dependency["path"].as_str() {
        Some(path) => relative(Path::new(path)),
        None => text(&dependency["name"]).to_owned(),
    };
    let packages = metadata["packages"].as_array().expect("`packages` is a list");
    packages
        .iter()
        .map(|package| {
            let folder = parent(Path::new(text(&package["manifest_path"])));
            let all = package["dependencies"].as_array().expect("`dependencies` is a list");
            let dependencies = all.iter().map(name).collect();
            let linked = all.iter().filter(|dependency| dependency["kind"] != "dev").map(name).collect();
            (relative(&folder), Member { folder, dependencies, linked })
        })
        .collect()
}

/// Names of the packages that are compiled for this machine. Cargo.lock also lists others.
fn tree(selection: &[&str]) -> BTreeSet<String> {
    let mut args = vec!["tree", "--edges", "normal,build", "--prefix", "none", "--format", "{p}"];
    args.extend(selection);
    cargo(&args).lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

fn cargo(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(args)
        .args(["--offline", "--locked"])
        // With this setting, which a developer may have, `--package` selects the whole workspace.
        .env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION")
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo is running this test");
    assert!(output.status.success(), "cargo {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints UTF-8")
}

/// Returns `file:line` for each line of code under `folder` in which the path `name` starts.
fn lines_naming(folder: &Path, name: &str) -> Vec<String> {
    let mut found = Vec::new();
    for file in rust_files(folder) {
        let source = std::fs::read_to_string(&file).expect("source files are readable");
        for (number, line) in source.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            let begins = |at: usize| !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == '"');
            if code.match_indices(name).any(|(at, _)| begins(at)) {
                found.push(format!("{}:{}: names `{name}`", file.display(), number + 1));
            }
        }
    }
    found
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("folders of the workspace are readable") {
            let path = entry.expect("folder entries are readable").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

fn parent(path: &Path) -> PathBuf {
    path.parent().expect("a manifest is in a folder").to_owned()
}

fn text(value: &serde_json::Value) -> &str {
    value.as_str().expect("cargo prints a string here")
}
