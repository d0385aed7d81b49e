//! Finds what changes with each release in the path of a program.

/// In the names of directories that have one entry for each release.
const RELEASES: [&str; 4] = ["release", "version", "build", "deploy"];

/// Replaces versions, dates, build numbers and commit IDs with `*`.
pub(super) fn any_version(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').collect();
    let general = |(at, part): (usize, &&str)| {
        let pattern: String = part.split_inclusive(['-', '_']).map(in_word).collect();
        let pattern = pattern.replace("*-*-*", "*").replace("*-*", "*");
        // Elsewhere, a short number may be that of a customer or an instance.
        let is_among_releases = at > 0 && RELEASES.iter().any(|word| parts[at - 1].contains(word));
        let is_short_number = part.len() < 6 && part.bytes().all(|byte| byte.is_ascii_digit());
        let is_any_file = at + 1 == parts.len() && pattern == "*";
        if (is_short_number || is_any_file) && !is_among_releases { (*part).to_owned() } else { pattern }
    };
    parts.iter().enumerate().map(general).collect::<Vec<_>>().join("/")
}

/// The file's name without its version.
pub(super) fn plain_name(pattern: &str) -> String {
    let name =
        |part: &str| part.replace("-*", "").replace("_*", "").replace('*', "").trim_matches(['-', '_']).to_owned();
    pattern.rsplit('/').map(name).find(|name| !name.is_empty() && !name.starts_with('.')).unwrap_or_default()
}

/// A word ends with its separator, or with the extension of a file.
fn in_word(word: &str) -> String {
    let bare = word.trim_end_matches(['-', '_']);
    let is_extension = |text: &str| text.starts_with(|c: char| c.is_ascii_alphabetic());
    let stem = bare.rsplit_once('.').filter(|(_, last)| is_extension(last)).map_or(bare, |(stem, _)| stem);
    if is_version(stem) { format!("*{}", &word[stem.len()..]) } else { word.to_owned() }
}

fn is_version(word: &str) -> bool {
    let number = word.strip_prefix('v').unwrap_or(word);
    let is_number = number.starts_with(|c: char| c.is_ascii_digit())
        && number.chars().all(|c| c.is_ascii_digit() || ".:+TZ".contains(c));
    let has_digit = word.contains(|c: char| c.is_ascii_digit());
    let is_commit = word.len() >= 7 && word.chars().all(|c| c.is_ascii_hexdigit());
    // As in the Nix store.
    let is_hash = word.len() == 32 && word.chars().all(|c| c.is_ascii_alphanumeric());
    is_number || (has_digit && (is_commit || is_hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_release_has_the_same_pattern() {
        for (path, pattern, name) in [
            ("/srv/shop/releases/20260101/shop", "/srv/shop/releases/*/shop", "shop"),
            ("/srv/shop/releases/2026-01-01T10:00:00Z/bin/shop", "/srv/shop/releases/*/bin/shop", "shop"),
            ("/srv/shop/releases/3fe4da7/app.py", "/srv/shop/releases/*/app.py", "app.py"),
            ("/opt/shop-v1.2.3/shop-1.2.3.jar", "/opt/shop-*/shop-*.jar", "shop.jar"),
            ("/opt/shop/1.2.jar", "/opt/shop/*.jar", "shop"),
            ("/srv/shop/releases/42/shop", "/srv/shop/releases/*/shop", "shop"),
            ("/srv/tenants/1001/app", "/srv/tenants/1001/app", "app"),
            ("/usr/local/bin/3fe4da7", "/usr/local/bin/3fe4da7", "3fe4da7"),
            ("/usr/local/bin/s3fs", "/usr/local/bin/s3fs", "s3fs"),
            ("/opt/facade/python3.11", "/opt/facade/python3.11", "python3.11"),
        ] {
            assert_eq!((&*any_version(path), &*plain_name(pattern)), (pattern, name));
        }
    }
}
