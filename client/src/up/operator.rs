//! The operator of `client up`: the user of the machine who signs in and out, and requests access.
//!
//! **Invariant:** nobody is the operator of a login that another person has made.

use std::io;
use std::path::Path;

use selvedge_proto::{private_file, state_file};

use crate::login::user_in;

/// In the state directory: the system's ID of the operator, and the cluster's ID of whom they have signed in as.
const FILE: &str = "operator";

/// Makes a user of this machine the operator of the `client up` with this state directory, until somebody else signs in.
pub fn entrust(dir: &Path, user: &str) -> io::Result<()> {
    private_file::replace(&dir.join(FILE), format!("{user} {}\n", user_in(dir).unwrap_or_default()).as_bytes())
}

pub(super) fn is(dir: &Path, user: &str) -> bool {
    let read = state_file::read(&dir.join(FILE), "sign in again as root", |bytes| String::from_utf8(bytes.to_vec()));
    let text = state_file::or_report(read).unwrap_or_default();
    text.split_once(' ').is_some_and(|(operator, signed_in)| {
        !user.is_empty() && operator == user && user_in(dir).is_none_or(|now| now == signed_in.trim())
    })
}
