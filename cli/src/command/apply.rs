//! `selvedge apply`, `get` and `diff`: configuration kept in files.

use std::collections::BTreeMap;
use std::process::ExitCode;

use reqwest::Method;
use selvedge_domain::document::diff;
use selvedge_domain::spec::{Key, Kind, Object, Protocol};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{bulk, warn};
use crate::api::{Client, Error, Wait};
use crate::args::{Files, Global};
use crate::objects::{self, Contents};
use crate::{NO, output};

const APPLY_EXAMPLES: &str = "\
Examples:
  selvedge apply -f policy/ --dry-run
  selvedge apply -f policy/ --prune --wait enforced";

/// Apply configuration files in one transaction.
#[derive(Debug, clap::Args)]
#[command(after_help = APPLY_EXAMPLES)]
pub struct Apply {
    #[command(flatten)]
    files: Files,
    /// Delete every object, of any kind, that is missing from the files
    #[arg(long)]
    prune: bool,
    /// Allow `--prune` to delete most or all objects of a kind
    #[arg(long, requires = "prune")]
    confirm_deletes: bool,
    /// Show what would change without changing it
    #[arg(long)]
    dry_run: bool,
    /// Fail if the policy revision is no longer N
    #[arg(long, value_name = "N")]
    expect_revision: Option<u64>,
    /// Why, for `selvedge revision list`
    #[arg(long, value_name = "TEXT", default_value_t, hide_default_value = true)]
    reason: String,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 if that takes too
    /// long)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Output format of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Form {
    /// One line per object.
    Table,
    /// Input for `apply -f`.
    Yaml,
    /// Includes the policy revision.
    Json,
}

/// Show configuration objects.
#[derive(Debug, clap::Args)]
pub struct Get {
    /// Region, Zone, ConnectorGroup, SegmentGroup, Segment, Policy, Receiver, Directory, Posture, Group, Site, Workload, Software, PortalGroup or WebApplication (default: all)
    #[arg(value_parser = objects::kind)]
    kind: Option<Kind>,
    /// Name of one object of that kind
    #[arg(requires = "kind")]
    name: Option<String>,
    /// Show them as they were at this revision; see `selvedge revision list`
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// `table`, `yaml` (input for `apply -f`) or `json` (with the policy revision)
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table", hide_possible_values = true)]
    output: Form,
}

