//! Records when devices were last connected. There is no event, and so no audit record and no re-evaluation.

use crate::command::{RecordSightings, Rejected};
use crate::decide::{Draft, invalid};
use crate::rows::{Device, Sighting};

pub(crate) fn record(draft: &mut Draft, RecordSightings { sightings }: &RecordSightings) -> Result<(), Rejected> {
    draft.need_broker()?;
    for sighting in sightings {
        if sighting.platform.len().max(sighting.client_version.len()) > Sighting::TEXT_BYTES_MAX {
            return Err(invalid("a device's platform or client version is too long"));
        }
        let row = Sighting { at_ms: sighting.at_ms.min(draft.now_ms()), ..sighting.clone() };
        let is_due = draft.state.by_id::<Sighting>(row.device).is_none_or(|stored| row.supersedes(&stored));
        if is_due && draft.state.by_id::<Device>(row.device).is_some() {
            draft.put_quiet(&row);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Forget, Revoke, Subject};
    use crate::device::DeviceDetails;
    use crate::rows::{DeviceFacts, EnrolKind};
    use crate::spec::CLIENT;
    use crate::testing::{Replica, enrol, key, user};
    use crate::{Actor, Body, Id, RejectedCode};

    fn with_device() -> (Replica, Id) {
        let mut replica = Replica::new();
        replica.done(replica.directory(), Body::CreateUser(user("ann")));
        replica.done(replica.owner(), key(EnrolKind::Device, "ann", 1));
        let device = *replica.done(replica.enrolment(), enrol(EnrolKind::Device, 9)).last().unwrap();
        (replica, device)
    }

    /// Its time is in the future, so the entry's time counts.
    fn seen(device: Id, version: &str) -> Body {
        let sighting = Sighting { device, at_ms: u64::MAX, platform: "linux".into(), client_version: version.into() };
        Body::RecordSightings(RecordSightings { sightings: vec![sighting] })
    }

    fn collect_garbage(replica: &mut Replica) {
        let rows = replica.state.over(replica.now_ms);
        replica.done(Actor::BROKER, Body::Forget(Forget { rows }));
    }

    #[test]
    fn a_device_is_recorded_hourly_or_after_an_upgrade_and_without_events() {
        let (mut replica, device) = with_device();
        let position = replica.state.position();
        for (wait_s, version, is_recorded) in
            [(0, "1", true), (5, "2", false), (60, "2", true), (3_000, "2", false), (600, "2", true)]
        {
            replica.now_ms += wait_s * 1_000;
            replica.done(Actor::BROKER, seen(device, version));
            let last_seen_ms = replica.state.device_details(device).last_seen_ms;
            assert_eq!(last_seen_ms == Some(replica.state.time_ms()), is_recorded, "after {wait_s} s");
        }
        assert_eq!(replica.state.position(), position);
        assert_eq!(replica.refused(replica.owner(), seen(device, "3")), RejectedCode::Forbidden);
        assert_eq!(replica.refused(Actor::BROKER, seen(device, &"3".repeat(65))), RejectedCode::Invalid);
    }

    #[test]
    fn details_are_printable_and_outlast_revocation_but_not_deletion() {
        let (mut replica, device) = with_device();
        replica.done(Actor::BROKER, seen(device, "0.3\u{202e}"));
        assert_eq!(replica.state.device_details(device).system.as_deref(), Some("Linux"));
        let facts = [("os", "debian"), ("os_version", "12"), ("serial", "pf3 abc12")];
        let facts = facts.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let report = DeviceFacts { device, source: CLIENT.into(), number: 1, at_ms: 0, facts };
        replica.done(Actor::BROKER, Body::ReportFacts(report));
        replica.done(replica.owner(), Body::Revoke(Revoke { subject: Some(Subject::Device(device)) }));
        collect_garbage(&mut replica);
        let DeviceDetails { system, client_version, serial, .. } = replica.state.device_details(device);
        assert_eq!([system, client_version, serial].map(Option::unwrap), ["Debian 12", "0.3?", "PF3ABC12"]);

        replica.done(replica.owner(), Body::delete(Subject::Device(device)));
        collect_garbage(&mut replica);
        replica.done(Actor::BROKER, seen(device, "0.4"));
        assert_eq!(replica.state.device_details(device), DeviceDetails::default());
    }
}
