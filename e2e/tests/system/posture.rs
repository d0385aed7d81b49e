//! Posture: facts that a device reports about itself, or that a device management system knows, decide about access.
//!
//! A test cannot encrypt this machine's disk. The client gets a `/sys` and `/proc` made up for it, in a mount namespace
//! of its own: it is the real client, and everything that it reads there has the form that the kernel gives it.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use selvedge_e2e::shop::{Shop, exchange, is_cut, session};
use selvedge_e2e::{text, wait};
use serde_json::json;

const POLICY: &str = r#"
kind: Posture
name: encrypted
facts: {disk_encrypted: true}
help: Ask the help desk to encrypt your disk
---
kind: Policy
name: sales-shop
cedar: |
  permit(principal in Group::"sales", action == Action::"connect", resource in Segment::"shop")
  when { context.posture.contains("encrypted") };
"#;
/// Runs the rest of its arguments with the given `/sys` and `/proc`.
const WITH_FILES: &str = "mount --bind \"$1/sys\" /sys && mount --bind \"$1/proc\" /proc && shift && exec \"$@\"";

/// Writes what the kernel says about a machine whose only disk is encrypted.
fn encrypted_machine(dir: &Path) {
    let write = |path: &str, text: &str| {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, text).expect("the file is written");
    };
    write("proc/self/mountinfo", "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/mapper/root rw\n");
    write("proc/sys/kernel/osrelease", "6.1.0-18-amd64\n");
    write("sys/class/dmi/id/product_serial", "PF3ABC12\n");
    write("sys/dev/block/254:0/dm/uuid", "CRYPT-LUKS2-0123456789abcdef-root\n");
}

/// Prepares a program to run with the machine's files.
fn on_machine(dir: &Path, command: &Command) -> Command {
    let user = if rustix::process::geteuid().is_root() { &[][..] } else { &["--user", "--map-root-user"][..] };
    let mut inside = Command::new("unshare");
    inside.args(user).args(["--mount", "sh", "-c", WITH_FILES, "sh"]).arg(dir).arg(command.get_program());
    inside.args(command.get_args());
    inside.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    inside
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_secs()
}

/// Text as Windows PowerShell saves it.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_device_whose_disk_is_no_longer_encrypted_loses_its_session() {
    let mut shop = Shop::open(1);
    let machine = shop.deployment.path("machine");
    encrypted_machine(&machine);
    assert!(
        on_machine(&machine, &Command::new("true")).status().is_ok_and(|status| status.success()),
        "this test needs root"
    );
    let ann = shop.deployment.client("ann", "ann@test.example");
    let output = shop.deployment.apply(POLICY);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let [address] = selvedge_e2e::free_ports();
    let (target, listen) = (shop.target(), address.to_string());
    let client = shop.deployment.command(&["client", "connect", &target, "--listen", &listen, "--state", text(&ann)]);
    shop.deployment.keep("listener", on_machine(&machine, &client));
    let mut live = session(address);
    let known = shop.deployment.ok(&["device", "posture", "ann"]);
    assert!(known.contains("satisfied   encrypted") && known.contains("kernel: 6.1.0-18-amd64"), "{known}");

    let begun = Instant::now();
    fs::write(machine.join("sys/dev/block/254:0/dm/uuid"), "LVM-0123\n").expect("the file is written");
    live.set_read_timeout(Some(Duration::from_secs(30))).expect("a socket");
    assert!(is_cut(&mut live), "not cut within 30 seconds");
    println!("the session ended after {:?}", begun.elapsed());
    let log = || fs::read_to_string(shop.deployment.path("listener.log")).expect("the client's log");
    wait("the user to be told", || log().contains("Ask the help desk to encrypt your disk"));
    assert!(exchange(address).is_err(), "the next attempt is refused");

    let lacks = "posture `encrypted`: `disk_encrypted` is `false`, but must be `true`";
    let audit = shop.deployment.ok(&["audit", "show"]);
    for what in ["disconnected from", "was denied"] {
        assert!(audit.lines().any(|line| line.contains(what) && line.contains(lacks)), "{what}: {audit}");
    }
    let port = shop.app.port().to_string();
    let explain = ["explain", "--user", "ann@test.example", "--host", "shop.internal", "--port", &port];
    let explained = String::from_utf8(shop.deployment.run(&explain).stdout).expect("valid UTF-8");
    assert!(explained.contains("encrypted is not satisfied: `disk_encrypted` is `false`"), "{explained}");
    let why = shop.deployment.ok(&["client", "why", &target, "--state", text(&ann)]);
    assert!(why.contains("once this device passes its posture check: Ask the help desk"), "{why}");
}

