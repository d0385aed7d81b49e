//! Passwords, hashed with Argon2id, and stored sealed together with the seed of the one-time passwords.

use std::time::Duration;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use selvedge_broker_context::Problem;
use selvedge_broker_core::secrets::Field;
use selvedge_domain::Id;
use selvedge_domain::rows::{Account, Sealed, SecretScope};
use selvedge_domain::state::Table;
use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization as _;

use super::otp::Seed;
use crate::IdentityContext;
use crate::login::terminal::no_randomness;

pub(super) const CHARS_MIN: usize = 12;
const CHARS_MAX: usize = 256;
/// Hashes that are computed at a time; each takes a core and 19 MiB.
pub const HASHERS_MAX: usize = 2;
/// How long a request waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
/// OWASP's recommendation.
const COST: Cost = Cost { memory_kib: 19 * 1_024, passes: 2 };

/// Why a new password is not acceptable, as a sentence.
pub(super) fn weakness(password: &str, user_name: &str) -> Option<String> {
    if !(CHARS_MIN..=CHARS_MAX).contains(&password.chars().count()) {
        return Some(format!("The password must have {CHARS_MIN} to {CHARS_MAX} characters."));
    }
    (password.to_lowercase() == user_name.to_lowercase()).then(|| "The password must not be your user name.".to_owned())
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Cost {
    memory_kib: u32,
    passes: u32,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    cost: Cost,
    salt: [u8; 16],
    hash: [u8; 32],
    pub seed: Seed,
}

impl Stored {
    pub async fn new(context: &IdentityContext, password: &str, seed: Seed) -> Result<Self, Problem> {
        let mut salt = [0; 16];
        aws_lc_rs::rand::fill(&mut salt).map_err(|_| no_randomness())?;
        Ok(Self { cost: COST, salt, hash: hash(context, password, salt, COST).await?, seed })
    }

    /// The password of a user, if they have one.
    pub fn of(context: &IdentityContext, user: Id) -> Result<Option<Self>, Problem> {
        let state = context.cluster.state();
        let Some(secret) = state.secret(Table::Account, user, Account::PASSWORD) else { return Ok(None) };
        let of = Field { kind: &Table::Account.name(), name: &user.to_string(), field: Account::PASSWORD };
        let clear = context.secrets.open(&state, of, &secret.value).map_err(|error| Problem::internal(&error))?;
        serde_json::from_slice(&clear).map_err(|error| Problem::internal(&error))
    }

    pub fn seal(&self, context: &IdentityContext, user: Id) -> Result<Sealed, Problem> {
        let clear = serde_json::to_vec(self).map_err(|error| Problem::internal(&error))?;
        let of = Field { kind: &Table::Account.name(), name: &user.to_string(), field: Account::PASSWORD };
        let sealed = context.secrets.seal(&context.cluster.state(), SecretScope::Web, of, &clear);
        sealed.map_err(|error| Problem::internal(&error))
    }

    pub async fn has(&self, context: &IdentityContext, password: &str) -> Result<bool, Problem> {
        Ok(verify_slices_are_equal(&hash(context, password, self.salt, self.cost).await?, &self.hash).is_ok())
    }
}

async fn hash(context: &IdentityContext, password: &str, salt: [u8; 16], cost: Cost) -> Result<[u8; 32], Problem> {
    // Keyboards of different systems compose accents differently.
    let password: String = password.nfkc().collect();
    let turn = tokio::time::timeout(TURN_TIMEOUT, context.hashers.clone().acquire_owned()).await;
    let turn =
        turn.ok().and_then(Result::ok).ok_or_else(|| Problem::unavailable("busy", "too many concurrent sign-ins"))?;
    let hashed = tokio::task::spawn_blocking(move || {
        let (_turn, mut hash) = (turn, [0; 32]);
        let argon2 =
            Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::new(cost.memory_kib, cost.passes, 1, None)?);
        argon2.hash_password_into(password.as_bytes(), &salt, &mut hash).map(|()| hash)
    });
    hashed.await.map_err(|error| Problem::internal(&error))?.map_err(|error| Problem::internal(&error))
}
