//! The names that users and groups are known to have had after a state was saved.

use std::collections::BTreeMap;

use serde::Deserialize as _;
use serde_json::Value;

use crate::decide::Holding;
use crate::rows::{Group, Holder, HolderKind};
use crate::state::Table;
use crate::{Id, State};

/// Each holding with the ID of its directory, if the evidence has that.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LaterNames(BTreeMap<Id, (Holding, Option<Id>)>);

impl LaterNames {
    /// Reads the register and the groups of a later state.
    pub fn read_state(&mut self, saved: &State, later: &State) {
        for row in later.snapshot_of(Table::Holder).rows_not_in::<Holder>(&saved.snapshot_of(Table::Holder)) {
            let holding = self.add(row.kind(), row.id(), None, row.names, row.external_ids);
            holding.directory = row.directory;
        }
        for group in later.snapshot_of(Table::Group).rows_not_in::<Group>(&saved.snapshot_of(Table::Group)) {
            let directory = Some(group.directory.unwrap_or_default());
            self.add(HolderKind::Group, group.id(), directory, [group.display_name], [group.external_id]);
        }
    }

    /// Reads some or all fields of a group, as events and audit records have them.
    pub fn read_group(&mut self, id: Id, fields: &Value) {
        let text = |field: &str| fields[field].as_str().map(str::to_owned);
        let directory = Id::deserialize(&fields["directory"]).ok().or((fields["pushed"] == false).then(Id::default));
        self.add(HolderKind::Group, id, directory, text("display_name"), text("external_id"));
    }

    pub fn add(
        &mut self,
        kind: HolderKind,
        id: Id,
        directory: Option<Id>,
        names: impl IntoIterator<Item = String>,
        external_ids: impl IntoIterator<Item = String>,
    ) -> &mut Holding {
        let empty =
            || Holding { id, kind, directory: None, names: Default::default(), external_ids: Default::default() };
        let (holding, known_directory) = self.0.entry(id).or_insert_with(|| (empty(), None));
        *known_directory = known_directory.or(directory);
        holding.names.extend(names);
        holding.external_ids.extend(external_ids.into_iter().filter(|external_id| !external_id.is_empty()));
        holding
    }

    /// A directory that the saved state lacks stays unknown, so its names count in all.
    pub fn into_holdings(self, saved: &State) -> Vec<Holding> {
        let placed = |(holding, directory): (Holding, Option<Id>)| {
            let known = || directory.and_then(|id| saved.directory_key(Some(id)));
            Holding { directory: holding.directory.or_else(known), ..holding }
        };
        self.0.into_values().map(placed).collect()
    }
}
