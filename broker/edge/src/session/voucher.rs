//! What any broker needs to list, judge and record a session that it has not admitted. Its connector keeps that, and can neither
//! read it nor change it.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use selvedge_broker_audit::About;
use selvedge_domain::{Id, State};
use serde::{Deserialize, Serialize};

use crate::caller::standing::Caller;

#[derive(Serialize, Deserialize)]
pub(crate) struct Voucher {
    pub(crate) caller: Caller,
    pub(crate) about: About,
    /// The real host, if `about` hides it.
    #[serde(default)]
    pub(crate) hidden_host: Option<String>,
    pub(crate) program: Option<String>,
    pub(crate) traceparent: String,
    pub(crate) hold_ms: u64,
    pub(crate) region: String,
}

/// A session, its leg and its connector. Only one voucher is sealed for them, so its key needs no nonce.
pub(crate) type Of = (u128, u64, Id);

impl Voucher {
    pub(crate) fn seal(&self, state: &State, of: Of) -> Option<Vec<u8>> {
        let mut bytes = serde_json::to_vec(self).ok()?;
        key(state, of)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key([0; 12]), Aad::empty(), &mut bytes)
            .ok()?;
        Some(bytes)
    }

    pub(crate) fn open(mut sealed: Vec<u8>, state: &State, of: Of) -> Option<Self> {
        let plain = key(state, of)?.open_in_place(Nonce::assume_unique_for_key([0; 12]), Aad::empty(), &mut sealed);
        serde_json::from_slice(plain.ok()?).ok()
    }
}

fn key(state: &State, (session, leg, connector): Of) -> Option<LessSafeKey> {
    let secret = hmac::Key::new(hmac::HMAC_SHA256, &state.cluster()?.knock_secret);
    let key = hmac::sign(&secret, format!("selvedge voucher {session} {leg} {connector}").as_bytes());
    UnboundKey::new(&AES_256_GCM, key.as_ref()).ok().map(LessSafeKey::new)
}
