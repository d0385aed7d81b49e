//! The WireGuard key that the portals of a group share, and proofs that a request came through a phone's tunnel.

use aws_lc_rs::hmac;
use selvedge_domain::command::SetPhoneKey;
use selvedge_domain::phone::PRIVATE_KEY;
use selvedge_domain::rows::{PhoneAccess, SecretScope};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};
use selvedge_proto::phone::KeyPair;
use zeroize::Zeroizing;

use crate::secrets::{Error, Field, Secrets};

/// How long a proof is valid: it has to outlast a sign-in.
pub const PROOF_LIFE_MS: u64 = 15 * 60_000;
const PROOF_PURPOSE: &str = "selvedge phone proof";

/// Attests that a nonce has arrived through a phone's tunnel. The result needs no escaping in a URL.
pub fn prove(secrets: &Secrets, state: &State, device: Id, nonce: &str, now_ms: u64) -> Result<String, Error> {
    let tag = hmac::sign(&secrets.mac_key(state, PROOF_PURPOSE)?, claim(state, device, nonce, now_ms).as_bytes());
    Ok(format!("{device}.{now_ms}.{}", hex::encode(tag)))
}

/// The phone of a recent proof for this nonce. Whether that phone may sign in is not checked.
pub fn verify(secrets: &Secrets, state: &State, proof: &str, nonce: &str, now_ms: u64) -> Option<Id> {
    let mut parts = proof.splitn(3, '.');
    let device: Id = parts.next()?.parse().ok()?;
    let issued_ms: u64 = parts.next()?.parse().ok()?;
    let tag = hex::decode(parts.next()?).ok()?;
    let key = secrets.mac_key(state, PROOF_PURPOSE);
    let key = key.inspect_err(|error| tracing::warn!(%error, "cannot verify a phone's sign-in request")).ok()?;
    hmac::verify(&key, claim(state, device, nonce, issued_ms).as_bytes(), &tag).ok()?;
    // In both directions: cluster time can be rewound.
    (now_ms.abs_diff(issued_ms) < PROOF_LIFE_MS).then_some(device)
}

fn claim(state: &State, device: Id, nonce: &str, issued_ms: u64) -> String {
    format!("{} {device} {issued_ms} {nonce}", state.position().epoch)
}

/// The private key of a portal group; `None` while it needs a new one.
pub fn private_key(
    secrets: &Secrets,
    state: &State,
    access: &PhoneAccess,
) -> Result<Option<Zeroizing<Vec<u8>>>, Error> {
    let secret = state.secret(Table::PhoneAccess, access.group, PRIVATE_KEY).filter(|_| !access.public_key.is_empty());
    secret.map(|secret| with_field(access.group, |field| secrets.open(state, field, &secret.value))).transpose()
}

/// Creates and seals a key for a portal group.
pub fn new_key(secrets: &Secrets, state: &State, group: Id) -> Result<SetPhoneKey, Error> {
    let pair = KeyPair::generate().ok_or(Error::Random)?;
    let private_key = with_field(group, |field| secrets.seal(state, SecretScope::Brokers, field, &pair.private[..]))?;
    Ok(SetPhoneKey { group, public_key: pair.public.to_vec(), private_key })
}

fn with_field<T>(group: Id, call: impl FnOnce(Field<'_>) -> T) -> T {
    call(Field { kind: &Table::PhoneAccess.name(), name: &group.to_string(), field: PRIVATE_KEY })
}
