//! Rules in the name resolution policy table, which send the questions about a domain to a name server.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::os::windows::process::CommandExt as _;
use std::process::Command;

use windows_sys::Win32::System::GroupPolicy::{RP_FORCE, RefreshPolicyEx};
use windows_sys::Win32::System::Threading::CREATE_NO_WINDOW;
use winreg::HKLM;
use winreg::enums::{KEY_ALL_ACCESS, REG_OPTION_VOLATILE};

use crate::os::pure::resolver_plan::{self, Changes, Rule};

pub(crate) const NAME: &str = "name resolution policy rules";

const LOCAL: &str = r"SYSTEM\CurrentControlSet\Services\Dnscache\Parameters\DnsPolicyConfig";
/// While this key exists, even if it is empty, Windows ignores the local ones.
const GROUP_POLICY: &str = r"SOFTWARE\Policies\Microsoft\Windows NT\DNSClient\DnsPolicyConfig";
/// `ConfigOptions`: the rule names a server.
const GENERIC_SERVER: u32 = 8;

/// Makes programs ask `server` about exactly these domains. Windows gets no search domains.
pub(crate) fn set(server: Ipv4Addr, domains: &[String], _search: &[String]) -> io::Result<()> {
    let wanted = resolver_plan::rules(server, domains);
    let has_policy = HKLM.open_subkey(GROUP_POLICY).is_ok();
    let in_policy = Changes::new(&read(GROUP_POLICY), if has_policy { wanted.clone() } else { BTreeMap::new() });
    let local = Changes::new(&read(LOCAL), wanted);
    let changed = apply(LOCAL, &local).and_then(|()| apply(GROUP_POLICY, &in_policy));
    changed.map_err(|error| io::Error::new(error.kind(), format!("cannot change the {NAME}: {error}")))?;
    if !in_policy.is_empty() {
        if read(GROUP_POLICY).is_empty() {
            // An empty key would disable other programs' local rules. Fails if somebody has just added one.
            let _ = HKLM.delete_subkey(GROUP_POLICY);
        }
        // SAFETY: the call has no preconditions. If it fails, the rules take effect with the next refresh.
        unsafe { RefreshPolicyEx(1, RP_FORCE) };
    }
    if !local.is_empty() || !in_policy.is_empty() {
        // If this fails, earlier answers stay until they expire.
        let _ = Command::new(super::tool("ipconfig.exe")).arg("/flushdns").creation_flags(CREATE_NO_WINDOW).output();
    }
    Ok(())
}

fn read(table: &str) -> BTreeMap<String, Rule> {
    let Ok(table) = HKLM.open_subkey(table) else { return BTreeMap::new() };
    let rule = |name: &str| {
        let key = table.open_subkey(name)?;
        io::Result::Ok(Rule { names: key.get_value("Name")?, server: key.get_value("GenericDNSServers")? })
    };
    table.enum_keys().flatten().map(|name| (name.clone(), rule(&name).unwrap_or_default())).collect()
}

fn apply(path: &str, changes: &Changes<Rule>) -> io::Result<()> {
    if changes.is_empty() {
        return Ok(());
    }
    let (table, _) = HKLM.create_subkey(path)?;
    for (name, rule) in &changes.write {
        // Volatile, so that a restart of the machine removes it.
        let (key, _) = table.create_subkey_with_options_flags(name, REG_OPTION_VOLATILE, KEY_ALL_ACCESS)?;
        key.set_value("Version", &2_u32)?;
        key.set_value("ConfigOptions", &GENERIC_SERVER)?;
        key.set_value("GenericDNSServers", &rule.server)?;
        key.set_value("Name", &rule.names)?;
    }
    changes.remove.iter().try_for_each(|name| table.delete_subkey(name))
}
