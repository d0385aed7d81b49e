//! Forms for changes outside the configuration, which take effect at once, and for changes to several objects.

mod all;
mod publish;
mod sync;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::access::{DirectoryList, DirectoryMade, NewDirectory, NewToken, Role, TokenMade};
use selvedge_api::agents::NewMode;
use selvedge_api::end_dates::{EndDateSet, NEVER, NewEndDate};
use selvedge_api::invitations::is_list;
use selvedge_api::people::{
    GroupList, GroupRole, Invited, NewUser, Regrouped, UserGroups, UserOwner, UserRename, UserReset,
};
use selvedge_api::phones::{EnablePhones, PhonesEnabled};
use selvedge_api::updates::{NewRollout, UpdateSettings};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::spec::Kind;
use selvedge_domain::words::span;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use self::all::{ALL, Task};
use crate::form::{Fields, Mistake, Source, Values};
use crate::frame::{Frame, link, quoted, show, stopped};
use crate::guides::{Guide, Instructions};
use crate::input::{Form, Query};
use crate::invitations::{self, Entered};
use crate::keys;
use crate::shown_once::{Awaited, ShownOnce};
use crate::visitor::{RefusalPage as _, Visitor};

#[derive(Template)]
#[template(path = "console/task.html")]
struct Page {
    frame: Frame,
    instructions: Option<Instructions>,
    fields: Fields,
    button: &'static str,
}

/// Address and title of those of these tasks that the visitor may carry out.
pub(super) fn links(visitor: &Visitor, names: &[&str]) -> Vec<(String, String)> {
    let offered = ALL.iter().filter(|task| names.contains(&task.name) && visitor.may(task.permission));
    offered.map(|task| (format!("/console/task?task={}", task.name), task.title.to_owned())).collect()
}

pub(super) async fn open(visitor: Visitor, Query(mut values): Query<Values>) -> Result<Response, Response> {
    let task = task_of(&values).ok_or_else(not_found)?;
    visitor.ask.own::<IgnoredAny>("/api/v1/devices?limit=0").await.map_err(Refused::page)?;
    if !visitor.may(task.permission) {
        return Err(
            Refused { status: StatusCode::FORBIDDEN, why: "Ask an owner for the required role.".to_owned() }.page()
        );
    }
    if matches!(task.name, "connector" | "publish")
        && let Some(only) = Source::Objects(Kind::ConnectorGroup).only(&visitor.ask).await
    {
        values.set("target", &only);
    }
    Ok(Request { visitor, task, values }.form(&[]))
}

pub(super) async fn send(visitor: Visitor, Form(values): Form<Values>) -> Result<Response, Response> {
    values.admit(&visitor).map_err(Refused::page)?;
    let request = Request { visitor, task: task_of(&values).ok_or_else(not_found)?, values };
    request.carry_out().await.map_err(|mistakes| request.form(&mistakes))
}

fn task_of(values: &Values) -> Option<&'static Task> {
    ALL.iter().find(|task| task.name == values.one("task"))
}

fn not_found() -> Response {
    stopped(StatusCode::NOT_FOUND, "Not found", "This form does not exist. Check the URL.")
}

struct Request {
    visitor: Visitor,
    task: &'static Task,
    values: Values,
}

type Outcome<T = Response> = Result<T, Vec<Mistake>>;

#[derive(Deserialize)]
struct RoleAssignment {
    group: String,
    role: Option<Role>,
    /// Joins the group first.
    user: Option<String>,
}

/// Options of `selvedge join`.
#[derive(Deserialize)]
struct JoinOptions {
    #[serde(default)]
    allow: Vec<String>,
}

impl Request {
    fn form(&self, mistakes: &[Mistake]) -> Response {
        let fields = Fields::new(self.task.layout, &self.values, mistakes);
        // The steps for SCIM need the token, so they follow the form.
        let instructions = Guide::instructions(&self.visitor, &self.values).filter(|_| self.task.name != "scim");
        let frame = self.frame(self.task.title);
        show(StatusCode::OK, &Page { frame, instructions, fields, button: self.task.button })
    }

