//! The organisation's logo and help contact.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use selvedge_domain::logo::Logo;

use crate::{Context, Problem};

/// An SVG that is opened directly must not act as a page of this origin.
const LOGO_POLICY: &str = "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:";

pub(super) async fn logo(State(context): State<Arc<Context>>) -> Result<Response, Problem> {
    let branding = context.cluster.state().organisation().filter(|branding| !branding.logo.is_empty());
    let branding = branding.ok_or_else(|| Problem::not_found("the organisation has no logo"))?;
    let logo = Logo::parse(&branding.logo).map_err(|error| Problem::internal(&error))?;
    let headers = [
        (header::CONTENT_TYPE, logo.media_type),
        (header::CONTENT_SECURITY_POLICY, LOGO_POLICY),
        (header::CONTENT_DISPOSITION, "attachment"),
    ];
    Ok((headers, logo.bytes).into_response())
}

/// Where a help contact links to; `None` for plain text.
pub(super) fn help_url(help: &str) -> Option<String> {
    if help.starts_with("https://") && !help.contains(' ') {
        return Some(help.to_owned());
    }
    let is_plain = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_alphanumeric() || ".-_+".contains(c));
    let (user, domain) = help.split_once('@')?;
    (is_plain(user) && is_plain(domain)).then(|| format!("mailto:{help}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_https_urls_become_links() {
        assert_eq!(help_url("it@a.test").as_deref(), Some("mailto:it@a.test"));
        assert_eq!(help_url("https://a.test/@it").as_deref(), Some("https://a.test/@it"));
        for text in ["javascript:void(0)//@a.test", "Ask it@a.test", "@helpdesk", ""] {
            assert_eq!(help_url(text), None, "{text}");
        }
    }
}
