//! Data that browsers and terminals carry from one step of a login to the next.

use std::io::Read as _;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use prost::Message as _;
use selvedge_broker_context::Problem;
use selvedge_broker_core::secrets::Field;
use selvedge_domain::rows::{Sealed, SecretScope};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Confirmation, Failed, Request, Verified};
use crate::IdentityContext;

/// A step of a login. Data of one step cannot be passed off as that of another.
pub(super) trait Step: Serialize + DeserializeOwned {
    const NAME: &'static str;
}

impl Step for Request {
    const NAME: &'static str = "request";
}

impl Step for Verified {
    const NAME: &'static str = "verified";
}

impl Step for Failed {
    const NAME: &'static str = "failed";
}

impl Step for Confirmation {
    const NAME: &'static str = "confirmation";
}

fn field<S: Step>() -> Field<'static> {
    Field { kind: "login", name: S::NAME, field: "" }
}

/// Seals data under the key that only brokers with the role `web` have.
pub(super) fn seal<S: Step>(context: &IdentityContext, data: &S) -> Result<Sealed, Problem> {
    seal_bytes::<S>(context, &serde_json::to_vec(data).map_err(|error| Problem::internal(&error))?)
}

fn seal_bytes<S: Step>(context: &IdentityContext, clear: &[u8]) -> Result<Sealed, Problem> {
    context.secrets.seal(&context.cluster.state(), SecretScope::Web, field::<S>(), clear).map_err(|error| {
        tracing::warn!(%error, "cannot encrypt the sign-in state");
        Problem::unavailable("no_key", "this broker has no encryption key for sign-ins yet: try again in a few seconds")
    })
}

/// Opens sealed data; `None` if it is not authentic.
pub(super) fn open<S: Step>(context: &IdentityContext, sealed: &Sealed) -> Option<S> {
    serde_json::from_slice(&open_bytes::<S>(context, sealed)?).ok()
}

/// Accepts only the newest key of `web` brokers: a stolen broker could forge a sign-in with any other.
fn open_bytes<S: Step>(context: &IdentityContext, sealed: &Sealed) -> Option<zeroize::Zeroizing<Vec<u8>>> {
    let state = context.cluster.state();
    state.newest_key(SecretScope::Web as i32).filter(|key| (key.scope, key.number) == (sealed.scope, sealed.key))?;
    context.secrets.open(&state, field::<S>(), sealed).ok()
}

/// Seals data as text for a URL, a form or a cookie.
pub(super) fn to_text<S: Step>(context: &IdentityContext, data: &S) -> Result<String, Problem> {
    Ok(URL_SAFE_NO_PAD.encode(seal(context, data)?.encode_to_vec()))
}

/// Opens what [`to_text`] has sealed; `None` if it is not authentic.
pub(super) fn from_text<S: Step>(context: &IdentityContext, text: &str) -> Option<S> {
    open(context, &decoded(text)?)
}

/// Like [`to_text`], but compressed. The length tells about the data, so its secrets must be new each time.
pub(super) fn to_short_text<S: Step>(context: &IdentityContext, data: &S) -> Result<String, Problem> {
    let clear = serde_json::to_vec(data).map_err(|error| Problem::internal(&error))?;
    let mut short = Vec::new();
    let compressed = DeflateEncoder::new(&clear[..], Compression::best()).read_to_end(&mut short);
    compressed.map_err(|error| Problem::internal(&error))?;
    Ok(URL_SAFE_NO_PAD.encode(seal_bytes::<S>(context, &short)?.encode_to_vec()))
}

/// Opens what [`to_short_text`] has sealed; `None` if it is not authentic.
pub(super) fn from_short_text<S: Step>(context: &IdentityContext, text: &str) -> Option<S> {
    let short = open_bytes::<S>(context, &decoded(text)?)?;
    let mut clear = Vec::new();
    DeflateDecoder::new(&short[..]).read_to_end(&mut clear).ok()?;
    serde_json::from_slice(&clear).ok()
}

fn decoded(text: &str) -> Option<Sealed> {
    Sealed::decode(&URL_SAFE_NO_PAD.decode(text).ok()?[..]).ok()
}
