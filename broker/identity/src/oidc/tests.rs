//! Tokens that must not log anyone in, whatever an identity provider or someone in between sends.

use aws_lc_rs::hmac;
use aws_lc_rs::signature::KeyPair as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::JwkSet;
use serde_json::{Value, json};

use super::token::{Claims, Expected, Invalid, verify};
use crate::testing::{HEADER, Signer, now_s};

fn keys(signers: &[&Signer]) -> JwkSet {
    let keys: Vec<Value> = signers.iter().map(|signer| signer.jwk()).collect();
    serde_json::from_value(json!({ "keys": keys })).unwrap()
}

fn claims(change: impl Fn(&mut Value)) -> String {
    let now_s = now_s();
    let mut claims = json!({
        "iss": "https://idp.test", "aud": "selvedge", "sub": "id-ann", "nonce": "n1", "iat": now_s, "exp": now_s + 300,
    });
    change(&mut claims);
    claims.to_string()
}

fn check(token: &str, keys: &JwkSet) -> Result<Claims, Invalid> {
    let expected = Expected {
        issuer: "https://idp.test",
        client_id: "selvedge",
        nonce: Some("n1"),
        access_token: Some("the access token"),
    };
    verify(token, keys, &expected, now_s())
}

#[test]
fn a_token_counts_only_with_a_signature_by_the_providers_own_key() {
    let (own, other) = (Signer::new("k1"), Signer::new("k1"));
    let (keys, good) = (keys(&[&own]), claims(|_| {}));
    assert_eq!(check(&own.sign(HEADER, &good), &keys).unwrap().text("sub"), Some("id-ann"));

    let refused = |token: &str, what: &str| assert!(check(token, &keys).is_err(), "{what}");
    refused(&other.sign(HEADER, &good), "signed by another key of the same name");
    let unsigned = format!("{}.{}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#), URL_SAFE_NO_PAD.encode(&good));
    refused(&unsigned, "not signed");
    let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256","kid":"k1"}"#), URL_SAFE_NO_PAD.encode(&good));
    let public = hmac::Key::new(hmac::HMAC_SHA256, own.pair.public_key().as_ref());
    let shared = format!("{text}.{}", URL_SAFE_NO_PAD.encode(hmac::sign(&public, text.as_bytes())));
    refused(&shared, "the public key used as a shared secret");
    for header in [
        r#"{"alg":"ES256","kid":"k2"}"#.to_owned(),
        r#"{"alg":"ES256","kid":"k1","jku":"https://evil.test/keys"}"#.to_owned(),
        r#"{"alg":"ES256","kid":"k1","x5u":"https://evil.test/cert"}"#.to_owned(),
        r#"{"alg":"ES256","kid":"k1","crit":["exp"]}"#.to_owned(),
        r#"{"alg":"ES256","alg":"none","kid":"k1"}"#.to_owned(),
        format!(r#"{{"alg":"ES256","jwk":{}}}"#, other.jwk()),
    ] {
        refused(&own.sign(&header, &good), &header);
    }
    refused(&own.sign(HEADER, &good.replacen('{', r#"{"sub":"id-eve","#, 1)), "a claim that appears twice");
    refused(&own.sign(HEADER, &claims(|it| it["pad"] = "x".repeat(1 << 20).into())), "1 MB");
    let nested = format!(r#"{{"a":{}{}}}"#, "[".repeat(10_000), "]".repeat(10_000));
    refused(&own.sign(HEADER, &nested), "nested 10,000 times");
    for text in ["", ".", "..", "a.b.c", "not a token"] {
        refused(text, text);
    }
}

#[test]
fn a_token_for_another_login_client_or_provider_is_refused() {
    let (one, two) = (Signer::new("k1"), Signer::new("k2"));
    let both = keys(&[&one, &two]);
    let remove = |name: &'static str| claims(move |it| drop(it.as_object_mut().unwrap().remove(name)));
    for wrong in [
        remove("sub"),
        remove("iat"),
        remove("exp"),
        remove("iss"),
        remove("aud"),
        remove("nonce"),
        claims(|it| it["iss"] = "https://idp.test/".into()),
        claims(|it| it["aud"] = "another".into()),
        claims(|it| it["aud"] = json!(["selvedge", "another"])),
        claims(|it| it["azp"] = "another".into()),
        claims(|it| it["nonce"] = "n2".into()),
        claims(|it| it["exp"] = (now_s() - 120).into()),
        claims(|it| it["iat"] = (now_s() - 3_600).into()),
        claims(|it| it["nbf"] = (now_s() + 600).into()),
        claims(|it| it["at_hash"] = "AAAAAAAAAAAAAAAAAAAAAA".into()),
        claims(|it| it["sub"] = "".into()),
    ] {
        assert!(check(&one.sign(HEADER, &wrong), &both).is_err(), "{wrong}");
    }
    let good = claims(|_| {});
    let old = claims(|it| (it["iat"], it["exp"]) = ((now_s() - 7_200).into(), (now_s() - 6_900).into()));
    let error = check(&one.sign(HEADER, &old), &both).unwrap_err().to_string();
    assert!(error.contains("2 h ahead of the identity provider's"), "{error}");
    let unnamed = r#"{"alg":"ES256"}"#;
    assert!(check(&one.sign(unnamed, &good), &both).is_err(), "two keys, and none is named");
    assert!(check(&one.sign(unnamed, &good), &keys(&[&one])).is_ok());
    assert_eq!(check(&one.sign(HEADER, &good), &keys(&[&two])).unwrap_err(), Invalid::KeyUnknown, "fetched again");
    let several = claims(|it| (it["aud"], it["azp"]) = (json!(["selvedge", "another"]), "selvedge".into()));
    assert!(check(&one.sign(HEADER, &several), &both).is_ok());
}
