//! `selvedge phone export`. The private key is generated here, and written only to the profile.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use selvedge_api::phones::{NewPhoneProfile, PhoneProfile};
use selvedge_proto::phone::KeyPair;
use selvedge_types::phone::{Configuration, HOSTNAME};
use selvedge_types::printable::element_text;
use uuid::Uuid;

use crate::api::{Client, Wait};
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Export {
    /// User who owns the phone
    #[arg(long)]
    user: String,
    /// Name of the new device
    #[arg(long)]
    name: String,
    /// File to create; it contains the phone's private key
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// A WireGuard configuration, or a profile for iOS and iPadOS (default: by the file's extension, or else `conf`)
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Portal group (default: the only one with phone access)
    #[arg(long, value_name = "NAME")]
    portal_group: Option<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    Conf,
    Mobileconfig,
}

pub(super) async fn run(args: Export, client: &Client) -> anyhow::Result<ExitCode> {
    let path = args.out.display().to_string();
    // Created first, so that a wrong path adds no device.
    let file = selvedge_proto::os::create_private_file(&args.out).with_context(|| format!("cannot create `{path}`"))?;
    let device = add_phone(&args, client, file).await.inspect_err(|_| {
        if let Err(error) = std::fs::remove_file(&args.out) {
            crate::command::warn(format_args!("warning: cannot remove the incomplete `{path}`: {error}"));
        }
    })?;
    if output::is_json() {
        output::json(&serde_json::json!({ "device": device, "file": path }))?;
    } else {
        output::line(output::clean(&format!("Added `{}` ({device}), and wrote its profile to {path}.", args.name)))?;
        output::line(format_args!("The user turns the tunnel on, then signs in at http://{HOSTNAME}/ on the phone."))?;
        output::line("Install the file on one phone, then delete it: any copy has the same access as that phone.")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the ID of the new device.
async fn add_phone(args: &Export, client: &Client, mut file: File) -> anyhow::Result<String> {
    let keys = KeyPair::generate().context("the system random number generator failed")?;
    let body = NewPhoneProfile {
        user: args.user.clone(),
        name: args.name.clone(),
        public_key: STANDARD.encode(keys.public),
        portal_group: args.portal_group.clone(),
    };
    let profile: PhoneProfile = client.change(Method::POST, super::PATH, &body, Wait::Committed).await?;
    let PhoneProfile { device, server_key, endpoint, networks, search, .. } = profile;
    let configuration = Configuration { server_key, endpoint, networks, search };
    let wg_quick = configuration.render(&STANDARD.encode(keys.private.as_slice()));
    let has_apple_extension = args.out.extension().is_some_and(|it| it.eq_ignore_ascii_case("mobileconfig"));
    let text = match args.format.unwrap_or(if has_apple_extension { Format::Mobileconfig } else { Format::Conf }) {
        Format::Conf => wg_quick,
        Format::Mobileconfig => mobileconfig(&configuration.endpoint, &wg_quick),
    };
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .with_context(|| format!("cannot write the profile: run `selvedge device delete {device}`, and try again"))?;
    Ok(device)
}

/// Wraps a configuration in an Apple profile, which replaces an installed one for the same endpoint.
///
/// **Source**: `MOBILECONFIG.md` of wireguard-apple.
fn mobileconfig(endpoint: &str, wg_quick: &str) -> String {
    format!(
        include_str!("profile.mobileconfig"),
        identifier = endpoint.replace(|c: char| !c.is_ascii_alphanumeric(), "-"),
        profile_uuid = Uuid::new_v4(),
        tunnel_uuid = Uuid::new_v4(),
        endpoint = element_text(endpoint),
        wg_quick = element_text(wg_quick),
    )
}
