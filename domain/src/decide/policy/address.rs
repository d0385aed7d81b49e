//! IPv4 addresses that stand for private names: assigned when they are first needed, and free again after a month without
//! use.

use crate::command::{AssignAddress, Rejected, RejectedCode};
use crate::decide::{Draft, invalid};
use crate::event::Event;
use crate::limits::{ADDRESSES, ADDRESSES_MAX, ADDRESSES_PER_PRINCIPAL_MAX};
use crate::name::Host;
use crate::rows::Address;
use crate::sha256;
use crate::state::{IndexKey, Shared, Table};

/// Accuracy of the last use.
const DAY_MS: u64 = 24 * 3_600_000;

pub(crate) fn assign(draft: &mut Draft, ask: &AssignAddress) -> Result<(), Rejected> {
    draft.need_broker()?;
    if !matches!(Host::parse(&ask.name), Ok(Host::Name(name)) if name == ask.name) {
        return Err(invalid(format!("`{}` is not a canonical name", ask.name)));
    }
    let (state, now_ms) = (&*draft.state, draft.now_ms());
    if let Some(row) = state.find::<Address>(IndexKey::name(&ask.name)) {
        if row.used_ms + DAY_MS <= now_ms {
            draft.emit(Event::AddressPut(Address { used_ms: now_ms, ..row }));
        }
        return Ok(());
    }
    let own = state.sharing::<Address>(&Shared::Owner(ask.principal)).len();
    if own >= ADDRESSES_PER_PRINCIPAL_MAX || state.count(Table::Address) >= ADDRESSES_MAX {
        return Err(Rejected::new(RejectedCode::Limit, "too many private names have an IPv4 address"));
    }
    // A name that comes back probably gets the same one.
    let hash = sha256(&[ask.name.as_bytes()]);
    let begin = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) % ADDRESSES;
    let mut numbers = (begin..ADDRESSES).chain(0..begin);
    let number = numbers.find(|number| !state.is_taken::<Address>(IndexKey::Number(*number), None));
    let number = number.ok_or_else(|| Rejected::new(RejectedCode::Limit, "no IPv4 address is free"))?;
    let id = Some(draft.next_id());
    let (name, principal) = (ask.name.clone(), Some(ask.principal));
    draft.emit(Event::AddressPut(Address { id, name, number, principal, used_ms: now_ms }));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, Body};
    use crate::testing::{NODE, Replica};

    const MONTH_MS: u64 = 31 * DAY_MS;

    #[test]
    fn a_name_has_one_address_until_nobody_has_asked_for_it_for_a_month() {
        let mut replica = Replica::new();
        replica.directory();
        let principal = replica.user("ann");
        let assign = |name: &str| Body::AssignAddress(AssignAddress { name: name.to_owned(), principal });
        let number = |replica: &Replica, name: &str| {
            replica.state.find::<Address>(IndexKey::name(name)).map(|address| address.number)
        };
        replica.done(Actor::BROKER, assign("crm.internal"));
        let crm = number(&replica, "crm.internal").expect("an address");
        replica.done(Actor::BROKER, assign("wiki.internal"));
        assert_ne!(number(&replica, "wiki.internal"), Some(crm));
        replica.now_ms += MONTH_MS - DAY_MS;
        replica.done(Actor::BROKER, assign("crm.internal"));
        replica.now_ms += DAY_MS;
        let over = replica.state.over(replica.now_ms);
        replica.done(Actor::BROKER, Body::Forget(crate::command::Forget { rows: over }));
        assert_eq!((number(&replica, "crm.internal"), number(&replica, "wiki.internal")), (Some(crm), None));
        assert_eq!(replica.refused(Actor::BROKER, assign("Not Canonical")), RejectedCode::Invalid);
    }

    #[test]
    fn nobody_can_use_up_all_addresses() {
        let mut replica = Replica::new();
        replica.directory();
        let principal = replica.user("ann");
        let assign =
            |number: usize| Body::AssignAddress(AssignAddress { name: format!("n{number}.internal"), principal });
        for number in 0..ADDRESSES_PER_PRINCIPAL_MAX {
            let command = crate::command::Command::new(Actor::BROKER, NODE, None, assign(number));
            replica.state.apply(replica.now_ms, &command, &mut replica.changes);
        }
        assert_eq!(replica.refused(Actor::BROKER, assign(ADDRESSES_PER_PRINCIPAL_MAX)), RejectedCode::Limit);
    }
}
