//! What to change so that the system uses our PAC file, and how to undo that.
//!
//! **Invariant:** undoing restores what was there before, however much of the change was made, and leaves alone what
//! somebody else has set since.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The system's settings by their scope: the user on Windows, each network service on macOS.
pub(crate) type Settings = BTreeMap<String, Setting>;

/// The proxy setting of one scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setting {
    /// URL of the PAC file. An empty one is not the same as none.
    pub(crate) url: Option<String>,
    /// The PAC file is used.
    pub(crate) is_enabled: bool,
    /// A proxy server is used. This is never changed.
    pub(crate) has_server: bool,
}

/// A change, which is stored before it is made.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    url: String,
    before: Settings,
}

/// Why the settings are not changed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// Our file sends public names past every proxy.
    #[error("`{0}` already has a proxy, so its settings were not changed: configure your browser's proxy instead")]
    InUse(String),
    #[error("this machine has no network service")]
    NoScope,
}

impl Plan {
    pub(crate) fn new(now: Settings, url: &str) -> Result<Self, Refusal> {
        if let Some((scope, _)) = now.iter().find(|(_, setting)| setting.is_enabled || setting.has_server) {
            return Err(Refusal::InUse(scope.clone()));
        }
        if now.is_empty() { Err(Refusal::NoScope) } else { Ok(Self { url: url.to_owned(), before: now }) }
    }

    /// What to write to make the change.
    pub(crate) fn changes(&self) -> Settings {
        let ours = Setting { url: Some(self.url.clone()), is_enabled: true, has_server: false };
        self.before.keys().map(|scope| (scope.clone(), ours.clone())).collect()
    }

    /// What to write to undo it.
    pub(crate) fn undo(mut self, now: &Settings) -> Settings {
        // A network service that was renamed since has our URL under its new name.
        for (scope, _) in now.iter().filter(|(_, setting)| setting.url.as_ref() == Some(&self.url)) {
            self.before.entry(scope.clone()).or_default();
        }
        self.before.retain(|scope, before| {
            // Writing a URL enables it on macOS, so an undo that was interrupted leaves the old one enabled.
            let is_ours =
                |now: &Setting| now.url.as_ref() == Some(&self.url) || (now.url == before.url && now.is_enabled);
            now.get(scope).is_some_and(is_ours)
        });
        self.before
    }
}

/// What to write to disable the PAC files of ours that no proxy serves any more.
pub(crate) fn abandoned(now: Settings, is_served: impl Fn(SocketAddr) -> bool) -> Settings {
    let proxy = |setting: &Setting| own_proxy(setting.url.as_ref()?).filter(|_| setting.is_enabled);
    let abandoned = now.into_iter().filter(|(_, setting)| proxy(setting).is_some_and(|address| !is_served(address)));
    abandoned.map(|(scope, _)| (scope, Setting::default())).collect()
}

/// The proxy that serves the PAC file at `url`, if that file is ours.
pub(crate) fn own_proxy(url: &str) -> Option<SocketAddr> {
    let (address, query) = url.strip_prefix("http://")?.split_once("/proxy.pac?")?;
    let (key, _version) = query.split_once('-')?;
    let is_ours = key.len() == 32 && key.bytes().all(|byte| byte.is_ascii_hexdigit());
    address.parse().ok().filter(|address: &SocketAddr| is_ours && address.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: &str = "http://127.0.0.1:1080/proxy.pac";

    fn setting(url: Option<&str>, is_enabled: bool) -> Setting {
        Setting { url: url.map(str::to_owned), is_enabled, has_server: false }
    }

    fn machine() -> Settings {
        let scopes = [("absent", None), ("disabled", Some("http://old.test/pac")), ("empty", Some(""))];
        scopes.into_iter().map(|(scope, url)| (scope.to_owned(), setting(url, false))).collect()
    }

    /// The plan as the next process reads it.
    fn stored() -> Plan {
        serde_json::from_value(serde_json::json!(Plan::new(machine(), OURS).unwrap())).unwrap()
    }

    #[test]
    fn the_settings_are_restored_after_any_part_of_the_change() {
        for made in 0..=3 {
            let mut now = machine();
            now.extend(stored().changes().into_iter().take(made));
            assert_eq!(now.values().filter(|it| **it == setting(Some(OURS), true)).count(), made);
            let undo = stored().undo(&now);
            assert_eq!(undo.len(), made);
            now.extend(undo);
            assert_eq!(now, machine());
        }
    }

    #[test]
    fn an_interrupted_undo_is_finished_and_what_others_have_set_stays() {
        let now = Settings::from([
            ("absent".to_owned(), setting(Some("http://other.test/pac"), true)),
            ("disabled".to_owned(), setting(Some("http://old.test/pac"), true)),
            ("new".to_owned(), setting(None, false)),
            ("renamed".to_owned(), setting(Some(OURS), true)),
        ]);
        assert_eq!(
            stored().undo(&now),
            [
                ("disabled".to_owned(), setting(Some("http://old.test/pac"), false)),
                ("renamed".to_owned(), setting(None, false))
            ]
            .into()
        );
    }

    #[test]
    fn without_a_plan_only_our_own_file_is_disabled_and_only_if_nobody_serves_it() {
        let ours = |address: &str| format!("http://{address}/proxy.pac?{}-0", "a".repeat(32));
        let urls =
            [ours("127.0.0.1:1"), ours("127.0.0.1:2"), ours("192.0.2.1:1"), "http://127.0.0.1:1/proxy.pac?a-0".into()];
        let now = urls.iter().map(|url| (url.clone(), setting(Some(url), true))).collect();
        assert_eq!(abandoned(now, |address| address.port() == 2), [(urls[0].clone(), Setting::default())].into());
    }

    #[test]
    fn a_proxy_that_is_in_use_is_not_replaced() {
        for used in [setting(Some("http://corp.test/pac"), true), Setting { has_server: true, ..Setting::default() }] {
            let mut now = machine();
            now.insert("Wi-Fi".to_owned(), used);
            assert_eq!(Plan::new(now, OURS), Err(Refusal::InUse("Wi-Fi".to_owned())));
        }
        assert_eq!(Plan::new(Settings::new(), OURS), Err(Refusal::NoScope));
    }
}
