//! The status of phone access.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_api::phones::PhoneAccessView;
use selvedge_broker_context::names::name_of;
use selvedge_domain::phone::PhoneStatus;
use selvedge_domain::rows::{Device, Group, PortalGroup};
use selvedge_domain::{Id, State as Applied};

use crate::JobsContext;

/// Portal groups to which phones cannot connect although access is on.
pub(crate) fn findings(context: &JobsContext, state: &Applied) -> Vec<Finding> {
    let finding = |group: PortalGroup| {
        let name = &group.spec.name;
        let message =
            format!("phones cannot connect to portal group `{name}`: {}", problem(context, state, group.id())?);
        let next = "check `selvedge portal list` and the logs, or run `selvedge phone disable`";
        Some(Finding::new(FindingKind::PhonesUnserved, Subject::Named(name), message, next))
    };
    state.rows::<PortalGroup>().filter_map(finding).collect()
}

/// Health notes about outdated configurations, which users replace in their own time. Scans all devices.
pub(crate) fn notes(context: &JobsContext, state: &Applied) -> Vec<String> {
    state.rows::<PortalGroup>().filter_map(|group| outdated_note(&view(context, state, group)?)).collect()
}

/// Says how many phones need a new configuration, if any do.
pub fn outdated_note(access: &PhoneAccessView) -> Option<String> {
    let PhoneAccessView { portal_group, outdated, phones, .. } = access;
    (access.enabled && *outdated > 0).then(|| {
        format!(
            "phones of portal group `{portal_group}` need a new configuration, because its key or endpoint has \
             changed ({outdated} of {phones}): see `selvedge device list`"
        )
    })
}

/// None if the group never had phone access. Scans all devices.
pub fn view(context: &JobsContext, state: &Applied, group: PortalGroup) -> Option<PhoneAccessView> {
    let access = state.phone_access(group.id())?;
    let now_ms = context.cluster.now_ms();
    let is_here = |device: &Device| !device.revoked && device.phone.as_ref().is_some_and(|it| it.group == access.group);
    let phones = Vec::from_iter(state.rows::<Device>().filter(is_here));
    let has_old_key = |device: &Device| device.phone.as_ref().is_some_and(|it| it.server_key != access.public_key);
    let names = |ids: &[Id]| Vec::from_iter(ids.iter().filter_map(|id| name_of(state, *id)));
    Some(PhoneAccessView {
        portal_group: group.spec.name,
        enabled: access.enabled,
        groups: access
            .groups
            .iter()
            .filter_map(|id| state.by_id::<Group>(*id))
            .map(|it| state.unique_name(&it))
            .collect(),
        all_applications: access.all_applications,
        applications: names(&access.applications),
        application_groups: names(&access.application_groups),
        phones: phones.len(),
        signed_in: phones.iter().filter(|it| state.phone_status(it, now_ms) == PhoneStatus::SignedIn).count(),
        outdated: phones.iter().filter(|it| has_old_key(it) || old_endpoint(state, it).is_some()).count(),
        problem: problem(context, state, access.group).map(str::to_owned),
        endpoint: access.endpoint,
    })
}

/// Why no phone can connect to a portal group although access is on.
pub fn problem(context: &JobsContext, state: &Applied, group: Id) -> Option<&'static str> {
    let access = state.phone_access(group).filter(|access| access.enabled)?;
    let own = state.portals_of(group);
    if own.is_empty() {
        return Some("the group has no portal");
    }
    if access.public_key.is_empty() {
        return Some("the brokers have not created the group's key yet");
    }
    // Only brokers with an edge hear from portals.
    context.edge.as_ref()?;
    (!own.iter().any(|portal| super::machines::is_portal_up(context, portal))).then_some("no portal is online")
}

/// The endpoint in a phone's configuration, if its portal group now has another. It may still work.
pub fn old_endpoint<'a>(state: &Applied, device: &'a Device) -> Option<&'a str> {
    let phone = device.phone.as_ref()?;
    (state.phone_access(phone.group)?.endpoint != phone.endpoint).then_some(phone.endpoint.as_str())
}
