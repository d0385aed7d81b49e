//! The organisation's logo and help contact.

use selvedge_link::stream::Answer;
use selvedge_proto::control::{Branding, LogoWanted, from_end};

use crate::source::Own;
use crate::{Client, Error, Source};

impl Client {
    /// Fetches the organisation's logo as a `data:` URL; empty if there is none, or the broker is busy.
    pub async fn logo(&self) -> Result<String, Error> {
        match self.source().await? {
            Source::Own(own) => own.logo().await,
            Source::Guest => self.guest().await?.logo().await,
        }
    }

    /// Adds the help contact to a denial that users may not be able to resolve themselves.
    pub(crate) async fn with_help(&self, mut error: Error) -> Error {
        if let Error::NoSuchName { help, .. } | Error::Posture { help, .. } | Error::DeviceUnapproved { help } =
            &mut error
        {
            let branding = match self.own().ok() {
                Some(own) => own.branding(),
                None => self.status_now().await.ok().and_then(|status| status.organisation),
            };
            *help = branding.map(|branding| branding.help).filter(|contact| !contact.is_empty());
        }
        error
    }
}

impl Own {
    pub(crate) fn branding(&self) -> Option<Branding> {
        Some(self.end.branding.borrow().clone()).filter(|branding| !branding.name.is_empty())
    }

    pub(crate) async fn logo(&self) -> Result<String, Error> {
        match self.ask_any("", 0, |request| from_end::Message::LogoWanted(LogoWanted { request })).await? {
            Answer::Why(url) => Ok(url),
            _ => Err(crate::source::another_answer()),
        }
    }
}
