//! The organisation's name, logo and help contact on users' pages.

use crate::PAGE_STYLE;
use crate::control::Branding;

impl Branding {
    /// The name at the top of a page.
    pub fn title(&self) -> &str {
        if self.name.is_empty() { "Selvedge" } else { &self.name }
    }

    /// See [`help_url`].
    pub fn help_url(&self) -> Option<String> {
        help_url(&self.help)
    }
}

/// [`PAGE_STYLE`], with a logo if `logo_url` is the `data:` URL of an image.
///
/// A logo in the style sheet cannot be opened as a document, so an SVG's scripts never run in an application's origin.
pub fn page_style(logo_url: &str) -> String {
    let is_plain = logo_url.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":;,/+=".contains(&byte));
    if is_plain && logo_url.starts_with("data:image/") {
        format!("{PAGE_STYLE}.name::before {{ content: ''; background-image: url('{logo_url}'); }}\n")
    } else {
        PAGE_STYLE.to_owned()
    }
}

/// Where a help contact links to; `None` for plain text.
pub fn help_url(help: &str) -> Option<String> {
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
    fn only_an_inline_image_enters_the_style_sheet() {
        assert!(page_style("data:image/svg+xml;base64,AA==").contains("url('data:image/svg+xml;base64,AA==')"));
        for url in ["", "https://a.test/logo", "data:image/png;base64,'); color: red"] {
            assert_eq!(page_style(url), PAGE_STYLE, "{url}");
        }
    }

    #[test]
    fn only_addresses_and_https_urls_become_links() {
        assert_eq!(help_url("it@a.test").as_deref(), Some("mailto:it@a.test"));
        assert_eq!(help_url("https://a.test/@it").as_deref(), Some("https://a.test/@it"));
        for text in ["javascript:void(0)//@a.test", "Ask it@a.test", "@helpdesk", ""] {
            assert_eq!(help_url(text), None, "{text}");
        }
    }
}
