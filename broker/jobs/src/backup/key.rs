//! The recovery key: brokers have its public half, and only the operator has the file that decrypts backups.

use std::path::Path;
use std::{fmt, io};

use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as HPKE;
use rustls::crypto::hpke::{Hpke as _, HpkePrivateKey, HpkePublicKey};
use selvedge_proto::identity::{Pin, sha256};
use selvedge_proto::{private_file, state_file, text_file};
use zeroize::Zeroizing;

use super::Error;

pub(super) const PUBLIC_FILE: &str = "recovery.pub";
pub(super) const KEY_BYTES: usize = 32;
const LABEL: &str = "selvedge-recovery-key-1";

/// The X25519 key that backups are encrypted to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    pub(super) bytes: Vec<u8>,
    /// The last emergency rotation before the key was set, as the serial of its authority; 0 if there was none.
    pub(super) emergency: u64,
}

impl PublicKey {
    /// Parses hexadecimal digits; `None` unless one can encrypt to them.
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = hex::decode(text.trim()).ok().filter(|bytes| bytes.len() == KEY_BYTES)?;
        HPKE.setup_sealer(LABEL.as_bytes(), &HpkePublicKey(bytes.clone())).ok()?;
        Some(Self { bytes, emergency: 0 })
    }

    /// Parses [`PublicKey::file_text`].
    pub fn from_file_text(text: &str) -> Option<Self> {
        let text = text.trim();
        let (key, emergency) = text.split_once(':').unwrap_or((text, "0"));
        let key = Self { emergency: emergency.parse().ok()?, ..Self::parse(key)? };
        // Earlier builds wrote only lower case.
        let expected = key.file_text();
        (text == expected || text == expected.to_ascii_lowercase()).then_some(key)
    }

    /// Reads the key in a directory; `None` if there is none.
    pub fn load(node_dir: &Path) -> Result<Option<Self>, state_file::Error> {
        let parse = |bytes: &[u8]| Self::from_file_text(str::from_utf8(bytes).ok()?);
        let cure = "run `selvedge backup init`, with `--rotate` if no other broker has the key";
        state_file::read(&node_dir.join(PUBLIC_FILE), cure, |bytes| parse(bytes).ok_or("not a valid public key"))
    }

    /// Makes this the key of a broker. **Durability**: on disk when it returns.
    pub fn store(&self, node_dir: &Path) -> io::Result<()> {
        private_file::replace(&node_dir.join(PUBLIC_FILE), self.file_text().as_bytes())
    }

    /// Tells the keys of one cluster apart in the names of files.
    pub(super) fn tag(&self) -> u32 {
        self.bytes.iter().take(4).fold(0, |tag, byte| (tag << 8) | u32::from(*byte))
    }

    /// A changed digit would be another valid key, whose backups nobody can decrypt. So the case of the letters is a
    /// checksum, which earlier builds ignore.
    pub fn file_text(&self) -> String {
        let text = if self.emergency == 0 { self.to_string() } else { format!("{self}:{}", self.emergency) };
        let checksum = sha256(text.as_bytes());
        let bits = checksum.iter().flat_map(|byte| (0..8).map(move |bit| (byte >> bit) & 1 == 1));
        text.chars().zip(bits).map(|(digit, is_set)| if is_set { digit.to_ascii_uppercase() } else { digit }).collect()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.bytes))
    }
}

/// Decrypts and verifies the backups of one cluster.
///
/// **Shape**: one line with a label, the cluster's fingerprint, the public key and the private key, separated by colons.
pub struct RecoveryKey {
    pub(super) fingerprint: Pin,
    pub(super) public: PublicKey,
    pub(super) private: HpkePrivateKey,
}

impl RecoveryKey {
    /// Writes a new key to a file that must not exist, and returns its public half.
    pub fn create(path: &Path, fingerprint: &str) -> io::Result<PublicKey> {
        let (public, line) = Self::generate(fingerprint)?;
        private_file::create(path, line.as_bytes())?;
        Ok(public)
    }

    /// Returns the public half of a new key, and the contents of its file.
    pub fn generate(fingerprint: &str) -> io::Result<(PublicKey, Zeroizing<String>)> {
        let (public, private) = HPKE.generate_key_pair().map_err(io::Error::other)?;
        let public = PublicKey { bytes: public.0, emergency: 0 };
        let private = Zeroizing::new(hex::encode(private.secret_bytes()));
        let line = Zeroizing::new(format!("{LABEL}:{fingerprint}:{public}:{}\n", private.as_str()));
        Ok((public, line))
    }

    pub(super) fn load(path: &Path) -> Result<Self, Error> {
        let text = Zeroizing::new(text_file::read(path).map_err(Error::file("read", path))?);
        Self::parse(&text).ok_or_else(|| Error::NotAKey(path.to_owned()))
    }

    fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.trim().split(':').collect();
        let [LABEL, fingerprint, public, private] = parts[..] else { return None };
        let private = hex::decode(private).ok().filter(|bytes| bytes.len() == KEY_BYTES)?;
        Some(Self {
            fingerprint: fingerprint.parse().ok()?,
            public: PublicKey::parse(public)?,
            private: private.into(),
        })
    }
}
