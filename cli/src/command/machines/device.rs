//! `selvedge device`

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::machines::{ApproveDevice, DeviceList, DeviceView};
use selvedge_api::posture::PostureView;

use super::{machine, revoke};
use crate::args::Global;
use crate::command::people::identity::{Several, Which, each, set};
use crate::command::people::keys::{self, Kind};
use crate::lookup::{self, Show};
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List devices
    #[command(arg = output::json_flag())]
    List {
        /// Only devices of this user
        #[arg(long)]
        user: Option<String>,
        /// Only devices that were not seen for this many days
        #[arg(long, value_name = "DAYS")]
        unseen_days: Option<u32>,
        /// Only devices that wait for approval
        #[arg(long)]
        unapproved: bool,
    },
    /// Show a device
    Show(Show),
    #[command(flatten)]
    Code(keys::Code),
    /// Revoke a device and remove it from the list; its user can still sign in and enrol it again
    #[command(arg = output::json_flag())]
    Delete {
        /// Names or IDs. A failure does not stop the others, and makes the command exit with 2
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Has no effect: a device is always revoked first
        #[arg(long, hide = true)]
        force: bool,
    },
    /// Approve a new device or phone; to reject one, delete it
    Approve(Several),
    /// Disable a device until it is enabled again, and close its sessions
    Disable(Several),
    /// Enable a device that was disabled
    Enable(Several),
    /// Permanently revoke a lost or stolen device, and close its sessions
    Revoke(Several),
    /// Show a device's posture, and which posture checks it passes
    Posture(Show),
    /// Import device posture from the CSV or JSON export of an MDM or EDR system
    Report(super::report::Report),
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { user, unseen_days, unapproved } => list(user, unseen_days, unapproved, global).await,
        Command::Show(show) => show.run::<DeviceView>(global).await,
        Command::Code(command) => keys::code(command, global).await,
        Command::Delete { names, force: _ } => {
            let args = |name| machine::Delete { name, force: true };
            each(names, async |name| machine::delete::<DeviceView>(Kind::Device, args(name), global).await).await
        }
        Command::Approve(devices) => devices.each(async |which| approve(which, global).await).await,
        Command::Disable(devices) => devices.each(async |which| set("device", "disable", which, global).await).await,
        Command::Enable(devices) => devices.each(async |which| set("device", "enable", which, global).await).await,
        Command::Revoke(devices) => devices.each(async |which| revoke::run(Kind::Device, which, global).await).await,
        Command::Posture(Show { name }) => posture(&name, global).await,
        Command::Report(report) => super::report::run(report, global).await,
    }
}

async fn approve(Which { name, wait }: Which, global: &Global) -> anyhow::Result<ExitCode> {
    let done = format!("device `{}` approved", output::clean(&name));
    let body = ApproveDevice { device: name };
    let answer = crate::command::client(global)?.change(Method::POST, "/api/v1/devices/approve", &body, wait).await?;
    crate::command::changed(&answer, &done)
}

async fn list(
    user: Option<String>,
    unseen_days: Option<u32>,
    unapproved: bool,
    global: &Global,
) -> anyhow::Result<ExitCode> {
    let mut query = Vec::from_iter(user.map(|user| ("user", user)));
    query.extend(unseen_days.map(|days| ("unseen_days", days.to_string())));
    query.extend(unapproved.then(|| ("status", "unapproved".to_owned())));
    let answer: Verbatim<DeviceList> = crate::command::client(global)?.read("/api/v1/devices", &query).await?;
    let row = |it: &DeviceView| {
        let last_seen = it.last_seen_ms.map(|ms| output::moment(ms / 1_000 * 1_000));
        let mut cells = output::cells![it.id, it.name, it.user, it.login, it.revoked, it.disabled, it.held];
        let client = match it.phone_problem() {
            Some(problem) => Some(format!("WireGuard ({problem})")),
            None if it.phone.is_some() => Some("WireGuard".to_owned()),
            None => it.client_version.clone(),
        };
        cells.extend(output::cells![it.system, client, it.serial, last_seen, it.unapproved]);
        cells
    };
    let headers = [
        "id",
        "name",
        "user",
        "signed in",
        "revoked",
        "disabled",
        "quarantined",
        "system",
        "client",
        "serial",
        "last seen",
        "unapproved",
    ];
    output::list(&answer, &headers, row)?;
    Ok(ExitCode::SUCCESS)
}

async fn posture(name: &str, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let id = lookup::id::<DeviceView>(&client, name, &[]).await?;
    let answer: Verbatim<PostureView> = client.read(&format!("/api/v1/devices/{id}/posture"), &[]).await?;
    if output::is_json() {
        output::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut text = String::new();
    let mut put = |name: &str, value: String| text.push_str(&format!("{name:<12}{}\n", output::clean(&value)));
    put("device", format!("{} ({})", output::cell(&answer.name), output::cell(&answer.device)));
    for profile in &answer.satisfied {
        put("satisfied", profile.clone());
    }
    for profile in &answer.unsatisfied {
        put("unsatisfied", format!("{}: {}", profile.profile, profile.lacks.join("; ")));
    }
    for report in &answer.reports {
        let at = output::moment(report.at_ms);
        put("reported", format!("by {} at {at}", output::cell(&report.source)));
        for (name, value) in &report.facts {
            put("", format!("{name}: {}", output::cell(value)));
        }
    }
    if answer.reports.is_empty() {
        put("reported", "nothing yet".to_owned());
    }
    output::line(text.trim_end())?;
    Ok(ExitCode::SUCCESS)
}
