//! Windows: facts about the machine's security, from the registry and from WMI, whose numbers are the same in every language.
//!
//! **Invariant:** a fact that cannot be determined is left out, never guessed.
//!
//! **Source** the WMI classes `Win32_BIOS`, `Win32_EncryptableVolume` and `MSFT_NetFirewallProfile`.

use std::collections::BTreeMap;

/// For PowerShell; prints `NAME=VALUE` lines. A query that fails prints nothing: that of BitLocker needs an administrator.
pub(crate) const SCRIPT: &str = "$ErrorActionPreference = 'SilentlyContinue'; \
    Get-CimInstance Win32_BIOS | ForEach-Object { 'serial=' + $_.SerialNumber }; \
    Get-CimInstance -Namespace root/cimv2/Security/MicrosoftVolumeEncryption Win32_EncryptableVolume -ErrorVariable failed | \
    ForEach-Object { 'volume=' + $_.VolumeType + ' ' + $_.ProtectionStatus }; if ($failed) { 'volume=unknown' }; \
    Get-NetFirewallProfile -PolicyStore ActiveStore | ForEach-Object { 'firewall=' + [int]$_.Enabled }; \
    'complete=1'";

/// Domain, private and public.
const FIREWALL_PROFILES: usize = 3;

/// Values from the registry.
#[derive(Default)]
pub(crate) struct Registry {
    /// Major, minor, build and revision.
    pub(crate) version: [Option<u32>; 4],
    /// The policy "Interactive logon: Machine inactivity limit".
    pub(crate) inactivity_limit_s: Option<u32>,
    /// Each user's screen saver: is it active, does it ask for the password, and after how many seconds does it start?
    pub(crate) screen_savers: Vec<[Option<u32>; 3]>,
}

/// The facts in the registry and in the output of [`SCRIPT`].
pub(crate) fn facts(registry: &Registry, output: &str) -> BTreeMap<String, String> {
    // Part of the volumes would say nothing about the others.
    let output = if values(output, "complete").is_empty() { "" } else { output };
    super::known([
        ("os", Some("windows".to_owned())),
        ("os_version", version(registry.version)),
        ("serial", values(output, "serial").first().map(|serial| (*serial).to_owned())),
        ("disk_encrypted", is_encrypted(&values(output, "volume")).map(|is| is.to_string())),
        ("firewall", has_firewall(&values(output, "firewall")).map(|is| is.to_string())),
        ("screen_lock", locks(registry).then(|| true.to_string())),
    ])
}

fn values<'a>(output: &'a str, name: &str) -> Vec<&'a str> {
    output.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('=')).map(str::trim).collect()
}

fn version([major, minor, build, revision]: [Option<u32>; 4]) -> Option<String> {
    let revision = revision.map(|revision| format!(".{revision}")).unwrap_or_default();
    Some(format!("{}.{}.{}{revision}", major?, minor?, build?))
}

/// Each volume is its type (0 system, 1 fixed, 2 portable) and its protection (0 off or suspended, 1 on, 2 unknown).
fn is_encrypted(volumes: &[&str]) -> Option<bool> {
    if volumes.iter().any(|volume| matches!(*volume, "0 0" | "1 0")) {
        return Some(false);
    }
    let is_fine = |volume: &&str| matches!(*volume, "0 1" | "1 1") || volume.starts_with("2 ");
    (volumes.contains(&"0 1") && volumes.iter().all(is_fine)).then_some(true)
}

fn has_firewall(profiles: &[&str]) -> Option<bool> {
    if profiles.contains(&"0") { Some(false) } else { (profiles == ["1"; FIREWALL_PROFILES]).then_some(true) }
}

/// False means unknown: power settings can also lock the screen.
fn locks(registry: &Registry) -> bool {
    let savers = &registry.screen_savers;
    matches!(registry.inactivity_limit_s, Some(1..))
        || (!savers.is_empty() && savers.iter().all(|saver| matches!(saver, [Some(1), Some(1), Some(1..)])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secure_machine_has_every_fact_and_interrupted_output_gives_none() {
        let registry = Registry {
            version: [10, 0, 22_631, 4_890].map(Some),
            inactivity_limit_s: Some(900),
            ..Registry::default()
        };
        let output = "serial=PF3ABC12 \r\nvolume=0 1\r\nfirewall=1\r\nfirewall=1\r\nfirewall=1\r\n";
        let expected = serde_json::json!({
            "os": "windows", "os_version": "10.0.22631.4890", "serial": "PF3ABC12",
            "disk_encrypted": "true", "firewall": "true", "screen_lock": "true",
        });
        assert_eq!(serde_json::json!(facts(&registry, &format!("{output}complete=1\r\n"))), expected);
        for output in [output, "", "serial=\r\ncomplete=1\r\n"] {
            assert_eq!(facts(&Registry::default(), output).into_keys().collect::<Vec<_>>(), ["os"]);
        }
    }

    #[test]
    fn every_fixed_volume_must_be_protected() {
        for (volumes, expected) in [
            (&["0 1", "1 1", "2 0"][..], Some(true)),
            (&["0 1", "1 0"], Some(false)),
            (&["0 0", "1 2"], Some(false)),
            (&["0 1", "1 2"], None),
            (&["0 1", "1"], None),
            (&["1 1"], None),
            (&[], None),
        ] {
            assert_eq!(is_encrypted(volumes), expected, "{volumes:?}");
        }
    }

    #[test]
    fn every_profile_of_the_firewall_must_be_on() {
        assert_eq!(has_firewall(&["1", "0", "1"]), Some(false));
        assert_eq!(has_firewall(&["1", "2", "1"]), None);
        assert_eq!(has_firewall(&["1"]), None);
    }

    #[test]
    fn the_screen_of_every_logged_on_user_must_lock() {
        let secure = [1, 1, 600].map(Some);
        let with = |screen_savers| locks(&Registry { screen_savers, ..Registry::default() });
        assert_eq!([vec![secure, secure], vec![secure, [None; 3]], vec![]].map(with), [true, false, false]);
    }

    #[test]
    fn a_screen_saver_counts_only_if_it_starts_and_asks_for_the_password() {
        let with = |saver: [u32; 3]| {
            locks(&Registry {
                screen_savers: vec![saver.map(Some)],
                inactivity_limit_s: Some(0),
                ..Registry::default()
            })
        };
        assert_eq!([[1, 1, 600], [0, 1, 600], [1, 0, 600], [1, 1, 0]].map(with), [true, false, false, false]);
    }
}
