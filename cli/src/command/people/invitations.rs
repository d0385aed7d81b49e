//! `selvedge user import` and `resend`: many invitations at once.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::import_columns::{ColumnMeaning, ImportColumn};
use selvedge_api::invitations::{ImportProgress, Invitations, Invitee, UserImport, UserResend};
use selvedge_proto::{os, text_file};
use serde::Serialize;

use crate::api::{Client, Wait};
use crate::args::Global;
use crate::command::warn;
use crate::{NO, duration, output};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// If standard error is not a terminal.
const LOGGED_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Bad or skipped rows that are printed.
const SHOWN_MAX: usize = 50;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Invite up to 10,000 local users from a file: all of them, or none if a row is bad
    Import {
        /// E-mail addresses, or CSV with the column `Email` or `User name`, and optionally `Name`, `Groups` and `End date`; `-` reads standard input
        file: PathBuf,
        /// A group for all of them, which is created if it is missing; may be repeated
        #[arg(long, value_delimiter = ',')]
        group: Vec<String>,
        /// Read a column as email, user_name, name, first_name, last_name, groups, end_date, account_expiry, status, disabled or ignored; may be repeated
        #[arg(long, value_name = "TITLE=MEANING")]
        column: Vec<ImportColumn>,
        #[command(flatten)]
        earlier_holder: super::name::Answer,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// Replace the invitations of users who have not accepted
    Resend {
        /// Names or IDs
        #[arg(required_unless_present_any = ["all", "unsent"], value_name = "NAME")]
        names: Vec<String>,
        /// Everybody in `user list --pending`
        #[arg(long, conflicts_with = "names")]
        all: bool,
        /// Everybody whose invitation mail is waiting, was lost or was rejected
        #[arg(long, conflicts_with_all = ["names", "all"])]
        unsent: bool,
        #[command(flatten)]
        delivery: Delivery,
    },
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Delivery {
    /// Only show who would be invited
    #[arg(long)]
    pub dry_run: bool,
    /// New CSV file for the links that are not mailed; `invitations-TIME.csv` by default if there are several
    #[arg(long, value_name = "FILE")]
    pub links: Option<PathBuf>,
    /// Send no mail, even if a mail server is configured
    #[arg(long)]
    pub no_mail: bool,
    /// How long the invitations are valid; at most 30 days
    #[arg(long, value_parser = duration::parse, default_value = "3d")]
    pub life: Duration,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Import { file, group, column, earlier_holder, delivery } => {
            let settle = earlier_holder.settlement();
            let list = read(&file).with_context(|| format!("cannot read `{}`", file.display()))?;
            import(
                UserImport { list, groups: group, columns: column, settle, ..UserImport::default() },
                delivery,
                global,
            )
            .await
        }
        Command::Resend { names, all, unsent, delivery } => {
            resend(UserResend { users: names, all, unsent, ..UserResend::default() }, delivery, global).await
        }
    }
}

pub(crate) async fn resend(users: UserResend, delivery: Delivery, global: &Global) -> anyhow::Result<ExitCode> {
    let body = UserResend { life_s: Some(delivery.life.as_secs()), no_mail: delivery.no_mail, ..users };
    invite("/api/v1/users/resend", UserResend { dry_run: true, ..body.clone() }, body, delivery, global).await
}

pub(crate) async fn import(users: UserImport, delivery: Delivery, global: &Global) -> anyhow::Result<ExitCode> {
    let body = UserImport { life_s: Some(delivery.life.as_secs()), no_mail: delivery.no_mail, ..users };
    invite("/api/v1/users/import", UserImport { dry_run: true, ..body.clone() }, body, delivery, global).await
}

fn read(file: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    if file == Path::new("-") {
        let size = std::io::stdin().take(text_file::BYTES_MAX + 1).read_to_end(&mut bytes)?;
        ensure!(size as u64 <= text_file::BYTES_MAX, "the list is larger than {} MiB", text_file::BYTES_MAX >> 20);
    } else {
        bytes = text_file::read_bytes(file, text_file::BYTES_MAX)?;
    }
    ensure!(
        !bytes.starts_with(b"PK\x03\x04") && !bytes.starts_with(b"\xd0\xcf\x11\xe0"),
        "save the spreadsheet as CSV"
    );
    match text_file::decode(&bytes) {
        Err(error) if !text_file::has_mark(&bytes) && !bytes.contains(&0) => {
            warn(format_args!("note: line {} is not UTF-8, so the file is read as Windows-1252", error.line));
            Ok(crate::command::audit::lines::export::text(&bytes).into_owned())
        }
        decoded => Ok(decoded?),
    }
}

