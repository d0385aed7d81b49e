use selvedge_domain::command::{CaStep, ChangeCa};
use selvedge_proto::identity::Phase;

use super::*;
use crate::issuer::{self, Successor};

impl Machine {
    fn issuer(&self) -> Issuer {
        let config = self.configured().loaded.config;
        Issuer::open(&config.issuer_dir(), &config.issuer_seal()).unwrap()
    }
}

impl Brokers {
    /// Takes a rotation to a phase, without waiting for brokers that are down.
    async fn force(&self, phase: Phase) {
        let begun = Instant::now();
        while let Err(error) = self.try_force(phase).await {
            assert!(begun.elapsed() < PATIENCE, "cannot reach {phase:?}: {error}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn try_force(&self, phase: Phase) -> Result<(), Box<dyn std::error::Error>> {
        let (cluster, issuer) = (self.machines[0].cluster(), self.machines[0].issuer());
        let state = cluster.linearizable(START_STEP).await?;
        let ca = state.ca().ok_or("the CA is not published")?;
        let history = issuer::history(&ca)?;
        let (step, history) = match phase {
            _ if history.phase == phase => return Ok(()),
            Phase::TrustBoth => {
                let successor = Successor::new(&history, Some(&self.root), None, None, cluster.now_ms())?;
                // The other issuers must get their shares from this one.
                let own = [state.broker(cluster.node()).unwrap()];
                let (row, history) = issuer.start(&history, successor, &own, cluster.now_ms())?;
                (CaStep::Start(row), history)
            }
            Phase::SignNew => (CaStep::SignNew(()), issuer.advance(&history, phase)?),
            _ => (CaStep::Finish(()), issuer.advance(&history, phase)?),
        };
        let change =
            ChangeCa { expect_revision: ca.revision, document: history.to_bytes(), force: true, step: Some(step) };
        cluster.propose(Asker::BROKER, Body::ChangeCa(change), None).await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_follow_a_rotation_whether_they_join_during_it_or_miss_all_of_it() {
    let mut brokers = Brokers::of(3).await;
    let key = brokers.machines[1].identity().peer().unwrap().spki_sha256;
    brokers.machines[2].stop().await;
    brokers.force(Phase::TrustBoth).await;
    let without_keys = brokers.join("edge").await;
    brokers.force(Phase::SignNew).await;
    brokers.force(Phase::Done).await;
    brokers.machines[2].start().await;

    let serial = brokers.machines[0].cluster().state().ca().unwrap().newest_serial;
    let is_renewed = |machine: &Machine| machine.identity().peer().unwrap().authority == serial;
    until("every certificate is from the new authority", || brokers.running().all(is_renewed)).await;
    assert_eq!(brokers.machines[1].identity().peer().unwrap().spki_sha256, key, "a confirmed key stays valid");
    for machine in &brokers.machines[..without_keys] {
        until("only the new keys are on disk", || machine.issuer().holds(serial) && !machine.issuer().holds(0)).await;
    }
}
