//! Reports to the brokers what this device knows about its own security.
//!
//! **Invariant:** a device answers only whether a file exists or has a certain hash, and never sends its content.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Weak;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest;
use selvedge_link::clock;
use selvedge_link::end::Told;
use selvedge_proto::control::{PostureReport, WantedCertificate, WantedFile, from_end};
use selvedge_proto::posture;
use selvedge_proto::tls::Identity;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::source::Own;

/// How often the device looks for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Largest file that is hashed.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// Reports changes until `stop`, and confirms what has not changed when the brokers ask for it.
pub(super) async fn report(own: Weak<Own>, stop: CancellationToken) {
    let Some(mut told) = own.upgrade().map(|own| own.end.posture.subscribe()) else { return };
    let mut reporter = Reporter::default();
    loop {
        let last = told.borrow_and_update().clone();
        if let (Some(last), Some(own)) = (last, own.upgrade()) {
            reporter.check(&own, &last).await;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            changed = told.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

#[derive(Default)]
struct Reporter {
    /// Number of the last report.
    number: u64,
    /// Hashes of the certificates in the last report.
    certificates: BTreeMap<String, Vec<u8>>,
    hashes: Hashes,
    /// True if the last check could not determine a fact that is known.
    missed: bool,
}

/// Hashes of files, by path.
#[derive(Default)]
struct Hashes(BTreeMap<String, Hashed>);

/// The hash of a file that has not changed since.
struct Hashed {
    modified: Option<SystemTime>,
    length: u64,
    sha256: String,
}

impl Reporter {
    async fn check(&mut self, own: &Own, told: &Told) {
        let mut facts: posture::Facts = (own.platform.facts)().await.into_iter().collect();
        // Brokers keep the first one.
        facts.extend(told.posture.facts.get("serial").map(|serial| ("serial".to_owned(), serial.clone())));
        let (wanted, mut hashes) = (told.posture.files.clone(), std::mem::take(&mut self.hashes));
        let looked = tokio::task::spawn_blocking(move || {
            let is_there = |file: &WantedFile| (file.fact.clone(), hashes.is_there(file).to_string());
            // A path of another system says nothing about this one.
            let files: Vec<_> =
                wanted.iter().filter(|file| Path::new(&file.path).is_absolute()).map(is_there).collect();
            (files, hashes)
        });
        let Ok((files, hashes)) = looked.await else { return };
        facts.extend(files);
        self.hashes = hashes;
        let identities: Vec<_> =
            told.posture.certificates.iter().filter_map(|wanted| Some((wanted, load(wanted)?))).collect();
        let leaf = |identity: &Identity| identity.chain().first().map(|leaf| leaf.to_vec()).unwrap_or_default();
        let certificates: BTreeMap<_, _> =
            identities.iter().map(|(wanted, identity)| (wanted.fact.clone(), leaf(identity))).collect();
        let known = told.posture.facts.iter().filter(|(name, _)| !name.starts_with("certificate "));
        let is_known = known.map(|(name, value)| (name.clone(), value.clone())).collect::<posture::Facts>() == facts;
        let is_gone = |wanted: &WantedCertificate| {
            told.posture.facts.get(&wanted.fact).is_some_and(|has| has == "true")
                && !certificates.contains_key(&wanted.fact)
        };
        // A program that did not answer in time may do so at the next check.
        let misses =
            told.posture.facts.keys().any(|name| !name.starts_with("certificate ") && !facts.contains_key(name));
        if misses && !std::mem::replace(&mut self.missed, misses) {
            return;
        }
        self.missed = misses;
        // The broker may not have recorded the last report.
        let is_recorded = told.posture.number >= self.number;
        let is_known = is_known
            && is_recorded
            && certificates == self.certificates
            && !told.posture.certificates.iter().any(is_gone);
        own.end.reported.send_replace(is_known);
        if is_known && !told.is_due() {
            return;
        }
        let device = own.end.spiffe.id().to_owned();
        let number = told.posture.number.max(self.number) + 1;
        let proof = |(wanted, identity): &(&WantedCertificate, Identity)| {
            posture::prove(&wanted.fact, identity, &device, number)
                .inspect_err(
                    |error| info!(path = wanted.path, %error, "cannot sign with a device certificate's private key"),
                )
                .ok()
        };
        let report = PostureReport {
            number,
            certificates: identities.iter().filter_map(proof).collect(),
            device: device.clone(),
            facts,
        };
        let signed = match posture::sign(&own.end.identity.load(), &report) {
            Ok(signed) => signed,
            Err(error) => return info!(%error, "cannot sign a posture report"),
        };
        // The broker that asked gets it while it is there.
        let Some(link) = own.links.to(told.node).or_else(|| own.links.usable().into_iter().next()) else { return };
        if link.try_send(from_end::Message::Posture(signed)).is_ok() {
            debug!(number, facts = ?report.facts, "posture reported");
            (self.number, self.certificates) = (number, certificates);
        }
    }
}

impl Hashes {
    /// Returns true if a file exists, with the wanted hash if there is one.
    fn is_there(&mut self, wanted: &WantedFile) -> bool {
        let Ok(metadata) = fs::metadata(&wanted.path) else { return false };
        if !metadata.is_file() || wanted.sha256.is_empty() {
            return metadata.is_file();
        }
        let (modified, length) = (metadata.modified().ok(), metadata.len());
        let known = self.0.get(&wanted.path).filter(|known| (known.modified, known.length) == (modified, length));
        if let Some(known) = known {
            return known.sha256 == wanted.sha256;
        }
        if length > FILE_BYTES_MAX {
            return false;
        }
        let Some(sha256) = hash(Path::new(&wanted.path)) else { return false };
        let is_it = sha256 == wanted.sha256;
        self.0.insert(wanted.path.clone(), Hashed { modified, length, sha256 });
        is_it
    }
}

fn hash(path: &Path) -> Option<String> {
    struct Digest(digest::Context);

    impl io::Write for Digest {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.update(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut digest = Digest(digest::Context::new(&digest::SHA256));
    let file = io::Read::take(File::open(path).ok()?, FILE_BYTES_MAX);
    io::copy(&mut { file }, &mut digest).ok()?;
    Some(hex::encode(digest.0.finish()))
}

/// Reads a certificate and its key; `None` if one is missing or the certificate has expired.
fn load(wanted: &WantedCertificate) -> Option<Identity> {
    if ![&wanted.path, &wanted.key].iter().all(|path| Path::new(path).is_absolute()) {
        return None;
    }
    let identity = Identity::load_files(Path::new(&wanted.path), Path::new(&wanted.key));
    let identity = identity.inspect_err(|error| debug!(path = wanted.path, %error, "no certificate")).ok()?;
    identity.validity_ms().is_ok_and(|(_, end_ms)| end_ms > clock::unix_ms()).then_some(identity)
}
