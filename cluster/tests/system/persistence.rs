//! What a broker's files hold, and what they must not.

use std::path::{Path, PathBuf};

use selvedge_cluster::ProposeError;
use selvedge_domain::command::CreateToken;
use selvedge_domain::{Asker, Body, Credential, RejectedCode};

use crate::brokers::{Setup, token, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_from_disk_keeps_everything() {
    let setup = Setup::new();
    let broker = setup.first().await;
    broker.create_token("kept").await.unwrap();
    let before = broker.cluster.status();
    let broker = broker.restart(&setup).await;
    until("it has applied everything that it had", || broker.has_token("kept")).await;
    until("it leads again", || broker.cluster.leads()).await;
    assert_eq!(broker.cluster.status().position, before.position);
    broker.create_token("more").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_reaches_the_log() {
    let setup = Setup::new();
    let broker = setup.first().await;
    let secret = "svt_a-secret-that-is-easy-to-find";
    let body = Body::CreateToken(CreateToken {
        name: "a-name-that-is-easy-to-find".into(),
        role: 1,
        secret_sha256: Credential::new(secret).sha256().to_vec(),
        life_ms: 0,
        ..Default::default()
    });
    broker.cluster.propose(broker.owner(), body, None).await.unwrap();
    let credential = Credential::new(secret);
    let asker = Asker::holder(credential.actor(&broker.cluster.state()).unwrap(), credential);
    // Its role does not allow it, and refusals are in the log too.
    let refused = broker.cluster.propose(asker, token("refused"), None).await.unwrap_err();
    assert!(matches!(refused, ProposeError::Refused(refused) if refused.code == RejectedCode::Forbidden));
    broker.cluster.stop().await;
    let holds = |text: &str| {
        files(broker.dir.path()).any(|path| {
            let bytes = std::fs::read(path).unwrap_or_default();
            bytes.windows(text.len()).any(|window| window == text.as_bytes())
        })
    };
    assert!(holds("a-name-that-is-easy-to-find"), "the result of a command is in the log");
    assert!(!holds(secret), "no credential is");
}

fn files(under: &Path) -> Box<dyn Iterator<Item = PathBuf>> {
    let entries = std::fs::read_dir(under).unwrap().map(|entry| entry.unwrap().path());
    Box::new(entries.flat_map(|path| if path.is_dir() { files(&path) } else { Box::new(std::iter::once(path)) }))
}
