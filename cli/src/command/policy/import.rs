//! `selvedge import`: the configuration of another product, as files for `selvedge apply`.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_domain::document;
use selvedge_domain::spec::Kind;

use crate::command::warn;
use crate::import::{Imported, Source, Variables, zpa};
use crate::output;

const EXAMPLE: &str = "\
Example:
  terraform show -json > zpa.json
  selvedge import zpa zpa.json --directory Okta=corp --out policy/
  selvedge apply -f policy/ --dry-run";
const FILES: [(&str, &[Kind]); 4] = [
    ("connectors.yaml", &[Kind::Region, Kind::ConnectorGroup]),
    ("segments.yaml", &[Kind::Segment, Kind::SegmentGroup]),
    ("web.yaml", &[Kind::PortalGroup, Kind::WebApplication]),
    ("policies.yaml", &[Kind::Policy]),
];

#[derive(Debug, clap::Subcommand)]
pub enum Import {
    /// Zscaler Private Access: read Terraform's state, plan or files, or responses from ZPA's API
    #[command(after_help = EXAMPLE)]
    Zpa {
        /// Output of `terraform show -json`, JSON from ZPA's API, a directory of these, or a directory of `.tf` files
        #[arg(value_name = "PATH", required = true)]
        paths: Vec<PathBuf>,
        /// The directory that has the users of one of ZPA's identity providers; may be repeated
        #[arg(long, value_name = "IDP=NAME", value_parser = directory)]
        directory: Vec<(String, String)>,
        /// Values of variables for `.tf` files, as with `terraform -var-file`; may be repeated
        #[arg(long, value_name = "FILE")]
        var_file: Vec<PathBuf>,
        /// Write files into this directory instead of printing them; it must not have files of these names
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
    },
}

pub fn run(command: Import) -> anyhow::Result<ExitCode> {
    let Import::Zpa { paths, directory, var_file, out } = command;
    let environment = std::env::vars_os().filter_map(|(name, value)| {
        Some((name.to_str()?.strip_prefix("TF_VAR_")?.to_owned(), value.to_string_lossy().into_owned()))
    });
    let source = Source::read(&paths, &Variables { files: var_file, environment: environment.collect() })?;
    let imported = zpa(&source, &directory.into_iter().collect())?;
    let report = || imported.report.lines().iter().for_each(warn);
    if imported.objects.is_empty() {
        report();
        anyhow::bail!("`{}` contains no resources of ZPA that can be translated", paths[0].display());
    }
    output::result("objects", imported.objects.iter().map(document::json).collect::<Result<Vec<_>, _>>()?);
    let mut files = Vec::new();
    for (name, kinds) in FILES {
        files.extend(Some((name, text(&imported, kinds)?)).filter(|(_, text)| !text.is_empty()));
    }
    match out {
        Some(out) => write(&out, &files)?,
        None => output::print(&files.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join("---\n"))?,
    }
    report();
    Ok(ExitCode::SUCCESS)
}

fn directory(text: &str) -> Result<(String, String), String> {
    let (provider, name) = text.rsplit_once('=').ok_or("expected `IDP=NAME`, such as `Okta=corp`")?;
    selvedge_domain::name::check_object(name).map_err(|error| error.to_string())?;
    Ok((provider.to_owned(), name.to_owned()))
}

/// The objects of some kinds, each below its description as a comment.
fn text(imported: &Imported, kinds: &[Kind]) -> anyhow::Result<String> {
    // YAML also ends a line at these separators, and refuses the last three.
    let is_special =
        |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}');
    let mut documents = Vec::new();
    for object in imported.objects.iter().filter(|object| kinds.contains(&object.key().kind)) {
        let lines = imported.descriptions.get(&object.key()).into_iter().flat_map(|description| description.lines());
        let comment: Vec<String> = lines.map(|line| format!("# {}\n", line.replace(is_special, " "))).collect();
        documents.push(comment.concat() + &document::yaml(object)?);
    }
    Ok(documents.join("---\n"))
}

fn write(dir: &Path, files: &[(&str, String)]) -> anyhow::Result<()> {
    // Also those that would not be written: the policies of an earlier import must not meet new segments.
    if let Some(path) = FILES.iter().map(|(name, _)| dir.join(name)).find(|path| path.exists()) {
        anyhow::bail!("`{}` already exists: delete it, or choose another directory", path.display());
    }
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create `{}`", dir.display()))?;
    for (name, text) in files {
        let path = dir.join(name);
        let written = std::fs::File::create_new(&path).and_then(|mut file| file.write_all(text.as_bytes()));
        written.with_context(|| format!("cannot write `{}`", path.display()))?;
        output::line(path.display())?;
    }
    Ok(())
}