    /// These forms create missing groups, so a typo would create one too.
    fn check_new_groups(&self) -> Outcome<()> {
        let key = match self.task.name {
            _ if self.values.one("new_group") == "true" || !self.visitor.may(self.task.permission) => return Ok(()),
            "invite" => "groups",
            "role" if !self.values.one("user").is_empty() => "group",
            _ => return Ok(()),
        };
        let state = self.visitor.ask.context.cluster.state();
        for name in self.values.all(key) {
            if let Some(similar) = selvedge_broker_web::api::mistyped_group(&state, name.trim()) {
                let why = format!("There is no group {name}. Did you mean {similar}? Correct the name, or select this");
                return Err(Mistake::at("new_group", why));
            }
        }
        Ok(())
    }

    async fn carry_out(&self) -> Outcome {
        self.check_new_groups()?;
        let shown = match self.task.name {
            "invite" if is_list(self.values.one("user_name")) => {
                if !self.values.one("expires").is_empty() {
                    return Err(Mistake::at("expires", "For several users, import a table with the column “End date”"));
                }
                let NewUser { user_name: list, groups, .. } = self.parse()?;
                let next = self.values.one("next").to_owned();
                let entered = Entered { list, groups: groups.join(", "), next, ..Entered::default() };
                return Ok(invitations::page(&self.visitor, entered).await);
            }
            "invite" | "owner" => {
                let user = NewUser { owner: self.task.name == "owner", ..self.parse()? };
                self.invitation(&user.user_name, self.post("users/add", &user).await?)
            }
            "publish" => return self.publish().await,
            "browser-access" => return self.enable_browser_access().await,
            "make-owner" => {
                self.parse::<IgnoredAny>()?;
                let body = UserOwner { user: self.values.one("user").to_owned(), owner: true };
                return self.change("users/owner", &body).await;
            }
            "phones" => {
                let PhonesEnabled { url, mut notes, .. } =
                    self.post("phones/enable", &self.parse::<EnablePhones>()?).await?;
                notes.push(format!("users add a phone at {url}"));
                ShownOnce { notes, ..ShownOnce::new(self.frame("Phone access is on"), Vec::new()) }
            }
            "end-date" => return self.end_date().await,
            "rename" => {
                self.post::<IgnoredAny>("users/rename", &self.parse::<UserRename>()?).await?;
                ShownOnce::new(self.frame("User renamed"), Vec::new())
            }
            "reset" => {
                self.parse::<IgnoredAny>()?;
                let owner = (self.values.one("no_owner") == "true").then_some(false);
                let reset = UserReset { user: self.values.one("user").to_owned(), owner, life_s: None, no_mail: false };
                self.invitation(&reset.user, self.post("users/reset", &reset).await?)
            }
            "groups" => {
                let change: UserGroups = self.parse()?;
                // The admin API would create it.
                let state = self.visitor.ask.context.cluster.state();
                let is_unknown = |name: &&String| {
                    state.editable_group_ids(name.trim()).is_empty() && state.group_named(name.trim()).is_err()
                };
                if let Some(name) =
                    change.add.iter().find(is_unknown).filter(|_| self.visitor.may(self.task.permission))
                {
                    let why = format!("Group {name} not found: pick one of the suggestions, or create it under Groups");
                    return Err(Mistake::at("add", &why));
                }
                let Regrouped { notes, .. } = self.post("users/groups", &change).await?;
                ShownOnce { notes, ..ShownOnce::new(self.frame("Groups updated"), Vec::new()) }
            }
            "mode" => return self.change("agents/mode", &self.parse::<NewMode>()?).await,
            "update" => return self.change("updates/start", &self.parse::<NewRollout>()?).await,
            "update-settings" => {
                let mut settings: UpdateSettings = self.parse()?;
                // The form shows the current values, so an empty field removes its setting.
                settings.window.get_or_insert_default();
                settings.canaries.get_or_insert_default();
                return self.change("updates/settings", &settings).await;
            }
            "role" => {
                let RoleAssignment { group, role, user } = self.parse()?;
                if let Some(user) = user {
                    let joins = UserGroups { user, add: vec![group.clone()], remove: Vec::new() };
                    self.post::<IgnoredAny>("users/groups", &joins).await?;
                }
                return self.change("groups/role", &GroupRole { group: self.group_id(&group).await?, role }).await;
            }
            "token" => {
                let made: TokenMade = self.post("tokens", &self.parse::<NewToken>()?).await?;
                ShownOnce::new(self.frame(&format!("Copy the token {}", made.name)), vec![("Token", made.token)])
            }
            "scim" => self.scim_token().await?,
            "sync-ldap" | "sync-google" => self.sync().await?,
            kind => {
                let options = self.join_options()?;
                let made = keys::make(&self.visitor, kind, self.values.one("target"), Some(&options)).await;
                made.map_err(|refused| self.mistakes(&refused))?
            }
        };
        Ok(shown.page(self.values.one("next")))
    }

