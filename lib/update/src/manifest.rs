//! The signed list of a release's files.

use std::io::Read as _;
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::{Error, Keys, Version};

pub(crate) const PRODUCT: &str = "selvedge";

/// A release. Unknown fields are ignored, so that later releases can add some.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Always `selvedge`; the same key may sign other products.
    pub product: String,
    /// The version of every package in the release.
    pub version: Version,
    /// The packages and other downloads.
    pub files: Vec<File>,
}

/// A file of a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// The name, without a directory.
    pub name: String,
    /// The size.
    pub bytes: u64,
    /// The hash, in hexadecimal.
    pub sha256: String,
}

impl Manifest {
    /// The largest manifest or signature that is read.
    pub const BYTES_MAX: u64 = 1 << 20;

    /// The file name of a version's manifest.
    pub fn name(version: &Version) -> String {
        format!("selvedge_{version}.manifest.json")
    }

    /// The file name of that manifest's signature.
    pub fn signature_name(version: &Version) -> String {
        format!("{}.minisig", Self::name(version))
    }

    /// The version in a manifest's file name; `None` for other files.
    pub fn version_of(file_name: &str) -> Option<Version> {
        file_name.strip_prefix("selvedge_")?.strip_suffix(".manifest.json")?.parse().ok()
    }

    /// Reads and verifies a version's manifest in `dir`. Blocks.
    pub fn read(dir: &Path, keys: &Keys, version: &Version) -> Result<Self, Error> {
        let read = |name: String| {
            let path = dir.join(&name);
            let mut bytes = Vec::new();
            let file = std::fs::File::open(&path).map_err(Error::io("read", &path))?;
            file.take(Self::BYTES_MAX + 1).read_to_end(&mut bytes).map_err(Error::io("read", &path))?;
            if bytes.len() as u64 > Self::BYTES_MAX { Err(Error::TooLarge(name)) } else { Ok(bytes) }
        };
        Self::verify(&read(Self::name(version))?, &read(Self::signature_name(version))?, keys, version)
    }

    /// Parses a manifest if one of `keys` signed it and it describes the expected version.
    pub fn verify(json: &[u8], signature: &[u8], keys: &Keys, expected: &Version) -> Result<Self, Error> {
        keys.verify(json, signature)?;
        let manifest: Self = serde_json::from_slice(json).map_err(Error::InvalidManifest)?;
        if manifest.product != PRODUCT || manifest.version != *expected {
            let Self { product, version, .. } = manifest;
            return Err(Error::OtherRelease { product, version, expected: expected.clone() });
        }
        if let Some(file) = manifest.files.iter().find(|file| !is_plain(&file.name)) {
            return Err(Error::InvalidName(file.name.clone()));
        }
        Ok(manifest)
    }

    /// Finds a file by name.
    pub fn file(&self, name: &str) -> Result<&File, Error> {
        self.files.iter().find(|file| file.name == name).ok_or_else(|| Error::NotListed(name.to_owned()))
    }
}

impl File {
    /// Checks the size and hash of the file at `path`. Blocks.
    pub fn check(&self, path: &Path) -> Result<(), Error> {
        let mut input = std::fs::File::open(path).map_err(Error::io("read", path))?;
        let mut check = Check::new(self);
        let mut buffer = vec![0; 1 << 16];
        loop {
            match input.read(&mut buffer).map_err(Error::io("read", path))? {
                0 => return check.finish(),
                length => check.update(&buffer[..length])?,
            }
        }
    }
}

/// Compares a stream of bytes with a manifest's entry.
pub(crate) struct Check<'a> {
    file: &'a File,
    bytes: u64,
    hash: Context,
}

impl<'a> Check<'a> {
    pub(crate) fn new(file: &'a File) -> Self {
        Self { file, bytes: 0, hash: Context::new(&SHA256) }
    }

    pub(crate) fn update(&mut self, chunk: &[u8]) -> Result<(), Error> {
        self.bytes += chunk.len() as u64;
        self.hash.update(chunk);
        if self.bytes > self.file.bytes { Err(Error::TooLarge(self.file.name.clone())) } else { Ok(()) }
    }

    pub(crate) fn finish(self) -> Result<(), Error> {
        let name = self.file.name.clone();
        if self.bytes < self.file.bytes {
            return Err(Error::Incomplete { name, bytes: self.bytes, expected: self.file.bytes });
        }
        if hex::encode(self.hash.finish()) == self.file.sha256 { Ok(()) } else { Err(Error::Altered(name)) }
    }
}

fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-+~".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Signer;

    const JSON: &str =
        r#"{"product":"selvedge","version":"1.0.0","new":1,"files":[{"name":"a.deb","bytes":1,"sha256":""}]}"#;

    fn verify(json: &[u8], signature: &str) -> Result<Manifest, Error> {
        let keys = Keys::parse(&[1, 2].map(|seed| Signer::new(seed).public_key()).concat())?;
        Manifest::verify(json, signature.as_bytes(), &keys, &"1.0.0".parse().unwrap())
    }

    #[test]
    fn any_trusted_key_may_sign_and_no_byte_may_change() {
        let json = JSON.as_bytes();
        let signature = Signer::new(2).sign(json);
        verify(json, &signature).unwrap();
        assert!(matches!(verify(json, &Signer::new(3).sign(json)), Err(Error::UnknownKey)));
        assert!(matches!(verify(json, ""), Err(Error::InvalidSignature)));
        for at in 0..json.len() {
            let mut changed = json.to_vec();
            changed[at] ^= 1;
            assert!(matches!(verify(&changed, &signature), Err(Error::InvalidSignature)));
        }
    }

    #[test]
    fn a_signed_manifest_must_name_this_release_and_plain_files() {
        let with = |from: &str, to: &str| {
            let json = JSON.replace(from, to);
            verify(json.as_bytes(), &Signer::new(1).sign(json.as_bytes()))
        };
        assert!(matches!(with("1.0.0", "0.9.0"), Err(Error::OtherRelease { .. })));
        assert!(matches!(with("selvedge", "other"), Err(Error::OtherRelease { .. })));
        for name in ["", "..", "a/b", "-a"] {
            assert!(matches!(with("a.deb", name), Err(Error::InvalidName(_))), "{name}");
        }
    }
}
