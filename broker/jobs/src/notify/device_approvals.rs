//! Tells the alert channels about devices that wait for approval, and users about the approval.
//!
//! The leader sends both. A message is lost if the leader changes first; the console always shows the queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use selvedge_broker_audit::chat::without_links;
use selvedge_domain::rows::{Device, User};
use selvedge_domain::{Id, State};
use serde_json::json;

use super::{Address, Link, Message, address_of, alert_channels, console_url, has_mail, is_leader, mail, send_alert};
use crate::JobsContext;

const DEVICES_PENDING: &str = "selvedge_devices_pending";
/// Devices that enrol within this time share a message.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const NAMED_MAX: usize = 20;

pub(super) async fn run(context: &JobsContext) {
    metrics::describe_gauge!(DEVICES_PENDING, "devices that wait for an administrator's approval");
    let started_ms = context.cluster.now_ms();
    let mut known = BTreeSet::from_iter(context.cluster.state().approval_queue());
    // By channel.
    let mut untold = BTreeMap::<Id, BTreeSet<Id>>::new();
    loop {
        let state = context.cluster.state();
        let queue = BTreeSet::from_iter(state.approval_queue());
        metrics::gauge!(DEVICES_PENDING).set(queue.len() as f64);
        let channels = if is_leader(context) { alert_channels(&state) } else { Vec::new() };
        // A broker applies the end of its log again when it starts.
        let is_new = |id: &&Id| state.by_id::<Device>(**id).is_some_and(|it| it.enrolled_ms >= started_ms);
        let new = Vec::from_iter(queue.difference(&known).filter(is_new).copied());
        for channel in &channels {
            untold.entry(*channel).or_default().extend(&new);
        }
        untold.retain(|channel, devices| {
            devices.retain(|id| queue.contains(id));
            channels.contains(channel) && !devices.is_empty()
        });
        let approved = Vec::from_iter(known.difference(&queue).filter_map(|id| approval(&state, *id)));
        if !approved.is_empty()
            && is_leader(context)
            && has_mail(&state)
            && let Err(error) = mail(context, approved)
        {
            tracing::warn!(%error, "cannot queue mail about approved devices");
        }
        known = queue;
        let url = format!("{}/devices?status=unapproved", console_url(context));
        let messages = Vec::from_iter(untold.iter().map(|(channel, ids)| (*channel, announcement(&state, ids, &url))));
        drop(state);
        let sent = join_all(messages.iter().map(|(channel, message)| send_alert(context, *channel, message))).await;
        for ((channel, _), _) in messages.iter().zip(sent).filter(|(_, is_sent)| *is_sent) {
            untold.remove(channel);
        }
        tokio::time::sleep(if untold.is_empty() { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

fn announcement(state: &State, ids: &BTreeSet<Id>, url: &str) -> Message {
    let with_user = |id: &Id| {
        let device = state.by_id::<Device>(*id)?;
        Some((state.by_id::<User>(device.user?)?.user_name, device))
    };
    let devices = Vec::from_iter(ids.iter().filter_map(with_user).take(NAMED_MAX));
    let line = |(user, device): &(String, Device)| {
        let kind = if device.phone.is_some() { "phone" } else { "device" };
        without_links(&format!("{user} has enrolled the {kind} {} (ID {}).", device.name, device.id()))
    };
    let details = devices.iter().map(|(user, it)| json!({ "id": it.id(), "name": it.name, "user": user }));
    Message {
        title: match ids.len() {
            1 => "A new device is waiting for approval".to_owned(),
            count => format!("{count} new devices are waiting for approval"),
        },
        lines: devices.iter().map(line).collect(),
        link: Some(Link { label: "Review devices", url: url.to_owned() }),
        details: json!({ "unapproved_devices": Vec::from_iter(details) }),
        invitation: None,
    }
}

/// The mail for a device that has left the queue, if it was approved.
fn approval(state: &State, id: Id) -> Option<(Address, Message)> {
    let device = state.by_id::<Device>(id).filter(|it| !it.unapproved && !it.revoked && !it.disabled)?;
    let address = address_of(&state.by_id::<User>(device.user?)?)?;
    let line = format!(
        "Your device {} can now reach your applications. If it is not yours, tell your administrator now.",
        without_links(&device.name)
    );
    Some((address, Message { title: "Your device was approved".to_owned(), lines: vec![line], ..Message::default() }))
}
