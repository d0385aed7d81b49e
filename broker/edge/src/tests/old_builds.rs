//! Machines that are older than the oldest supported release.

use selvedge_proto::control::Hello;
use selvedge_proto::control::from_broker::Message as FromB;
use tokio::time::timeout;
use tonic::Code;

use super::fixture::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_old_machine_is_told_to_upgrade_and_then_attaches_with_the_same_identity() {
    let broker = start_broker().await;
    for member in [&broker.client, &broker.connector] {
        let attach =
            async |build: &str| broker.attach_with(member, Hello { build: build.into(), ..hello(member, 1) }).await;
        for build in ["0.1.0", "0.3.0", ""] {
            let mut old = attach(build).await.unwrap();
            let status = timeout(DEADLINE, old.messages.message()).await.unwrap().unwrap_err();
            assert_eq!(status.code(), Code::FailedPrecondition, "{build}");
            let step = format!("requires 0.5.0 or later: install {} on this machine", selvedge_types::version());
            assert!(status.message().ends_with(&step), "{status}");
            assert!(!broker.edge.ends.any(|end| end.subject == member.id), "{build}");
        }
        let mut upgraded = attach("0.5.0").await.unwrap();
        upgraded.until(|message| matches!(message, FromB::Tickets(_)).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_process_does_not_replace_the_stream_of_an_upgraded_one() {
    let broker = start_broker().await;
    let _dialled = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let later = Hello { build: "0.3.0".into(), ..hello(&broker.client, 2) };
    broker.attach_with(&broker.client, later).await.unwrap().has_ended().await;
    open_echo(&broker, &mut client).await;
}
