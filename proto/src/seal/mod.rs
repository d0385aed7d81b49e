//! Seals: what a broker signs about the lines that it sent to a log receiver. Whoever has the lines and the cluster's pin
//! can tell whether any were changed, removed or added since.

mod canonical;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::identity::{self, Anchors, Kind, Pin, Role, is_signed_by, leads_to, sha256};
use crate::tls::{self, Identity};
pub use canonical::{Digester, digest};

/// Signed before the text, so that nothing else that the broker's key signs can pass as a seal.
const PURPOSE: &[u8] = b"selvedge seal\0";
const REVIEW_PURPOSE: &[u8] = b"selvedge access review\0";
/// Bytes of each line's digest in [`Seal::marks`]: enough to tell which line was changed.
pub const MARK_BYTES: usize = 2;

/// The fields of a line in the format `json`. Any others were added after it was sealed.
pub const JSON_FIELDS: &[&str] = &["id", "stream", "seq", "time_ms", "prev", "hash", "record"];
/// The fields that a line in the format `ocsf` can have. Keep those that brokers no longer send: old lines have them.
#[rustfmt::skip]
pub const OCSF_FIELDS: &[&str] = &[
    "action", "action_id", "activity_id", "activity_name", "actor", "api", "app_name", "authorizations", "category_uid",
    "class_name", "class_uid", "connection_info", "count", "cumulative_traffic", "device", "disposition", "disposition_id",
    "dst_endpoint", "duration", "end_time", "entity", "finding_info", "group", "log_name", "log_provider", "metadata",
    "observables", "policy", "proxy_endpoint", "resources", "service", "severity", "severity_id", "src_endpoint",
    "start_time", "status", "status_code", "status_detail", "status_id", "time", "traffic", "type_uid", "unmapped", "user",
];
/// The same for the fields in its `metadata`, where OCSF has collectors add their own.
pub const OCSF_METADATA_FIELDS: &[&str] =
    &["correlation_uid", "event_code", "log_name", "log_version", "product", "profiles", "sequence", "uid", "version"];

/// What a seal says about the lines of a stream, from one record to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The stream.
    pub stream: String,
    /// Sequence number of the first record.
    pub from: u64,
    /// Sequence number of the last record.
    pub upto: u64,
    /// Number of lines: fewer than records if the receiver does not get all of them.
    pub count: u64,
    /// SHA-256 over the digests of all lines, in order; hexadecimal digits.
    pub digest: String,
    /// The first [`MARK_BYTES`] of each line's digest, in base64.
    pub marks: String,
    /// The last record of the broker's previous stream, as `stream/seq`.
    pub previous: Option<String>,
    /// Time of the seal: cluster time in milliseconds.
    pub time_ms: u64,
}

impl Seal {
    /// Fills in what depends on the lines.
    pub fn of_lines(self, digests: &[[u8; 32]]) -> Self {
        let marks: Vec<u8> = digests.iter().flat_map(|digest| &digest[..MARK_BYTES]).copied().collect();
        let (count, digest) = (digests.len() as u64, hex::encode(sha256(&digests.concat())));
        Self { count, digest, marks: BASE64.encode(marks), ..self }
    }

    /// The mark of each line.
    pub fn marks(&self) -> Vec<[u8; MARK_BYTES]> {
        let marks = BASE64.decode(&self.marks).unwrap_or_default();
        marks.as_chunks().0.to_vec()
    }
}

/// A seal as it is sent: signed, with the certificates that lead from the signature to the pin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    /// The [`Seal`] as JSON text, exactly as it was signed.
    pub seal: String,
    /// The broker's certificate: DER in base64.
    pub signer: String,
    /// The certificate of the authority that signed the broker's: DER in base64.
    pub authority: String,
    /// ECDSA P-256 with SHA-256: DER in base64.
    pub signature: String,
    /// See [`ca_chain`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ca_chain: Vec<String>,
}

