//! `selvedge user create`, `reset`, `rename`, `groups`, `unlock` and `delete`: the local directory.

use std::process::ExitCode;
use std::time::Duration;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::invitations::{UserImport, UserResend, is_list};
use selvedge_api::people::{
    Invited, NewUser, Regrouped, UserGroups, UserMerge, UserOwner, UserRename, UserReset, WhichLocalUser,
};
use serde::Serialize;

use super::identity::{Several, Which};
use super::invitations::{self, Delivery};
use crate::api::Wait;
use crate::args::Global;
use crate::{duration, output};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Invite new local users, or users of a directory without SSO, with a link where they set up their sign-in
    #[command(alias = "invite")]
    Create {
        /// User name; use the e-mail address, so that the account can move to SSO later. Several addresses are invited as by `user import`. For a directory's user: their address or DIRECTORY/NAME
        #[arg(required_unless_present = "members_of")]
        name: Vec<String>,
        /// Invite the members of this group who cannot sign in yet and have no valid invitation
        #[arg(long, value_name = "GROUP", conflicts_with_all = ["name", "group", "display_name", "expires", "owner", "same", "different"])]
        members_of: Option<String>,
        /// A group, which is created if it is missing; may be repeated
        #[arg(long, value_delimiter = ',')]
        group: Vec<String>,
        /// Full name
        #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
        display_name: String,
        /// End date: the last day in UTC (2030-03-31), or a time (2030-03-31T18:00:00+02:00)
        #[arg(long, value_name = "DATE")]
        expires: Option<String>,
        #[command(flatten)]
        earlier_holder: super::name::Answer,
        #[command(flatten)]
        invitation: Invitation,
    },
    /// Reset a user's passkey, password and MFA, sign them out, and print a new invitation
    Reset {
        /// The user's name, or ID
        name: String,
        /// Remove the `owner` role
        #[arg(long, conflicts_with = "owner")]
        no_owner: bool,
        #[command(flatten)]
        invitation: Invitation,
    },
    /// Change a local user's name or e-mail address; they keep their access, but a pending invitation must be resent
    Rename {
        #[command(flatten)]
        which: Which,
        /// New user name, usually the e-mail address
        #[arg(required_unless_present = "display_name")]
        new_name: Option<String>,
        /// New full name
        #[arg(long, value_name = "NAME")]
        display_name: Option<String>,
    },
    /// Add a user to local groups, or remove them
    Groups {
        /// A group to join, which is created if it is missing; may be repeated
        #[arg(long, value_delimiter = ',', value_name = "GROUP", required_unless_present_any = ["remove", "like"])]
        add: Vec<String>,
        /// A group to leave; may be repeated
        #[arg(long, value_delimiter = ',', value_name = "GROUP")]
        remove: Vec<String>,
        /// Join all groups of this colleague
        #[arg(long, value_name = "USER")]
        like: Option<String>,
        #[command(flatten)]
        which: Which,
    },
    /// Make a local user an owner; they keep their passkeys and password, and must sign in again
    ///
    /// First ask them whether they sign in to the account themselves: whoever invited them could have accepted the invitation.
    Owner {
        #[command(flatten)]
        which: Which,
        /// Remove the role instead
        #[arg(long)]
        remove: bool,
    },
    /// Give a local user's groups and end dates to their twin in a directory, and delete the local user
    ///
    /// The user then signs in as the directory's user, also on their devices.
    Merge {
        #[command(flatten)]
        which: Which,
        /// The directory's user (default: the twin that `selvedge health` reports)
        #[arg(long, value_name = "DIRECTORY/NAME")]
        into: Option<String>,
    },
    /// Unlock a local user after too many failed sign-ins
    Unlock(Which),
    /// Delete a local user; closes their sessions
    Delete(Several),
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Invitation {
    /// Give the account the role `owner`
    #[arg(long)]
    owner: bool,
    /// How long the invitation is valid; at most 30 days
    #[arg(long, value_parser = duration::parse, default_value = "3d")]
    life: Duration,
    /// Send no mail, even if a mail server is configured
    #[arg(long)]
    no_mail: bool,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create { name, members_of, group, display_name, expires, earlier_holder, invitation } => {
            let settle = earlier_holder.settlement();
            let Invitation { owner, life, no_mail } = invitation;
            let delivery = Delivery { dry_run: false, links: None, no_mail, life };
            if members_of.is_some() {
                let members = UserResend { group: members_of, ..UserResend::default() };
                return invitations::resend(members, delivery, global).await;
            }
            let user_name = name.join(" ");
            if name.len() > 1 || is_list(&user_name) {
                anyhow::ensure!(!owner && display_name.is_empty(), "`--owner` and `--display-name` need a single user");
                anyhow::ensure!(
                    expires.is_none(),
                    "`--expires` needs a single user: import a table with the column `End date`"
                );
                let users = UserImport { list: user_name, groups: group, settle, ..UserImport::default() };
                return invitations::import(users, delivery, global).await;
            }
            let body = NewUser {
                user_name,
                display_name,
                expires,
                groups: group,
                owner,
                life_s: Some(life.as_secs()),
                no_mail,
                settle,
            };
            invite("add", body, global).await
        }
        Command::Reset { name, no_owner, invitation } => {
            let owner = (invitation.owner || no_owner).then_some(invitation.owner);
            let life_s = Some(invitation.life.as_secs());
            invite("reset", UserReset { user: name, owner, life_s, no_mail: invitation.no_mail }, global).await
        }
        Command::Groups { mut add, remove, like, which } => {
            if let Some(colleague) = like {
                add.extend(groups_to_copy(&colleague, global).await?);
            }
            let body = UserGroups { user: which.name, add, remove };
            let answer: Verbatim<Regrouped> =
                crate::command::client(global)?.change(Method::POST, "/api/v1/users/groups", &body, which.wait).await?;
            say_notes(&answer.notes);
            crate::command::policy::effects::report(answer.access.as_ref());
            let what = if answer.unchanged { "nothing changed" } else { "groups changed" };
            crate::command::changed(&answer.map(|answer| answer.changed), what)
        }
        Command::Rename { which, new_name, display_name } => {
            let body = UserRename { user: which.name.clone(), user_name: new_name, display_name };
            change("rename", body, "renamed", which, global).await
        }
        Command::Owner { which, remove } => {
            let done = if remove { "removed the role `owner`" } else { "made an owner and signed out" };
            change("owner", UserOwner { user: which.name.clone(), owner: !remove }, done, which, global).await
        }
        Command::Merge { which, into } => {
            change("merge", UserMerge { user: which.name.clone(), into }, "merged", which, global).await
        }
        Command::Unlock(which) => {
            change("unlock", WhichLocalUser { user: which.name.clone() }, "unlocked", which, global).await
        }
        Command::Delete(users) => {
            let delete = async |which: Which| {
                change("delete", WhichLocalUser { user: which.name.clone() }, "deleted", which, global).await
            };
            users.each(delete).await
        }
    }
}

