//! Real programs on a phone that is configured only from the QR code in a screenshot.

use std::process::Command;

use selvedge_e2e::network::sh;
use selvedge_e2e::phone::Phone;
use selvedge_e2e::{free_ports, text, tool, wait};

use super::{ANN, Office, address, assert_cut, echo};

impl Office {
    /// Runs a task of `own_phone.js` in the phone's browser.
    fn browse(&self, task: &[&str]) {
        self.deployment.browser_script("own_phone.js", task).on("pixel").run(|_: &str| String::new());
    }

    fn scanned(&self) -> Phone {
        let mut phone = Phone::new("pixel", 2);
        let file = self.deployment.path("scanned.conf");
        self.browse(&["add", text(&tool("jsqr")), text(&file)]);
        phone.connect(&file);
        phone
    }

    /// Publishes an SSH server, and returns the command with which the phone reaches it.
    fn publish_shell(&mut self, phone: &Phone) -> String {
        let [listen] = free_ports();
        let port = listen.port();
        let key = self.deployment.path("key");
        sh(&format!(
            "mkdir /run/sshd; ssh-keygen -qt ed25519 -N '' -f {key:?}
             grep -q ^sshd: /etc/passwd || echo sshd:x:65533:65534::/run/sshd:/bin/false >>/etc/passwd"
        ));
        let mut sshd = Command::new(tool("sshd"));
        sshd.args(["-De", "-f/dev/null", "-oStrictModes=no", "-h", text(&key)]);
        sshd.args([format!("-oListenAddress={listen}"), format!("-oAuthorizedKeysFile={}.pub", text(&key))]);
        self.deployment.keep("sshd", sshd);
        self.deployment.ok(&["app", "add", &format!("shell.internal:{port}"), "--allow", "mobile"]);
        address(phone, "shell.internal", port);
        let ssh = format!(
            "ssh -F/dev/null -oLogLevel=ERROR -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null \
             -oServerAliveInterval=20 -i {key:?} -p {port} shell.internal"
        );
        wait("a shell", || phone.run(&format!("{ssh} echo hello")).stdout == b"hello\n");
        ssh
    }
}

/// Downloads and then uploads this many bytes, such as `1M`, and compares their checksums.
fn transfer(phone: &Phone, ssh: &str, size: &str) {
    let generate = format!("seq 999999999 | head -c {size}");
    let expected = sh(&format!("{generate} | sha256sum"));
    for script in [format!("{ssh} '{generate}' | sha256sum"), format!("{generate} | {ssh} sha256sum")] {
        let printed = phone.ok(&script);
        assert!(printed.starts_with(&expected), "{script}: {printed}");
    }
}

#[test]
#[ignore = "interop"]
fn a_phone_is_added_renewed_and_removed_in_a_browser() {
    let Some(mut office) = Office::open(1, "") else { return };
    let phone = office.scanned();
    let session = office.session(&phone);
    let url = format!("http://wiki.internal:{}/.well-known/openid-configuration", office.wiki_port);
    assert!(phone.ok(&format!("curl -fsS -m 60 {url}")).contains("issuer"));
    let ssh = office.publish_shell(&phone);
    transfer(&phone, &ssh, "8M");
    let call = office.call(&phone);
    // The second needs fragments in both directions.
    for length in [1_252, 4_000] {
        echo(&call, &vec![7; length]);
    }

    office.deployment.ok(&["user", "sign-out", ANN, "--wait", "enforced"]);
    assert_cut(session, "the sign-in");
    office.browse(&["renew"]);
    let session = office.session(&phone);
    office.browse(&["remove"]);
    assert_cut(session, "the phone's removal");
}

#[test]
#[ignore = "interop"]
fn a_gibibyte_arrives_intact_each_way_on_a_phone_added_in_a_browser() {
    let Some(mut office) = Office::open(1, "") else { return };
    let phone = office.scanned();
    let ssh = office.publish_shell(&phone);
    transfer(&phone, &ssh, "1G");
}
