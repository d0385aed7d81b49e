//! `selvedge policy list` and `create`: policies as allow and deny rules.

use std::process::ExitCode;

use selvedge_domain::end_date;
use selvedge_domain::spec::{Action, Kind, Object, Policy, Rule};
use serde_json::json;

use super::app::target;
use super::{apply, object};
use crate::args::Global;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("who").required(true).multiple(true))]
pub struct Create {
    /// Name of the policy
    name: String,
    /// Application: its name, URL or HOST:PORT. The policy covers all its hosts and ports; may be repeated
    #[arg(long, required = true)]
    app: Vec<String>,
    /// Allow this group; may be repeated
    #[arg(long, value_name = "GROUP", group = "who")]
    allow: Vec<String>,
    /// Allow this user; may be repeated
    #[arg(long, group = "who")]
    user: Vec<String>,
    /// Deny this group, whatever other policies allow; may be repeated
    #[arg(long, value_name = "GROUP", group = "who", conflicts_with_all = ["allow", "user"])]
    deny: Vec<String>,
    /// Deny this user, whatever other policies allow; may be repeated
    #[arg(long, value_name = "USER", group = "who", conflicts_with_all = ["allow", "user"])]
    deny_user: Vec<String>,
    /// Allow all users of this directory; may be repeated
    #[arg(long, group = "who", conflicts_with_all = ["deny", "deny_user"])]
    directory: Vec<String>,
    /// End date: the last day in UTC (2030-03-31), or a time (2030-03-31T18:00:00+02:00)
    #[arg(long, value_name = "DATE", value_parser = end_date::parse)]
    expires: Option<u64>,
    #[command(flatten)]
    accounts: Accounts,
    #[command(flatten)]
    change: object::Change,
}

/// `selvedge app allow`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("who").required(true).multiple(true))]
pub struct Allow {
    #[arg(help = target::HELP)]
    app: String,
    /// Groups to allow
    #[arg(value_name = "GROUP", group = "who")]
    groups: Vec<String>,
    /// Allow this group; may be repeated
    #[arg(long, group = "who", hide = true)]
    group: Vec<String>,
    /// Allow this user; may be repeated
    #[arg(long, group = "who")]
    user: Vec<String>,
    /// Name of the new policy (default: the application's, followed by the first group or user)
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    accounts: Accounts,
    #[command(flatten)]
    change: object::Change,
}

// A doc comment would become the help text of commands that have no other.
#[derive(Debug, clap::Args)]
pub struct Accounts {
    /// An account on an application with a credential: a login name, a database role, or a group for Kubernetes; may be repeated
    #[arg(long, value_delimiter = ',')]
    account: Vec<String>,
    /// With `--account`: allow SSH to forward ports, agents and X11
    #[arg(long, requires = "account")]
    forwarding: bool,
}

impl Accounts {
    /// A rule that has nothing else.
    pub fn rule(&self) -> Rule {
        Rule { accounts: self.account.clone(), forwarding: self.forwarding, ..Rule::default() }
    }
}

pub(crate) async fn allow(args: Allow, global: &Global) -> anyhow::Result<ExitCode> {
    let Allow { app, groups, group, user, name, accounts, change } = args;
    let allow = [groups, group].concat();
    let apps = object::list(&crate::command::client(global)?, Kind::Segment).await?.objects;
    let first = allow.iter().chain(&user).next().map_or("", |name| name.split('@').next().unwrap_or(name));
    let first = [first].into_iter().chain(accounts.account.first().map(String::as_str)).collect::<Vec<_>>().join("-");
    let suffix = first.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let name = name.unwrap_or(format!("{}-{suffix}", target::find(&apps, &app)?.name));
    let (deny, deny_user, directory) = (Vec::new(), Vec::new(), Vec::new());
    create(
        Create { name, app: vec![app], allow, user, deny, deny_user, directory, expires: None, accounts, change },
        global,
    )
    .await
}

