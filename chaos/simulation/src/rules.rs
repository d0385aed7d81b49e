//! Rules that differ from broker to broker, as those of different releases may, and that take time to decide.
//!
//! They agree on what clients can observe: which value a register holds, and which writes are refused. A broker that
//! decided anything for itself, instead of applying the leader's result, would end up with other rows and events.

use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use selvedge_cluster::Rules;
use selvedge_domain::{Body, Changes, Command, Outcome, State};

use super::network::host;
use super::testbed::Testbed;

const DELAY_MS_MAX: u64 = 4;
/// Long enough for an election to happen meanwhile.
const LONG_DELAY_MS_MAX: u64 = 600;
const LONG_DELAY_PROBABILITY: f64 = 0.01;

/// The rules of one process.
pub(super) struct DivergentRules {
    testbed: Testbed,
    node: u64,
    /// Added to the attributes of each user that is replaced.
    mark: String,
    /// How many further events follow each replacement.
    extra_events: u64,
    delays: Mutex<StdRng>,
}

impl DivergentRules {
    /// Draws the rules of a broker. A restart changes them, as an upgrade would.
    pub(super) fn new(testbed: &Testbed, node: u64, boot: u64) -> Self {
        let mut rng = super::rng(testbed.seed(), (node << 32) | (boot << 8) | 0xfe);
        Self {
            testbed: testbed.clone(),
            node,
            mark: host(node).repeat(rng.random_range(1..20)),
            extra_events: testbed.seed().wrapping_add(node + boot) % 3,
            delays: Mutex::new(rng),
        }
    }

    fn marked(&self, command: &Command) -> Command {
        let mut command = command.clone();
        if let Body::ReplaceUser(replace) = &mut command.body {
            let attributes = &mut replace.fields.attributes;
            *attributes = format!(r#"{{"rules":"{}","given":{attributes}}}"#, self.mark);
        }
        command
    }

    fn decide_with_extra_events(
        &self,
        state: &mut State,
        time_ms: u64,
        mut command: Command,
        changes: &mut Changes,
    ) -> Outcome {
        let before = state.position();
        let outcome = state.apply(time_ms, &command, changes);
        // Retries and refusals leave the position as it is.
        if state.position() != before
            && let Body::ReplaceUser(replace) = &mut command.body
        {
            replace.version = None;
            command.dedupe = None;
            for _ in 0..self.extra_events {
                command = self.marked(&command);
                let extra = state.apply(time_ms, &command, changes);
                assert!(matches!(extra, Outcome::Done { unchanged: false, .. }), "no extra event: {extra:?}");
            }
        }
        outcome
    }
}

#[tonic::async_trait]
impl Rules for DivergentRules {
    fn decide(&self, state: &mut State, time_ms: u64, commands: &[Command], changes: &mut Changes) -> Vec<Outcome> {
        let commands = commands.iter().map(|command| self.marked(command));
        if self.extra_events == 0 {
            state.apply_all(time_ms, &commands.collect::<Vec<_>>(), changes)
        } else {
            commands.map(|command| self.decide_with_extra_events(state, time_ms, command, changes)).collect()
        }
    }

    async fn delay(&self) {
        if self.testbed.hangs(self.node) {
            return std::future::pending().await;
        }
        let delay_ms = {
            let mut rng = self.delays.lock();
            let max_ms = if rng.random_bool(LONG_DELAY_PROBABILITY) { LONG_DELAY_MS_MAX } else { DELAY_MS_MAX };
            rng.random_range(0..=max_ms)
        };
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }
}
