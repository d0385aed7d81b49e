//! Importing users and resending invitations: the form, the preview and the result.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use axum::Json;
use axum::extract::{FromRequest as _, Request};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::import_columns::{ColumnMeaning, ImportColumn};
use selvedge_api::invitations::{ImportProgress, Invitations, UserImport, UserResend};
use selvedge_broker_web::ask::Refused;
use selvedge_broker_web::login::console_page;
use selvedge_domain::Permission;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::frame::{Frame, count, moment, quoted, sentence, show};
use crate::input::{Form, Query};
use crate::visitor::{RefusalPage as _, Visitor};

const SECTION: &str = "/console/people";
/// Rows of each list on a page.
const SHOWN_MAX: usize = 50;
/// In place of a user: all who have not accepted.
const ALL: &str = "all";
/// In place of a user: all whose invitation the mail server has not accepted.
const UNSENT: &str = "unsent";
/// In place of a user, before the ID of a group: its members.
const MEMBERS_OF: &str = "group:";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Entered {
    pub list: String,
    pub groups: String,
    /// Whose invitation to resend; empty for an import.
    pub resend: String,
    pub no_mail: bool,
    pub step: Step,
    pub next: String,
    /// The columns whose meaning the administrator has chosen, as lines of `TITLE=MEANING`.
    pub columns: String,
    /// `same` or `different`, to settle the names that earlier users had.
    pub settle: String,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    Edit,
    #[default]
    Preview,
    Invite,
}

#[derive(Template)]
#[template(path = "console/invitations.html")]
struct Page {
    frame: Frame,
    entered: Entered,
    answer: Invitations,
}