pub(crate) async fn create(args: Create, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let apps = object::list(&client, Kind::Segment).await?.objects;
    for (names, option) in [(&args.allow, "--user"), (&args.deny, "--deny-user")] {
        for name in names {
            // Only a hint, so a failed lookup does not stop the command.
            if crate::lookup::user(&client, name).await.is_ok()
                && crate::lookup::groups(&client, name).await.is_ok_and(|groups| groups.is_empty())
            {
                crate::command::warn(format_args!("`{name}` is a user, not a group: to name a user, use `{option}`"));
            }
        }
    }
    let segments = args.app.iter().map(|app| anyhow::Ok(target::find(&apps, app)?.name.clone()));
    let rule = Rule { segments: segments.collect::<Result<_, _>>()?, ..args.accounts.rule() };
    for app in args.app.iter().filter_map(|app| target::find(&apps, app).ok()).filter(|_| rule.has_accounts()) {
        let name = &app.name;
        anyhow::ensure!(
            app.credential != 0,
            "application `{name}` has no accounts: run `selvedge app set {name} --credential KIND`"
        );
    }
    let mut policy =
        Policy { name: args.name, expires: args.expires.map_or_else(String::new, end_date::text), ..Policy::default() };
    if args.allow.is_empty() && args.user.is_empty() && args.directory.is_empty() {
        policy.deny = Some(Rule { groups: args.deny, users: args.deny_user, ..rule }.into());
    } else {
        let is_internet = |app: &String| target::find(&apps, app).is_ok_and(|it| it.internet);
        let is_egress = !args.app.is_empty() && args.app.iter().all(is_internet);
        let action = if is_egress { Action::Egress } else { Action::Unspecified } as i32;
        policy.allow =
            Some(Rule { groups: args.allow, users: args.user, directories: args.directory, action, ..rule }.into());
    }
    object::create(&client, Object::Policy(policy), args.change).await
}

pub(crate) async fn list(global: &Global) -> anyhow::Result<()> {
    let list = object::list(&crate::command::client(global)?, Kind::Policy).await?;
    if output::is_json() {
        return output::json(
            &json!({ "policies": Vec::from_iter(policies(&list.objects)), "unresolved": list.unresolved }),
        );
    }
    list.unresolved.iter().for_each(|name| apply::warn_unresolved(name));
    table(policies(&list.objects))
}

pub fn policies(objects: &[Object]) -> impl Iterator<Item = &Policy> {
    objects.iter().filter_map(|object| if let Object::Policy(policy) = object { Some(policy) } else { None })
}

pub fn table<'a>(policies: impl IntoIterator<Item = &'a Policy>) -> anyhow::Result<()> {
    output::table(&["name", "effect", "who", "applications", "conditions"], policies.into_iter().map(row))
}

fn row(policy: &Policy) -> Vec<String> {
    let simulated = if policy.simulate { " (simulated)" } else { "" };
    let until = match policy.expires.parse::<jiff::Timestamp>() {
        _ if policy.expires.is_empty() => String::new(),
        Ok(at) if at <= jiff::Timestamp::now() => format!(" (expired {at})"),
        _ => format!(" until {}", policy.expires),
    };
    let (effect, rule) = match (&policy.allow, &policy.deny) {
        (Some(rule), _) => ("allow", rule),
        (_, Some(rule)) => ("deny", rule),
        _ => return output::cells![policy.name, format!("Cedar{simulated}{until}"), "", "", "see `policy show`"],
    };
    let or = |names: Vec<String>, all: &str| if names.is_empty() { all.to_owned() } else { output::some_of(&names) };
    let directories = Vec::from_iter(rule.directories.iter().map(|name| format!("{name}/*")));
    let who = [&rule.groups[..], &directories, &rule.users, &rule.workloads, &rule.software].concat();
    let accounts = if rule.has_accounts() { format!(" as {}", output::some_of(&rule.accounts)) } else { String::new() };
    output::cells![
        policy.name,
        format!("{effect}{simulated}{until}"),
        or(who, if rule.anonymous { "(anonymous)" } else { "(everyone)" }),
        or([&rule.segments[..], &rule.segment_groups, &rule.to].concat(), "(all)") + &accounts,
        rule.when.is_some() || rule.unless.is_some()
    ]
}
