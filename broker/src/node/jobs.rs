//! The jobs of a running broker: when each may run, and what its failure does.
//!
//! The cluster and the edge list their own. Listeners, and jobs that must start at a certain step, are in `Broker::start`.

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_core::background;
use selvedge_cluster::{Cluster, Preset};
use selvedge_domain::Feature;
use selvedge_domain::rows::BrokerRole;
use selvedge_proto::jobs::{Job, Jobs};
use tokio_util::sync::CancellationToken;

use super::skew;
use crate::audit::{copies, retention};
use crate::config::Valid;
use crate::routing::Routing;
use crate::secrets;
use crate::web::{self, Context, alerts, backup, ca, login, notify, updates};
use Need::{Issuer, Leader, Lease, Role, Version};

/// How often logins are confirmed with the preset `test`.
const TEST_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A backup may have to upload gigabytes, and a scan may have to read as many.
const BULK_ROUND_MAX: Duration = Duration::from_secs(3 * 3_600);

/// What a broker must have to run a job.
#[derive(Clone, Copy)]
enum Need {
    Role(BrokerRole),
    /// The keys of the CA.
    Issuer,
    Leader,
    Lease,
    /// A cluster version that supports this feature.
    Version(Feature),
}

impl Need {
    /// Roles and keys change only with a restart, so a job that lacks them is not started.
    fn is_possible(self, context: &Context, roles: &[BrokerRole]) -> bool {
        match self {
            Role(role) => roles.contains(&role),
            Issuer => context.issuer.is_some(),
            Leader | Lease | Version(_) => true,
        }
    }

    fn is_met(self, cluster: &Cluster) -> bool {
        match self {
            Role(_) | Issuer => true,
            Leader => cluster.leads(),
            Lease => cluster.lease().open(),
            Version(feature) => cluster.state().supports(feature),
        }
    }
}

pub(super) fn start(
    runner: &Jobs,
    context: &Arc<Context>,
    routing: Arc<Routing>,
    config: &Valid,
    roles: &[BrokerRole],
    stop: &CancellationToken,
) {
    for (needs, job) in table(context, routing, config, stop) {
        if needs.iter().all(|need| need.is_possible(context, roles)) {
            let cluster = context.cluster.clone();
            runner.start(job.when(move || needs.iter().all(|need| need.is_met(&cluster))));
        }
    }
}

fn table(
    context: &Arc<Context>,
    routing: Arc<Routing>,
    config: &Valid,
    stop: &CancellationToken,
) -> Vec<(&'static [Need], Job)> {
    const WEB: Need = Role(BrokerRole::Web);
    let is_test = matches!(config.preset, Preset::Test | Preset::TestSlow);
    let sign_in_interval = if is_test { TEST_CHECK_INTERVAL } else { login::CHECK_INTERVAL };
    let jobs = || context.jobs.clone();
    let all = || (context.clone(), config.clone(), stop.clone());

    let alerts = Job::restarting("alerts", all(), move |(it, config, _)| {
        alerts::watch(it.jobs.clone(), config.node_dir(), is_test)
    });
    let clock =
        Job::restarting("clock-skew", all(), |(it, config, _)| skew::watch(it.cluster.clone(), config.name.clone()));
    let keys = Job::restarting("secret-keys", all(), |(it, _, stop)| {
        secrets::keep(it.secrets.clone(), it.cluster.clone(), stop)
    });
    let mail = Job::restarting("notifications", all(), |(it, _, stop)| notify::run(it.jobs.clone(), stop));
    let overload =
        Job::restarting("overload-records", all(), |(it, _, stop)| web::record_overload(it.jobs.clone(), stop));
    let own_update = Job::restarting("own-update", all(), |(it, config, _)| {
        web::update_broker(it.jobs.clone(), config.data_dir.clone())
    });
    let sign_ins = Job::restarting("sign-in-revalidation", all(), move |(it, _, stop)| {
        login::recheck(it.identity.clone(), sign_in_interval, stop)
    });
    let rollout_backup = Job::restarting("rollout-backup", jobs(), updates::back_up_on_request);

    let backlog = Job::restarting("audit-backlog", all(), |(it, _, stop)| it.audit.clone().catch_up(stop));
    let copies = Job::restarting("audit-copies", all(), move |(it, _, stop)| {
        copies::run(it.cluster.clone(), it.audit.clone(), routing.clone(), stop)
    });
    let lost = Job::restarting("lost-brokers", all(), |(it, _, stop)| it.exporter.clone().run_for_others(stop));
    let receivers = Job::restarting("audit-receivers", all(), |(it, _, stop)| it.exporter.clone().run(stop));
    let retention = Job::restarting("audit-retention", all(), |(it, _, stop)| {
        retention::run(it.cluster.clone(), it.audit.clone(), stop)
    });
    let totals = Job::restarting("audit-totals", all(), |(it, config, stop)| {
        it.totals.clone().run(it.cluster.clone(), config.name.clone(), stop)
    });

    vec![
        (&[], alerts),
        (&[], backlog.ending_itself()),
        (&[], clock),
        (&[], copies.ending_itself()),
        (&[], keys),
        (&[], lost),
        (&[], mail.on(background::handle()).ending_itself()),
        (&[], overload.ending_itself()),
        (&[], own_update),
        (&[], receivers),
        (&[], retention),
        (&[], totals.overdue_after(BULK_ROUND_MAX)),
        (&[], Job::restarting("availability-metric", jobs(), alerts::measure_availability)),
        (&[], Job::restarting("ca-expiry", jobs(), ca::measure_expiry)),
        (&[Issuer, Lease], Job::restarting("ca-rotation", jobs(), ca::drive)),
        (&[Leader, Lease], Job::restarting("rollouts", jobs(), updates::drive)),
        (
            &[Leader, Version(Feature::AvailabilityRecords)],
            Job::restarting("availability-records", jobs(), alerts::record_availability),
        ),
        (&[WEB], sign_ins.ending_itself()),
        (&[WEB], Job::restarting("client-packages", context.clone(), Context::announce_packages)),
        (&[WEB], Job::restarting("release-mirror", jobs(), web::mirror_releases)),
        (&[WEB, Issuer, Lease], Job::restarting("backups", jobs(), backup::schedule).overdue_after(BULK_ROUND_MAX)),
        (&[WEB, Issuer, Lease], rollout_backup.overdue_after(BULK_ROUND_MAX)),
    ]
}
