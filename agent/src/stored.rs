//! What an agent keeps in its state directory besides its identity.

use std::path::{Path, PathBuf};
use std::{fs, io};

use prost::Message as _;
use selvedge_domain::agent::{Report, Rules};
use selvedge_domain::rows::{Enforcement, Mode};
use selvedge_proto::identity::sha256;
use selvedge_proto::state_file::{self, REBUILT};

use super::config::{Config, OnFailure};

/// Begins `rules`: the tag and length of field 1000, which has the SHA-256 of the rest. Earlier builds skip the field.
const CHECKSUM_FIELD: &[u8] = &[0xc2, 0x3e, 32];

/// The files of one agent.
#[derive(Clone)]
pub(super) struct Stored(PathBuf);

impl Stored {
    pub(super) fn new(state: &Path) -> Self {
        Self(state.to_owned())
    }

    /// The last rules, with times on this host's clock.
    pub(super) fn rules(&self) -> Result<Option<Rules>, state_file::Error> {
        state_file::read(&self.0.join("rules"), "a broker will replace it; check that one is reachable", decode)
    }

    pub(super) fn rules_or_fallback(&self, on_failure: OnFailure) -> Rules {
        self.rules().map_or_else(|error| fallback(&error, on_failure), Option::unwrap_or_default)
    }

    pub(super) fn save_rules(&self, rules: &Rules) -> io::Result<()> {
        self.replace("rules", &encode(rules))
    }

    /// The configuration that the agent last accepted, as far as the firewall needs it.
    pub(super) fn settings(&self) -> Result<Option<Config>, state_file::Error> {
        let path = self.0.join("settings.json");
        state_file::read(&path, REBUILT, |bytes| Config::of_standby(&path, &String::from_utf8_lossy(bytes)))
    }

    pub(super) fn save_settings(&self, config: &Config) -> io::Result<()> {
        self.replace("settings.json", config.for_standby().as_bytes())
    }

    /// The process that runs the agent, or did until its standby took over.
    pub(super) fn pid(&self) -> Result<Option<u32>, state_file::Error> {
        let parse = |bytes: &[u8]| str::from_utf8(bytes).ok()?.strip_suffix('\n')?.parse().ok();
        state_file::read(&self.0.join("agent.pid"), REBUILT, |bytes| parse(bytes).ok_or("not a process ID"))
    }

    pub(super) fn save_pid(&self) -> io::Result<()> {
        self.replace("agent.pid", format!("{}\n", std::process::id()).as_bytes())
    }

    pub(super) fn remove_pid(&self) -> io::Result<()> {
        let removed = fs::remove_file(self.0.join("agent.pid"));
        removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    /// Notes that the agent was stopped. Its process ID stays, because that keeps the standby running.
    pub(super) fn mark_stopped(&self) -> io::Result<()> {
        self.replace("stopped", b"")
    }

    /// Removes that note, and returns true if it was there.
    pub(super) fn take_stopped(&self) -> bool {
        fs::remove_file(self.0.join("stopped")).is_ok()
    }

    /// Takes what an earlier run or its standby could not report.
    pub(super) fn take_unsent(&self) -> Report {
        let path = self.0.join("unsent.json");
        let report =
            state_file::or_report(state_file::json(&path, "its flows and alerts are lost; no action is needed"));
        // A file that stays would be reported twice.
        if fs::remove_file(&path).is_ok() { report.unwrap_or_default() } else { Report::default() }
    }

    pub(super) fn save_unsent(&self, report: &Report) -> io::Result<()> {
        self.replace("unsent.json", &serde_json::to_vec(report)?)
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        selvedge_proto::private_file::replace(&self.0.join(name), bytes)
    }
}

/// The rules that stand in for unusable ones. Those may have been enforced, so only essential ports stay open.
pub(super) fn fallback(error: &state_file::Error, on_failure: OnFailure) -> Rules {
    let mut rules = Rules::default();
    if on_failure == OnFailure::Pass {
        tracing::error!(%error, "allowing all connections until a broker sends rules, as `on_failure` says");
    } else {
        tracing::error!(%error, "allowing only essential ports until a broker sends rules");
        rules.site.modes.push(Enforcement {
            id: Some(rules.agent),
            mode: Mode::Enforce as i32,
            ..Enforcement::default()
        });
    }
    rules
}

fn encode(rules: &Rules) -> Vec<u8> {
    let encoded = rules.encode_to_vec();
    [CHECKSUM_FIELD, &sha256(&encoded)[..], &encoded[..]].concat()
}

fn decode(bytes: &[u8]) -> Result<Rules, &'static str> {
    /// Earlier builds wrote no checksum, and a message that is cut between two fields still decodes.
    #[derive(prost::Message)]
    struct LastField {
        #[prost(bytes = "vec", optional, tag = "5")]
        site: Option<Vec<u8>>,
    }
    let is_intact = match bytes.strip_prefix(CHECKSUM_FIELD) {
        Some(rest) => rest.split_first_chunk::<32>().is_some_and(|(checksum, encoded)| *checksum == sha256(encoded)),
        None => LastField::decode(bytes).is_ok_and(|last| last.site.is_some()),
    };
    if is_intact { Rules::decode(bytes).map_err(|_| "not valid rules") } else { Err("truncated or modified") }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::agent::{End, Judge, Verdict};
    use selvedge_domain::rows::Transport;

    use super::*;

    #[test]
    fn truncated_or_modified_rules_are_damaged_and_both_builds_read_each_others_files() {
        let mut rules = Rules { state_ms: 7, sent_ms: 8, ..Rules::default() };
        rules.site.modes.push(Enforcement { mode: Mode::Enforce as i32, ..Enforcement::default() });
        let current = encode(&rules);
        assert_eq!(Rules::decode(&current[..]).unwrap(), rules);
        for file in [&current, &rules.encode_to_vec()] {
            assert_eq!(decode(file).unwrap(), rules);
            for length in 0..file.len() {
                assert!(decode(&file[..length]).is_err(), "{length} bytes");
            }
        }
        for index in CHECKSUM_FIELD.len()..current.len() {
            let mut changed = current.clone();
            changed[index] ^= 1;
            assert!(decode(&changed).is_err(), "byte {index}");
        }
    }

    #[test]
    fn without_usable_rules_a_host_is_closed_unless_it_is_configured_to_pass() {
        let error = state_file::Error::damaged(Path::new("rules"), &"it is empty", REBUILT);
        let verdict = |on_failure| {
            let from = End::Remote([10, 0, 1, 99].into());
            Judge::new(fallback(&error, on_failure)).decide(&from, &End::Local(None), Transport::Tcp, 80, 1).verdict
        };
        assert_eq!(verdict(OnFailure::Keep), Verdict::Denied);
        assert_eq!(verdict(OnFailure::Pass), Verdict::Observed);
    }
}
