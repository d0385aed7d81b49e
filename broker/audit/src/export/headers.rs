//! A receiver's custom HTTP headers. Secrets enter them only through placeholders, so they stay sealed in the state.

use std::collections::BTreeSet;

use reqwest::header::{HeaderName, HeaderValue};
use selvedge_domain::spec::{Protocol, Receiver};
use zeroize::Zeroizing;

use super::Error;

const HEADERS_MAX: usize = 16;
const HEADER_BYTES_MAX: usize = 1_024;
/// Headers that route or frame a request, or that brokers manage.
const RESERVED: [&str; 15] = [
    "accept-encoding",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "cookie",
    "expect",
    "host",
    "keep-alive",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-splunk-request-channel",
];
/// Endings of the names of headers that carry a credential.
const CREDENTIALS: [&str; 7] = ["authorization", "api-key", "apikey", "license-key", "password", "secret", "token"];

pub(super) type Headers = Vec<(HeaderName, HeaderValue)>;

/// Returns the headers with the secrets filled in. Errors never contain a value.
pub(super) fn build(receiver: &Receiver, token: Option<&str>, password: Option<&str>) -> Result<Headers, Error> {
    let mut headers = Vec::new();
    for (name, template) in &receiver.headers {
        let wrong = |why: &str| Error::Settings(format!("`headers`: `{name}` {why}"));
        let mut text = Zeroizing::new(template.clone());
        for (placeholder, secret) in [(Receiver::TOKEN, token), (Receiver::PASSWORD, password)] {
            if template.contains(placeholder) {
                let secret = secret.ok_or_else(|| wrong(&format!("uses `{placeholder}`: enter that secret")))?;
                text = Zeroizing::new(text.replace(placeholder, secret));
            }
        }
        let mut value = HeaderValue::from_str(&text).map_err(|_| wrong("has control characters in its value"))?;
        value.set_sensitive(true);
        headers
            .push((HeaderName::from_bytes(name.as_bytes()).map_err(|_| wrong("is not a valid header name"))?, value));
    }
    Ok(headers)
}

pub(super) fn check(receiver: &Receiver, has_token: bool, has_password: bool) -> Result<(), String> {
    if !receiver.headers.is_empty() && matches!(receiver.protocol(), Protocol::Syslog | Protocol::Kafka | Protocol::S3)
    {
        return Err("`headers` cannot be used with syslog, Kafka or S3".to_owned());
    }
    if receiver.headers.len() > HEADERS_MAX {
        return Err(format!("`headers` can have at most {HEADERS_MAX} entries"));
    }
    let mut seen = BTreeSet::new();
    for (name, value) in &receiver.headers {
        let lower = name.to_ascii_lowercase();
        let is_secret = receiver.secret_headers().any(|(secret, _)| secret == name);
        let why = if name.len() + value.len() > HEADER_BYTES_MAX {
            return Err(format!("`headers`: each can have at most {HEADER_BYTES_MAX} bytes"));
        } else if RESERVED.contains(&lower.as_str()) {
            "is reserved: remove it"
        } else if has_mistyped_placeholder(value) {
            "has a mistyped placeholder: write exactly `{token}` or `{password}`"
        } else if !is_secret && CREDENTIALS.iter().any(|ending| lower.ends_with(ending)) {
            "would be stored unencrypted: write `{token}` in its value, and enter the secret as `token`"
        } else if is_secret && !receiver.uses_tls() && !receiver.is_loopback() {
            "would be sent unencrypted: remove `tls: false`"
        } else if !seen.insert(lower) {
            "appears twice"
        } else {
            continue;
        };
        return Err(format!("`headers`: `{name}` {why}"));
    }
    build(receiver, has_token.then_some(""), has_password.then_some("")).map(drop).map_err(|error| error.text())
}

fn has_mistyped_placeholder(value: &str) -> bool {
    [Receiver::TOKEN, Receiver::PASSWORD].into_iter().any(|placeholder| {
        ['$', '{'].into_iter().any(|before| value.contains(&format!("{before}{placeholder}")))
            || value.replace(placeholder, "").to_ascii_lowercase().contains(placeholder)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receiver(name: &str, value: &str) -> Receiver {
        let headers = [(name.to_owned(), value.to_owned()), ("x-tenant".to_owned(), "a".to_owned())].into();
        Receiver { protocol: Protocol::Otlp.into(), headers, ..Receiver::default() }
    }

    #[test]
    fn secrets_are_filled_in_and_need_tls() {
        let receiver = receiver("Authorization", "Key {token}:{password}");
        assert_eq!(check(&receiver, true, true), Ok(()));
        assert_eq!(build(&receiver, Some("a"), Some("b")).unwrap()[0].1, "Key a:b");
        assert!(
            check(&Receiver { tls: Some(false), ..receiver }, true, true).unwrap_err().contains("sent unencrypted")
        );
    }

    #[test]
    fn invalid_headers_are_refused_without_showing_their_values() {
        for (name, value, why) in [
            ("Host", "hunter2", "reserved"),
            ("X-Api-Key", "hunter2", "stored unencrypted"),
            ("X-Tenant", "hunter2", "twice"),
            ("a b", "hunter2", "header name"),
            ("a", "hunter2\r\nb: c", "control characters"),
            ("a", "${token}", "mistyped"),
            ("a", "{TOKEN}", "mistyped"),
            ("a", "{password}", "enter that secret"),
        ] {
            let error = check(&receiver(name, value), true, false).unwrap_err();
            assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
        }
    }
}
