//! Continues a saved state with pieces of the log, and treats what it cannot replay as evidence.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use prost::Message as _;
use selvedge_domain::command::Subject;
use selvedge_domain::evidence::Evidence;
use selvedge_domain::rows::EnrolKind;
use selvedge_domain::state::Table;
use selvedge_domain::{Actor, Body, Changes, Command, Id, State};

use super::Source;
use crate::conversion::tail;
use crate::error::Fatal;
use crate::raft::convert;
use crate::raft::machine;
use crate::raft::types::{Content, StoredMembership};
use crate::restore::old_piece::OldPiece;
use crate::restore::piece::Piece;
use crate::writes::rules::catching;

/// Why a piece is not replayed.
#[derive(Debug, thiserror::Error)]
enum Unfit {
    #[error("it does not continue this backup; a broker may have been rolled back")]
    Forked,
    #[error("it needs a newer version of Selvedge")]
    Newer,
    #[error("its changes lead to another state in this release; restore it with the release that wrote it")]
    Differs,
    #[error(transparent)]
    Malformed(#[from] io::Error),
}

/// What follows a full backup. All files have been decrypted, and their signatures verified.
#[derive(Clone, Debug, Default)]
pub struct Following {
    /// The name and the file of each piece, ordered by their first entries.
    pub pieces: Vec<(String, PathBuf)>,
    /// Entries after this cluster time are not replayed, in milliseconds.
    pub until_ms: Option<u64>,
}

/// The result of a replay.
#[derive(Default)]
pub struct Replayed {
    /// The pieces that are missing or do not fit, in words.
    pub problems: Vec<String>,
    /// The replayed state with the rows of the later pieces.
    later: Option<State>,
    /// The same with the rows of pieces from another history, which a rollback has left.
    fork: Option<State>,
    /// Machines that those pieces delete. Only what was revoked can be deleted.
    deleted: Vec<Subject>,
}

impl Replayed {
    /// Adds what the pieces that were not replayed know beyond a state.
    pub fn testify(&self, saved: &State, evidence: &mut Evidence) {
        // After a rollback, positions say nothing about what is later.
        let saved = if self.fork.is_some() { saved.assuming_rollback() } else { saved.clone() };
        for later in self.later.iter().chain(&self.fork) {
            evidence.read_state(&saved, &later.migrated_like(&saved));
        }
        self.deleted.iter().for_each(|subject| evidence.revoke(*subject));
    }

    fn overlay(&mut self, replayed: &State, piece: &Piece, is_fork: bool) {
        let rows = piece.rows();
        let deleted = rows.iter().filter(|row| row.value.is_none()).filter_map(|row| {
            EnrolKind::named(&Table::from_number(row.table)?.name())?.subject(Id::from_key(&row.key)?)
        });
        self.deleted.extend(deleted);
        let state = if is_fork { &mut self.fork } else { &mut self.later };
        state.get_or_insert_with(|| replayed.clone()).overwrite(&rows, piece.position);
    }
}

impl Source {
    /// Replays pieces for as long as they fit. Blocks.
    pub fn replay(&mut self, following: &Following) -> Replayed {
        let mut replayed = Replayed::default();
        // The state's hash after the entries that were applied, as their brokers had it.
        let mut hashes = BTreeMap::new();
        let mut forks = Vec::new();
        let mut known = 0;
        let mut is_at_target = false;
        for (name, path) in &following.pieces {
            let piece = fs::read(path).ok().and_then(|bytes| Piece::decode(&*bytes).ok());
            let Some((piece, first, last)) = piece.and_then(|it| self.with_indexes(it)) else {
                replayed.problems.push(format!("`{name}` belongs to another cluster or epoch"));
                continue;
            };
            let applied = if last <= self.last.index {
                hashes
                    .get(&last)
                    .is_none_or(|hash: &Vec<u8>| piece.state_hash == *hash)
                    .then_some(())
                    .ok_or(Unfit::Forked)
            } else if first <= self.last.index + 1 && !is_at_target {
                let applied = self.apply(&piece, following.until_ms, &mut hashes);
                is_at_target = applied.is_ok() && self.last.index < last;
                applied
            } else {
                Ok(())
            };
            known = self.last.index.max(known);
            if let Err(why) = applied {
                replayed.problems.push(format!("`{name}` was not replayed: {why}"));
                forks.push(piece);
            } else if last > known {
                if first > known + 1 {
                    replayed.problems.push(format!(
                        "log entries {} to {} are missing before `{name}`",
                        known + 1,
                        first - 1
                    ));
                }
                replayed.overlay(&self.state, &piece, false);
                known = last;
            }
        }
        forks.iter().for_each(|piece| replayed.overlay(&self.state, piece, true));
        if let Some(until_ms) = following.until_ms.filter(|_| is_at_target) {
            // Nothing changed up to then, so the history has no gap there.
            self.state.apply(until_ms, &Command::new(Actor::BROKER, 0, None, Body::Tick(())), &mut Changes::default());
        }
        replayed
    }