    fn invitation(&self, name: &str, invited: Invited) -> ShownOnce {
        let life = span(invited.expires_ms.saturating_sub(self.visitor.ask.context.cluster.now_ms()));
        let frame = self.frame(&match &invited.mail_to {
            _ if invited.disabled => format!("{name} is disabled, so this link does not work yet"),
            Some(address) => format!("This link is being mailed to {address}, and is valid for {life}"),
            None => format!("Send this link to {name} within {life}"),
        });
        let texts = vec![("Invitation link", invited.invitation)];
        let settle_at = invited.unsettled.map(|name| crate::names::page_of(&name, "user"));
        ShownOnce { notes: invited.notes, settle_at, ..ShownOnce::new(frame, texts) }
    }

    async fn end_date(&self) -> Outcome {
        self.parse::<IgnoredAny>()?;
        let given = |key: &str| Some(self.values.one(key).to_owned()).filter(|text| !text.is_empty());
        let new = NewEndDate {
            user: self.values.one("user").to_owned(),
            expires: given("expires").unwrap_or_else(|| NEVER.to_owned()),
            group: given("group"),
            add: self.values.one("add") == "true",
            dry_run: true,
        };
        let EndDateSet { warnings, .. } = self.post("users/end-date", &new).await?;
        if !warnings.is_empty() && self.values.one("confirm") != "true" {
            return Err(Mistake::at("confirm", crate::frame::sentence(&warnings.join("; "))));
        }
        self.change("users/end-date", &NewEndDate { dry_run: false, ..new }).await
    }

    async fn group_id(&self, name: &str) -> Outcome<String> {
        let last = name.rsplit_once('/').map_or(name, |(_, last)| last);
        let mut found: GroupList = self.read(&link("/api/v1/groups", &[("name", last)])).await?;
        while let Some(after) = found.next.take() {
            let page: GroupList = self.read(&link("/api/v1/groups", &[("name", last), ("after", &after)])).await?;
            found.groups.extend(page.groups);
            found.next = page.next;
        }
        let is_qualified = |directory: &str, own: &str| format!("{directory}/{own}").eq_ignore_ascii_case(name);
        found
            .groups
            .retain(|it| it.display_name.eq_ignore_ascii_case(name) || is_qualified(&it.directory, &it.display_name));
        match &found.groups[..] {
            [group] => Ok(group.id.clone()),
            [] => Err(Mistake::at("group", "Group not found. To create it, add a member below")),
            _ => Err(Mistake::at("group", "This group exists in several directories: use directory/name")),
        }
    }

    async fn scim_token(&self) -> Outcome<ShownOnce> {
        let made = self.create_directory().await?;
        let url = format!("{}{}", self.visitor.ask.context.public_url, made.scim_path);
        let instructions = Guide::instructions(&self.visitor, &self.values);
        let texts = vec![("Base URL", url), ("Token", made.token)];
        Ok(ShownOnce { instructions, ..self.connect_directory(&made.name, texts) })
    }

