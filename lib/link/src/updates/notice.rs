//! Tells the user about an update that their client will not install by itself.

use reqwest::Url;
use selvedge_proto::control::UpdateOffer;
use selvedge_update::Version;
use serde::{Deserialize, Serialize};

use crate::streams::Links;

/// A newer version to install by hand.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UpdateNotice {
    /// The version on the download page.
    pub version: Version,
    /// The cluster's download page; always HTTPS.
    pub url: String,
}

impl Links {
    /// The update to tell the user about; `None` if this machine is up to date or updates itself.
    pub fn update_notice(&self) -> Option<UpdateNotice> {
        let is_manual = !self.end.updates.status().unsupported.is_empty();
        super::offers(self).iter().find_map(|offer| UpdateNotice::of(offer, &Version::current())).filter(|_| is_manual)
    }
}

impl UpdateNotice {
    fn of(offer: &UpdateOffer, running: &Version) -> Option<Self> {
        let version = offer.version.parse::<Version>().ok().filter(|version| version > running)?;
        let url = Url::parse(&offer.download_url).ok().filter(|url| url.scheme() == "https")?;
        Some(Self { version, url: url.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "https://access.example.com/download";

    fn link(version: &str, url: &str) -> Option<String> {
        let offer = UpdateOffer { version: version.into(), download_url: url.into(), ..UpdateOffer::default() };
        UpdateNotice::of(&offer, &"1.9.0".parse().unwrap()).map(|notice| notice.url)
    }

    #[test]
    fn only_a_newer_version_is_announced() {
        assert_eq!(link("1.10.0", URL).as_deref(), Some(URL));
        for version in ["1.9.0", "1.9.0-rc.1", ""] {
            assert_eq!(link(version, URL), None, "{version}");
        }
    }

    #[test]
    fn the_link_is_safe_in_a_page_and_in_a_terminal() {
        assert_eq!(link("2.0.0", "javascript:alert(1)"), None);
        assert_eq!(link("2.0.0", "https://a.example/\u{1b}c").as_deref(), Some("https://a.example/%1Bc"));
    }
}
