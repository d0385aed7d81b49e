//! Regular expressions in the subset that all validators of JSON Schema understand: no flags, no Unicode classes.

use serde_json::{Value, json};

/// A host name, possibly in Unicode. Its last label is not a number.
pub(super) const HOST: &str = concat!(
    r"([^\x00-\x2f:-@\x5b-\x5e`\x7b-\x7f]+(-+[^\x00-\x2f:-@\x5b-\x5e`\x7b-\x7f]+)*\.)*",
    r"([0-9]+-*)?[^\x00-@\x5b-\x5e`\x7b-\x7f](-*[^\x00-\x2f:-@\x5b-\x5e`\x7b-\x7f])*\.?",
);
/// An IPv4 or IPv6 address, with or without the length of a prefix.
pub(super) const NETWORK: &str = concat!(
    r"((25[0-5]|2[0-4][0-9]|[01]?[0-9]?[0-9])\.){3}(25[0-5]|2[0-4][0-9]|[01]?[0-9]?[0-9])(/(3[0-2]|[0-2]?[0-9]))?",
    r"|\[?[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:.]*\]?(/(12[0-8]|1[01][0-9]|[0-9]?[0-9]))?",
);
/// 1 to 65535.
pub(super) const PORT: &str =
    "0*([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])";
pub(super) const SHA256: &str = "[0-9A-Fa-f]{64}";

/// One of these words in any case. The `enum` is what editors suggest.
pub(super) fn one_of(words: &[&str]) -> Value {
    let patterns: Vec<String> = words.iter().copied().map(any_case).collect();
    json!({ "anyOf": [{ "enum": words }, { "type": "string", "pattern": format!("^({})$", patterns.join("|")) }] })
}

pub(super) fn any_case(word: &str) -> String {
    let both = |c: char| match c.is_ascii_alphabetic() {
        true => format!("[{}{}]", c.to_ascii_uppercase(), c.to_ascii_lowercase()),
        false => c.to_string(),
    };
    word.chars().map(both).collect()
}
