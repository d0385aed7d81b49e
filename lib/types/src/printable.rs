//! Text from other people, made safe to show among one's own.

use std::fmt::Write as _;

/// Returns true for characters that act on a display: they start a line, control a terminal or reverse what follows.
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Keeps text on one line: line breaks and tabs are written as `\n`, `\r` and `\t`, other controls as U+FFFD.
pub fn line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\r' | '\t' => line.extend(c.escape_default()),
            _ if is_control(c) => line.push(char::REPLACEMENT_CHARACTER),
            _ => line.push(c),
        }
    }
    line
}

/// Replaces controls other than line feeds and tabs, in text that is meant to have several lines.
pub fn lines(text: &str) -> String {
    text.replace("\r\n", "\n").replace(|c| is_control(c) && !matches!(c, '\n' | '\t'), "\u{fffd}")
}

/// Escapes the controls that JSON allows in strings. The values stay the same.
pub fn json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if c > '~' && is_control(c) {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes the content of an element in HTML, XML or a Slack message. Quotes stay: Slack would show their entities, and
/// canonical XML, which SAML signs, forbids them here.
pub fn element_text(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Escapes the value of an HTML or XML attribute in double quotes. `>` stays, as in canonical XML.
pub fn attribute_value(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_leave_its_element_or_attribute() {
        assert_eq!(element_text("</a>&lt;\""), "&lt;/a&gt;&amp;lt;\"");
        assert_eq!(attribute_value("\"><a>&"), "&quot;>&lt;a>&amp;");
    }

    #[test]
    fn no_character_starts_a_line_or_controls_the_display() {
        assert_eq!(line("a\r\nb\tc"), r"a\r\nb\tc");
        assert_eq!(lines("a\r\nb\rc"), "a\nb\u{fffd}c");
        for c in ['\u{b}', '\u{1b}', '\u{7f}', '\u{85}', '\u{9b}', '\u{2028}', '\u{2029}', '\u{202e}', '\u{2067}'] {
            assert_eq!([line(&c.to_string()), lines(&c.to_string())], ["\u{fffd}"; 2], "{c:?}");
        }
        assert_eq!(json("{\n\"a\": \"é\u{9b}\u{202e}\"}"), "{\n\"a\": \"é\\u009b\\u202e\"}");
        let ordinary = "CORP\\jörg שלום 👩\u{200d}💻";
        assert_eq!(line(ordinary), ordinary);
    }
}
