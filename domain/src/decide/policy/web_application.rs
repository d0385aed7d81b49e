//! Checks the fields of a web application, and brings them into canonical form.

use std::collections::BTreeSet;

use selvedge_types::open_path;

use crate::limits::{
    DESCRIPTION_CHARS_MAX, OPEN_NETWORKS_MAX, OPEN_PATHS_MAX, PINS_MAX, PORTAL_TOKEN_LIFE_S_MAX, TITLE_CHARS_MAX,
    TRUSTED_ORIGINS_MAX,
};
use crate::name::Host;
use crate::segment::parse_network;
use crate::spec::{IdentityHeaders, OpenPath, WebApplication};

/// Headers that mean something else to a portal or a server.
const RESERVED: &str = "host cookie authorization connection upgrade te trailer expect origin referer proxy forwarded \
    keep-alive transfer-encoding x-forwarded-for x-forwarded-host x-forwarded-proto";
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
/// Characters of a header's name or of a prefix, and of a value that a message repeats.
const WORD_CHARS_MAX: usize = 64;
/// Directories of `identity_headers`.
const DIRECTORIES_MAX: usize = 16;

pub(crate) fn canonical(written: &WebApplication) -> Result<WebApplication, String> {
    let texts =
        [("title", &written.title, TITLE_CHARS_MAX), ("description", &written.description, DESCRIPTION_CHARS_MAX)];
    if let Some((field, _, max)) = texts.iter().find(|(_, text, max)| text.chars().count() > *max) {
        return Err(format!("`{field}` can have at most {max} characters"));
    }
    at_most("trusted_origins", &written.trusted_origins, TRUSTED_ORIGINS_MAX)?;
    at_most("certificate_sha256", &written.certificate_sha256, PINS_MAX)?;
    at_most("open_paths", &written.open_paths, OPEN_PATHS_MAX)?;
    if written.token_life_s > PORTAL_TOKEN_LIFE_S_MAX {
        return Err(format!("`token_life_s` can be at most {PORTAL_TOKEN_LIFE_S_MAX}, which is 366 days"));
    }
    let host = match written.host.as_str() {
        "" => String::new(),
        host => Host::parse(host).map_err(|error| format!("`host`: {error}"))?.to_string(),
    };
    let headers = written.identity_headers.as_ref().map(identity_headers).transpose();
    let paths: Result<_, String> = written.open_paths.iter().map(open).collect();
    Ok(WebApplication {
        trusted_origins: written.trusted_origins.iter().map(|text| origin(text)).collect::<Result<_, _>>()?,
        hostname: hostname(&written.hostname)?,
        host,
        certificate_sha256: written
            .certificate_sha256
            .iter()
            .map(|text| fingerprint(text))
            .collect::<Result<_, _>>()?,
        identity_headers: headers.map_err(|why| format!("`identity_headers`: {why}"))?,
        open_paths: paths.map_err(|why| format!("`open_paths`: {why}"))?,
        ..written.clone()
    })
}

fn at_most<T>(field: &str, list: &[T], max: usize) -> Result<(), String> {
    if list.len() > max { Err(format!("`{field}` can have at most {max} entries")) } else { Ok(()) }
}

fn shown(text: &str) -> String {
    text.chars().take(WORD_CHARS_MAX).collect()
}

pub(crate) fn hostname(text: &str) -> Result<String, String> {
    match Host::parse(text) {
        Ok(Host::Name(name)) if name.contains('.') && !name.contains('_') => Ok(name),
        _ => Err(format!(
            "`{}` is not a public host name such as `wiki.example.com`, without scheme, port or path",
            shown(text)
        )),
    }
}

/// An origin as browsers send it.
fn origin(text: &str) -> Result<String, String> {
    let parse = || {
        let lower = text.to_ascii_lowercase();
        let authority = lower.strip_prefix("https://")?.trim_end_matches('/');
        let (host, port) = authority.split_once(':').unwrap_or((authority, "443"));
        match (Host::parse(host).ok()?, port.parse::<u16>().ok()?) {
            (host, 443) => Some(format!("https://{host}")),
            (host, port) => Some(format!("https://{host}:{port}")),
        }
    };
    parse().ok_or_else(|| format!("`{}` is not an origin such as `https://login.example.com`", shown(text)))
}

/// Accepts what OpenSSL prints and what browsers show.
fn fingerprint(text: &str) -> Result<String, String> {
    let lower = text.to_ascii_lowercase();
    let digits = lower.rsplit_once('=').map_or(&*lower, |(_, digits)| digits).trim().trim_start_matches("sha256:");
    let digits: String = digits.chars().filter(|c| *c != ':' && !c.is_whitespace()).collect();
    if digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(digits);
    }
    Err(format!(
        "`certificate_sha256`: `{}` is not 64 hexadecimal digits, as from `openssl x509 -noout -fingerprint -sha256`",
        shown(text)
    ))
}

