//! For tests: the context of a cluster of one broker.

use std::sync::Arc;

use selvedge_broker_audit as audit;
use selvedge_broker_core::decision::Decider;
use selvedge_broker_core::testing::SingleBroker;
use selvedge_proto::tls;

use crate::{BrokerContext, Limits};

pub fn context(broker: &SingleBroker) -> Arc<BrokerContext> {
    let cluster = broker.cluster.clone();
    let secrets = broker.secrets.clone();
    let log = audit::Log::new(broker.journal.clone(), tls::system_time());
    Arc::new(BrokerContext {
        exporter: audit::Exporter::new(cluster.clone(), log.clone(), secrets.clone(), None, None, "b1".to_owned()),
        totals: audit::totals::Totals::new(log.clone()),
        cluster,
        decider: Decider::new(),
        edge: None,
        routing: None,
        audit: log,
        issuer: Some(broker.issuer.clone()),
        anchors: broker.anchors.clone(),
        secrets,
        public_url: "https://login.demo.test".to_owned(),
        admin_from: vec![selvedge_domain::segment::parse_network("127.0.0.0/8").unwrap()],
        limits: Limits::new(Arc::default()),
    })
}