async fn invite<T: Serialize>(
    route: &str,
    dry_run: T,
    change: T,
    delivery: Delivery,
    global: &Global,
) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?.for_bulk_changes();
    let preview: Verbatim<Invitations> = with_progress(&client, "checking users", client.ask(route, &dry_run)).await?;
    if delivery.dry_run || !preview.problems.is_empty() || preview.users.is_empty() {
        return print_preview(&preview);
    }
    let default = || PathBuf::from(format!("invitations-{}.csv", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S%3f")));
    let path = delivery.links.or_else(|| (preview.links() > 1 && !output::is_json()).then(default));
    if let Some(path) = &path {
        // Tried first, because the links are shown only once.
        let tried = os::create_private_file(path).map(drop).and_then(|()| std::fs::remove_file(path));
        tried.with_context(|| format!("cannot create `{}`: choose another file with `--links`", path.display()))?;
    }
    let step = format!("inviting {}", users(preview.users.len()));
    let done: Verbatim<Invitations> =
        with_progress(&client, &step, client.change(Method::POST, route, &change, Wait::Committed)).await?;
    if done.users.is_empty() {
        bail!(
            "an earlier attempt or another request has invited these users: get new links with `selvedge user resend`"
        );
    }
    say_notes(&done);
    let saved = path.filter(|path| done.links() > 0 && save(&done, path));
    if output::is_json() {
        output::json(&done)?;
    } else {
        print_result(&done, saved.as_deref())?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn with_progress<T>(client: &Client, title: &str, work: impl Future<Output = T>) -> T {
    let begun = Instant::now();
    let mut work = std::pin::pin!(work);
    warn(format_args!("{title} ..."));
    loop {
        tokio::select! {
            result = &mut work => return result,
            step = next_progress(client) => warn(format_args!("{title} ... {} ({} s)", output::clean(&step), begun.elapsed().as_secs())),
        }
    }
}

async fn next_progress(client: &Client) -> String {
    let interval = if std::io::stderr().is_terminal() { PROGRESS_INTERVAL } else { LOGGED_PROGRESS_INTERVAL };
    tokio::time::sleep(interval).await;
    match tokio::time::timeout(PROGRESS_INTERVAL, client.read::<ImportProgress>("/api/v1/users/import/progress", &[]))
        .await
    {
        Ok(Ok(ImportProgress { step, done, total })) if total > 0 => format!("{step}: {done} of {total}"),
        Ok(Ok(ImportProgress { step, .. })) if !step.is_empty() => step,
        // Another broker may have answered. The import reports its own errors.
        _ => "waiting for the broker".to_owned(),
    }
}

fn print_preview(preview: &Verbatim<Invitations>) -> anyhow::Result<ExitCode> {
    say_notes(preview);
    if output::is_json() {
        output::json(preview)?;
    } else if !preview.problems.is_empty() {
        warn("Nobody was invited. Correct these rows and try again.");
    } else if preview.users.is_empty() {
        output::line("Nobody to invite.")?;
    } else {
        let row = |it: &Invitee| output::cells![it.user_name, it.display_name, it.groups, it.mail_to, it.end_date];
        output::table(&["user", "name", "groups", "mail to", "end date"], preview.users.iter().map(row))?;
        output::line(format_args!("Would invite {}.", users(preview.users.len())))?;
    }
    Ok(if preview.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// Returns false after a warning if the links have to be printed instead.
fn save(done: &Invitations, path: &Path) -> bool {
    let written = os::create_private_file(path).and_then(|mut file| file.write_all(done.csv().as_bytes()));
    written.inspect_err(|error| warn(format_args!("cannot write `{}`: {error}", path.display()))).is_ok()
}

fn print_result(done: &Invitations, saved: Option<&Path>) -> anyhow::Result<()> {
    let until = output::cell(&done.expires_ms.map(output::moment));
    output::line(format_args!("Invited {}. Each link works once, until {until}.", users(done.users.len())))?;
    if done.mailed() > 0 {
        output::line(format_args!(
            "Queued mail to {}; `selvedge channel list` shows the delivery.",
            users(done.mailed())
        ))?;
    }
    if let Some(path) = saved {
        output::line(format_args!("The links are in `{}`: pass them on securely, then delete it.", path.display()))?;
    } else {
        for (user, link) in done.users.iter().filter_map(|it| Some((&it.user_name, it.invitation.as_ref()?))) {
            output::line(format_args!("{} {}", output::cell(user), output::cell(link)))?;
        }
    }
    Ok(())
}

fn say_notes(answer: &Invitations) {
    let read = answer.columns.iter().filter(|column| column.meaning != ColumnMeaning::Ignored);
    let read = Vec::from_iter(read.map(|it| format!("`{}` as {}", output::clean(&it.title), it.meaning.as_str())));
    if !read.is_empty() {
        warn(format_args!("note: read {}; change that with `--column TITLE=MEANING`", read.join(", ")));
    }
    for (label, messages) in [("note", &answer.notes), ("skipped", &answer.skipped), ("error", &answer.problems)] {
        messages.iter().take(SHOWN_MAX).for_each(|text| warn(format_args!("{label}: {}", output::clean(text))));
        if messages.len() > SHOWN_MAX {
            warn(format_args!("{label}: {} more, which `--json` lists", messages.len() - SHOWN_MAX));
        }
    }
    if answer.unsettled > 0 {
        let cure = match answer.position {
            Some(_) => "see `selvedge name list`",
            None => "to settle them all, add `--same` or `--different`",
        };
        warn(format_args!("note: {} with the name of an earlier user: {cure}", users(answer.unsettled)));
    }
}

fn users(count: usize) -> String {
    if count == 1 { "1 user".to_owned() } else { format!("{count} users") }
}