fn identity_headers(written: &IdentityHeaders) -> Result<IdentityHeaders, String> {
    if written.directories.is_empty() || written.names().next().is_none() {
        return Err("set `directories`, and a header for `user`, `email`, `name` or `groups`".to_owned());
    }
    at_most("directories", &written.directories, DIRECTORIES_MAX)?;
    for name in &written.directories {
        crate::name::check_object(name).map_err(|error| format!("`directories`: {error}"))?;
    }
    let mut taken = BTreeSet::new();
    for name in written.names() {
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_word || name.len() > WORD_CHARS_MAX {
            return Err(format!("`{}` is not the name of a header, such as `X-WEBAUTH-USER`", shown(name)));
        }
        let plain = name.to_ascii_lowercase().replace('_', "-");
        let is_ours = ["x-selvedge-", "content-", "proxy-", "sec-"].iter().any(|start| plain.starts_with(start));
        if is_ours || RESERVED.split(' ').any(|reserved| reserved == plain) {
            return Err(format!("the header `{name}` is reserved"));
        }
        if !taken.insert(plain) {
            return Err(format!("the header `{name}` is used twice"));
        }
    }
    let prefix = &written.workload_prefix;
    if prefix.len() > WORD_CHARS_MAX || !prefix.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("`workload_prefix` can have {WORD_CHARS_MAX} ASCII characters, and no spaces"));
    }
    let strip_domain = match (written.strip_domain.as_str(), Host::parse(written.strip_domain.trim_start_matches('@')))
    {
        ("", _) => String::new(),
        (_, Ok(Host::Name(domain))) => domain,
        (text, _) => return Err(format!("`strip_domain`: `{}` is not a domain such as `example.com`", shown(text))),
    };
    Ok(IdentityHeaders { strip_domain, ..written.clone() })
}

fn open(written: &OpenPath) -> Result<OpenPath, String> {
    if !open_path::is_pattern(&written.path) {
        return Err(format!(
            "`{}` is not a plain path such as `/hooks/deploy`, or `/hooks/*` for everything below `/hooks/`",
            shown(&written.path)
        ));
    }
    if written.from.is_empty() {
        return Err("`from` needs a network".to_owned());
    }
    at_most("from", &written.from, OPEN_NETWORKS_MAX)?;
    at_most("methods", &written.methods, METHODS.len())?;
    let network = |text: &String| match (parse_network(text), text.parse::<ipnet::IpNet>()) {
        (Some(network), Ok(as_written)) if as_written.trunc() != as_written => {
            Err(format!("`{text}` is more than one address: write `{network}`, or `{}`", as_written.addr()))
        }
        (Some(network), _) => Ok(network.to_string()),
        (None, _) => Err(format!("`{}` is not an address or a network such as `192.0.2.0/24`", shown(text))),
    };
    let method = |text: &String| {
        let known = METHODS.iter().find(|known| known.eq_ignore_ascii_case(text)).map(|known| (*known).to_owned());
        known.ok_or_else(|| format!("`{}` is not one of {}", shown(text), METHODS.join(", ")))
    };
    Ok(OpenPath {
        path: written.path.clone(),
        from: written.from.iter().map(network).collect::<Result<_, _>>()?,
        methods: written.methods.iter().map(method).collect::<Result<_, _>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(fields: &str) -> Result<WebApplication, String> {
        let text = format!("{{name: a, hostname: a.example.com, portal_group: g, segment: s, {fields}}}");
        canonical(&serde_yaml_ng::from_str(&text).map_err(|error| error.to_string())?)
    }

    #[test]
    fn fingerprints_are_read_as_tools_print_them() {
        let pairs = ["AB"; 32];
        for text in [pairs.join(""), pairs.join(" "), format!("sha256 Fingerprint={}", pairs.join(":"))] {
            let pins = checked(&format!("certificate_sha256: ['{text}']")).unwrap().certificate_sha256;
            assert_eq!(pins, ["ab".repeat(32)]);
        }
    }

    #[test]
    fn errors_name_the_field_and_the_cause() {
        for (fields, why) in [
            ("certificate_sha256: ['SHA1 Fingerprint=AB:CD']", "64 hexadecimal digits"),
            ("token_life_s: 99999999", "366 days"),
            ("identity_headers: {user: X-User}", "directories"),
            ("identity_headers: {directories: [d]}", "a header for `user`"),
            ("identity_headers: {directories: [d], user: 'X-User: ann'}", "not the name of a header"),
            ("identity_headers: {directories: [d], user: Content_Length}", "is reserved"),
            ("identity_headers: {directories: [d], user: Keep-Alive}", "is reserved"),
            ("identity_headers: {directories: [d], user: X-User, email: x_user}", "used twice"),
            ("open_paths: [{path: /hooks*, from: [10.0.0.0/8]}]", "not a plain path"),
            ("open_paths: [{path: /hooks}]", "from"),
            ("open_paths: [{path: /hooks, from: [10.1.2.3/8]}]", "more than one address"),
            ("open_paths: [{path: /hooks, from: ['::/0'], methods: []}]", "the list is empty"),
            ("open_paths: [{path: /hooks, from: ['::/0'], methods: [SEND]}]", "not one of GET"),
        ] {
            let error = checked(fields).unwrap_err();
            assert!(error.contains(why), "{fields}: {error}");
        }
    }
}