    /// A piece of this cluster and epoch, with the indexes of its first and last entry.
    fn with_indexes(&self, piece: Piece) -> Option<(Piece, u64, u64)> {
        let is_own = piece.cluster_id == self.cluster_id() && piece.position.epoch == self.state.position().epoch;
        let is_known = piece.rows().iter().all(|row| Table::from_number(row.table).is_some());
        let (first, last) = (piece.entries.first()?.id.as_ref()?.index, piece.entries.last()?.id.as_ref()?.index);
        (is_own && is_known).then_some((piece, first, last))
    }

    /// Applies the new entries up to a time, if all of them together lead to the state that the piece names.
    fn apply(
        &mut self,
        piece: &Piece,
        until_ms: Option<u64>,
        hashes: &mut BTreeMap<u64, Vec<u8>>,
    ) -> Result<(), Unfit> {
        let (mut state, mut changes) = (self.state.clone(), Changes::default());
        let mut reached = (state.clone(), self.last, 0);
        let mut last = self.last.index;
        let mut is_wanted = true;
        let mut passed = Vec::new();
        let mut old = OldPiece::new(piece);
        let finalised_at = if self.migration_events > 0 { last_finalising(piece) } else { None };
        for entry in &piece.entries {
            let entry = convert::entry_back(entry.clone())?;
            let id = entry.log_id;
            if id.index <= self.last.index {
                continue;
            } else if id.index != last + 1 {
                return Err(io::Error::other(format!("it lacks entry {}", last + 1)).into());
            }
            last = id.index;
            let content = machine::read_entry(&mut StoredMembership::default(), entry)?;
            is_wanted &= content.as_ref().zip(until_ms).is_none_or(|((time_ms, _), until_ms)| *time_ms <= until_ms);
            match content {
                Some((_, Content::Results(results))) => {
                    state.apply_entry(&results, &mut changes).map_err(|why| match machine::misfit(last, why) {
                        Fatal::Newer { .. } => Unfit::Newer,
                        _ => Unfit::Forked,
                    })?;
                    passed.push((last, state.state_hash().to_vec()));
                }
                Some((time_ms, commands)) => {
                    let commands = tail::commands(commands).map_err(|_| Unfit::Differs)?;
                    if !finalises(&commands) {
                        for command in &commands {
                            catching(|| old.decide(&mut state, time_ms, command, &mut changes))
                                .map_err(|_| Unfit::Differs)?;
                        }
                    } else if finalised_at == Some(last) {
                        // The migration has done its work, but its events took numbers, which later IDs continue.
                        let position = state.position();
                        state.overwrite(&[], Id::new(position.epoch, position.seq + self.migration_events));
                    }
                }
                None => {}
            }
            if is_wanted {
                reached = (state.clone(), id, changes.history.len());
            }
        }
        // A state that was migrated, or decided by other rules, has another hash.
        let is_converted = state.meta().entry.is_none();
        if is_converted && !old.finish(&mut state, &mut changes) {
            return Err(Unfit::Differs);
        } else if !is_converted && state.state_hash() != piece.state_hash[..] {
            return Err(Unfit::Forked);
        }
        if is_wanted {
            reached = (state, reached.1, changes.history.len());
        }
        self.migration_events = 0;
        hashes.extend(passed);
        hashes.insert(last, piece.state_hash.clone());
        (self.state, self.last) = (reached.0, reached.1);
        self.newer_history.extend(changes.history.drain(..reached.2));
        Ok(())
    }
}

/// In 0.5.0, finalising had an entry of its own.
fn finalises(commands: &[Command]) -> bool {
    matches!(commands, [Command { body: Body::RaiseMinVersion(_), .. }])
}

/// The index of the last attempt to finalise: earlier ones were refused.
fn last_finalising(piece: &Piece) -> Option<u64> {
    piece.entries.iter().rev().find_map(|entry| {
        let entry = convert::entry_back(entry.clone()).ok()?;
        let index = entry.log_id.index;
        let (_, content) = machine::read_entry(&mut StoredMembership::default(), entry).ok()??;
        finalises(&tail::commands(content).ok()?).then_some(index)
    })
}
