//! Encrypts keys at rest and on their way to a joining broker.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::rand;
use selvedge_proto::{os, private_file, state_file, text_file};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::Error;

const MAGIC: &[u8; 8] = b"SLVGSEAL";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = MAGIC.len() + 1;
const KEY_BYTES: usize = 32;

/// Where to find the key that seals the issuer's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Seal {
    /// A file with 32 bytes, or 64 hexadecimal digits, that only its owner may read. Created together with the issuer
    /// if it does not exist.
    File(PathBuf),
    /// An environment variable with 64 hexadecimal digits.
    Env(String),
}

impl Seal {
    /// Reads the key.
    pub fn key(&self) -> Result<Zeroizing<[u8; KEY_BYTES]>, Error> {
        match self {
            Seal::File(path) => key_of_file(path),
            Seal::Env(name) => match text_file::variable(name) {
                Some(text) => text
                    .ok()
                    .and_then(|text| parse_hex(&Zeroizing::new(text)))
                    .ok_or(Error::SealKey { name: name.clone(), reason: "not 64 hexadecimal digits" }),
                None => Err(Error::SealKey { name: name.clone(), reason: "the variable is not set" }),
            },
        }
    }

    pub(super) fn key_or_new(&self) -> Result<Zeroizing<[u8; KEY_BYTES]>, Error> {
        match self {
            Seal::File(path) if !path.exists() => {
                let mut key = Zeroizing::new([0; KEY_BYTES]);
                rand::fill(key.as_mut_slice()).map_err(|_| Error::Random)?;
                if let Some(parent) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
                    make_private_dir(parent)?;
                }
                private_file::create(path, key.as_slice()).map_err(|source| file_error(path, source))?;
                Ok(key)
            }
            _ => self.key(),
        }
    }
}

impl Seal {
    /// Seals a secret of this broker in a file of its own.
    ///
    /// **Durability**: on disk when it returns.
    pub fn write(&self, path: &Path, purpose: &[u8], clear: &[u8]) -> Result<(), Error> {
        let sealed = seal(&*self.key_or_new()?, purpose, clear)?;
        private_file::replace(path, &sealed).map_err(|source| file_error(path, source))
    }

    /// Reads what [`Seal::write`] wrote; `None` if the file does not exist.
    pub fn read(&self, path: &Path, purpose: &[u8]) -> Result<Option<Zeroizing<Vec<u8>>>, Error> {
        let cure = "restore it and its sealing key (`seal.key` by default) from a copy, or replace this broker";
        let Some(sealed) = state_file::bytes(path, cure)? else { return Ok(None) };
        match open(&*self.key()?, purpose, &sealed) {
            Err(Error::Unseal(cause)) => Err(state_file::Error::damaged(path, &cause, cure).into()),
            clear => clear.map(Some),
        }
    }
}

/// Seals with AES-256-GCM.
///
/// **Shape**: magic, version, nonce, then ciphertext and tag; the header and `purpose` are authenticated too.
pub fn seal(key: &[u8; KEY_BYTES], purpose: &[u8], clear: &[u8]) -> Result<Vec<u8>, Error> {
    let mut nonce = [0; NONCE_LEN];
    rand::fill(&mut nonce).map_err(|_| Error::Random)?;
    let header = header();
    let mut body = Vec::with_capacity(clear.len() + AES_256_GCM.tag_len());
    body.extend_from_slice(clear);
    cipher(key)?
        .seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from([&header, purpose].concat()),
            &mut body,
        )
        .map_err(|_| Error::Unseal("encryption failed"))?;
    Ok([&header[..], &nonce, &body].concat())
}

/// Decrypts what was sealed with this key for this purpose.
pub fn open(key: &[u8; KEY_BYTES], purpose: &[u8], sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
    let (header, rest) = sealed.split_at_checked(HEADER_BYTES).ok_or(Error::Unseal("too short"))?;
    if !header.starts_with(MAGIC) {
        return Err(Error::Unseal("not an encrypted CA key file"));
    }
    if header[MAGIC.len()] != VERSION {
        return Err(Error::Unseal("encrypted by another version"));
    }
    let (nonce, body) = rest.split_first_chunk::<NONCE_LEN>().ok_or(Error::Unseal("too short"))?;
    let mut clear = Zeroizing::new(body.to_vec());
    let length = cipher(key)?
        .open_in_place(
            Nonce::assume_unique_for_key(*nonce),
            Aad::from([header, purpose].concat()),
            clear.as_mut_slice(),
        )
        .map_err(|_| Error::Unseal("wrong key or modified data"))?
        .len();
    clear.truncate(length);
    Ok(clear)
}

pub(super) fn make_private_dir(path: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|source| file_error(path, source))
}

pub(super) fn file_error(path: &Path, source: io::Error) -> Error {
    Error::File { path: path.display().to_string(), source }
}

fn header() -> [u8; HEADER_BYTES] {
    let mut header = [VERSION; HEADER_BYTES];
    header[..MAGIC.len()].copy_from_slice(MAGIC);
    header
}

fn cipher(key: &[u8; KEY_BYTES]) -> Result<LessSafeKey, Error> {
    UnboundKey::new(&AES_256_GCM, key).map(LessSafeKey::new).map_err(|_| Error::Unseal("invalid key"))
}

fn key_of_file(path: &Path) -> Result<Zeroizing<[u8; KEY_BYTES]>, Error> {
    let name = path.display().to_string();
    if os::exposure(path).map_err(|source| file_error(path, source))?.is_some() {
        return Err(Error::SealKey { name, reason: "the file must be accessible only to its owner" });
    }
    let parse = |bytes: &[u8]| {
        let from_text = || parse_hex(&Zeroizing::new(text_file::decode(bytes).ok()?));
        let key = <[u8; KEY_BYTES]>::try_from(bytes).ok().map(Zeroizing::new).or_else(from_text);
        key.ok_or("neither 32 bytes nor 64 hexadecimal digits")
    };
    let key = state_file::read(path, "restore it from a copy, or replace this broker", parse)?;
    key.ok_or(Error::SealKey { name, reason: "the file does not exist" })
}

fn parse_hex(text: &str) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    hex::decode_to_slice(text.trim_ascii(), key.as_mut_slice()).ok()?;
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_data_opens_only_with_the_same_key_and_purpose() {
        let sealed = seal(&[7; 32], b"a", b"secret").unwrap();
        assert_eq!(open(&[7; 32], b"a", &sealed).unwrap().as_slice(), b"secret");
        assert!(open(&[8; 32], b"a", &sealed).is_err());
        assert!(open(&[7; 32], b"b", &sealed).is_err());
        for index in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[index] ^= 1;
            assert!(open(&[7; 32], b"a", &changed).is_err(), "byte {index}");
            assert!(open(&[7; 32], b"a", &sealed[..index]).is_err());
        }
    }

    #[test]
    fn a_key_is_64_hexadecimal_digits() {
        assert_eq!(*parse_hex(&format!("{}\n", "0a".repeat(32))).unwrap(), [10; 32]);
        assert!(parse_hex("0a").is_none());
        assert!(parse_hex(&"zz".repeat(32)).is_none());
        let unset = Seal::Env("SELVEDGE_TEST_NO_SUCH_VARIABLE".into());
        assert!(matches!(unset.key(), Err(Error::SealKey { .. })));
    }

    #[test]
    fn a_key_file_may_be_saved_as_utf_16() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("\u{feff}{}\r\n", "07".repeat(KEY_BYTES));
        std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
        assert_eq!(*key_of_file(file.path()).unwrap(), [7; KEY_BYTES]);
    }
}