#[test]
fn a_device_management_system_vouches_for_a_device() {
    let shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let policy = POLICY.replace("help:", "source: intune\nhelp:");
    assert!(shop.deployment.apply(&policy).status.success());
    let port = shop.app.port();
    wait("the connector", || shop.nc(&ann, "shop.internal", port).1.contains("Ask the help desk"));

    let token = shop.deployment.json(&["token", "create", "intune", "--role", "reporter", "--json"]);
    let token = token["token"].as_str().expect("a token").to_owned();
    let devices = shop.deployment.json(&["device", "list", "--json"]);
    let id = devices["devices"][0]["id"].as_str().expect("a device").to_owned();
    let path = format!("/api/v1/devices/{id}/posture");
    let exports = shop.deployment.path("exports");
    fs::create_dir(&exports).expect("a directory");
    let script = include_str!("../../../docs/how-to/check-devices.md").split("```sh\n").nth(1);
    let script = script.and_then(|rest| rest.split("```").next()).expect("the page's script");
    let script = script.replace("/srv/exports", text(&exports)).replace("selvedge ", "\"$SELVEDGE\" ");
    let run = |line: &str| {
        let export = format!("id,at,disk_encrypted,os_version\r\n{line}\r\n");
        fs::write(exports.join("intune.csv"), export).expect("the file is written");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).env("SELVEDGE", shop.deployment.command(&[]).get_program());
        shell.env("SELVEDGE_HOME", shop.deployment.path("home")).env("SELVEDGE_TOKEN", &token);
        shell.output().expect("the script runs")
    };
    let undated = run(&format!("{id},,TRUE,10.0.22631"));
    assert!(!undated.status.success() && String::from_utf8_lossy(&undated.stderr).contains("has no timestamp"));
    assert!(shop.nc(&ann, "shop.internal", port).1.contains("Ask the help desk"));
    let reported = run(&format!("{id},{},TRUE,10.0.22631", now_s()));
    assert!(reported.status.success(), "{}", String::from_utf8_lossy(&reported.stderr));
    assert_eq!(shop.nc(&ann, "shop.internal", port).0, "HELLO\n");
    let unknown = run("1-99999,2026-05-31T08:00:00Z,true,");
    let said = String::from_utf8_lossy(&unknown.stderr);
    assert!(!unknown.status.success() && said.contains("intune.csv:2: device `1-99999`: "), "{said}");

    let report = |body| shop.deployment.http(0, "POST", &path, &token, Some(body));
    let facts = json!({ "disk_encrypted": false, "compliant": null });
    let (status, answer) = report(json!({ "source": "Intune", "facts": facts }));
    assert_eq!(status, 200, "{answer}");
    assert!(shop.nc(&ann, "shop.internal", port).1.contains("Ask the help desk"));

    for (body, expected, why) in [
        (json!({ "source": "intune", "at": "2020-01-31T10:00:00Z", "facts": {} }), 409, "newer report"),
        (json!({ "source": "intune", "at": "1970-01-01T00:00:00Z", "facts": {} }), 409, "newer report"),
        (json!({ "source": "intune", "at": "yesterday", "facts": {} }), 422, "must be a time such as"),
        (json!({ "source": "intune", "facts": { "apps": ["x"] } }), 422, "fact `apps` must be text"),
        (json!({ "source": "client", "facts": {} }), 422, "use another name"),
    ] {
        let (status, answer) = report(body);
        assert!(status == expected && answer.to_string().contains(why), "{status} {answer}");
    }
    let deleted = shop.deployment.run(&["delete", "posture", "encrypted"]);
    assert!(String::from_utf8_lossy(&deleted.stderr).contains("policy `sales-shop` uses posture check `encrypted`"));
    let misspelt = shop.deployment.apply(&policy.replace("contains(\"encrypted\")", "contains(\"encryptd\")"));
    let said = String::from_utf8_lossy(&misspelt.stderr);
    assert!(said.contains("requires posture profile `encryptd`, which does not exist"), "{said}");
    let (status, _) = shop.deployment.http(0, "GET", "/api/v1/devices", &token, None);
    assert_eq!(status, 403, "the token can do nothing else");
}

