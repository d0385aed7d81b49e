//! What a portal presents, as brokers have sent it.

use std::collections::BTreeMap;

use bytes::Bytes;
use selvedge_proto::branding::page_style;
use selvedge_proto::control::{Branding, Challenge, PhoneSettings, PortalSettings, Position, WebApplication};

/// The start page and the applications of a portal group.
pub(super) struct Site {
    settings: PortalSettings,
    by_hostname: BTreeMap<String, WebApplication>,
    pub(super) branding: Branding,
    /// The style sheet of the portal's own pages, with the logo.
    pub(super) style: Bytes,
}

impl From<PortalSettings> for Site {
    fn from(mut settings: PortalSettings) -> Self {
        let applications = std::mem::take(&mut settings.applications).into_iter();
        let branding = settings.branding.take().unwrap_or_default();
        let style = page_style(&std::mem::take(&mut settings.logo)).into();
        Self { by_hostname: applications.map(|one| (one.hostname.clone(), one)).collect(), settings, branding, style }
    }
}

impl Site {
    /// Host name of the start page; empty if there is none.
    pub(super) fn hostname(&self) -> &str {
        &self.settings.hostname
    }

    pub(super) fn has_start_page(&self) -> bool {
        !self.hostname().is_empty()
    }

    /// The page that lists a user's applications: the start page, or else the brokers' account page.
    pub(super) fn start(&self) -> String {
        match self.login_url().split_once("/login/portal") {
            Some((brokers, _)) if !self.has_start_page() => format!("{brokers}/account"),
            _ => self.origin(self.hostname()),
        }
    }

    /// The origin at which users sign in for an application.
    pub(super) fn sign_in_origin(&self, hostname: &str) -> String {
        self.origin(if self.has_start_page() { self.hostname() } else { hostname })
    }

    pub(super) fn origin(&self, hostname: &str) -> String {
        format!("https://{}", self.authority(hostname))
    }

    /// A host name with the public port, unless that is the default one.
    pub(super) fn authority(&self, hostname: &str) -> String {
        match self.settings.port {
            0 | 443 => hostname.to_owned(),
            port => format!("{hostname}:{port}"),
        }
    }

    /// Where browsers sign in. It already has a query.
    pub(super) fn login_url(&self) -> &str {
        &self.settings.login_url
    }

    pub(super) fn application(&self, hostname: &str) -> Option<&WebApplication> {
        self.by_hostname.get(hostname)
    }

    pub(super) fn applications(&self) -> impl Iterator<Item = &WebApplication> {
        self.by_hostname.values()
    }

    /// Every host name, that of the start page first.
    pub(super) fn hostnames(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.hostname())
            .filter(|name| !name.is_empty())
            .chain(self.by_hostname.keys().map(String::as_str))
    }

    /// `None` while phone access is off.
    pub(super) fn phones(&self) -> Option<&PhoneSettings> {
        self.settings.phones.as_ref()
    }

    /// The place in the log that these settings are from.
    pub(super) fn position(&self) -> Option<Position> {
        self.settings.position
    }

    /// Those of the group's ACME orders.
    pub(super) fn challenges(&self) -> &[Challenge] {
        &self.settings.challenges
    }

    pub(super) fn signing_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.settings.signing_keys.iter().map(Vec::as_slice)
    }
}
