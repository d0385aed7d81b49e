//! The paths of a web application that need no login.
//!
//! **Invariant:** a path that any server could read as another one matches nothing.

/// Longest path in a pattern.
const PATTERN_BYTES_MAX: usize = 200;

/// Returns true for a path that every server reads in the same way: nothing to decode, no empty segment, and none that
/// ends in a dot, which Windows drops.
pub fn is_plain(path: &str) -> bool {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~@:=,+".contains(&byte);
    let has_dots = path.split(['/', ':']).any(|segment| segment.ends_with('.'));
    path.starts_with('/') && path.bytes().all(is_safe) && !path.contains("//") && !has_dots
}

/// Returns true for a plain path, which may end in `/*`.
pub fn is_pattern(pattern: &str) -> bool {
    pattern.len() <= PATTERN_BYTES_MAX && is_plain(prefix(pattern).unwrap_or(pattern))
}

/// Returns true if a path is, or begins with, what a pattern says. Only then does it matter whether it [`is_plain`].
pub fn is_within(path: &str, pattern: &str) -> bool {
    prefix(pattern).map_or(path == pattern, |prefix| path.starts_with(prefix))
}

fn prefix(pattern: &str) -> Option<&str> {
    pattern.strip_suffix('*').filter(|prefix| prefix.ends_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_paths_within_a_pattern_are_open() {
        let is_open = |path| is_within(path, "/hooks/*") && is_plain(path);
        for path in ["/hooks/", "/hooks/a/b.json", "/hooks/.well-known/x", "/hooks/pkg.Service/Call"] {
            assert!(is_open(path), "{path}");
        }
        let tricks = [
            "..",
            "../admin",
            "..;/admin",
            "%2e%2e/admin",
            "%252e",
            "/admin",
            "a\\b",
            ".. /a",
            ".../a",
            "..::$x/a",
            "．",
        ];
        for path in tricks
            .map(|rest| format!("/hooks/{rest}"))
            .iter()
            .map(String::as_str)
            .chain(["/hooks", "/hooksx/", "/HOOKS/"])
        {
            assert!(!(is_within(path, "/hooks/*") && is_plain(path)), "{path}");
        }
        assert!(is_within("/a", "/a") && !is_within("/a/", "/a") && !is_within("/ab", "/a"));
        assert!(is_pattern("/*") && !is_pattern("*") && !is_pattern("/a/*/b") && !is_pattern("/a?b"));
    }
}