/// The reason why a seal was rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Not a seal.
    #[error("malformed")]
    Malformed,
    /// The authority is not the one that the pin stands for.
    #[error("signed by another cluster")]
    OtherCluster,
    /// The signer's certificate is not valid.
    #[error("signer rejected: {0}")]
    Signer(#[from] identity::Error),
    /// The text was changed, or signed by someone else.
    #[error("the signature does not match")]
    Signature,
}

impl Signed {
    /// Signs a seal as a broker.
    ///
    /// **Errors:** if the identity's key cannot sign.
    pub fn new(seal: &Seal, identity: &Identity, anchors: &Anchors) -> Result<Self, tls::Error> {
        let seal = serde_json::json!(seal).to_string();
        let Signature { signer, authority, signature } =
            Signature::new(&[PURPOSE, seal.as_bytes()].concat(), identity, anchors)?;
        Ok(Self { seal, signer, authority, signature, ca_chain: ca_chain(identity, anchors) })
    }

    /// Verifies that a broker of the cluster signed this, and returns what it says. Also returns true if that broker wrote
    /// the stream: the end of a lost broker's stream is delivered, and signed, by another one.
    pub fn verify(&self, pin: Pin) -> Result<(Seal, bool), Error> {
        let Self { seal: text, signer, authority, signature, ca_chain } = self.clone();
        let seal: Seal = serde_json::from_str(&text).map_err(|_| Error::Malformed)?;
        let by = Signature { signer, authority, signature }.verify(
            &[PURPOSE, text.as_bytes()].concat(),
            &ca_chain,
            pin,
            seal.time_ms,
        )?;
        let node = seal.stream.split('-').next().and_then(|node| u64::from_str_radix(node, 16).ok());
        let is_writer = node.map(|node| node.to_string()) == Some(by);
        Ok((seal, is_writer))
    }
}

/// A broker's signature, with the certificates that lead from it to the pin. Each is DER in base64.
pub struct Signature {
    /// The broker's certificate.
    pub signer: String,
    /// The certificate of the authority that signed the broker's.
    pub authority: String,
    /// ECDSA P-256 with SHA-256.
    pub signature: String,
}

impl Signature {
    /// Signs an access review.
    pub fn of_review(review: &Value, identity: &Identity, anchors: &Anchors) -> Result<Self, tls::Error> {
        Self::new(&[REVIEW_PURPOSE, &digest(review)].concat(), identity, anchors)
    }

    /// Verifies that a broker of the cluster signed an access review, with a certificate that was valid at that time.
    pub fn verify_review(&self, review: &Value, ca_chain: &[String], pin: Pin, time_ms: u64) -> Result<(), Error> {
        self.verify(&[REVIEW_PURPOSE, &digest(review)].concat(), ca_chain, pin, time_ms).map(drop)
    }

    fn new(message: &[u8], identity: &Identity, anchors: &Anchors) -> Result<Self, tls::Error> {
        // During a rotation, the broker's certificate may not be from the signing authority.
        let own = anchors
            .authorities()
            .zip(identity.peer().ok())
            .and_then(|(history, peer)| Some(history.find(peer.authority)?.certificate(Role::Brokers).clone()));
        Ok(Self {
            signer: BASE64.encode(identity.chain().first().map(|leaf| leaf.to_vec()).unwrap_or_default()),
            authority: BASE64.encode(own.unwrap_or_else(|| anchors.certificate(Role::Brokers))),
            signature: BASE64.encode(identity.sign(message)?),
        })
    }

