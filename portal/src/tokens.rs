//! The page on which users make and revoke their own tokens.

use askama::Template;
use hyper::StatusCode;
use hyper::body::Incoming;
use selvedge_link::clock::unix_ms;
use selvedge_proto::control::{Branding, TokenInfo, TokenRequest, VisitAnswer, VisitPurpose};
use selvedge_proto::program::{Token, new_secret, secret_sha256};

use super::Response;
use super::pages::{self, Problem};
use super::route::{Asked, field};

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;
/// The lifetimes to choose from. Each is cut to what the application allows.
const LIVES_S: [u64; 6] = [HOUR_S, DAY_S, 7 * DAY_S, 30 * DAY_S, 90 * DAY_S, 365 * DAY_S];
const LIFE_DEFAULT_S: u64 = 30 * DAY_S;

#[derive(Template)]
#[template(path = "portal/tokens.html")]
struct Page<'a> {
    branding: &'a Branding,
    heading: &'a str,
    problem: String,
    /// A token that was just created, and the URL of its application.
    new: Option<(String, String)>,
    tokens: Vec<Listed>,
    /// Host names and labels of the applications that accept a token of this user.
    applications: Vec<(&'a str, String)>,
    /// Seconds, label, and true for the one that is chosen.
    lives: Vec<(u64, String, bool)>,
}

struct Listed {
    id: String,
    name: String,
    about: String,
}

pub(super) async fn list(asked: &Asked<'_>) -> Result<Response, Problem> {
    Ok(page(asked, &ask(asked, VisitPurpose::ListTokens, TokenRequest::default()).await?, None))
}

pub(super) async fn create(asked: &Asked<'_>, body: &mut Option<Incoming>) -> Result<Response, Problem> {
    let form = pages::form(body).await?;
    let (hostname, secret) = (field(&form, "application"), new_secret().ok_or(Problem::Busy)?);
    let max_s = asked.site.application(&hostname).map_or(0, |own| own.token_life_s.into());
    let request = TokenRequest {
        name: field(&form, "name").trim().to_owned(),
        life_s: field(&form, "life_s").parse().unwrap_or(LIFE_DEFAULT_S).max(1).min(max_s),
        secret_sha256: secret_sha256(&secret),
        hostname: hostname.clone(),
        id: String::new(),
    };
    let answer = ask(asked, VisitPurpose::CreateToken, request).await?;
    let token = (!answer.new_token.is_empty()).then(|| Token { id: &answer.new_token, secret: &secret }.reveal());
    Ok(page(asked, &answer, token.map(|token| (token, asked.site.origin(&hostname)))))
}

pub(super) async fn revoke(asked: &Asked<'_>, body: &mut Option<Incoming>) -> Result<Response, Problem> {
    let request = TokenRequest { id: field(&pages::form(body).await?, "id"), ..TokenRequest::default() };
    let answer = ask(asked, VisitPurpose::RevokeToken, request).await?;
    Ok(if answer.outcome.is_empty() { pages::redirect("/.selvedge/tokens") } else { page(asked, &answer, None) })
}

async fn ask(asked: &Asked<'_>, purpose: VisitPurpose, request: TokenRequest) -> Result<VisitAnswer, Problem> {
    let grant = asked.cookies.grant.as_ref().ok_or(Problem::SignIn)?;
    let answer = asked.client(grant.signed.clone()).manage_tokens(purpose, request).await?;
    if answer.visitor.is_some() { Ok(answer) } else { Err(Problem::SignIn) }
}

fn page(asked: &Asked<'_>, answer: &VisitAnswer, new: Option<(String, String)>) -> Response {
    let usable: Vec<_> = answer.allowed.iter().filter_map(|hostname| asked.site.application(hostname)).collect();
    let longest_s = usable.iter().map(|own| u64::from(own.token_life_s)).max().unwrap_or(0);
    let mut lives_s = LIVES_S.map(|life_s| life_s.min(longest_s)).to_vec();
    lives_s.dedup();
    let chosen_s = LIFE_DEFAULT_S.min(longest_s);
    let listed = |token: &TokenInfo| {
        let title = asked.site.application(&token.hostname).map_or(&token.hostname, |own| &own.title);
        let left = span(token.expires_ms.saturating_sub(unix_ms()) / 1_000);
        Listed { id: token.id.clone(), name: token.name.clone(), about: format!("{title} · expires in {left}") }
    };
    let label = |title: &str, life_s: u32| format!("{title} (at most {})", span(life_s.into()));
    let page = Page {
        branding: &asked.site.branding,
        heading: "Access tokens",
        problem: pages::sentence(&answer.outcome.replace('`', "")),
        new,
        tokens: answer.tokens.iter().map(listed).collect(),
        applications: usable.iter().map(|own| (own.hostname.as_str(), label(&own.title, own.token_life_s))).collect(),
        lives: lives_s.into_iter().map(|life_s| (life_s, span(life_s), life_s == chosen_s)).collect(),
    };
    pages::html(if answer.outcome.is_empty() { StatusCode::OK } else { StatusCode::UNPROCESSABLE_ENTITY }, &page)
}

/// A time in its largest unit, rounded.
fn span(seconds: u64) -> String {
    let units = [(DAY_S, "day"), (HOUR_S, "hour"), (60, "minute")];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds * 100 >= size * 99).unwrap_or((1, "second"));
    let count = (seconds + size / 2) / size;
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}
