//! Signs releases for tests.

use std::path::Path;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use blake2::{Blake2b512, Digest as _};

use crate::manifest::PRODUCT;
use crate::{File, Keys, Manifest, Version};

/// A minisign key that anyone can derive from its seed.
#[derive(Debug)]
pub struct Signer {
    id: [u8; 8],
    key: Ed25519KeyPair,
}

impl Signer {
    /// Each seed gives a different key.
    pub fn new(seed: u8) -> Self {
        Self { id: [seed; 8], key: Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("any 32 bytes are a seed") }
    }

    /// The text of `release.pub`.
    pub fn public_key(&self) -> String {
        format!("untrusted comment: test\n{}\n", self.encode(b"Ed", self.key.public_key().as_ref()))
    }

    /// Trusts only this signer.
    pub fn keys(&self) -> Keys {
        Keys::parse(&self.public_key()).expect("the key is well formed")
    }

    /// The text of a `.minisig` file.
    pub fn sign(&self, message: &[u8]) -> String {
        let signature = self.key.sign(&Blake2b512::digest(message));
        let global = STANDARD.encode(self.key.sign(&[signature.as_ref(), b"test".as_slice()].concat()));
        format!(
            "untrusted comment: test\n{}\ntrusted comment: test\n{global}\n",
            self.encode(b"ED", signature.as_ref())
        )
    }

    /// Writes files, given by name and content, with their manifest and its signature.
    pub fn publish(&self, dir: &Path, version: &Version, files: &[(&str, &[u8])]) {
        let mut manifest = Manifest { product: PRODUCT.to_owned(), version: version.clone(), files: Vec::new() };
        for &(name, content) in files {
            put(&dir.join(name), content);
            let sha256 = hex::encode(selvedge_types::sha256(&[content]));
            manifest.files.push(File { name: name.to_owned(), bytes: content.len() as u64, sha256 });
        }
        let json = serde_json::to_vec(&manifest).expect("a manifest has only strings and numbers");
        put(&dir.join(Manifest::signature_name(version)), self.sign(&json));
        put(&dir.join(Manifest::name(version)), json);
    }

    fn encode(&self, algorithm: &[u8], value: &[u8]) -> String {
        STANDARD.encode([algorithm, self.id.as_slice(), value].concat())
    }
}

pub(crate) fn put(path: &Path, content: impl AsRef<[u8]>) {
    let created = std::fs::create_dir_all(path.parent().unwrap_or(path));
    created.and_then(|()| std::fs::write(path, content)).expect("the test's directory is writable");
}

/// A tarball installation below `root` that trusts the signer with seed 1.
#[cfg(test)]
pub(crate) fn installation(root: &Path) -> crate::installation::Installation {
    put(&root.join("usr/local/share/selvedge/release.pub"), Signer::new(1).public_key());
    put(&root.join("etc/systemd/system/paths.target.wants/selvedge-update.path"), "");
    crate::installation::Installation { root: root.to_owned(), prefix: root.join("usr/local") }
}
