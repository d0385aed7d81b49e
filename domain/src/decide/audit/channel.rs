//! Notification channels. The proposer checks addresses and URLs, because their parsers differ between builds.

use crate::command::{Rejected, RejectedCode};
use crate::decide::policy::apply::put_row;
use crate::decide::{Draft, invalid};
use crate::event::Event;
use crate::limits::CHANNELS_MAX;
use crate::rows::Channel;
use crate::spec;
use crate::state::{IndexKey, Table};

pub(crate) fn put(draft: &mut Draft, written: &spec::Channel) -> Result<(), Rejected> {
    let name = &written.name;
    match draft.state.find::<Channel>(IndexKey::name(name)) {
        Some(old) if old.spec.channel_type != written.channel_type => {
            return Err(invalid(format!("channel `{name}`: `type` cannot be changed: create another channel")));
        }
        Some(_) => {}
        None => check_has_room(draft, written)?,
    }
    let spec = spec::Channel { url: None, password: None, ..written.clone() };
    put_row(draft, name, |id| Channel { id: Some(id), spec }, Event::ChannelPut, Channel::id);
    Ok(())
}

fn check_has_room(draft: &Draft, new: &spec::Channel) -> Result<(), Rejected> {
    if let Some(other) = draft.state.rows::<Channel>().find(|other| new.is_mail() && other.spec.is_mail()) {
        let message =
            format!("channel `{}`: a cluster has one mail server: edit or delete `{}`", new.name, other.spec.name);
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    if draft.state.count(Table::Channel) >= CHANNELS_MAX {
        return Err(Rejected::new(RejectedCode::Limit, format!("limit reached: at most {CHANNELS_MAX} channels")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Body;
    use crate::testing::{Replica, apply, objects};

    fn channel(name: &str, channel_type: &str) -> Body {
        apply(objects(&format!("{{kind: Channel, name: {name}, type: {channel_type}}}")))
    }

    #[test]
    fn a_cluster_has_one_mail_server_and_a_limited_number_of_channels_whose_types_stay() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), channel("mail", "mail"));
        assert_eq!(replica.refused(replica.owner(), channel("second", "mail")), RejectedCode::Conflict);
        assert_eq!(replica.refused(replica.owner(), channel("mail", "slack")), RejectedCode::Invalid);
        for number in 1..CHANNELS_MAX {
            replica.done(replica.owner(), channel(&format!("chat{number}"), "slack"));
        }
        assert_eq!(replica.refused(replica.owner(), channel("more", "slack")), RejectedCode::Limit);
        replica.done(replica.owner(), channel("mail", "mail"));
    }
}
