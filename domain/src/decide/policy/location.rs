//! Stores the addresses of host names. They are not part of the configuration, so they make no revision.

use std::net::IpAddr;

use crate::command::{DnsAnswer, Locate, Rejected};
use crate::decide::{Draft, invalid};
use crate::event::{Deleted, Event};
use crate::rows::Location;
use crate::state::{IndexKey, Table};

pub(crate) fn locate(draft: &mut Draft, Locate { answers, unwatched, revision }: &Locate) -> Result<(), Rejected> {
    draft.need_broker()?;
    for DnsAnswer { name, addresses } in answers {
        let addresses = addresses.iter().map(|text| text.parse()).collect::<Result<Vec<IpAddr>, _>>();
        let addresses = addresses.map_err(|error| invalid(format!("host `{name}`: {error}")))?;
        let new = || Location { id: Some(draft.next_id()), name: name.clone(), ..Location::default() };
        let old = draft.state.find::<Location>(IndexKey::name(name)).unwrap_or_else(new);
        let row = old.clone().after(&addresses, draft.now_ms());
        if row.addresses != old.addresses {
            draft.emit(Event::LocationPut(row));
        } else if row != old {
            draft.put_quiet(&row);
        }
    }
    if *revision == crate::policy::revision(draft.state) {
        for name in unwatched {
            if let Some(id) = draft.state.find_id(Table::Location, &IndexKey::name(name)) {
                draft.emit(Event::Deleted(Deleted { table: Table::Location as u32, id: Some(id), name: name.clone() }));
            }
        }
    }
    Ok(())
}
