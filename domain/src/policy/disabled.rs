//! How policies see the members of disabled groups.
//!
//! **Invariant:** disabling a group allows nothing that was denied.

use super::claims::GROUPS;
use super::subject::Subject;
use crate::State;
use crate::state::Table;

impl Subject {
    /// Makes disabled groups count only where a policy takes access away.
    pub fn set_aside_disabled(&mut self, state: &State) {
        let disabled = state.disabled_in(Table::Group);
        let own = self.groups.extract_if(.., |id| disabled.contains(id));
        self.disabled_groups = own.filter_map(|id| Some((id, state.group_without_users(id)?.display_name))).collect();
        self.former_groups.extend(self.disabled_groups.iter().map(|(id, _)| *id));
    }

    /// Treats the disabled groups like any other.
    pub fn enable_groups(&mut self) {
        self.groups.extend(self.disabled_groups.drain(..).map(|(id, _)| id));
    }

    /// Returns true if the principal is in a disabled group of this name.
    pub fn has_disabled_group(&self, name: &str) -> bool {
        self.disabled_groups.iter().any(|(_, own)| own == name)
    }

    /// Returns true if this value of an attribute can grant access.
    pub fn can_grant(&self, attribute: &str, value: &str) -> bool {
        !(self.has_disabled_group(value) && attribute.eq_ignore_ascii_case(GROUPS))
    }
}
