//! Comparison of distinguished names (RFC 4514), which servers return as their authors typed them.

use unicode_normalization::UnicodeNormalization as _;

/// Returns a form that is the same for every spelling of a name: case, spaces, escapes and the order within an RDN.
pub(super) fn normalise(dn: &str) -> String {
    let rdns = split(dn, ',').map(|rdn| {
        let mut parts: Vec<String> = split(rdn, '+').map(normalise_part).collect();
        parts.sort_unstable();
        parts.join("+")
    });
    rdns.collect::<Vec<_>>().join(",")
}

/// Returns true if `dn` is `base` or below it.
pub(super) fn is_within(dn: &str, base: &str) -> bool {
    format!(",{}", normalise(dn)).ends_with(&format!(",{}", normalise(base)))
}

/// Returns the DNS domain that the `dc` components spell.
pub(super) fn domain(dn: &str) -> String {
    normalise(dn).split(',').filter_map(|rdn| rdn.strip_prefix("dc=")).collect::<Vec<_>>().join(".")
}

/// Returns true if `dn` starts with `attribute=value`.
pub(super) fn is_named(dn: &str, attribute: &str, value: &str) -> bool {
    normalise(dn).starts_with(&format!("{}={},", fold(attribute), fold(value)))
}

fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_escaped = false;
    text.split(move |character: char| {
        let splits = character == separator && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        splits
    })
}

fn normalise_part(part: &str) -> String {
    match part.split_once('=') {
        Some((attribute, value)) => format!("{}={}", fold(attribute), fold(&unescape(value))),
        None => fold(part),
    }
}

fn unescape(value: &str) -> String {
    let mut bytes = Vec::with_capacity(value.len());
    let mut rest = value.as_bytes();
    loop {
        let mut decoded = [0];
        rest = match rest {
            [b'\\', high, low, tail @ ..] if hex::decode_to_slice([*high, *low], &mut decoded).is_ok() => tail,
            [b'\\', byte, tail @ ..] | [byte, tail @ ..] => {
                decoded = [*byte];
                tail
            }
            [] => return String::from_utf8_lossy(&bytes).into_owned(),
        };
        bytes.extend(decoded);
    }
}

/// Separators are escaped again, so that a value cannot pose as several components.
fn fold(value: &str) -> String {
    let lower = if value.is_ascii() { value.to_ascii_lowercase() } else { value.to_lowercase().nfc().collect() };
    let words: Vec<&str> = lower.split(' ').filter(|word| !word.is_empty()).collect();
    words.join(" ").replace('\\', "\\5c").replace(',', "\\2c").replace('+', "\\2b")
}
