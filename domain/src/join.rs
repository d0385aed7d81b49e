//! The line that joins a machine to a cluster. Its token is `KIND@HOST:PORT,HOST:PORT/SECRET`: whoever runs it can read what
//! the machine becomes, and where.

use crate::rows::EnrolKind;

/// Most addresses in a token.
pub const ADDRESSES_MAX: usize = 8;
/// How an enrolment secret begins.
pub const ALONE: &str = "sv1.";
/// How it begins in a token. They differ, because scripts search the output of `key create` for the first.
pub const IN_TOKEN: &str = "svj1.";

/// The token for an enrolment secret; `addresses` are those of web listeners.
pub fn token(kind: EnrolKind, addresses: &[String], secret: &str) -> String {
    let addresses = addresses[..addresses.len().min(ADDRESSES_MAX)].join(",");
    format!("{}@{addresses}/{}", kind.as_str(), secret.replacen(ALONE, IN_TOKEN, 1))
}

/// The options of `join` that a kind of machine needs. Words in capitals are for the reader to replace.
pub fn options(kind: EnrolKind) -> &'static str {
    match kind {
        EnrolKind::Broker => " --host NAME",
        EnrolKind::Connector => " --allow NETWORK",
        EnrolKind::Gateway => " --interface INTERFACE",
        EnrolKind::Portal => " --certificate FILE --key FILE",
        _ => "",
    }
}

/// The line that joins with a token. With the URL of an install script, it installs the program first.
///
/// `sudo` logs its arguments, and other users can read those of any process, so the token comes from the shell's own `echo`.
pub fn command(token: &str, options: &str, install_url: Option<&str>) -> String {
    let install = install_url.map_or_else(String::new, |url| format!("curl -fsS {url} | sudo sh && "));
    // Shells expand the brackets of IPv6 addresses.
    let is_plain = token.chars().all(|c| c.is_ascii_alphanumeric() || "@.:,/_-".contains(c));
    let token = if is_plain { token.to_owned() } else { format!("'{}'", token.replace('\'', r"'\''")) };
    format!("{install}echo {token} | sudo selvedge join -{options}")
}