#[test]
fn an_export_of_intune_is_matched_by_the_serial_number_that_a_client_reports() {
    const DEVICE: &str = "Ann’s MacBook Pro (2)";
    let mut shop = Shop::open(1);
    let machine = shop.deployment.path("machine");
    encrypted_machine(&machine);
    assert!(
        on_machine(&machine, &Command::new("true")).status().is_ok_and(|status| status.success()),
        "this test needs root"
    );
    let ann = shop.deployment.client(DEVICE, "ann@test.example");
    let policy = POLICY.replace("help:", "source: intune\nhelp:");
    let refused = shop.deployment.apply(&policy.replace("disk_encrypted: true", "os_version: '>=22H2'"));
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("cannot be compared"));
    assert!(shop.deployment.apply(&policy).status.success());
    let [address] = selvedge_e2e::free_ports();
    let (target, listen) = (shop.target(), address.to_string());
    let client = shop.deployment.command(&["client", "connect", &target, "--listen", &listen, "--state", text(&ann)]);
    shop.deployment.keep("listener", on_machine(&machine, &client));
    let known = || shop.deployment.ok(&["device", "posture", DEVICE]);
    wait("the serial number", || exchange(address).is_err() && known().contains("serial: PF3ABC12"));
    assert_eq!(shop.deployment.get("devices?find=pf3abc")["devices"][0]["serial"], "PF3ABC12");

    let token = shop.deployment.json(&["token", "create", "intune", "--role", "reporter", "--json"]);
    let token = format!("\u{feff}{}\r", token["token"].as_str().expect("a token"));
    let export = shop.deployment.path("devices.csv");
    let report = |rows: &str, more: &[&str]| {
        let head = "#TYPE Selected.ManagedDevice\nId,SerialNumber,LastSyncDateTime,IsEncrypted,ComplianceState\n";
        fs::write(&export, utf16(&format!("{head}{rows}"))).expect("the file is written");
        let mut command = shop.deployment.command(&["device", "report", "intune", text(&export)]);
        let output = command.args(more).env("SELVEDGE_TOKEN", &token).output().expect("the command runs");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let good = format!("7c0e,pf3abc12,{},True,compliant\n7c0f,,,False,unknown\n", now_s());
    let (is_done, said) = report(&good, &["--dry-run"]);
    assert!(is_done && said.contains("compliant=true disk_encrypted=true"), "{said}");
    let (is_done, said) = report(&format!("{good}{}", good.replace("True", "False")), &[]);
    assert!(!is_done && said.contains("have conflicting facts"), "{said}");
    assert!(!known().contains("by intune"), "{}", known());
    let (is_done, said) = report(&good, &[]);
    assert!(is_done && said.contains("1 devices reported") && said.contains("serial number: line 4"), "{said}");
    wait("access", || exchange(address).is_ok());

    let (is_done, said) = report(&good, &["--serials-from", "inventory"]);
    assert!(!is_done && said.contains("no device matches a serial number"), "{said}");
}

#[test]
fn the_first_connection_of_a_new_device_waits_for_its_posture() {
    let shop = Shop::open(3);
    let first = shop.deployment.client("first", "ann@test.example");
    wait("the connector", || shop.nc(&first, "shop.internal", shop.app.port()).0 == "HELLO\n");
    let profile = "{kind: Posture, name: known, files: [/etc/passwd]}";
    let infected = "{kind: Posture, name: infected, files: [/etc/selvedge-infected]}";
    for (policy, devices) in [("unless: {posture: [known]}", 0..4), ("when: {posture: [infected]}", 4..8)] {
        shop.deployment.apply_lines(&format!("{profile}\n{infected}\n{{kind: Policy, name: no, deny: {{{policy}}}}}"));
        for number in devices {
            let device = shop.deployment.client(&format!("device-{number}"), "ann@test.example");
            if number % 2 == 0 {
                shop.deployment.ok(&["client", "ping", &shop.target(), "--state", text(&device)]);
            }
            let (answer, why, _) = shop.nc(&device, "shop.internal", shop.app.port());
            assert_eq!(answer, "HELLO\n", "device {number}: {why}");
        }
    }
}
