//! Certificates as CAs hand them out: X.509 or PKCS #7, in DER, PEM or bare Base64.
//!
//! **Invariant:** only certificates are returned, and errors quote nothing, because a file may also hold a private key.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, FromBer};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::text_file;

const SEQUENCE: u8 = 0x30;
const CONTEXT_0: u8 = 0xa0;
/// The object identifier 1.2.840.113549.1.7.2, with its header.
const SIGNED_DATA: &[u8] = &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];

/// Why a file yields no certificates.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The format is unknown, or the file is empty.
    #[error("found no complete certificate: expected PEM, DER or PKCS #7 (.p7b), not PKCS #12 (.pfx)")]
    NoCertificate,
    /// A PEM block, counted from 1, cannot be decoded.
    #[error("PEM block {0} is damaged or truncated: copy the file from your CA again")]
    Damaged(usize),
    /// The file has only a request.
    #[error("this is a certificate signing request: use the certificate that your CA issued for it")]
    Request,
    /// The file has only a private key.
    #[error("this is a private key: only certificates are needed")]
    PrivateKey,
}

/// Returns the certificates in a file, at least one, in the file's order. Verifies nothing.
pub fn parse(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    if let Some(certificates) = binary(bytes) {
        return Ok(certificates);
    }
    // The text around PEM blocks may be in any code page.
    let text = text_file::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).replace('\0', ""));
    let mut certificates = Vec::new();
    let mut if_empty = Error::NoCertificate;
    // Blocks need not start a line: Vault prints them in tables and in JSON.
    for (number, block) in text.split("-----BEGIN ").enumerate().skip(1) {
        let (label, rest) = block.split_once("-----").ok_or(Error::Damaged(number))?;
        match label {
            // Windows labels PKCS #7 as a certificate, so the content decides.
            "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" | "PKCS7" | "PKCS #7 SIGNED DATA" | "CMS" => {
                certificates.extend(pem_block(label, rest).ok_or(Error::Damaged(number))?);
            }
            _ if label.ends_with("REQUEST") => if_empty = Error::Request,
            _ if label.ends_with("PRIVATE KEY") => if_empty = Error::PrivateKey,
            _ => {}
        }
    }
    if certificates.is_empty() {
        return decode_base64(&text).and_then(|bytes| binary(&bytes)).ok_or(if_empty);
    }
    Ok(certificates)
}

fn pem_block(label: &str, after_header: &str) -> Option<Vec<CertificateDer<'static>>> {
    let bytes = decode_base64(after_header.split_once("-----END ")?.0)?;
    // OpenSSL appends its trust settings to the certificate.
    if label == "TRUSTED CERTIFICATE" { binary(elements(&bytes)?.first()?) } else { binary(&bytes) }
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let mut text = text.replace("\\n", "").replace("\\r", "").replace("\\/", "/");
    text.retain(|character| !character.is_whitespace());
    STANDARD.decode(text).ok()
}

fn binary(bytes: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let mut certificates = Vec::new();
    for element in elements(bytes)? {
        for der in pkcs7(element).unwrap_or_else(|| vec![element]) {
            X509Certificate::from_der(der).ok()?;
            certificates.push(CertificateDer::from(der.to_vec()));
        }
    }
    (!certificates.is_empty()).then_some(certificates)
}

/// The `certificates` of a `SignedData` (RFC 5652, section 5.1).
fn pkcs7(element: &[u8]) -> Option<Vec<&[u8]>> {
    let content = inside(inside(element, SEQUENCE)?.strip_prefix(SIGNED_DATA)?, CONTEXT_0)?;
    let fields = elements(inside(content, SEQUENCE)?)?;
    elements(fields.into_iter().find_map(|field| inside(field, CONTEXT_0))?)
}

fn inside(element: &[u8], tag: u8) -> Option<&[u8]> {
    let (_, parsed) = Any::from_ber(element).ok()?;
    (element.first() == Some(&tag)).then_some(parsed.data)
}

/// Splits consecutive BER elements; PKCS #7 allows indefinite lengths.
fn elements(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut found = Vec::new();
    while !bytes.trim_ascii_start().is_empty() {
        let (rest, _) = Any::from_ber(bytes).ok()?;
        found.push(&bytes[..bytes.len() - rest.len()]);
        bytes = rest;
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::chain_pem;

    fn certificate() -> CertificateDer<'static> {
        rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).unwrap().cert.der().clone()
    }

    fn block(label: &str, bytes: &[u8]) -> String {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----", STANDARD.encode(bytes))
    }

    #[test]
    fn every_form_gives_the_same_certificates() {
        let chain = vec![certificate(), certificate()];
        let pem = chain_pem(&chain);
        let der = [chain[0].to_vec(), chain[1].to_vec()].concat();
        let mut bundle = vec![SEQUENCE, 0x80];
        bundle.extend_from_slice(SIGNED_DATA);
        bundle.extend_from_slice(&[CONTEXT_0, 0x80, SEQUENCE, 0x80, 2, 1, 1, 0x31, 0, SEQUENCE, 0, CONTEXT_0, 0x80]);
        bundle.extend_from_slice(&der);
        bundle.extend_from_slice(&[0, 0, 0x31, 0, 0, 0, 0, 0, 0, 0]);
        let trusted = block("TRUSTED CERTIFICATE", &[chain[0].to_vec(), vec![SEQUENCE, 0]].concat());
        let texts = [
            format!("\u{feff}0 s:CN = a\n{pem}Regards").replace('\n', "\r\n"),
            pem.replace('\n', "\r"),
            pem.replace('\n', " "),
            serde_json::json!({ "certificate": pem }).to_string(),
            format!("{}{pem}", block("EC PRIVATE KEY", b"secret")),
            format!("{trusted}{}", block("X509 CERTIFICATE", &chain[1])),
            block("PKCS7", &bundle),
            block("CERTIFICATE", &bundle),
            STANDARD.encode(&bundle),
        ];
        let utf16: Vec<u8> = texts[0].encode_utf16().flat_map(u16::to_le_bytes).collect();
        let latin1 = [b"O=M\xfcller\n".as_slice(), pem.as_bytes()].concat();
        let binaries = [utf16, latin1, [der.as_slice(), b"\r\n".as_slice()].concat(), der, bundle];
        for (number, file) in texts.into_iter().map(String::into_bytes).chain(binaries).enumerate() {
            assert_eq!(parse(&file).as_ref(), Ok(&chain), "form {number}");
        }
    }

    #[test]
    fn other_files_are_refused_with_the_cause() {
        let der = certificate();
        let pem = block("CERTIFICATE", &der);
        for (text, error) in [
            (block("NEW CERTIFICATE REQUEST", b"request"), Error::Request),
            (block("PRIVATE KEY", b"secret"), Error::PrivateKey),
            (block("CERTIFICATE", b"secret"), Error::Damaged(1)),
            (format!("{pem}{}{pem}", &pem[..100]), Error::Damaged(2)),
        ] {
            assert_eq!(parse(text.as_bytes()), Err(error));
        }
        for length in 0..der.len() {
            assert_eq!(parse(&der[..length]), Err(Error::NoCertificate));
        }
    }
}
