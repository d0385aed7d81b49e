//! The console's Updates page and `selvedge update`. Installing needs systemd: `scripts/test-packages` tests that.

use std::fs;

use selvedge_e2e::{Deployment, binary, said, text};
use selvedge_update::testing::Signer;

#[test]
#[ignore = "interop"]
fn updates_are_configured_started_and_paused_in_a_browser() {
    // A program finds the release key relative to its own path.
    let prefix = tempfile::tempdir_in(binary().parent().expect("a folder")).expect("a folder next to the binary");
    let [bin, share, releases] = ["bin", "share/selvedge", "releases"].map(|name| prefix.path().join(name));
    for folder in [&bin, &share, &releases] {
        fs::create_dir_all(folder).expect("the folder is created");
    }
    fs::hard_link(binary(), bin.join("selvedge")).expect("a link to the binary");
    fs::write(share.join("release.pub"), Signer::new(1).public_key()).expect("the key is written");
    let env = vec![("SELVEDGE_BROKER_WEB_PACKAGES".to_owned(), text(&releases).to_owned())];
    let mut deployment = Deployment::start_with(&bin.join("selvedge"), 1, env);
    for (seed, version) in [(1, "98.0.0"), (2, "99.0.0")] {
        let package = format!("selvedge_{version}_amd64.deb");
        let files = [(package.as_str(), b"package".as_slice())];
        Signer::new(seed).publish(&releases, &version.parse().expect("a version"), &files);
    }
    deployment.apply_segments(&[]);
    deployment.enrol("connector", "spare", "here");
    deployment.connector("dc-1", &[]);

    deployment.browser_script("updates.js", &[]).run(|request: &str| panic!("unexpected request: {request}"));

    deployment.ok(&["update", "set", "connectors", "--canary", "2", "--soak", "1h"]);
    let status = deployment.json(&["update", "--group", "connectors", "--json"]);
    assert_eq!(status["groups"][0]["canary_count"], 2);
    let output = deployment.run(&["update", "start", "98.0.0"]);
    assert_eq!(output.status.code(), Some(1), "{}", said(&output));
    assert!(said(&output).contains("broker `b1` needs a manual update"), "{}", said(&output));
    assert!(deployment.ok(&["update", "pause"]).contains("paused"));
}
