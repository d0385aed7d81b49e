//! A test program of its own: until a child process has started, it holds the file locks of every other test in its parent.

use std::process::Command;

use selvedge_storage::engine::open_state;

const DIRECTORY: &str = "SELVEDGE_CLOSING_DIRECTORY";

#[test]
fn a_process_can_exit_while_another_thread_closes_databases() {
    if let Some(dir) = std::env::var_os(DIRECTORY).map(std::path::PathBuf::from) {
        let open: Vec<_> = (0..8).map(|number| open_state(&dir.join(number.to_string())).unwrap()).collect();
        let (started, has_started) = std::sync::mpsc::sync_channel(0);
        std::thread::spawn(move || {
            started.send(()).unwrap();
            drop(open);
        });
        has_started.recv().unwrap();
        std::process::exit(0);
    }
    for _ in 0..8 {
        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap());
        let ran = child.arg("a_process_can_exit_while").env(DIRECTORY, dir.path()).output().unwrap();
        assert!(ran.status.success(), "{}: {}", ran.status, String::from_utf8_lossy(&ran.stderr));
    }
}
