//! Tells the user about an update that their client will not install by itself.

use reqwest::Url;
use selvedge_proto::control::UpdateOffer;
use selvedge_proto::identity::Kind;
use selvedge_update::Version;
use serde::{Deserialize, Serialize};

use crate::streams::Links;

/// A newer version to install by hand.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UpdateNotice {
    /// The version that the administrator has chosen for clients.
    pub version: Version,
    /// The cluster's download page; always HTTPS.
    pub url: String,
}

impl Links {
    /// The update to tell the user about; `None` if this machine is up to date or updates itself.
    pub fn update_notice(&self) -> Option<UpdateNotice> {
        // The instances of a workload share one identity, so rollouts leave them out.
        let is_manual = self.end.spiffe.kind() == Kind::Workload
            || self.end.updates.updater.status().borrow().unsupported.is_some();
        UpdateNotice::of(&super::offers(self), &Version::current()).filter(|_| is_manual)
    }
}

impl UpdateNotice {
    /// All connected brokers must agree: one that offers nothing may still run an older version.
    fn of(offers: &[UpdateOffer], running: &Version) -> Option<Self> {
        let offer = offers.first().filter(|first| offers.iter().all(|other| other.version == first.version))?;
        let version = offer.version.parse::<Version>().ok().filter(|version| version > running)?;
        let url = Url::parse(&offer.download_url).ok().filter(|url| url.scheme() == "https")?;
        Some(Self { version, url: url.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "https://access.example.com/download";

    fn link(versions: &[&str], url: &str) -> Option<String> {
        let offer = |version: &&str| UpdateOffer { version: (*version).into(), attempt: 0, download_url: url.into() };
        let offers: Vec<_> = versions.iter().map(offer).collect();
        UpdateNotice::of(&offers, &"1.9.0".parse().unwrap()).map(|notice| notice.url)
    }

    #[test]
    fn only_a_newer_version_that_all_brokers_offer_is_announced() {
        assert_eq!(link(&["1.10.0", "1.10.0"], URL).as_deref(), Some(URL));
        for versions in [&["1.9.0"][..], &["1.9.0-rc.1"], &["1.10.0", ""], &[]] {
            assert_eq!(link(versions, URL), None, "{versions:?}");
        }
    }

    #[test]
    fn the_link_is_safe_in_a_page_and_in_a_terminal() {
        assert_eq!(link(&["2.0.0"], "javascript:alert(1)"), None);
        assert_eq!(link(&["2.0.0"], "https://a.example/\u{1b}c").as_deref(), Some("https://a.example/%1Bc"));
    }
}
