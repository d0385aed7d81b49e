//! Google Workspace as a source, read through the Directory API of the Admin SDK.
//!
//! **Invariant:** a response that is missing or not understood is an error, never an empty list.

mod api;
mod groups;
mod key;
mod settings;
#[cfg(test)]
pub(crate) mod stand_in;
#[cfg(test)]
mod tests;
mod users;

use std::path::PathBuf;
use std::time::Duration;

use self::api::Api;
pub use self::settings::Settings;
use crate::config::SecretError;
use crate::listing::Listing;

/// Why the settings are invalid or a listing is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is invalid.
    #[error("`{name}` must be {expected}")]
    Setting {
        /// The setting's key.
        name: &'static str,
        /// Its valid values.
        expected: &'static str,
    },
    /// `attributes` names an unknown SCIM attribute.
    #[error("cannot map `{0}`: use one of {paths}", paths = crate::attributes::PATHS.join(", "))]
    Attribute(String),
    /// The key file is unreadable.
    #[error(transparent)]
    KeyFile(#[from] SecretError),
    /// The key file has no usable key.
    #[error("`{}` is not a service account key: create one of the type JSON in the Google Cloud console", .0.display())]
    Key(PathBuf),
    /// A connection failed.
    #[error("cannot reach Google: {0}")]
    Unreachable(String),
    /// A quota was still exhausted after all retries.
    #[error("rate limited by Google ({0}): select fewer `groups`, or raise `interval_s` or the project's quota")]
    RateLimited(String),
    /// Google returned an error.
    #[error("Google returned status {status} ({message}): {advice}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// Google's description.
        message: String,
        /// What the administrator can do.
        advice: &'static str,
    },
    /// A response does not follow the API's description.
    #[error("unexpected response from Google: {0}")]
    Malformed(String),
    /// A group was created, deleted or missing in every attempt.
    #[error("group `{0}` changed in Google while it was being read; if this persists, leave it out of `groups`")]
    Changed(String),
}

/// Reads users, and then groups, into an empty listing.
///
/// **Errors**: the listing is then incomplete, and keeps the users read so far.
pub async fn list(settings: &Settings, listing: &mut Listing) -> Result<(), Error> {
    list_with_backoff(settings, listing, Duration::from_secs(1)).await
}

async fn list_with_backoff(settings: &Settings, listing: &mut Listing, backoff: Duration) -> Result<(), Error> {
    let api = Api::sign_in(settings, backoff).await?;
    let users = users::list(&api, settings, listing).await?;
    listing.finish_users();
    groups::list(&api, settings, &users, listing).await
}
