//! macOS: facts about the machine's security, from what its programs print.
//!
//! **Invariant:** output that is not recognised leaves the fact out.

use std::collections::BTreeMap;

/// The commands whose output [`facts`] takes, in this order.
pub(crate) const COMMANDS: [&[&str]; 5] = [
    &["/usr/bin/sw_vers", "-productVersion"],
    &["/usr/bin/uname", "-r"],
    &["/usr/sbin/ioreg", "-rd1", "-c", "IOPlatformExpertDevice"],
    &["/usr/bin/fdesetup", "status"],
    &["/usr/libexec/ApplicationFirewall/socketfilterfw", "--getglobalstate"],
];

/// Lower user IDs belong to the system, which owns the console at the login window.
const FIRST_USER_ID: u32 = 500;

/// The command that prints the screen lock setting. Root asks as the user at the console; `None` if there is none.
pub(crate) fn screen_lock_command(own_user: u32, console_user: Option<u32>) -> Option<Vec<String>> {
    let mut line = "/usr/sbin/sysadminctl -screenLock status".to_owned();
    if own_user == 0 {
        let user = console_user.filter(|user| *user >= FIRST_USER_ID)?;
        // `asuser` enters the user's session, but keeps the user ID.
        line = format!("/bin/launchctl asuser {user} /usr/bin/sudo -n -u #{user} {line}");
    }
    Some(line.split(' ').map(str::to_owned).collect())
}

/// The facts in the output of [`COMMANDS`] and [`screen_lock_command`]. That of a command which failed is empty.
pub(crate) fn facts([system, kernel, platform, vault, firewall, lock]: [&str; 6]) -> BTreeMap<String, String> {
    super::known([
        ("os", Some("macos".to_owned())),
        ("os_version", version(system)),
        ("kernel", version(kernel)),
        ("serial", serial(platform)),
        ("disk_encrypted", is_encrypted(vault).map(|is| is.to_string())),
        ("firewall", has_firewall(firewall).map(|is| is.to_string())),
        ("screen_lock", locks(lock).map(|is| is.to_string())),
    ])
}

fn version(output: &str) -> Option<String> {
    let text = output.trim();
    text.split('.').all(|part| part.parse::<u32>().is_ok()).then(|| text.to_owned())
}

fn serial(output: &str) -> Option<String> {
    let value = output.lines().find_map(|line| line.trim().strip_prefix(r#""IOPlatformSerialNumber" = ""#))?;
    value.strip_suffix('"').map(str::to_owned)
}

fn is_encrypted(output: &str) -> Option<bool> {
    if output.contains("cryption in progress") || output.starts_with("FileVault is Off") {
        return Some(false);
    }
    output.starts_with("FileVault is On.").then_some(true)
}

/// State 2 blocks all incoming connections.
fn has_firewall(output: &str) -> Option<bool> {
    match output.split_once("(State = ")?.1.split_once(')')?.0 {
        "0" => Some(false),
        "1" | "2" => Some(true),
        _ => None,
    }
}

fn locks(output: &str) -> Option<bool> {
    if output.contains("screenLock is off") {
        return Some(false);
    }
    output.contains("screenLock delay is ").then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secure_mac_has_every_fact_and_one_that_does_not_answer_only_its_system() {
        let found = facts([
            "15.3.1\n",
            "24.3.0\n",
            "+-o J314sAP  <class IOPlatformExpertDevice>\n    {\n      \"IOPlatformSerialNumber\" = \"C02XK1ABJG5H\"\n    }\n",
            "FileVault is On.\n",
            "Firewall is enabled. (State = 1)\n",
            "2025-03-01 10:00:00.000 sysadminctl[812:9001] screenLock delay is immediate\n",
        ]);
        let expected = serde_json::json!({
            "os": "macos", "os_version": "15.3.1", "kernel": "24.3.0", "serial": "C02XK1ABJG5H",
            "disk_encrypted": "true", "firewall": "true", "screen_lock": "true",
        });
        assert_eq!(serde_json::json!(found), expected);
        for output in ["", "Error: this command requires root access.\n"] {
            assert_eq!(facts([output; 6]).into_keys().collect::<Vec<_>>(), ["os"]);
        }
    }

    #[test]
    fn root_reports_the_screen_lock_of_the_console_user_and_never_its_own() {
        assert!(screen_lock_command(0, Some(501)).unwrap().join(" ").contains("-u #501 /usr/sbin/sysadminctl"));
        assert_eq!(screen_lock_command(502, Some(501)).unwrap()[0], "/usr/sbin/sysadminctl");
        for console_user in [None, Some(0), Some(88)] {
            assert_eq!(screen_lock_command(0, console_user), None);
        }
    }

    #[test]
    fn what_is_off_or_unfinished_is_false() {
        for output in [
            "FileVault is Off.\n",
            "FileVault is Off, but will be enabled after the next restart.\n",
            "FileVault is On.\nEncryption in progress: Percent completed = 12.0\n",
            "FileVault is On.\nDecryption in progress: Percent completed = 80.0\n",
        ] {
            assert_eq!(is_encrypted(output), Some(false), "{output}");
        }
        assert_eq!(has_firewall("Firewall is disabled. (State = 0)\n"), Some(false));
        assert_eq!(
            has_firewall("Firewall is blocking all non-essential incoming connections. (State = 2)\n"),
            Some(true)
        );
        assert_eq!(locks("sysadminctl[812:9001] screenLock is off\n"), Some(false));
    }
}
