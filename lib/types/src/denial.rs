//! The short form of a denial's ID, which can be read out over the phone.

/// With 48 random bits, one lookup in a million finds a second record among 280 million.
const DIGITS: usize = 12;

/// The first digits of an ID, such as `924b-1c6c-63dc`. Any other text stays as it is.
pub fn short(id: &str) -> String {
    match id.get(..DIGITS).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        Some(digits) => [&digits[..4], &digits[4..8], &digits[8..]].join("-"),
        None => id.to_owned(),
    }
}

/// Reads a short form as people type it: in either case, and with dashes, spaces or neither.
pub fn parse_short(typed: &str) -> Option<String> {
    let digits: String = typed.chars().filter(|c| !c.is_whitespace() && !"-\u{2011}\u{2013}".contains(*c)).collect();
    let is_short = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_short.then(|| short(&digits.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_form_is_read_however_it_is_typed() {
        let id = "924b1c6c63dc2d5ce06df117e2860f96";
        assert_eq!([short(id), short("5f"), short("äääääää")], ["924b-1c6c-63dc", "5f", "äääääää"]);
        for typed in ["924b-1c6c-63dc", " 924B 1C6C 63DC", "924b1c6c63dc", "924b–1c6c–63dc"] {
            assert_eq!(parse_short(typed), Some(short(id)), "{typed}");
        }
        assert_eq!([id, "924b-1c6c", "924b-1c6c-63dx"].map(parse_short), [None, None, None]);
    }
}
