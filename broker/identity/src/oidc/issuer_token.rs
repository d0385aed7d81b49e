//! The tokens that Kubernetes, CI systems and clouds give their workloads, as join rules accept them.

use std::collections::BTreeMap;

use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use selvedge_broker_audit::clipped;
use selvedge_domain::mistakes::STANDARD_CLAIMS;
use selvedge_domain::rows::{ClaimValues, Proof};
use selvedge_domain::spec::JoinRule;
use selvedge_proto::join::TOKEN_BYTES_MAX;
use serde_json::{Map, Value};

use super::token::{self, Claims, Invalid};
use super::{Providers, issuer_keys};

/// The code of the only rejection that is not the token's fault.
pub const UNREACHABLE: &str = "issuer_unreachable";
/// How far an issuer's clock may be ahead, in seconds.
const CLOCK_AHEAD_S_MAX: u64 = 60;
/// Bytes of all claims' names and values. Nested names repeat those of their parents, so they can exceed the token's.
const CLAIMS_BYTES_MAX: usize = TOKEN_BYTES_MAX;

/// Short names for claims that issuers spell differently.
const ALIASES: [(&str, &str); 5] = [
    ("namespace", "kubernetes.io/namespace"),
    ("service_account", "kubernetes.io/serviceaccount/name"),
    ("pod", "kubernetes.io/pod/name"),
    ("node", "kubernetes.io/node/name"),
    ("repository", "project_path"),
];

/// Why a token is not accepted.
#[derive(Debug)]
pub struct Rejection {
    /// One of a closed set.
    pub code: &'static str,
    /// What the caller may know.
    pub said: String,
    /// What only administrators may know.
    pub detail: String,
    /// The token's `sub`, if its signature is valid.
    pub subject: String,
}

fn rejection(code: &'static str, said: impl Into<String>, detail: impl Into<String>) -> Rejection {
    Rejection { code, said: said.into(), detail: detail.into(), subject: String::new() }
}

/// Checks a token's issuer, signature, audience and times, but not the rule's `claims`.
pub async fn verify(providers: &Providers, rule: &JoinRule, text: &str, now_s: u64) -> Result<Proof, Rejection> {
    // Before any key is looked for, so that tokens of other issuers cause no request.
    let issuer = unverified(text)?.text("iss").map(clipped).unwrap_or_default();
    if issuer != rule.issuer {
        let said = format!("the token is from `{issuer}`, which the join rule does not trust");
        return Err(rejection("wrong_issuer", said, format!("the rule trusts `{}`", rule.issuer)));
    }
    let unreachable = |why| rejection(UNREACHABLE, "the broker cannot get the issuer's keys", why);
    let mut keys = issuer_keys::of(providers, rule, false).await.map_err(unreachable)?;
    if matches!(token::signed(text, &keys), Err(Invalid::KeyUnknown)) {
        keys = issuer_keys::of(providers, rule, true).await.map_err(unreachable)?;
    }
    let (claims, key) = token::signed(text, &keys).map_err(|invalid| {
        let is_outdated = invalid == Invalid::KeyUnknown && !rule.keys.is_empty();
        let detail = if is_outdated { "if the issuer has a new key, add it to the rule's `keys`" } else { "" };
        rejection(
            "bad_signature",
            format!("the token's signature is not valid: {}", clipped(&invalid.to_string())),
            detail,
        )
    })?;
    let subject = claims.text("sub").unwrap_or_default().to_owned();
    let key = if rule.keys.is_empty() { String::new() } else { public_part(key) };
    let claims = check(&claims, rule, now_s).and_then(|()| flattened(claims.fields()));
    let claims = claims.map_err(|rejection| Rejection { subject, ..rejection })?;
    Ok(Proof { issuer, audience: rule.audience.clone(), key, claims })
}

fn unverified(text: &str) -> Result<Claims, Rejection> {
    if text.len() > TOKEN_BYTES_MAX {
        return Err(rejection("malformed_token", format!("the token has more than {TOKEN_BYTES_MAX} bytes"), ""));
    }
    token::unverified(text).ok_or_else(|| rejection("malformed_token", "the token is not a JSON Web Token", ""))
}

fn check(claims: &Claims, rule: &JoinRule, now_s: u64) -> Result<(), Rejection> {
    let audiences = claims.values("aud");
    if !audiences.contains(&rule.audience) {
        let said = format!(
            "the token's audience is `{}`, which does not match the join rule",
            clipped(&audiences.join("`, `"))
        );
        return Err(rejection("wrong_audience", said, format!("the rule expects `{}`", rule.audience)));
    }
    let Some(end_s) = claims.seconds("exp").filter(|_| claims.text("sub").is_some_and(|sub| !sub.is_empty())) else {
        return Err(rejection("malformed_token", "the token must have `sub` and `exp`", ""));
    };
    if end_s <= now_s {
        return Err(rejection("expired", format!("the token expired {} s ago", now_s - end_s), ""));
    }
    let begin_s = ["nbf", "iat"].into_iter().filter_map(|name| claims.seconds(name)).max().unwrap_or(now_s);
    if begin_s > now_s + CLOCK_AHEAD_S_MAX {
        let said = format!(
            "the token is not valid for another {} s: check the clocks of the issuer and the brokers",
            begin_s - now_s
        );
        return Err(rejection("not_yet_valid", said, ""));
    }
    Ok(())
}