/// Show what `apply` would change.
#[derive(Debug, clap::Args)]
pub struct Diff {
    #[command(flatten)]
    files: Files,
    /// Include what `apply --prune` would delete
    #[arg(long)]
    prune: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Delete a configuration object.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Region, Zone, ConnectorGroup, SegmentGroup, Segment, Policy, Receiver, Directory, Posture, Group, Site, Workload, Software, PortalGroup or WebApplication
    #[arg(value_parser = objects::kind)]
    kind: Kind,
    /// Name of the object
    name: String,
    /// Why, for `selvedge revision list`
    #[arg(long, value_name = "TEXT", default_value_t, hide_default_value = true)]
    reason: String,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 if that takes too
    /// long)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Deserialize)]
pub(super) struct ObjectList {
    pub revision: u64,
    pub objects: Vec<Object>,
    /// Missing in responses of earlier broker versions.
    #[serde(default)]
    unresolved: Vec<Value>,
}

/// Reads files and reports skipped ones on standard error.
pub(super) fn read(files: &Files) -> anyhow::Result<Contents> {
    let contents = objects::read(&files.files, files.recursive)?;
    contents.skipped.iter().for_each(warn);
    Ok(contents)
}

/// Reports on standard error the names in policies that do not resolve.
fn warn_unresolved(unresolved: &[Value]) {
    for one in unresolved {
        let text = |name: &str| output::cell(one.get(name));
        let (policy, kind, name) = (text("policy"), text("kind"), text("name"));
        let similar = one["similar"].as_str().map(|name| format!("; did you mean `{name}`?")).unwrap_or_default();
        match one["why"].as_str() {
            Some("deleted") if policy.is_empty() => warn(format_args!(
                "group `{}` lists User `{name}`, who was deleted; it will not admit a new user of that name (for the \
                 new one, write `directory/{name}`)",
                text("group")
            )),
            _ if policy.is_empty() => {
                warn(format_args!("group `{}` lists User `{name}`, who does not exist yet{similar}", text("group")))
            }
            Some("deleted") if kind == "Workload" => warn(format_args!(
                "policy `{policy}` refers to Workload `{name}`, which was deleted; it will not apply to a new Workload of \
                 that name (for the new one, run `selvedge delete policy \"{policy}\"` and apply the policy again)"
            )),
            Some("deleted") => warn(format_args!(
                "policy `{policy}` refers to {kind} `{name}`, which was deleted; it will not apply to a new {kind} of \
                 that name (for the new one, write `directory/{name}`)"
            )),
            _ if kind == "Posture" => warn(format_args!(
                "policy `{policy}` asks for posture profile `{name}`, which does not exist: no device satisfies it{similar}"
            )),
            Some("renamed") => warn(format_args!(
                "policy `{policy}` refers to the {kind} that was called `{name}` before it was renamed, not to the \
                 current one (for the current one, write `directory/{name}`)"
            )),
            _ => warn(format_args!(
                "policy `{policy}` refers to {kind} `{name}`, which does not exist yet; it will apply once it does{similar}"
            )),
        }
    }
}

/// Reports on standard error what the author of a change may not expect.
fn warn_about(answer: &Value) {
    warn_unresolved(answer["unresolved"].as_array().map_or(&[], Vec::as_slice));
    answer["warnings"].as_array().into_iter().flatten().for_each(|warning| warn(output::cell(Some(warning))));
    let skipped = answer["tests"]["skipped"].as_array().into_iter().flatten();
    skipped.for_each(|test| warn(format_args!("skipped: {}", output::cell(Some(test)))));
}

pub async fn apply(args: Apply, global: &Global) -> anyhow::Result<ExitCode> {
    let contents = read(&args.files)?;
    let objects = &contents.objects;
    if args.prune && !args.confirm_deletes {
        let doubt = match (objects.is_empty(), contents.skipped.is_empty()) {
            (true, _) => "the files contain no objects, so `--prune` would delete everything",
            (_, false) if !args.dry_run => "some files were skipped, so `--prune` would delete the objects in them",
            _ => "",
        };
        anyhow::ensure!(doubt.is_empty(), "{doubt}; to do it anyway, add `--confirm-deletes`");
    }
    let client = super::client(global)?;
    if !bulk::fits(objects)? {
        return apply_parts(&client, &contents, &args).await;
    }
    let mut body = json!({ "objects": objects, "dry_run": args.dry_run, "prune": args.prune });
    if args.confirm_deletes {
        body["confirm_deletes"] = true.into();
    }
    if let Some(revision) = args.expect_revision {
        body["expect_revision"] = revision.into();
    }
    explain(&mut body, &args.reason);
    let answer = client.change(Method::POST, "/api/v1/apply", &body, args.wait).await;
    let answer = answer.map_err(|error| explained(error, &contents))?;
    tell(&answer, args.dry_run, args.json)
}

/// Adds the reason to a change. Earlier broker versions do not know the field.
fn explain(body: &mut Value, reason: &str) {
    if !reason.is_empty() {
        body["reason"] = reason.into();
    }
}

/// Applies more objects than fit into one transaction.
async fn apply_parts(client: &Client, contents: &Contents, args: &Apply) -> anyhow::Result<ExitCode> {
    let before = all(client, &[]).await?;
    if let Some(revision) = args.expect_revision.filter(|revision| *revision != before.revision) {
        anyhow::bail!("the policy revision is {}, not {revision}", before.revision);
    }
    let deletes =
        if args.prune { bulk::pruned(&before.objects, &contents.objects, args.confirm_deletes)? } else { Vec::new() };
    let parts = bulk::parts(&before.objects, &contents.objects, deletes)?;
    if parts.len() > 1 {
        anyhow::ensure!(!args.dry_run, "{}: `--dry-run` is limited to one transaction", bulk::SEVERAL);
        warn(format_args!("{}: applying them in {} transactions", bulk::SEVERAL, parts.len()));
    }
    let mut exit = ExitCode::SUCCESS;
    for part in parts {
        let mut body = part.request(args.dry_run);
        explain(&mut body, &args.reason);
        let answer = client.change(Method::POST, "/api/v1/apply", &body, args.wait).await;
        let answer = answer.map_err(|error| explained(error, contents))?;
        exit = tell(&answer, args.dry_run, args.json)?;
    }
    Ok(exit)
}

/// Adds the file and line of rejected objects to an error, and how to confirm deletions.
pub(super) fn explained(mut error: Error, contents: &Contents) -> anyhow::Error {
    if let Error::Refused { code, detail, .. } = &mut error {
        *detail = contents.located(detail);
        if code == "unconfirmed" {
            detail.push_str(": check `selvedge diff --prune`, then repeat with `--confirm-deletes`");
        }
    }
    error.into()
}

pub async fn delete(args: Delete, global: &Global) -> anyhow::Result<ExitCode> {
    let mut body = json!({ "deletes": [Key { kind: args.kind, name: args.name }] });
    explain(&mut body, &args.reason);
    let answer = super::client(global)?.change(Method::POST, "/api/v1/apply", &body, args.wait).await?;
    tell(&answer, false, args.json)
}

/// Prints what a transaction changed.
pub(super) fn tell(answer: &Value, dry_run: bool, as_json: bool) -> anyhow::Result<ExitCode> {
    if as_json {
        return super::changed(answer, "applied", true);
    }
    warn_about(answer);
    let changes = changes(answer);
    for (key, change) in &changes {
        let would = if dry_run { "would be " } else { "" };
        output::line(format_args!("{:?} `{}` {would}{change}", key.kind, key.name))?;
    }
    if changes.is_empty() {
        output::line("no changes")?;
    }
    if dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    super::changed(answer, &format!("revision {}", output::cell(answer.get("revision"))), false)
}

fn changes(answer: &Value) -> Vec<(Key, String)> {
    let change = |change: &Value| {
        let key = serde_json::from_value(json!({ "kind": change["kind"], "name": change["name"] })).ok()?;
        Some((key, change["change"].as_str()?.to_owned()))
    };
    answer["changed"].as_array().into_iter().flatten().filter_map(change).collect()
}

pub(super) async fn all(client: &Client, query: &[(&str, String)]) -> anyhow::Result<ObjectList> {
    Ok(client.read("/api/v1/objects", query).await?)
}

pub async fn get(args: Get, global: &Global) -> anyhow::Result<ExitCode> {
    let client = super::client(global)?;
    let mut query = Vec::new();
    query.extend(args.kind.map(|kind| ("kind", format!("{kind:?}"))));
    query.extend(args.name.clone().map(|name| ("name", name)));
    query.extend(args.revision.map(|revision| ("revision", revision.to_string())));
    let list = all(&client, &query).await?;
    if let (Some(kind), Some(name), true) = (args.kind, &args.name, list.objects.is_empty()) {
        anyhow::bail!("{kind:?} `{name}` not found");
    }
    if args.output != Form::Json {
        warn_unresolved(&list.unresolved);
    }
    match args.output {
        Form::Json => {
            let objects = list.objects.iter().map(objects::json).collect::<Result<Vec<_>, _>>()?;
            output::json(&json!({ "revision": list.revision, "objects": objects, "unresolved": list.unresolved }))?;
        }
        Form::Yaml => {
            let documents = list.objects.iter().map(objects::yaml).collect::<Result<Vec<_>, _>>()?;
            output::print(&documents.join("---\n"))?;
        }
        Form::Table => {
            let row = |object: &Object| vec![format!("{:?}", object.key().kind), object.key().name, summary(object)];
            output::table(&["kind", "name", "summary"], list.objects.iter().map(row))?;
            if args.kind == Some(Kind::Group) {
                warn("for groups that directories push, run `selvedge group list`");
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Summarises an object on one line.
fn summary(object: &Object) -> String {
    match object {
        Object::Region(region) => format!("{:.2}, {:.2}", region.latitude, region.longitude),
        Object::Zone(_) | Object::SegmentGroup(_) => String::new(),
        Object::ConnectorGroup(group) => format!("in {}", group.region),
        Object::Segment(segment) => {
            let targets: Vec<&str> = segment.hosts.iter().chain(&segment.networks).map(String::as_str).collect();
            let tcp = segment.tcp.iter().map(|port| format!("tcp {port}"));
            let ports: Vec<String> = tcp.chain(segment.udp.iter().map(|port| format!("udp {port}"))).collect();
            let via = if segment.connector_groups.is_empty() {
                "the gateway".into()
            } else {
                segment.connector_groups.join(" ")
            };
            let internet = if segment.internet { " (internet)" } else { "" };
            format!("{}  {}  via {via}{internet}", targets.join(" "), ports.join(" "))
        }
        Object::Policy(policy) => {
            let text = policy.cedar.split_whitespace().collect::<Vec<_>>().join(" ");
            if policy.simulate { format!("(simulated) {text}") } else { text }
        }
        Object::Receiver(receiver) => {
            let protocol = match receiver.protocol() {
                Protocol::Syslog => "",
                Protocol::Hec => " (hec)",
                Protocol::Https => " (https)",
                Protocol::Kafka => " (kafka)",
                Protocol::Datadog => " (datadog)",
                Protocol::Elasticsearch => " (elasticsearch)",
                Protocol::Otlp => " (otlp)",
            };
            format!("{}{protocol}{}", receiver.address, if receiver.uses_tls() { " over TLS" } else { "" })
        }
        Object::Directory(directory) => format!("signs in at {}", directory.issuer),
        Object::JoinRule(rule) => {
            let (kind, name) = rule.target().map(|(kind, name)| (kind.as_str(), name)).unwrap_or_default();
            format!("{} joins as {kind} of {name}", rule.issuer)
        }
        Object::Site(site) if site.resolvers.is_empty() => String::new(),
        Object::Site(site) => format!("resolvers {}", output::some_of(&site.resolvers)),
        Object::Workload(workload) => format!("{} at {}", output::some_of(&workload.addresses), workload.site),
        Object::Software(software) => {
            let fields = serde_json::json!(software);
            let facts = fields.as_object().into_iter().flatten().filter(|(field, _)| *field != "name");
            facts
                .map(|(field, values)| format!("{field} {}", output::cell(Some(values))))
                .collect::<Vec<_>>()
                .join("; ")
        }
        Object::PortalGroup(group) => group.origin(&group.hostname),
        Object::WebApplication(web) => format!("{} to {}, at {}", web.hostname, web.segment, web.portal_group),
        Object::Group(group) => output::some_of(&group.users),
        Object::Posture(posture) => {
            let facts = posture.facts.iter().map(|(name, accepted)| format!("{name} {accepted}"));
            let files = posture.files.iter().map(|file| format!("file `{}`", file.path));
            let certificate =
                posture.certificate.iter().map(|certificate| format!("certificate `{}`", certificate.path));
            let all: Vec<_> = facts.chain(files).chain(certificate).collect();
            format!("{} from {}", all.join(", "), posture.source())
        }
    }
}

pub async fn diff(args: Diff, global: &Global) -> anyhow::Result<ExitCode> {
    let contents = read(&args.files)?;
    let objects = &contents.objects;
    let client = super::client(global)?;
    let before = all(&client, &[]).await?;
    // The broker does the comparison, because it knows which texts mean the same. With the expected revision it fails
    // if the state changed after it was read above.
    let mut body = json!({ "objects": objects, "dry_run": true, "prune": args.prune });
    if !bulk::fits(objects)? {
        let deletes = if args.prune { bulk::pruned(&before.objects, objects, true)? } else { Vec::new() };
        let parts = bulk::parts(&before.objects, objects, deletes)?;
        anyhow::ensure!(parts.len() == 1, "{}: `diff` is limited to one transaction", bulk::SEVERAL);
        body = parts[0].request(true);
    }
    body["expect_revision"] = before.revision.into();
    let mut answer = match client.change(Method::POST, "/api/v1/apply", &body, Wait::Committed).await {
        Ok(answer) => answer,
        Err(error) => {
            // The differences help to find the reason.
            if !args.json {
                show(&before.objects, objects, &bulk::changes(&before.objects, objects, args.prune))?;
            }
            return Err(explained(error, &contents));
        }
    };
    let changes = changes(&answer);
    let ended = if changes.is_empty() { 0 } else { ended_by(&client, &body).await? };
    if args.json {
        answer["ends_sessions"] = ended.into();
        output::json(&answer)?;
    } else {
        warn_about(&answer);
        show(&before.objects, objects, &changes)?;
        if ended > 0 {
            let sessions = if ended == 1 { "session" } else { "sessions" };
            warn(format_args!("this would end {ended} open {sessions}: `selvedge session list` shows them"));
        }
    }
    Ok(if changes.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// Asks every broker how many of its sessions a change would end.
async fn ended_by(client: &Client, body: &Value) -> anyhow::Result<u64> {
    let (mut ended, mut body) = (0, body.clone());
    // A broker may be behind by some changes.
    body["expect_revision"] = Value::Null;
    for broker in client.brokers().await? {
        match broker.change(Method::POST, "/api/v1/apply", &body, Wait::Committed).await {
            Ok(answer) => ended += answer["ends_sessions"].as_u64().unwrap_or_default(),
            Err(error) => warn(format_args!("cannot count the sessions of a broker: {error}")),
        }
    }
    Ok(ended)
}

/// Checks the expected verdicts of all policies, with those of the given files.
pub async fn test(files: Files, global: &Global) -> anyhow::Result<ExitCode> {
    let contents = if files.files.is_empty() { Contents::default() } else { read(&files)? };
    let body = json!({ "objects": contents.objects, "dry_run": true });
    let answer = super::client(global)?.change(Method::POST, "/api/v1/apply", &body, Wait::Committed).await;
    let answer = match answer.map_err(|error| explained(error, &contents)) {
        Ok(answer) => answer,
        Err(error) if error.downcast_ref::<Error>().is_some_and(|error| error.has_code("tests_failed")) => {
            warn(error);
            return Ok(ExitCode::from(NO));
        }
        Err(error) => return Err(error),
    };
    let tests = |kind: &str| answer["tests"][kind].as_array().cloned().unwrap_or_default();
    for skipped in tests("skipped") {
        warn(format_args!("skipped: {}", output::cell(Some(&skipped))));
    }
    for failed in tests("failed") {
        warn(contents.located(&output::cell(Some(&failed))));
    }
    output::line(format_args!("{} tests passed", output::cell(answer["tests"].get("passed"))))?;
    Ok(if tests("failed").is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// Prints each changed object with the lines that differ.
pub(super) fn show(before: &[Object], objects: &[Object], changes: &[(Key, String)]) -> anyhow::Result<()> {
    let folded = |key: Key| (key.kind, key.name.to_lowercase());
    let texts = |objects: &[Object]| {
        let text = |object: &Object| Ok((folded(object.key()), objects::yaml(&object.clone().as_written())?));
        objects.iter().map(text).collect::<anyhow::Result<BTreeMap<_, _>>>()
    };
    let (old, new) = (texts(before)?, texts(objects)?);
    for (key, change) in changes {
        let which = folded(key.clone());
        let text = |of: &BTreeMap<_, String>| of.get(&which).cloned().unwrap_or_default();
        let (old, new) = match change.as_str() {
            "deleted" => (text(&old), String::new()),
            _ => (text(&old), text(&new)),
        };
        output::line(format_args!("{:?} `{}` {change}", key.kind, key.name))?;
        output::line(diff::lines(&old, &new))?;
    }
    Ok(())
}
