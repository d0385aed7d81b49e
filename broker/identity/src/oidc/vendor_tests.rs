//! Answers that only vendors' services give, replayed from their documentation or source.

use jiff::Timestamp;
use reqwest::header::HeaderMap;
use serde_json::json;

use super::*;

fn provider(more: serde_json::Value) -> Description {
    let mut fields = json!({ "issuer": "", "authorization_endpoint": "", "token_endpoint": "", "jwks_uri": "" });
    fields.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    serde_json::from_value(fields).unwrap()
}

#[test]
fn errors_about_the_user_are_told_from_those_about_the_client_and_from_outages() {
    for (vendor, status, body, expected) in [
        (
            "Entra ID",
            400,
            r#"{"error":"interaction_required","error_description":"AADSTS53003: Access has been blocked"}"#,
            "user",
        ),
        ("Entra ID", 400, r#"{"error":"consent_required","error_description":"AADSTS65001"}"#, "user"),
        (
            "Entra ID",
            400,
            r#"{"error":"unauthorized_client","error_description":"AADSTS700016: Application not found"}"#,
            "client",
        ),
        ("Entra ID", 400, r#"{"error":"temporarily_unavailable"}"#, "outage"),
        (
            "Okta",
            400,
            r#"{"errorCode":"invalid_client","errorSummary":"Invalid value for 'client_id' parameter."}"#,
            "client",
        ),
        ("Auth0", 401, r#"{"error":"access_denied","error_description":"Unauthorized"}"#, "client"),
        ("Auth0", 403, r#"{"error":"invalid_grant","error_description":"Unknown or invalid refresh token."}"#, "user"),
        ("a proxy", 502, r#"{"error":"access_denied"}"#, "outage"),
        ("a proxy", 403, "<html>", "outage"),
    ] {
        let refusal: Refusal = serde_json::from_str(body).unwrap_or_default();
        let found = match refusal.into_error(StatusCode::from_u16(status).unwrap()) {
            Error::Refused(_) => "user",
            Error::Settings(_) => "client",
            _ => "outage",
        };
        assert_eq!(found, expected, "{vendor}: {body}");
    }
}

#[test]
fn a_pause_is_read_in_every_form_and_has_a_limit() {
    let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
    let reset = (now.as_second() + 40).to_string();
    for (name, value, seconds) in [
        ("retry-after", "120", 120),
        ("retry-after", "Thu, 01 Jan 2026 00:05:00 GMT", 300),
        ("retry-after", "999999999", 3_600),
        ("retry-after", "soon", 0),
        ("x-rate-limit-reset", &reset, 40),
    ] {
        let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
        assert_eq!(http::retry_after(&headers, now).as_secs(), seconds, "{value}");
    }
}

#[test]
fn google_and_entra_id_are_asked_in_their_own_ways() {
    let start = Start { max_age_s: Some(600), levels: vec!["c1".to_owned()], ..Start::default() };
    let asked = |issuer: &str, more| {
        let settings = spec::Directory { issuer: issuer.to_owned(), ..spec::Directory::default() };
        BTreeMap::from_iter(start.parameters(&settings, &provider(more)))
    };
    assert!(asked("https://accounts.google.com", json!({}))["claims"].contains("auth_time"));
    let entra =
        asked("https://login.microsoftonline.com/t/v2.0", json!({ "cloud_instance_name": "microsoftonline.com" }));
    assert!(entra["claims"].contains("\"acrs\"") && entra["max_age"] == "600", "{entra:?}");
    assert_eq!(asked("https://id.test", json!({}))["acr_values"], "c1");
}

#[test]
fn user_info_speaks_only_for_the_same_user_and_the_same_address() {
    let claims = |fields| serde_json::from_value::<Claims>(fields).unwrap();
    let mut own = claims(json!({ "sub": "1", "email": "boss@a.test" }));
    assert!(own.add(claims(json!({ "sub": "2", "email_verified": true }))).is_err());
    own.add(claims(json!({ "sub": "1", "email": "ann@a.test", "email_verified": true, "auth_time": 5 }))).unwrap();
    assert!(!own.is_true("email_verified") && own.seconds("auth_time").is_none());
}
