//! `scripts/test-all` and the commit that builds report, in a small repository with fake suites.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use selvedge_e2e::{binary, said};
use tempfile::TempDir;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Each suite notes that it ran. `chaos` fails until `target/mended` exists.
const MAKEFILE: &str = "\
SHELL:=/bin/sh
test-all: ## Not a suite
\t@scripts/test-all $(ARGS)
bench-scale:
\t@false
test: ## Passes
\t@echo test$(ARGS) >>target/ran
chaos:
\t@echo chaos >>target/ran; test -e target/mended
new-suite: Makefile
\t@echo new-suite >>target/ran
";

#[test]
fn test_all_reports_every_suite_and_resumes_until_a_file_changes() {
    let repository = Repository::new();
    repository.test_all("test", "test", ["passed", "not run", "not run"]);
    repository.test_all("", "chaos new-suite", ["passed", "failed", "passed"]);
    repository.write("target/mended", "");
    repository.test_all("--status", "", ["passed", "failed", "passed"]);
    repository.test_all("", "chaos", ["passed"; 3]);
    repository.test_all("", "", ["passed"; 3]);
    for file in ["Cargo.toml", "untracked.rs"] {
        repository.write(file, "# changed\n");
        repository.test_all("--status", "", ["not run"; 3]);
        repository.test_all("", "test chaos new-suite", ["passed"; 3]);
    }
    let unknown = repository.run("scripts/test-all tset");
    assert!(unknown.status.code() == Some(2) && said(&unknown).contains("unknown suite"), "{}", said(&unknown));
}

#[test]
fn a_suite_does_not_count_if_it_is_interrupted_or_files_change_meanwhile() {
    for step in ["touch edited.rs", "kill $$(cat target/pid)"] {
        let repository = Repository::new();
        repository.write("Makefile", &format!("test:\n\t@true\nchaos:\n\t@{step}\nnew-suite:\n\t@true\n"));
        let output = repository.run("echo $$ >target/pid; exec scripts/test-all");
        assert_results(&output, ["passed", "not run", "not run"]);
    }
}

#[test]
fn every_test_script_belongs_to_a_suite() {
    let makefile = fs::read_to_string(format!("{ROOT}/Makefile")).unwrap();
    for entry in fs::read_dir(format!("{ROOT}/scripts")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(!name.starts_with("test-") || makefile.contains(&format!("\n{name}:")), "no target `{name}`");
    }
}

#[test]
fn the_commit_of_a_build_is_renewed_by_an_edit_but_not_by_a_commit_alone() {
    let repository = Repository::new();
    let commit = || repository.ok(". scripts/env.sh; echo $SELVEDGE_COMMIT");
    let head = || repository.ok("git rev-parse --short=8 HEAD");
    // Files that are written within one tick of the clock have the same time.
    let edit = |text: &str| {
        repository.ok("touch -d '1 minute ago' target/commit");
        repository.write("Cargo.toml", text);
    };
    let first = head();
    assert_eq!(commit(), first);
    edit("# second\n");
    assert_eq!(commit(), format!("{first}-dirty"));
    repository.ok("git commit -am second");
    assert_eq!(commit(), format!("{first}-dirty"));
    edit("# second\n");
    assert_eq!(commit(), head());
    fs::remove_dir_all(repository.0.path().join(".git")).unwrap();
    edit("# without git\n");
    assert_eq!(commit(), "");
}

/// Released updaters take the first word that is a version.
#[test]
fn the_program_prints_its_version_as_a_word_and_then_its_commit() {
    let commit = std::env::var("SELVEDGE_COMMIT").ok().filter(|commit| !commit.is_empty());
    for argument in ["--version", "version"] {
        let printed = said(&Command::new(binary()).arg(argument).output().unwrap());
        let words: Vec<&str> = printed.split_whitespace().collect();
        assert_eq!(words[..2], ["selvedge", env!("CARGO_PKG_VERSION")]);
        if let Some(commit) = &commit {
            assert_eq!(words[2..], [format!("({commit})")]);
        }
    }
}

struct Repository(TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        repository.ok("git init; mkdir scripts target");
        for script in ["scripts/env.sh", "scripts/test-all"] {
            // Not `fs::copy`: a process that another test forks meanwhile would keep the script open for writing.
            let mut copy = Command::new("cp");
            assert!(
                copy.arg(Path::new(ROOT).join(script))
                    .arg(repository.0.path().join(script))
                    .status()
                    .unwrap()
                    .success()
            );
        }
        for (file, text) in [("Makefile", MAKEFILE), ("Cargo.toml", ""), (".gitignore", "/target\n")] {
            repository.write(file, text);
        }
        repository
            .ok("git config user.name Ann; git config user.email ann@test.example; git add .; git commit -m first");
        repository
    }

    /// Runs `make test-all`, and checks which suites it ran and what it reports.
    #[track_caller]
    fn test_all(&self, arguments: &str, ran: &str, results: [&str; 3]) {
        self.write("target/ran", "");
        assert_results(&self.run(&format!("make test-all ARGS='{arguments}'")), results);
        assert_eq!(self.ok("xargs <target/ran"), ran);
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.path().join(file), text).unwrap();
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", said(&output));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn run(&self, line: &str) -> Output {
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", line]).current_dir(self.0.path()).env_clear();
        shell.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.0.path().join("target")).output().unwrap()
    }
}

#[track_caller]
fn assert_results(output: &Output, results: [&str; 3]) {
    let printed = said(output);
    for (suite, result) in ["test", "chaos", "new-suite"].into_iter().zip(results) {
        assert!(printed.contains(&format!("\n{suite:<17} {result}")), "{printed}");
    }
    assert!(printed.contains(" of 3 suites passed"), "{printed}");
    assert_eq!(output.status.success(), results == ["passed"; 3], "{printed}");
}
