//! Uses the console of a running demo in a real browser.

use std::path::Path;
use std::process::Command;

use selvedge_e2e::{binary, tool};

use crate::terminal::Terminal;
use crate::{BANNER_END, Place, after, text};

/// Where the screenshots go.
const SHOTS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/console");

#[test]
#[ignore = "interop"]
fn every_page_of_the_console_works_in_a_browser() {
    let [playwright, chromium] = ["playwright-core", "chromium"].map(tool);
    let place = Place::new();
    let mut terminal = Terminal::open(&place.command(&["demo"]));
    let banner = terminal.read_until(BANNER_END).to_owned() + &text(&place.run(&["demo", "status"]));
    let home = after(&banner, "SELVEDGE_HOME=");
    let program = binary().display();
    let token = place.paste(&format!("SELVEDGE_HOME={home} {program} token create shown --role auditor --json"));
    let token: serde_json::Value = serde_json::from_str(&text(&token)).expect("a token");
    // A second device, of which nothing is known yet.
    let state = place.dir.path().join("second");
    let enrolled = place.paste(&format!(
        "export SELVEDGE_HOME={home}; {program} code create --user remote@demo.test --json | grep -o 'sv1[^\"]*' | \
         {program} client enrol --web 127.0.0.1:{} --code - --name second --state {}",
        after(&banner, "web https://127.0.0.1:"),
        state.display()
    ));
    assert!(enrolled.status.success(), "{}", String::from_utf8_lossy(&enrolled.stderr));
    let walked = Command::new(playwright)
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/console/walk.js"))
        .arg(chromium)
        .args([after(&banner, "  console "), token["token"].as_str().expect("a token"), SHOTS])
        .output()
        .expect("Node.js");
    let said = format!("{}{}", text(&walked), String::from_utf8_lossy(&walked.stderr));
    assert!(walked.status.success(), "{said}\nscreenshots: {SHOTS}");
    terminal.interrupt();
    terminal.ended();
    std::fs::remove_dir_all(state).expect("its identity");
    place.is_clean();
}