    /// Returns the node ID of the broker.
    fn verify(&self, message: &[u8], ca_chain: &[String], pin: Pin, time_ms: u64) -> Result<String, Error> {
        let decoded = |text: &str| BASE64.decode(text).map_err(|_| Error::Malformed);
        let (authority, signer) = (decoded(&self.authority)?, decoded(&self.signer)?);
        let (authority, signer) = (CertificateDer::from(authority), CertificateDer::from(signer));
        let chain =
            ca_chain.iter().map(|text| decoded(text).map(CertificateDer::from)).collect::<Result<Vec<_>, _>>()?;
        let own = Pin::of(&authority)?;
        let is_linked = chain.first().map(Pin::of).transpose()? == Some(own) && leads_to(&chain, pin);
        if own != pin && !is_linked {
            return Err(Error::OtherCluster);
        }
        let peer = identity::peer_under(&signer, &authority, Kind::Broker, time_ms)?;
        if !is_signed_by(&signer, message, &decoded(&self.signature)?) {
            return Err(Error::Signature);
        }
        Ok(peer.id.id().to_owned())
    }
}

/// The certificates that lead from a broker's authority to the cluster's older pins, each DER in base64. Empty unless a
/// planned rotation created that authority.
pub fn ca_chain(identity: &Identity, anchors: &Anchors) -> Vec<String> {
    let chain = identity.peer().ok().map(|peer| anchors.pin_chain(peer.authority)).filter(|chain| chain.len() > 1);
    chain.iter().flatten().map(|certificate| BASE64.encode(certificate)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::testing::{Cluster, Leaf, NOW_MS};

    fn seal(node: u64) -> Seal {
        let stream = format!("{node:016x}-{:016x}", 1);
        let (digest, marks) = (String::new(), String::new());
        Seal { stream, from: 1, upto: 9, count: 0, digest, marks, previous: None, time_ms: NOW_MS }
    }

    #[test]
    fn only_an_unchanged_seal_of_a_broker_is_accepted() {
        let (cluster, other) = (Cluster::new(), Cluster::new());
        let pin = cluster.anchors.pin();
        let by = |kind, id: &str, node| {
            Signed::new(&seal(node), &cluster.sign(&Leaf::of(kind, id)), &cluster.anchors).unwrap()
        };
        let signed = by(Kind::Broker, "12", 12);
        assert_eq!(signed.verify(pin).unwrap(), (seal(12), true));
        let changed = Signed { seal: signed.seal.replace("\"upto\":9", "\"upto\":8"), ..signed.clone() };
        assert!(matches!(changed.verify(pin), Err(Error::Signature)));
        assert!(matches!(signed.verify(other.anchors.pin()), Err(Error::OtherCluster)));
        assert_eq!(by(Kind::Broker, "13", 12).verify(pin).unwrap(), (seal(12), false));
        assert!(matches!(by(Kind::Connector, "12", 12).verify(pin), Err(Error::Signer(_))));
    }

    #[test]
    fn an_old_pin_verifies_new_seals_except_after_an_emergency() {
        for since_ms in [None, Some(5)] {
            let old = Cluster::new();
            let new = old.successor(since_ms);
            new.anchors.set(&new.done()).unwrap();
            let by =
                |cluster: &Cluster| Signed::new(&seal(1), &cluster.member(Kind::Broker, "1"), &new.anchors).unwrap();
            by(&old).verify(old.anchors.pin()).unwrap();
            by(&new).verify(new.anchors.pin()).unwrap();
            assert_eq!(by(&new).verify(old.anchors.pin()).is_ok(), since_ms.is_none());
            let borrowed = Signed { ca_chain: by(&new).ca_chain, ..by(&old) };
            assert!(matches!(borrowed.verify(new.anchors.pin()), Err(Error::OtherCluster)));
        }
    }

    #[test]
    fn the_digest_of_a_line_ignores_spaces_and_the_order_of_fields() {
        let of = |text: &str| digest(&serde_json::from_str(text).unwrap());
        let line = of(r#"{"a":1,"b":{"c":[1,"x\ny"],"d":null}}"#);
        assert_eq!(line, of(r#"{ "b": {"d": null, "c": [1, "x\ny"]}, "a": 1 }"#));
        assert_ne!(line, of(r#"{"a":1,"b":{"c":["x\ny",1],"d":null}}"#));
        let seal = seal(1).of_lines(&[line, line]);
        assert_eq!((seal.count, seal.marks()), (2, vec![[line[0], line[1]]; 2]));
    }
}
