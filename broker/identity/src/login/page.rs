//! The pages that users see while they log in. They work without scripts.

use askama::Template;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse as _, Response};
use selvedge_domain::rows::Branding;
use selvedge_proto::branding::help_url;

/// Nothing from elsewhere, and no frames around the pages.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; frame-ancestors 'none'";

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    content: &'a Content,
    branding: &'a Branding,
    help_url: Option<String>,
}

/// What a page has inside its layout. The response carries it until [`branded`].
#[derive(Clone)]
struct Content {
    heading: String,
    html: String,
}

impl Content {
    fn in_layout(&self, branding: &Branding) -> askama::Result<String> {
        Layout { content: self, branding, help_url: help_url(&branding.help) }.render()
    }
}

/// Gives a page from [`render`] the organisation's name, logo and help contact. Leaves other responses alone.
pub fn branded(context: &crate::IdentityContext, mut response: Response) -> Response {
    let Some(content) = response.extensions_mut().remove::<Content>() else { return response };
    let Some(branding) = context.cluster.state().organisation() else { return response };
    response.headers_mut().remove(header::CONTENT_LENGTH);
    match content.in_layout(&branding) {
        Ok(html) => response.map(|_| axum::body::Body::from(html)),
        Err(error) => selvedge_broker_context::Problem::internal(&error).into_response(),
    }
}

/// A page with a heading and a template's content.
pub fn render(status: StatusCode, heading: &str, content: &impl Template) -> Response {
    let plain = Branding { name: "Selvedge".to_owned(), ..Branding::default() };
    let content = content.render().map(|html| Content { heading: heading.to_owned(), html });
    let (html, content) = match content.and_then(|content| Ok((content.in_layout(&plain)?, content))) {
        Ok(rendered) => rendered,
        Err(error) => return selvedge_broker_context::Problem::internal(&error).into_response(),
    };
    let mut response = (status, axum::Extension(content), Html(html)).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

/// Saves the user the click on the page of [`posting`].
pub(super) const SUBMIT_SCRIPT: &str = "document.forms[0].submit();\n";

#[derive(Template)]
#[template(path = "posting.html")]
struct PostingPage<'a> {
    url: &'a str,
    request: &'a str,
    relay_state: &'a str,
}

/// A page that posts a SAML request to an identity provider.
pub(super) fn posting(url: &str, request: &str, relay_state: &str) -> Response {
    render(StatusCode::OK, "Continue to your identity provider", &PostingPage { url, request, relay_state })
}

/// A way on from a page.
pub(super) struct Link {
    pub(super) label: &'static str,
    pub(super) url: String,
}

#[derive(Template)]
#[template(path = "problem.html")]
struct ProblemPage<'a> {
    why: &'a str,
    links: &'a [Link],
}

/// A page that says why a login cannot go on, and where to go instead. The first link is a button.
pub(super) fn problem(status: StatusCode, heading: &str, why: &str, links: &[Link]) -> Response {
    render(status, heading, &ProblemPage { why, links })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn text_cannot_become_markup() {
        let text = "<b a='\"'>&";
        let links = [Link { label: "Retry", url: text.to_owned() }];
        for page in [problem(StatusCode::GONE, text, text, &links), posting(text, text, text)] {
            assert_eq!(page.headers()[header::CONTENT_SECURITY_POLICY], POLICY);
            let body = axum::body::to_bytes(page.into_body(), usize::MAX).await.unwrap();
            let html = String::from_utf8_lossy(&body);
            assert!(html.contains("&#60;b a=&#39;&#34;&#39;&#62;&#38;") && !html.contains("<b a="), "{html}");
        }
    }
}
