//! `selvedge organisation`

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_api::config::ApplyRequest;
use selvedge_domain::logo;
use selvedge_domain::spec::{Kind, Object, Organisation};

use crate::args::Global;
use crate::command::policy::object::{self, Change};
use crate::{objects, output};

const NOT_SET: &str = "no organisation is set: run `selvedge organisation set --name NAME`";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Change the name, logo, help contact, or the rules for devices and passwords; the others stay as they are
    Set(Set),
    /// Show the organisation
    #[command(arg = output::json_flag())]
    Show,
    /// Remove the name, logo and help contact, and turn password recovery off
    Delete(Change),
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Set {
    /// The name that users see
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// A PNG, JPEG, WebP or SVG image of at most 64 KiB; an empty value removes the logo
    #[arg(long, value_name = "FILE")]
    logo: Option<String>,
    /// An e-mail address, an https URL or a line of text; an empty value removes the contact
    #[arg(long, value_name = "TEXT")]
    help_contact: Option<String>,
    /// Whether devices and phones that users enrol need an administrator's approval
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true", hide_possible_values = true)]
    approve_devices: Option<bool>,
    /// Whether local users can replace a forgotten password by mail; needs a mail server, and their authenticator app
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true", hide_possible_values = true)]
    password_recovery: Option<bool>,
    /// How long a sign-in with a passkey or password lasts, from 5m to 90d; a week by default
    #[arg(long, value_parser = crate::duration::parse)]
    login_life: Option<std::time::Duration>,
    #[command(flatten)]
    change: Change,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let mut list = object::list(&client, Kind::Organisation).await?;
    let stored = list.objects.pop();
    let request = ApplyRequest { expect_revision: Some(list.revision), ..ApplyRequest::default() };
    match command {
        Command::Set(set) => {
            let objects = vec![Object::Organisation(set.changed(stored)?)];
            set.change.apply(&client, ApplyRequest { objects, ..request }).await
        }
        Command::Delete(change) => {
            anyhow::ensure!(
                !matches!(&stored, Some(Object::Organisation(it)) if it.approve_devices()),
                "this would let new devices in without approval: first run `selvedge organisation set --approve-devices false`"
            );
            let deletes = vec![stored.context(NOT_SET)?.key()];
            change.apply(&client, ApplyRequest { deletes, ..request }).await
        }
        Command::Show => {
            let object = stored.context(NOT_SET)?;
            if output::is_json() {
                output::json(&objects::json(&object)?)?;
            } else {
                output::line(logo::abridged(&objects::yaml(&object)?).trim_end())?;
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

impl Set {
    fn changed(&self, stored: Option<Object>) -> anyhow::Result<Organisation> {
        let old = match stored {
            Some(Object::Organisation(old)) => old,
            _ if self.name.is_none()
                && (self.approve_devices.or(self.password_recovery).is_some() || self.login_life.is_some()) =>
            {
                Organisation { name: "default".to_owned(), display_name: "Selvedge".to_owned(), ..Default::default() }
            }
            _ if self.name.is_none() => anyhow::bail!("the organisation has no name yet: add `--name NAME`"),
            _ => Organisation { name: "default".to_owned(), ..Organisation::default() },
        };
        let logo = match self.logo.as_deref() {
            None => old.logo,
            Some("") => String::new(),
            Some(path) => objects::image(Path::new(path))?,
        };
        let display_name = self.name.clone().unwrap_or(old.display_name);
        Ok(Organisation {
            name: old.name,
            display_name,
            help: self.help_contact.clone().unwrap_or(old.help),
            logo,
            approve_devices: self.approve_devices.or(old.approve_devices),
            password_recovery: self.password_recovery.unwrap_or(old.password_recovery),
            login_life_s: self
                .login_life
                .map_or(old.login_life_s, |life| life.as_secs().try_into().unwrap_or(u32::MAX)),
        })
    }
}
