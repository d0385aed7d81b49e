//! The jobs of a running broker: when each may run, and what its failure does.
//!
//! The cluster and the edge list their own. Listeners, and jobs that must start at a certain step, are in `Broker::start`.

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_context::{BrokerContext, shut_out};
use selvedge_broker_core::background;
use selvedge_broker_scim::provisioning;
use selvedge_cluster::{Cluster, Preset};
use selvedge_domain::rows::BrokerRole;
use selvedge_proto::jobs::{Job, Jobs};
use tokio_util::sync::CancellationToken;

use super::skew;
use crate::audit::{Exporter, copies, retention};
use crate::config::Valid;
use crate::routing::Routing;
use crate::secrets;
use crate::web::{self, Context, alerts, backup, ca, login, notify, updates};
use Need::{Issuer, Leader, Lease, Role};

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
}

impl Need {
    /// Roles and keys change only with a restart, so a job that lacks them is not started.
    fn is_possible(self, context: &Context, roles: &[BrokerRole]) -> bool {
        match self {
            Role(role) => roles.contains(&role),
            Issuer => context.issuer.is_some(),
            Leader | Lease => true,
        }
    }

    fn is_met(self, cluster: &Cluster) -> bool {
        match self {
            Role(_) | Issuer => true,
            Leader => cluster.leads(),
            Lease => cluster.lease().open(),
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
    let interval = if is_test { TEST_CHECK_INTERVAL } else { login::CHECK_INTERVAL };
    let jobs = || context.jobs.clone();
    let name = &config.name;

    let state = (jobs(), config.node_dir());
    let alerts = Job::restarting("alerts", state, move |(jobs, dir)| alerts::watch(jobs, dir, is_test));
    let state = (context.cluster.clone(), name.clone());
    let clock = Job::restarting("clock-skew", state, |(cluster, name)| skew::watch(cluster, name));
    let keys = Job::restarting("secret-keys", jobs(), |it| secrets::keep(it.secrets.clone(), it.cluster.clone()));
    let mail = Job::restarting("notifications", (jobs(), stop.clone()), |(jobs, stop)| notify::run(jobs, stop));
    let state = (jobs(), stop.clone());
    let overload = Job::restarting("overload-records", state, |(jobs, stop)| web::record_overload(jobs, stop));
    let state = (jobs(), config.data_dir.clone());
    let own_update = Job::restarting("own-update", state, |(jobs, dir)| web::update_broker(jobs, dir));
    let state = (context.identity.clone(), stop.clone());
    let sign_ins = Job::restarting("sign-in-revalidation", state, move |(it, stop)| login::recheck(it, interval, stop));
    let rollout_backup = Job::restarting("rollout-backup", jobs(), updates::back_up_on_request);
    let changes = Job::restarting("backup-changes", jobs(), move |jobs| backup::store_changes(jobs, is_test));
    let audit_backup = Job::restarting("backup-audit", jobs(), move |jobs| backup::store_audit(jobs, is_test));
    let access = Job::restarting("access-records", jobs(), web::record_access_changes);
    let state = (jobs(), context.exporter.clone());
    let outages = Job::restarting("outage-records", state, |(jobs, exporter)| alerts::record_outages(jobs, exporter));

    let shared = || Arc::<BrokerContext>::clone(context);
    let state = (context.scim.clone(), config.node_dir());
    let directories = Job::restarting("directory-status", state, |(scim, dir)| provisioning::report(scim, dir));

    let state = (context.audit.clone(), stop.clone());
    let backlog = Job::restarting("audit-backlog", state, |(log, stop)| log.catch_up(stop));
    let copies = Job::restarting("audit-copies", (jobs(), routing, stop.clone()), |(it, routing, stop)| {
        copies::run(it.cluster.clone(), it.audit.clone(), routing, stop)
    });
    let state = (context.exporter.clone(), stop.clone());
    let receivers = Job::restarting("audit-receivers", state, |(exporter, stop)| exporter.run(stop));
    let retention = Job::restarting("audit-retention", jobs(), |it| {
        retention::run(it.cluster.clone(), it.audit.clone(), it.limits.overload.clone())
    });
    let state = (context.totals.clone(), jobs(), name.clone());
    let totals = Job::restarting("audit-totals", state, |(totals, it, name)| {
        totals.run(it.cluster.clone(), name, it.limits.overload.clone())
    });

    vec![
        (&[], alerts),
        (&[], backlog.ending_itself()),
        (&[], clock),
        (&[], copies.ending_itself()),
        (&[], keys),
        (&[], mail.on(background::handle()).ending_itself()),
        (&[], overload.ending_itself()),
        (&[], own_update),
        (&[], receivers),
        (&[], retention),
        (&[], totals.overdue_after(BULK_ROUND_MAX)),
        (&[], Job::restarting("lost-brokers", context.exporter.clone(), Exporter::run_for_others)),
        (&[], Job::restarting("availability-metric", jobs(), alerts::measure_availability)),
        (&[], Job::restarting("ejections", jobs(), alerts::record_ejections)),
        (&[], outages),
        (&[], Job::restarting("shut-out-exchange", shared(), shut_out::exchange::collect)),
        (&[], Job::restarting("shut-outs", shared(), shut_out::settle)),
        (&[WEB], directories),
        (&[], Job::restarting("autopilot-records", jobs(), alerts::record_autopilot)),
        (&[], Job::restarting("ca-expiry", jobs(), ca::measure_expiry)),
        (&[Issuer, Lease], Job::restarting("ca-rotation", jobs(), ca::drive)),
        (&[Leader, Lease], Job::restarting("rollouts", jobs(), updates::drive)),
        (&[Leader], Job::restarting("availability-records", jobs(), alerts::record_availability)),
        (&[Leader], access.on(background::handle())),
        (&[WEB], sign_ins.ending_itself()),
        (&[WEB], Job::restarting("client-packages", context.clone(), Context::announce_packages)),
        (&[WEB], Job::restarting("release-mirror", jobs(), web::mirror_releases)),
        (&[WEB, Issuer, Lease], Job::restarting("backups", jobs(), backup::schedule).overdue_after(BULK_ROUND_MAX)),
        (&[WEB, Issuer], changes.on(background::handle())),
        (&[WEB, Issuer], audit_backup.on(background::handle()).overdue_after(BULK_ROUND_MAX)),
        (&[WEB, Issuer, Lease], rollout_backup.overdue_after(BULK_ROUND_MAX)),
    ]
}
