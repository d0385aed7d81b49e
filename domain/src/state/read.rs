//! Queries that several modules need.

use std::collections::BTreeSet;

use super::{IndexKey, Place, Shared, State, Table};
use crate::id::Id;
use crate::rows::{
    Broker, BrokerStanding, Connector, Device, Directory, DirectoryStanding, Group, GroupHead, Members, Policy, User,
};

/// Why a name does not identify an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unnamed {
    /// No object has this name.
    Unknown,
    /// Several directories have an object of this name.
    Ambiguous,
}

impl State {
    /// The user with this `userName`, or `directory/userName`.
    pub fn user_named(&self, name: &str) -> Result<User, Unnamed> {
        self.by_id(self.user_id_named(name)?).ok_or(Unnamed::Unknown)
    }

    /// Like [`State::user_named`], without decoding the row.
    pub(crate) fn user_id_named(&self, name: &str) -> Result<Id, Unnamed> {
        self.in_directories(Table::User, name)
    }

    /// The group with this `displayName`, or `directory/displayName`.
    pub fn group_named(&self, name: &str) -> Result<Group, Unnamed> {
        self.by_id(self.group_id_named(name)?).ok_or(Unnamed::Unknown)
    }

    /// Like [`State::group_named`], without decoding the row.
    pub fn group_id_named(&self, name: &str) -> Result<Id, Unnamed> {
        self.in_directories(Table::Group, name).or_else(|error| {
            // `local/NAME` is any group that was created here.
            self.find_id(Table::Group, &IndexKey::name(self.without_local_prefix(name))).ok_or(error)
        })
    }

    /// The first fields of a group, without the members of a list.
    pub fn group_head(&self, id: Id) -> Option<GroupHead> {
        self.head(Table::Group, id, GroupHead::TAG_LAST)
    }

    /// The users or groups that have exactly this name, in any directory or none.
    pub fn all_named(&self, table: Table, name: &str) -> Vec<Id> {
        self.directory_ids()
            .chain([Id::default()])
            .filter_map(|directory| self.find_id(table, &IndexKey::scoped(directory, name)))
            .collect()
    }

    /// A group's name, as `directory/name` if another group has the same one.
    pub fn unique_name(&self, group: &Group) -> String {
        let directory = group.directory.filter(|_| self.all_named(Table::Group, &group.display_name).len() > 1);
        match directory.and_then(|id| self.by_id::<Directory>(id)) {
            Some(directory) => format!("{}/{}", directory.name, group.display_name),
            None => group.display_name.clone(),
        }
    }

    /// The oldest group that a directory has pushed. If there is one, the provider's claim `groups` does not count.
    pub(crate) fn first_pushed_group(&self, directory: Id) -> Option<Id> {
        self.ids_sharing(Table::Group, &Shared::Owner(directory)).next()
    }

    /// The members of a group, ordered by ID.
    pub fn members_of(&self, group: &Group) -> Vec<User> {
        let key = group.number.to_be_bytes();
        let numbers = self.rows_under::<Members>(&key).flat_map(|chunk| chunk.users);
        numbers.filter_map(|number| self.find(IndexKey::Number(number))).collect()
    }

