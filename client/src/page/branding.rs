//! The organisation's name, logo and help contact on the page.

use std::time::Duration;

use selvedge_proto::branding::page_style;
use selvedge_proto::control::Branding;
use tokio::time::timeout;

use super::Page;
use crate::up::ThroughSocket;

/// The browser shows nothing until it has the style sheet.
const LOGO_TIMEOUT: Duration = Duration::from_secs(2);

/// The logo that was fetched last.
#[derive(Default)]
pub(super) struct CachedLogo {
    id: String,
    url: String,
}

impl Page {
    /// Empty until a broker has sent it.
    pub(super) async fn branding(&self) -> Branding {
        self.overview().await.0.branding()
    }

    /// The common style sheet, with the logo if it is available.
    pub(super) async fn style(&self) -> String {
        let (overview, is_machine) = self.overview().await;
        let id = overview.branding().logo_id;
        if id.is_empty() {
            return page_style("");
        }
        let mut cached = self.logo.lock().await;
        if cached.id != id
            && let Ok(Some(url)) = timeout(LOGO_TIMEOUT, self.fetch_logo(is_machine)).await
        {
            *cached = CachedLogo { id, url };
        }
        page_style(&cached.url)
    }

    async fn fetch_logo(&self, is_machine: bool) -> Option<String> {
        let url = match is_machine {
            true => ThroughSocket(&self.settings.profile).logo().await,
            false => self.account.client().ok()?.logo().await,
        };
        url.ok().filter(|url| !url.is_empty())
    }
}
