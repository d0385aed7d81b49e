//! The file format: named entries, encrypted and signed as a stream.
//!
//! **Shape:** magic, public recovery key, encapsulated key, then frames: a big-endian `u32` length and one HPKE message,
//! whose first byte is its kind. HPKE numbers its messages, so none can be moved or left out. The last two frames are
//! the brokers' CA certificate, and its signature over the hash of everything before them.
//! After a rotation, the last entry is the history of authorities, which links that certificate to earlier fingerprints.
//! **Source** RFC 9180.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use aws_lc_rs::digest;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as HPKE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkeOpener, HpkePublicKey, HpkeSealer};
use rustls_pki_types::CertificateDer;
use selvedge_broker_core::issuer::Issuer;
use selvedge_proto::identity::{AUTHORITIES_BYTES_MAX, AUTHORITIES_FILE, Authorities, Pin};

use super::Error;
use super::key::{KEY_BYTES, PublicKey, RecoveryKey};

const MAGIC: &[u8] = b"selvedge backup 1\n";
const CHUNK_BYTES: u64 = 64 << 10;
const FRAME_BYTES_MAX: usize = 2 * CHUNK_BYTES as usize;

const NAME: u8 = 1;
const DATA: u8 = 2;
const SIGNER: u8 = 3;
const SIGNATURE: u8 = 4;

pub(super) struct Writer<W> {
    to: W,
    sealer: Box<dyn HpkeSealer>,
    hash: digest::Context,
}

impl<W: Write> Writer<W> {
    pub(super) fn new(mut to: W, key: &PublicKey) -> io::Result<Self> {
        let (encapsulated, sealer) =
            HPKE.setup_sealer(MAGIC, &HpkePublicKey(key.bytes.clone())).map_err(io::Error::other)?;
        to.write_all(&[MAGIC, key.bytes.as_slice(), encapsulated.0.as_slice()].concat())?;
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(&encapsulated.0);
        Ok(Self { to, sealer, hash })
    }

    pub(super) fn add(&mut self, name: &str, mut from: impl Read) -> io::Result<()> {
        self.frame(NAME, name.as_bytes())?;
        let mut chunk = Vec::new();
        while from.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
            self.frame(DATA, &chunk)?;
            chunk.clear();
        }
        Ok(())
    }

    pub(super) fn finish(mut self, issuer: &Issuer) -> io::Result<W> {
        if let Some(history) = issuer.anchors().authorities().filter(|history| history.all.len() > 1) {
            self.add(AUTHORITIES_FILE, history.to_bytes().as_slice())?;
        }
        let (signature, signer) = issuer.sign_list(&signed_message(&self.hash)).map_err(io::Error::other)?;
        self.frame(SIGNER, &signer)?;
        self.frame(SIGNATURE, &signature)?;
        Ok(self.to)
    }

    fn frame(&mut self, kind: u8, body: &[u8]) -> io::Result<()> {
        let sealed = self.sealer.seal(&[], &[[kind].as_slice(), body].concat()).map_err(io::Error::other)?;
        let length = (sealed.len() as u32).to_be_bytes();
        self.hash.update(&length);
        self.hash.update(&sealed);
        self.to.write_all(&length)?;
        self.to.write_all(&sealed)
    }
}

/// Decrypts the entries into an empty directory. After an error, nothing in that directory can be trusted.
pub(super) fn extract(from: impl Read, key: &RecoveryKey, dir: &Path) -> Result<(), Error> {
    let mut reader = Reader::new(from, key)?;
    let mut entry: Option<File> = None;
    loop {
        let hash = reader.hash.clone();
        match reader.frame()? {
            (NAME, name) => {
                let is_plain = |name: &String| name.bytes().all(|it| it.is_ascii_alphanumeric() || b".-".contains(&it));
                let name = String::from_utf8(name).ok().filter(is_plain).ok_or(Error::Damaged)?;
                entry = Some(create_private(&dir.join(name)).map_err(Error::file("write to", dir))?);
            }
            (DATA, bytes) => {
                entry.as_mut().ok_or(Error::Damaged)?.write_all(&bytes).map_err(Error::file("write to", dir))?;
            }
            (SIGNER, signer) => {
                let (SIGNATURE, signature) = reader.frame()? else { return Err(Error::Damaged) };
                if !matches!(read_bytes(&mut reader.from, 1), Err(Error::Truncated)) {
                    return Err(Error::Damaged);
                }
                let signer = verify(&signer, &signature, &hash).ok_or(Error::Signature)?;
                let is_trusted = signer == key.fingerprint
                    || history(dir).is_some_and(|it| it.signing().pin() == signer && it.answers_to(key.fingerprint));
                return if is_trusted { Ok(()) } else { Err(Error::Signature) };
            }
            _ => return Err(Error::Damaged),
        }
    }
}

pub(super) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

struct Reader<R> {
    from: R,
    opener: Box<dyn HpkeOpener>,
    hash: digest::Context,
}

impl<R: Read> Reader<R> {
    fn new(mut from: R, key: &RecoveryKey) -> Result<Self, Error> {
        if read_bytes(&mut from, MAGIC.len())? != MAGIC {
            return Err(Error::NotABackup);
        }
        if read_bytes(&mut from, KEY_BYTES)? != key.public.bytes {
            return Err(Error::WrongKey);
        }
        let encapsulated = EncapsulatedSecret(read_bytes(&mut from, KEY_BYTES)?);
        let opener = HPKE.setup_opener(&encapsulated, MAGIC, &key.private).map_err(|_| Error::Damaged)?;
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(&encapsulated.0);
        Ok(Self { from, opener, hash })
    }

    fn frame(&mut self) -> Result<(u8, Vec<u8>), Error> {
        let length = read_bytes(&mut self.from, 4)?;
        let count = u32::from_be_bytes([length[0], length[1], length[2], length[3]]) as usize;
        if count > FRAME_BYTES_MAX {
            return Err(Error::Damaged);
        }
        let sealed = read_bytes(&mut self.from, count)?;
        self.hash.update(&length);
        self.hash.update(&sealed);
        let clear = self.opener.open(&[], &sealed).map_err(|_| Error::Damaged)?;
        let (kind, body) = clear.split_first().ok_or(Error::Damaged)?;
        Ok((*kind, body.to_vec()))
    }
}

fn read_bytes(from: &mut impl Read, count: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; count];
    match from.read_exact(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(Error::Truncated),
        Err(error) => Err(Error::Read(error)),
    }
}

/// Returns the signer's fingerprint.
fn verify(signer: &[u8], signature: &[u8], hash: &digest::Context) -> Option<Pin> {
    let (_, certificate) = x509_parser::parse_x509_certificate(signer).ok()?;
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &certificate.public_key().subject_public_key.data);
    key.verify(&signed_message(hash), signature).ok()?;
    Pin::of(&CertificateDer::from(signer)).ok()
}

fn history(dir: &Path) -> Option<Authorities> {
    let mut bytes = Vec::new();
    File::open(dir.join(AUTHORITIES_FILE)).ok()?.take(AUTHORITIES_BYTES_MAX as u64).read_to_end(&mut bytes).ok()?;
    Authorities::from_bytes(&bytes).ok()
}

/// The same key signs certificates and lists of brokers, neither of which can begin with a zero byte.
fn signed_message(hash: &digest::Context) -> Vec<u8> {
    let mut message = vec![0];
    message.extend_from_slice(MAGIC);
    message.extend_from_slice(hash.clone().finish().as_ref());
    message
}