impl Page {
    /// The options for a column: each with its form value and label. That of its current meaning is empty.
    fn meanings(&self, column: &ImportColumn) -> [(String, &'static str); 11] {
        ColumnMeaning::ALL.map(|meaning| {
            let label = match meaning {
                ColumnMeaning::Email => "Email",
                ColumnMeaning::UserName => "User name",
                ColumnMeaning::Name => "Name",
                ColumnMeaning::FirstName => "First name",
                ColumnMeaning::LastName => "Last name",
                ColumnMeaning::Groups => "Groups",
                ColumnMeaning::EndDate => "End date",
                ColumnMeaning::AccountExpiry => "Account expiry",
                ColumnMeaning::Status => "Status: skip unless active",
                ColumnMeaning::Disabled => "Disabled: skip if yes",
                ColumnMeaning::Ignored => "Ignored",
            };
            (
                if meaning == column.meaning {
                    String::new()
                } else {
                    format!("{}={}", column.title, meaning.as_str())
                },
                label,
            )
        })
    }

    /// The first few messages, as sentences.
    fn first(&self, messages: &[String]) -> Vec<String> {
        let more = (messages.len() > SHOWN_MAX).then(|| format!("And {} more", messages.len() - SHOWN_MAX));
        messages.iter().take(SHOWN_MAX).map(|text| sentence(text)).chain(more).collect()
    }

    fn users(&self) -> String {
        count(self.answer.users.len(), "user")
    }

    fn only_link(&self) -> Option<&str> {
        self.answer.users.iter().find_map(|user| user.invitation.as_deref()).filter(|_| self.answer.links() == 1)
    }

    fn until(&self) -> String {
        self.answer.expires_ms.map(moment).unwrap_or_default()
    }

    fn onward(&self) -> &str {
        if self.entered.next.is_empty() { SECTION } else { console_page(&self.entered.next) }
    }
}

pub(super) async fn open(visitor: Visitor, Query(entered): Query<Entered>) -> Result<Response, Response> {
    admit(&visitor).await.map_err(Refused::page)?;
    let step = if entered.resend.is_empty() { Step::Edit } else { Step::Preview };
    Ok(page(&visitor, Entered { step, ..entered }).await)
}

pub(super) async fn send(visitor: Visitor, request: Request) -> Result<Response, Response> {
    // Before the form is read, because it may be large.
    admit(&visitor).await.map_err(Refused::page)?;
    let Form(mut fields) = Form::<BTreeMap<String, String>>::from_request(request, &()).await?;
    let changed = fields.iter().filter(|(name, value)| name.starts_with("column-") && !value.is_empty());
    let changed: String = changed.map(|(_, value)| format!("\n{value}")).collect();
    let mut take = |name: &str| fields.remove(name).unwrap_or_default();
    let settle = take("settle");
    let is_previewed = settle == take("previewed_settle");
    let step = match take("step").as_str() {
        "edit" => Step::Edit,
        // Nobody is invited with choices that were not previewed.
        "invite" if changed.is_empty() && is_previewed => Step::Invite,
        _ => Step::Preview,
    };
    let columns = if step == Step::Edit { String::new() } else { take("columns") + &changed };
    let (list, groups, resend, next) = (take("list"), take("groups"), take("resend"), take("next"));
    Ok(page(
        &visitor,
        Entered { list, groups, resend, no_mail: take("no_mail") == "true", step, next, columns, settle },
    )
    .await)
}

pub(super) async fn progress(visitor: Visitor) -> Result<Json<ImportProgress>, StatusCode> {
    visitor.ask.own("/api/v1/users/import/progress").await.map(Json).map_err(|refused| refused.status)
}

pub(super) async fn page(visitor: &Visitor, mut entered: Entered) -> Response {
    let answer = match entered.step {
        Step::Invite => ask(visitor, &entered).await,
        _ => crate::preview::in_time(ask(visitor, &entered)).await,
    };
    let answer = match answer {
        Ok(answer) => answer,
        Err(refused) if !entered.resend.is_empty() => return refused.page(),
        Err(refused) => {
            entered.columns.clear();
            Invitations { problems: vec![refused.why], ..Invitations::default() }
        }
    };
    if !answer.problems.is_empty() {
        entered.step = Step::Edit;
    }
    let users = count(answer.users.len(), "user");
    let title = match entered.step {
        Step::Edit => "Import users".to_owned(),
        _ if answer.users.is_empty() => "Nobody to invite".to_owned(),
        Step::Preview => format!("{users} will be invited"),
        Step::Invite => format!("{users} invited"),
    };
    let command = match entered.resend.as_str() {
        "" => "selvedge user import FILE".to_owned(),
        ALL => "selvedge user resend --all".to_owned(),
        UNSENT => "selvedge user resend --unsent".to_owned(),
        other => match other.strip_prefix(MEMBERS_OF) {
            Some(group) => format!("selvedge user invite --members-of {}", quoted(group)),
            None => format!("selvedge user resend {}", quoted(other)),
        },
    };
    show(StatusCode::OK, &Page { frame: Frame::new(visitor, SECTION, title, command), entered, answer })
}

async fn admit(visitor: &Visitor) -> Result<(), Refused> {
    visitor.ask.own::<IgnoredAny>("/api/v1/users?limit=1").await?;
    match visitor.may(Permission::Manage) {
        true => Ok(()),
        false => Err(Refused { status: StatusCode::FORBIDDEN, why: "Ask an owner for the required role.".to_owned() }),
    }
}

async fn ask(visitor: &Visitor, entered: &Entered) -> Result<Invitations, Refused> {
    let (dry_run, no_mail) = (entered.step != Step::Invite, entered.no_mail);
    if entered.step == Step::Edit {
        Ok(Invitations::default())
    } else if entered.resend.is_empty() {
        let groups = vec![entered.groups.clone()];
        let mut columns: Vec<ImportColumn> = entered.columns.lines().rev().flat_map(str::parse).collect();
        // The latest choice for a column counts.
        let mut titles = BTreeSet::new();
        columns.retain(|column| titles.insert(column.title.clone()));
        let settle = serde_json::from_value(entered.settle.clone().into()).ok();
        let import = UserImport { list: entered.list.clone(), groups, columns, settle, life_s: None, no_mail, dry_run };
        visitor.ask.change("POST", "/api/v1/users/import", &import).await
    } else {
        let all = entered.resend == ALL;
        let unsent = entered.resend == UNSENT;
        let group = entered.resend.strip_prefix(MEMBERS_OF).map(str::to_owned);
        let users = if all || unsent || group.is_some() { Vec::new() } else { vec![entered.resend.clone()] };
        let resend = UserResend { users, group, all, unsent, life_s: None, no_mail, dry_run };
        visitor.ask.change("POST", "/api/v1/users/resend", &resend).await
    }
}
