//! The keys that may sign a release.

use std::io::ErrorKind;
use std::path::Path;

use minisign_verify::{PublicKey, Signature};
use selvedge_proto::text_file;

use crate::installation::Installation;
use crate::{Error, Unsupported};

/// One or more minisign public keys. A signature by any of them is accepted.
#[derive(Clone, Debug)]
pub struct Keys(Vec<(String, PublicKey)>);

impl Keys {
    /// The keys that this machine trusts: the administrator's if there are any, otherwise the package's.
    pub fn installed() -> Result<Self, Error> {
        Installation::of_this_process()?.keys()
    }

    /// Reads a `release.pub`.
    pub fn load(path: &Path) -> Result<Self, Error> {
        match text_file::read(path).map(text_file::with_unix_lines) {
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => Err(Unsupported::NoKey.into()),
            text => Self::parse(&text.map_err(Error::io("read", path))?),
        }
    }

    /// Parses concatenated minisign public key files. A `#` comments a key out.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let lines = text
            .lines()
            .map(str::trim)
            .filter(|it| !it.is_empty() && !it.starts_with('#') && !it.starts_with("untrusted comment:"));
        match lines
            .map(|line| PublicKey::from_base64(line).map(|key| (line.to_owned(), key)))
            .collect::<Result<Vec<_>, _>>()
        {
            Ok(keys) if !keys.is_empty() => Ok(Self(keys)),
            _ => Err(Error::InvalidKeys),
        }
    }

    /// The keys in base64, separated by spaces.
    pub fn to_base64(&self) -> String {
        self.0.iter().map(|(text, _)| text.as_str()).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn verify(&self, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        let signature = Signature::decode(&String::from_utf8_lossy(signature)).map_err(|_| Error::InvalidSignature)?;
        let mut error = Error::UnknownKey;
        for (_, key) in &self.0 {
            match key.verify(message, &signature, false) {
                Ok(()) => return Ok(()),
                Err(minisign_verify::Error::UnexpectedKeyId) => {}
                Err(_) => error = Error::InvalidSignature,
            }
        }
        Err(error)
    }
}
