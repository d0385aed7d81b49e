//! OpenSSH user certificates.
//!
//! **Source** OpenSSH's `PROTOCOL.certkeys`; RFC 4251, section 5; RFC 5656, section 3.1.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_domain::rows::ServerKey;

use super::{Claims, Error, random, signature};

const KEY_TYPE: &str = "ecdsa-sha2-nistp256";
const CERTIFICATE_TYPE: &str = "ecdsa-sha2-nistp256-cert-v01@openssh.com";
const CURVE: &[u8] = b"nistp256";
const USER_CERTIFICATE: u32 = 1;
/// Extensions must be sorted, and these come first.
const FORWARDING: [&str; 3] = ["permit-X11-forwarding", "permit-agent-forwarding", "permit-port-forwarding"];
const SHELL: [&str; 2] = ["permit-pty", "permit-user-rc"];

pub(super) fn public_key_line(key: &ServerKey) -> String {
    format!("{KEY_TYPE} {} selvedge:{}\n", STANDARD.encode(public_key(key)), key.name)
}

pub(super) fn certificate(
    key: &ServerKey,
    private_key: &[u8],
    claims: &Claims,
    account: &str,
    serial: u64,
    holder: &[u8],
) -> Result<String, Error> {
    let (start_s, end_s) = claims.validity_s();
    let principals = strings(&[format!("{account}@{}", claims.server).as_bytes()]);
    let forwarding = if claims.forwarding { &FORWARDING[..] } else { &[] };
    let extensions = Vec::from_iter(forwarding.iter().chain(&SHELL).flat_map(|name| strings(&[name.as_bytes(), b""])));
    let (critical_options, reserved) = (b"", b"");

    let mut bytes = strings(&[CERTIFICATE_TYPE.as_bytes(), &random::<32>()?, CURVE, holder]);
    bytes.extend(serial.to_be_bytes());
    bytes.extend(USER_CERTIFICATE.to_be_bytes());
    bytes.extend(strings(&[claims.subject.as_bytes(), &principals]));
    bytes.extend(start_s.to_be_bytes());
    bytes.extend(end_s.to_be_bytes());
    bytes.extend(strings(&[critical_options, &extensions, reserved, &public_key(key)]));
    let numbers = Vec::from_iter(signature(private_key, &bytes)?.chunks(32).flat_map(mpint));
    bytes.extend(strings(&[&strings(&[KEY_TYPE.as_bytes(), &numbers])]));
    Ok(format!("{CERTIFICATE_TYPE} {}\n", STANDARD.encode(bytes)))
}

fn public_key(key: &ServerKey) -> Vec<u8> {
    strings(&[KEY_TYPE.as_bytes(), CURVE, &key.public_key])
}

fn strings(all: &[&[u8]]) -> Vec<u8> {
    all.iter().flat_map(|bytes| (bytes.len() as u32).to_be_bytes().into_iter().chain(bytes.iter().copied())).collect()
}

/// A non-negative number, in as few bytes as two's complement allows.
fn mpint(big_endian: &[u8]) -> Vec<u8> {
    let digits = &big_endian[big_endian.iter().take_while(|byte| **byte == 0).count()..];
    let sign: &[u8] = if digits.first().is_some_and(|byte| *byte >= 0x80) { &[0] } else { &[] };
    strings(&[&[sign, digits].concat()])
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_are_encoded_as_in_rfc_4251() {
        assert_eq!(super::mpint(&[0, 0]), [0, 0, 0, 0]);
        assert_eq!(super::mpint(&[0, 0, 0x80]), [0, 0, 0, 2, 0, 0x80]);
        assert_eq!(super::mpint(&[0, 0x09, 0xa3]), [0, 0, 0, 2, 0x09, 0xa3]);
    }
}
