//! From `selvedge setup` to a working application and back, with the administrator in a browser.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use selvedge_e2e::{Process, tool, wait};

use super::{ANN, Browser, site, start_authority};
use crate::site::isolated;

const NAME: &str = "setup::first_run::the_console_leads_from_an_empty_cluster_to_a_working_application";
const TOOLS: [&str; 3] = ["pebble", "playwright-core", "chromium"];
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/console/first_run.js");
const SHOTS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/console");
const FETCH: &str = "curl -sm 5 wiki.internal:8080";

#[test]
#[ignore = "interop"]
fn the_console_leads_from_an_empty_cluster_to_a_working_application() {
    isolated(NAME, || {
        let [pebble, playwright, chromium] = TOOLS.map(tool);
        let dir = tempfile::tempdir().expect("a directory");
        let mut site = site(dir.path());
        start_authority(&mut site, &pebble, dir.path());
        site.carry_out("access", "selvedge setup access.example.com --region frankfurt");
        wait("a trusted certificate", || {
            site.said("laptop", "curl -fs https://access.example.com/download").0 == Some(0)
        });

        let line = format!("{} {SCRIPT} {} '{}' {SHOTS}", playwright.display(), chromium.display(), site.link);
        // Not on the laptop: Chromium abandons requests when a network device appears.
        let mut owner = Process::spawn(site.shell("sin-1", &line).stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut answers = owner.stdin.take().expect("piped");
        let browser = Browser { playwright, chromium };
        for request in BufReader::new(owner.stdout.take().expect("piped")).lines().map_while(Result::ok) {
            match request.split_once(' ') {
                Some(("paste", line)) => site.carry_out("office", line),
                Some(("accept", link)) => {
                    browser.open(&site, "passkey", ANN, link);
                    browser.sign_in(&site, "selvedge join access.example.com", "passkey", ANN);
                    site.leave_running("laptop", "selvedge client up --state /var/lib/selvedge-client");
                }
                Some(("reaches", wanted)) => {
                    wait(&request, || site.said("laptop", FETCH).1.contains("the wiki") == (wanted == "yes"));
                }
                _ => panic!("unknown request: {request}"),
            }
            writeln!(answers).expect("the script runs");
        }
        assert!(owner.wait().expect("it ends").success(), "screenshots: {SHOTS}");
    });
}
