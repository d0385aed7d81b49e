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

/// What follows `join` on the new machine. Words in capitals are for the reader to replace.
pub fn arguments(kind: EnrolKind, token: &str) -> String {
    let options = match kind {
        EnrolKind::Broker => " --host NAME",
        EnrolKind::Connector => " --allow NETWORK",
        EnrolKind::Gateway => " --interface INTERFACE",
        EnrolKind::Portal => " --certificate FILE --key FILE",
        _ => "",
    };
    // Shells expand the brackets of IPv6 addresses.
    if token.contains('[') { format!("'{token}'{options}") } else { format!("{token}{options}") }
}

/// The line to run. With the URL of an install script, it installs the program first.
pub fn command(arguments: &str, install_url: Option<&str>) -> String {
    match install_url {
        Some(url) => format!("curl -fsS {url} | sudo sh -s join {arguments}"),
        None => format!("sudo selvedge join {arguments}"),
    }
}