    /// Groups that a user is in, without their lists of members; numbers of deleted groups are skipped.
    pub fn groups_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = Group> + 'a {
        self.group_ids_of(user).filter_map(|id| self.group_without_users(id))
    }

    /// Like [`State::groups_of`], without decoding the rows.
    pub fn group_ids_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = Id> + 'a {
        let is_current =
            move |number: &&u32| !crate::end_date::has_passed(user.member_until_ms(**number), self.time_ms());
        user.groups
            .iter()
            .filter(is_current)
            .filter_map(|number| self.find_id(Table::Group, &IndexKey::Number(*number)))
    }

    /// The policies that probably name any of these objects, oldest first. Each is decoded once, however many it names.
    pub(crate) fn policies_naming(&self, objects: impl IntoIterator<Item = Id>) -> impl Iterator<Item = Policy> {
        let mut policies = BTreeSet::new();
        for object in objects {
            policies.extend(self.ids_sharing(Table::Policy, &Shared::Named(object)));
        }
        policies.into_iter().filter_map(|id| self.by_id(id))
    }

    /// Returns true if a user, device, workload or connector is held: the state was restored from an earlier one, and
    /// nobody has vouched for it since.
    pub fn is_held(&self, id: Id, vouched_epoch: u32) -> bool {
        let vouched = id.epoch.max(vouched_epoch);
        // Most are of the current epoch, which saves reading the cluster's row.
        vouched < self.position().epoch && self.cluster().is_some_and(|cluster| vouched < cluster.held_before_epoch)
    }

    /// The roles of a broker and whether it was removed; none if it was never a member.
    pub fn broker_standing(&self, node: u64) -> Option<BrokerStanding> {
        self.stored(Table::Broker, &node.to_be_bytes()).map(|row| super::decoded(row))
    }

    /// The directory with this secret, and the generation of its token.
    pub(crate) fn directory_with(&self, secret_sha256: &[u8]) -> Option<(Id, u64)> {
        let place = Place::of(Table::Directory, &IndexKey::secret(secret_sha256));
        let stored = self.stored(Table::Directory, self.index.get(&place)?.as_bytes())?;
        let standing = super::decoded::<DirectoryStanding>(stored);
        Some((standing.id?, standing.generation))
    }

    /// The IDs of all directories, oldest first.
    pub(crate) fn directory_ids(&self) -> impl Iterator<Item = Id> {
        self.ids(Table::Directory)
    }

    /// The IDs of a table's rows, oldest first.
    pub(crate) fn ids(&self, table: Table) -> impl Iterator<Item = Id> {
        self.tables[table as usize].keys().filter_map(|key| Id::from_key(key.as_bytes()))
    }

    /// The name and kind of a directory.
    pub(crate) fn directory_label(&self, directory: Id) -> Option<crate::rows::DirectoryLabel> {
        self.stored(Table::Directory, &directory.key()).map(|row| super::decoded(row))
    }

    /// The generation of a directory's token.
    pub(crate) fn directory_generation(&self, directory: Id) -> Option<u64> {
        let stored = self.stored(Table::Directory, &directory.key())?;
        Some(super::decoded::<DirectoryStanding>(stored).generation)
    }

    /// A broker that was not removed.
    pub fn broker(&self, node: u64) -> Option<Broker> {
        self.row::<Broker>(&node.to_be_bytes()).filter(|broker| !broker.removed)
    }

    /// Devices of a user, including revoked ones.
    pub fn devices_of(&self, user: Id) -> impl Iterator<Item = Device> + use<> {
        self.sharing::<Device>(&Shared::Owner(user)).into_iter()
    }

    /// Connectors of a group, including revoked ones.
    pub fn connectors_of(&self, group: Id) -> impl Iterator<Item = Connector> + use<> {
        self.sharing::<Connector>(&Shared::Owner(group)).into_iter()
    }

    /// Looks up a name in all directories. A name with the prefix of a directory is looked up only there, so that no
    /// name that another directory pushes can take its place.
    fn in_directories(&self, table: Table, name: &str) -> Result<Id, Unnamed> {
        let find = |directory: Id, name: &str| self.find_id(table, &IndexKey::scoped(directory, name));
        if let Some((directory, rest)) = name.split_once('/')
            && let Some(directory) = self.find_id(Table::Directory, &IndexKey::name(directory))
        {
            return find(directory, rest).ok_or(Unnamed::Unknown);
        }
        // Groups that administrators define.
        if let Some(own) = find(Id::default(), name) {
            return Ok(own);
        }
        let mut found = self.directory_ids().filter_map(|directory| find(directory, name));
        match (found.next(), found.next()) {
            (None, _) => Err(Unnamed::Unknown),
            (Some(only), None) => Ok(only),
            _ => Err(Unnamed::Ambiguous),
        }
    }
}