/// Fails instead of leaving a group out, because a deny rule may depend on it.
async fn groups_to_copy(colleague: &str, global: &Global) -> anyhow::Result<Vec<String>> {
    let client = crate::command::client(global)?;
    let user = crate::lookup::user(&client, colleague).await?;
    let all = output::clean(&user.groups.join(","));
    anyhow::ensure!(
        !all.is_empty(),
        "`{colleague}` is not in any group: see `selvedge audit review --user {colleague}`"
    );
    for name in &user.groups {
        let groups = crate::lookup::groups(&client, name).await?;
        let why = match groups.iter().find(|group| group.unique_name == *name) {
            _ if user.membership_ends.contains_key(name) => "has an end date",
            Some(group) if group.role != "none" || user.group_roles.contains_key(name) => {
                "gives an administrator's role"
            }
            Some(group) if group.created_here => continue,
            _ => "is managed by a directory",
        };
        anyhow::bail!(
            "nothing was copied, because the membership of `{}` {why}: name the groups with `--add` (`{colleague}` is in {all})",
            output::clean(name)
        );
    }
    say_notes(&[format!("joining {all}; policies that name `{colleague}` are not copied")]);
    Ok(user.groups.clone())
}

async fn invite(action: &str, body: impl Serialize, global: &Global) -> anyhow::Result<ExitCode> {
    let path = format!("/api/v1/users/{action}");
    let answer: Verbatim<Invited> =
        crate::command::client(global)?.change(Method::POST, &path, &body, Wait::Committed).await?;
    say_notes(&answer.notes);
    if let Some(name) = &answer.unsettled {
        say_notes(&[format!("to say whether they are the same person, run `selvedge name settle '{name}'`")]);
    }
    if output::is_json() {
        output::json(&answer)?;
    } else {
        let until = output::moment(answer.expires_ms);
        let what = match &answer.mail_to {
            Some(address) => format!("This link is being mailed to {}", output::cell(address)),
            None if answer.disabled => {
                "The user is disabled, and gets no mail. Once that is lifted, send them this link".to_owned()
            }
            None => "Send them this link".to_owned(),
        };
        output::line(format_args!("{what}. It works once, until {until}, and is not shown again:"))?;
        output::line(output::cell(&answer.invitation))?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn change(
    action: &str,
    body: impl Serialize,
    done: &str,
    which: Which,
    global: &Global,
) -> anyhow::Result<ExitCode> {
    let path = format!("/api/v1/users/{action}");
    super::made::changed(crate::command::client(global)?.change(Method::POST, &path, &body, which.wait).await?, done)
}

fn say_notes(notes: &[String]) {
    notes.iter().for_each(|note| crate::command::warn(format_args!("note: {}", output::cell(note))));
}
