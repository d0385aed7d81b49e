//! Who has which administrator's role.

use axum::response::Response;
use selvedge_api::people::{GroupList, UserList};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use selvedge_domain::spec::{Kind, Object};
use selvedge_domain::words::some_of;

use crate::act::Act;
use crate::editor::link_to;
use crate::frame::{Frame, count, link, sentence};
use crate::listing::{self, Row, Table, cells};
use crate::objects::of_kind;
use crate::tasks;
use crate::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/administrators";
pub(super) const NEW_OWNER_WARNING: &str = "They keep their passkeys and password, and must sign in again. First ask them \
    whether they sign in to this account themselves: whoever invited them could have accepted the invitation.";

pub(super) async fn page(visitor: Visitor) -> Result<Response, Response> {
    let ask = &visitor.ask;
    let answers = tokio::try_join!(
        ask.own::<UserList>("/api/v1/users?owners=true"),
        ask.own::<GroupList>("/api/v1/groups?with_role=true"),
        of_kind(ask, Kind::Delegation)
    );
    let (owners, groups, delegations) = answers.map_err(Refused::page)?;
    let mut title =
        format!("{} and {} with a role", count(owners.users.len(), "owner"), count(groups.groups.len(), "group"));
    if !delegations.is_empty() {
        title = format!("{title}, and {}", count(delegations.len(), "delegation"));
    }
    let owners = owners.users.into_iter().map(|user| Row {
        link: Some(link("/console/people/user", &[("id", &user.id)])),
        cells: cells![
            user.user_name,
            sentence(user.account.as_deref().filter(|_| !user.disabled).unwrap_or("disabled"))
        ],
        ..Row::default()
    });
    let may_own = visitor.may(Permission::Own);
    let groups = groups.groups.into_iter().map(|group| {
        let warning = "The group's members lose the role immediately. Join tokens that they created are suspended until somebody adopts them.";
        let act =
            Act { action: "remove-role", subject: group.id.clone(), label: "Remove", warning, back: PATH.to_owned() };
        Row {
            link: Some(crate::group::link_to(&group.unique_name)),
            cells: cells![group.display_name, group.directory, group.members.to_string(), sentence(&group.role)],
            acts: may_own.then_some(act).into_iter().collect(),
            ..Row::default()
        }
    });
    let tables = vec![
        Table {
            title: "Owners".to_owned(),
            about: "Owners are local accounts with full access. Remove the role on the user's page. \
                For the roles of API tokens, see Tokens."
                .to_owned(),
            links: tasks::links(&visitor, &["make-owner", "owner"]),
            columns: &["User", "Account"],
            rows: owners.collect(),
            ..Table::default()
        },
        Table {
            title: "Groups with a role".to_owned(),
            about: "Members have their group's role. To take it from one user, remove them from the group.".to_owned(),
            links: tasks::links(&visitor, &["role"]),
            columns: &["Group", "Directory", "Members", "Role"],
            rows: groups.collect(),
            ..Table::default()
        },
        leads(&visitor, delegations),
    ];
    Ok(listing::page(Frame::new(&visitor, PATH, title, "selvedge group list"), None, tables))
}

fn leads(visitor: &Visitor, delegations: Vec<Object>) -> Table {
    let row = |object| {
        let Object::Delegation(delegation) = object else { return None };
        let leads = [delegation.users, delegation.groups].concat();
        Some(Row {
            link: Some(link_to(Kind::Delegation, &delegation.name)),
            cells: cells![
                delegation.name,
                delegation.segment_group,
                some_of(&[delegation.hosts, delegation.networks].concat()),
                if leads.is_empty() { "Nobody".to_owned() } else { some_of(&leads) },
            ],
            ..Row::default()
        })
    };
    let new = ("/console/edit?kind=Delegation".to_owned(), "Delegate applications".to_owned());
    Table {
        title: "Team leads".to_owned(),
        about: "Team leads manage the applications of one application group, and who may use them.".to_owned(),
        links: visitor.may(Permission::Manage).then_some(new).into_iter().collect(),
        columns: &["Delegation", "Application group", "Hosts and networks", "Leads"],
        rows: delegations.into_iter().filter_map(row).collect(),
        ..Table::default()
    }
}
