//! Reads a new passkey from an `attestationObject`. Some password managers break the browser's `getPublicKey()`.
//!
//! **Source** Web Authentication Level 3, section 6.5; RFC 9053, section 7; RFC 8230, section 4.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::RsaPublicKeyComponents;
use ciborium::Value;
use selvedge_domain::rows::Passkey;

use super::passkey::{Error, key_of};

const NESTING_MAX: usize = 16;
const FLAGS_OFFSET: usize = 32;
const HAS_CREDENTIAL: u8 = 0x40;
/// After the site's hash, the flags, the counter and the authenticator's model.
const CREDENTIAL_OFFSET: usize = 53;

/// The attestation statement is ignored.
pub(super) fn authenticator_data(object: &[u8]) -> Result<Vec<u8>, Error> {
    bytes(&map(object)?, "authData").map(<[u8]>::to_vec)
}

/// The credential in authenticator data, without its counter.
pub(super) fn credential(data: &[u8]) -> Result<Passkey, Error> {
    let rest = data.get(CREDENTIAL_OFFSET..).filter(|_| data[FLAGS_OFFSET] & HAS_CREDENTIAL != 0);
    let (length, rest) = rest.and_then(|rest| rest.split_first_chunk::<2>()).ok_or(Error::Malformed)?;
    let (id, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length))).ok_or(Error::Malformed)?;
    let key = map(rest)?;
    let number = |label: i32| i32::try_from(field(&key, label)?.as_integer()?).ok();
    // Algorithm, key type and curve.
    let (algorithm, raw) = match (number(3), number(1), number(-1)) {
        (Some(-7), Some(2), Some(1)) => (-7, [&[4_u8][..], bytes(&key, -2)?, bytes(&key, -3)?].concat()),
        (Some(-8), Some(1), Some(6)) => (-8, bytes(&key, -2)?.to_vec()),
        (Some(-257), Some(3), _) => {
            let [n, e] = [bytes(&key, -1)?, bytes(&key, -2)?].map(|it| it.strip_prefix(&[0_u8]).unwrap_or(it));
            let der = RsaPublicKeyComponents { n, e }.as_der().map_err(|_| Error::Algorithm)?;
            (-257, der.as_ref().to_vec())
        }
        _ => return Err(Error::Algorithm),
    };
    let spki = key_of(algorithm, &raw)?.as_der().map_err(|_| Error::Algorithm)?;
    Ok(Passkey { public_key: spki.as_ref().to_vec(), algorithm, credential_id: id.to_vec(), ..Passkey::default() })
}

/// Reads the first item; extensions may follow a key.
fn map(cbor: &[u8]) -> Result<Vec<(Value, Value)>, Error> {
    let value: Value =
        ciborium::de::from_reader_with_recursion_limit(cbor, NESTING_MAX).map_err(|_| Error::Malformed)?;
    value.into_map().map_err(|_| Error::Malformed)
}

fn field(map: &[(Value, Value)], label: impl Into<Value>) -> Option<&Value> {
    let label: Value = label.into();
    map.iter().find(|(own, _)| *own == label).map(|(_, value)| value)
}

fn bytes(map: &[(Value, Value)], label: impl Into<Value>) -> Result<&[u8], Error> {
    field(map, label).and_then(Value::as_bytes).map(Vec::as_slice).ok_or(Error::Malformed)
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, PublicKeyData as _};

    use super::*;

    #[test]
    fn keys_of_each_algorithm_are_read_and_truncated_ones_are_refused() {
        for (algorithm, kind) in
            [(-7, &rcgen::PKCS_ECDSA_P256_SHA256), (-8, &rcgen::PKCS_ED25519), (-257, &rcgen::PKCS_RSA_SHA256)]
        {
            let key = KeyPair::generate_for(kind).unwrap();
            let raw = key.public_key_raw();
            let parts: Vec<&[u8]> = match algorithm {
                -7 => vec![b"\xa5\x01\x02\x03\x26\x20\x01\x21\x58\x20", &raw[1..33], b"\x22\x58\x20", &raw[33..]],
                -8 => vec![b"\xa4\x01\x01\x03\x27\x20\x06\x21\x58\x20", raw],
                _ => vec![b"\xa4\x01\x03\x03\x39\x01\x00\x20\x59\x01\x00", &raw[9..265], b"\x21\x43\x01\x00\x01"],
            };
            let mut data = [vec![HAS_CREDENTIAL; CREDENTIAL_OFFSET], vec![0, 1, 9], parts.concat()].concat();
            assert!((0..data.len()).all(|length| credential(&data[..length]).is_err()));
            // An empty map of extensions.
            data.push(0xa0);
            let passkey = credential(&data).unwrap();
            assert_eq!(passkey.public_key, key.subject_public_key_info());
            assert_eq!((passkey.algorithm, passkey.credential_id), (algorithm, vec![9]));
        }
        assert_eq!(authenticator_data(&[0x81; 10_000]), Err(Error::Malformed));
    }
}