/// The text that tells a key from the others in a rule.
fn public_part(key: &Jwk) -> String {
    match &key.algorithm {
        AlgorithmParameters::RSA(key) => key.n.clone(),
        AlgorithmParameters::EllipticCurve(key) => key.x.clone(),
        AlgorithmParameters::OctetKeyPair(key) => key.x.clone(),
        _ => String::new(),
    }
}

/// The claims as lists of texts. Those within an object are named `object/claim`.
fn flattened(fields: &Map<String, Value>) -> Result<BTreeMap<String, ClaimValues>, Rejection> {
    let own = fields.iter().filter(|(name, _)| !STANDARD_CLAIMS.contains(&name.as_str()));
    let mut open: Vec<(String, &Value)> = own.map(|(name, value)| (name.clone(), value)).collect();
    let (mut claims, mut bytes) = (BTreeMap::new(), 0);
    while let Some((name, value)) = open.pop() {
        let values: Vec<String> = match value {
            Value::Object(inner) if name.len() * inner.len() <= CLAIMS_BYTES_MAX => {
                open.extend(inner.iter().map(|(own, value)| (format!("{name}/{own}"), value)));
                continue;
            }
            Value::Array(values) => values.iter().filter_map(token::text_of).collect(),
            value => token::text_of(value).into_iter().collect(),
        };
        bytes += name.len() + values.iter().map(String::len).sum::<usize>();
        if bytes > CLAIMS_BYTES_MAX || value.is_object() {
            return Err(rejection(
                "malformed_token",
                format!("the claims have more than {CLAIMS_BYTES_MAX} bytes"),
                "",
            ));
        }
        if !values.is_empty() && claims.insert(name.clone(), ClaimValues { values }).is_some() {
            return Err(rejection("malformed_token", format!("the claim `{}` appears twice", clipped(&name)), ""));
        }
    }
    for (alias, name) in ALIASES {
        if let Some(values) = claims.get(name).cloned() {
            claims.entry(alias.to_owned()).or_insert(values);
        }
    }
    if let Some(branch) = branch(fields) {
        claims.entry("branch".to_owned()).or_insert(ClaimValues { values: vec![branch.to_owned()] });
    }
    Ok(claims)
}

/// The branch that a job runs for; none for tags and pull requests.
///
/// **Source** GitLab has the bare name in `ref`, which a tag can have too, and the full one in `ref_path`. GitHub has
/// the full one in `ref`.
fn branch(fields: &Map<String, Value>) -> Option<&str> {
    let text = |name: &str| fields.get(name)?.as_str();
    let is_request = text("pipeline_source") == Some("merge_request_event")
        || text("event_name").is_some_and(|event| event.starts_with("pull_request"));
    let full = if fields.contains_key("project_path") { text("ref_path") } else { text("ref") };
    full.filter(|_| !is_request)?.strip_prefix("refs/heads/")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claim(fields: Value, name: &str) -> Option<String> {
        flattened(fields.as_object().unwrap()).unwrap().get(name).map(|claim| claim.values.join(","))
    }

    #[test]
    fn only_a_job_on_a_branch_has_the_claim_branch() {
        let gitlab = |name: &str, path: &str, source: &str| json!({ "project_path": "acme/shop", "ref": name, "ref_path": path, "pipeline_source": source });
        for (fields, expected) in [
            (json!({ "ref": "refs/heads/main", "event_name": "push" }), Some("main")),
            (json!({ "ref": "refs/tags/main" }), None),
            (json!({ "ref": "refs/heads/main", "event_name": "pull_request_target" }), None),
            (gitlab("main", "refs/heads/main", "push"), Some("main")),
            (gitlab("refs/heads/main", "refs/tags/refs/heads/main", "push"), None),
            (gitlab("main", "refs/heads/main", "merge_request_event"), None),
        ] {
            assert_eq!(claim(fields.clone(), "branch").as_deref(), expected, "{fields}");
        }
    }

    #[test]
    fn nested_claims_have_paths_and_short_names() {
        let pod = json!({ "aud": "a", "kubernetes.io": { "namespace": "shop", "serviceaccount": { "name": "web" } } });
        let found = ["kubernetes.io/namespace", "service_account", "aud"].map(|name| claim(pod.clone(), name));
        assert_eq!(found.each_ref().map(Option::as_deref), [Some("shop"), Some("web"), None]);
        assert!(flattened(json!({ "a/b": 1, "a": { "b": 2 } }).as_object().unwrap()).is_err());
    }
}
