//! Entries of any size, for tests of the log and the links.

use prost::Message as _;
use selvedge_cluster::{OwnRules, Rules};
use selvedge_domain::rows::Idempotency;
use selvedge_domain::state::Table;
use selvedge_domain::{Body, Changes, Command, Outcome, RowChange, State};

/// The usual rules, but a token with a long name overwrites one row with as many random bytes. It is still refused.
pub struct Padded;

impl Rules for Padded {
    fn decide(&self, state: &mut State, time_ms: u64, commands: &[Command], changes: &mut Changes) -> Vec<Outcome> {
        let outcomes = OwnRules.decide(state, time_ms, commands, changes);
        let length = |command: &Command| if let Body::CreateToken(it) = &command.body { it.name.len() } else { 0 };
        let bytes = commands.iter().map(length).filter(|length| *length >= 1_000).sum();
        if bytes > 0 {
            let seed = u64::from_le_bytes(*state.state_hash().first_chunk().unwrap());
            let row =
                Idempotency { key_sha256: noise(seed).take(bytes).collect(), outcome: None, expires_ms: u64::MAX };
            let value = Some(row.encode_to_vec().into());
            let row = RowChange { table: Table::Idempotency as u8, key: b"padding".to_vec(), value };
            state.overwrite(std::slice::from_ref(&row), state.position());
            changes.rows.push(row);
        }
        outcomes
    }
}

/// Letters that compress to no less than three quarters.
pub fn random_text(seed: u64, length: usize) -> String {
    let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+-";
    noise(seed).take(length).map(|byte| char::from(letters[usize::from(byte % 64)])).collect()
}

/// A linear congruential generator, because `rand` takes seconds for megabytes in a development build.
fn noise(mut state: u64) -> impl Iterator<Item = u8> {
    std::iter::repeat_with(move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    })
}