    /// Creates a directory, or replaces its token if the form asks for that.
    async fn create_directory(&self) -> Outcome<DirectoryMade> {
        self.parse::<IgnoredAny>()?;
        let name = self.values.one("name").to_owned();
        let known: DirectoryList = self.read("/api/v1/directories").await?;
        let same = known.directories.iter().find(|it| it.name.to_lowercase() == name.to_lowercase());
        if same.is_none() && self.values.one("replace") == "true" {
            return Err(Mistake::at("name", "Directory not found, so there is no token to replace"));
        }
        // The makers of early tokens are not known.
        let may_have_token = same.is_some_and(|it| it.token_made_by.is_some() || it.users > 0 || it.issuer.is_none());
        if may_have_token && self.values.one("replace") != "true" {
            return Err(Mistake::at(
                "replace",
                "The directory already exists. Select this option, or use another name",
            ));
        }
        self.post("directories", &NewDirectory { name }).await
    }

    fn connect_directory(&self, name: &str, texts: Vec<(&'static str, String)>) -> ShownOnce {
        let awaited = Some(Awaited { page: "/console/directories".to_owned(), id: format!("d-{name}") });
        ShownOnce { awaited, ..ShownOnce::new(self.frame(&format!("Connect the directory {name}")), texts) }
    }

    fn join_options(&self) -> Outcome<String> {
        let JoinOptions { allow } = self.parse()?;
        let is_address = |text: &str| text.parse::<ipnet::IpNet>().is_ok() || text.parse::<std::net::IpAddr>().is_ok();
        let has_ports =
            |text: &str| text.rsplit_once(':').is_some_and(|(own, _)| is_address(own.trim_matches(['[', ']'])));
        if let Some(wrong) = allow.iter().find(|network| !is_address(network) && !has_ports(network)) {
            return Err(Mistake::at("allow", format!("“{wrong}” is not an IP address or CIDR range")));
        }
        if self.task.name == "broker" && selvedge_domain::name::Host::parse(self.values.one("host")).is_err() {
            return Err(Mistake::at("host", "Enter only a host name, without a scheme or port"));
        }
        let acme = (self.values.one("acme") == "true").then(|| " --acme".to_owned());
        let [has_certificate, has_key] = ["certificate", "key"].map(|name| !self.values.one(name).is_empty());
        if self.task.name == "portal" && (has_certificate != has_key || !(has_certificate || acme.is_some())) {
            let missing = if has_certificate { "key" } else { "certificate" };
            return Err(Mistake::at(missing, "Enter both files, or select ACME and leave both empty"));
        }
        let single = ["interface", "certificate", "key", "host", "region"].map(|name| (name, self.values.one(name)));
        let all = allow.iter().map(|network| ("allow", network.as_str())).chain(single);
        Ok(all
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!(" --{name} {}", quoted(value)))
            .chain(acme)
            .collect())
    }

    async fn change(&self, route: &str, body: &impl Serialize) -> Outcome {
        self.post::<IgnoredAny>(route, body).await.map(|_| Redirect::to(self.task.section).into_response())
    }

    async fn post<T: DeserializeOwned>(&self, route: &str, body: &impl Serialize) -> Outcome<T> {
        self.visitor.ask.change("POST", &format!("/api/v1/{route}"), body).await.map_err(|it| self.mistakes(&it))
    }

    async fn read<T: DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        self.visitor.ask.own(path).await.map_err(|refused| self.mistakes(&refused))
    }

    fn parse<T: DeserializeOwned>(&self) -> Outcome<T> {
        let mut values = self.values.clone();
        // It is no field of a request.
        values.set("new_group", "");
        values.parse(self.task.layout)
    }

    fn mistakes(&self, refused: &Refused) -> Vec<Mistake> {
        self.values.refusal(self.task.layout, refused)
    }

    fn frame(&self, title: &str) -> Frame {
        Frame::new(&self.visitor, self.task.section, title, self.task.command)
    }
}
