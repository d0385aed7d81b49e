//! `selvedge audit review`, and `audit verify` for the signed file that it writes.

use std::io::Read as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_api::review::{PastReview, Review, ReviewSubject, SignedReview};
use selvedge_api::{Verbatim, past};
use selvedge_proto::identity::Pin;
use selvedge_proto::seal::Signature;
use selvedge_proto::text_file;
use serde_json::{Value, json};

use super::signers::Signers;
use crate::api::{AsOf, Client};
use crate::args::Global;
use crate::command::warn;
use crate::{NO, output};

const FILE_BYTES_MAX: u64 = 256 << 20;
const EXAMPLES: &str = "\
Examples:
  selvedge audit review --app crm -o csv > crm.csv
  selvedge audit review --app payroll --since 2030-01-01 --until 2030-03-31
  selvedge audit review --user ann@example.com -o signed > ann.json
  selvedge audit verify ann.json --pin FINGERPRINT";

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("subject").required(true), after_help = EXAMPLES)]
#[command(arg = output::json_flag().help("The same as `-o signed`").conflicts_with("output"))]
pub struct Args {
    /// Show who can reach this application, under which policy, and their last access
    #[arg(long, group = "subject")]
    app: Option<String>,
    /// Show what this user can reach, when they were disabled or deleted, and when they last had access
    #[arg(long, group = "subject")]
    user: Option<String>,
    #[command(flatten)]
    as_of: AsOf,
    /// With `--app`: list everybody who could reach it since this time, or since the start of this day in UTC
    #[arg(long, value_name = "TIME", value_parser = past::checked, conflicts_with_all = ["user", "at"])]
    since: Option<String>,
    /// With `--since`: the end of the period (default: now)
    #[arg(long, value_name = "TIME", value_parser = past::checked, requires = "since")]
    until: Option<String>,
    /// `table`, `csv`, or `signed`: JSON that `audit verify` checks offline
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table", hide_possible_values = true)]
    output: Format,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    Table,
    Csv,
    #[value(alias = "json")]
    Signed,
}

pub(crate) async fn run(client: &Client, args: Args) -> anyhow::Result<ExitCode> {
    let app = crate::command::policy::app::target::name(client, args.app).await?;
    let subject = app.map(ReviewSubject::Application).or(args.user.map(ReviewSubject::User));
    let (since, until) = (args.since, args.until.or(args.as_of.at));
    let signed: Verbatim<SignedReview> = match subject {
        Some(subject) if since.is_some() || until.is_some() => {
            client.ask("/api/v1/review/past", &PastReview { subject, until, since }).await?
        }
        subject => client.ask("/api/v1/review", &subject).await?,
    };
    let review = &signed.review;
    let format = if output::is_json() { Format::Signed } else { args.output };
    match format {
        Format::Table => print(review)?,
        Format::Csv => output::print(&review.csv())?,
        Format::Signed => output::json(&signed)?,
    }
    if !matches!(format, Format::Table) {
        review.notes().iter().skip(1).for_each(|note| warn(output::clean(note)));
    }
    Ok(if review.missing.is_empty() && review.gaps.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

pub fn verify(file: &Path, pin: Option<Pin>, authorities: Option<&Path>, global: &Global) -> anyhow::Result<ExitCode> {
    let text = read(file).with_context(|| format!("cannot read `{}`", file.display()))?;
    // From the text, which also rejects a field that appears twice.
    let SignedReview { review, signer, authority, signature } = serde_json::from_str(&text).with_context(|| {
        format!("`{}` is not a directory or a signed review (`audit review -o signed`); for a receiver's records, use `--lines`", file.display())
    })?;
    let signers = Signers::new(pin, authorities, global)?;
    let pin = signers.pin;
    let signed = serde_json::from_str::<Value>(&text)?["review"].take();
    let signature = Signature { signer, authority, signature };
    let verified = signers.verify(|pin| signature.verify_review(&signed, &review.ca_chain, pin, review.time_ms));
    let verified = verified.map(|((), warning)| warning);
    match (&verified, output::is_json()) {
        (Ok(None), true) => output::json(&json!({ "ok": true, "review": signed }))?,
        (Ok(Some(warning)), true) => output::json(&json!({ "ok": false, "why": warning, "review": signed }))?,
        (Err(error), true) => output::json(&json!({ "ok": false, "why": error.to_string() }))?,
        (Ok(Some(warning)), false) => {
            print(&review)?;
            output::line(format_args!("\n{warning}"))?;
        }
        (Ok(None), false) => {
            print(&review)?;
            output::line(format_args!(
                "\nthe review is intact, and signed by a broker of the cluster with the fingerprint {pin}"
            ))?;
        }
        (Err(error), false) => output::line(output::clean(&format!("the review cannot be trusted: {error}")))?,
    }
    Ok(if matches!(verified, Ok(None)) { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

fn read(file: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    anyhow::ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "a review has at most {} MiB", FILE_BYTES_MAX >> 20);
    Ok(text_file::decode(&bytes)?)
}

fn print(review: &Review) -> anyhow::Result<()> {
    output::line(output::clean(&review.finding()) + "\n")?;
    output::table(review.columns(), review.rows())?;
    output::line("")?;
    review.notes().iter().try_for_each(|note| output::line(output::clean(note)))
}
