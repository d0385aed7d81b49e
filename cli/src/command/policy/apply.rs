//! `selvedge apply`, `get` and `diff`: configuration kept in files.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Context as _;
use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::change::ChangedInfo;
use selvedge_api::config::{ApplyAnswer, ApplyRequest, ObjectList, Unresolved};
use selvedge_domain::document::diff;
use selvedge_domain::spec::{Key, Kind, Object, Protocol};
use serde_json::json;

use super::{bulk, effects};
use crate::api::{Client, Error, Wait};
use crate::args::{Files, Global};
use crate::command::warn;
use crate::objects::{self, Contents};
use crate::{NO, output};

const APPLY_EXAMPLES: &str = "\
Examples:
  selvedge apply -f policy/ --dry-run
  selvedge apply -f policy/ --prune --wait enforced";

/// Apply configuration files in one transaction.
#[derive(Debug, clap::Args)]
#[command(after_help = APPLY_EXAMPLES)]
#[command(arg = output::json_flag())]
pub struct Apply {
    #[command(flatten)]
    files: Files,
    /// Delete every object, of any kind, that is missing from the files
    #[arg(long)]
    prune: bool,
    /// Allow `--prune` to delete receivers, channels, directories, or most objects of a kind
    #[arg(long, requires = "prune")]
    confirm_deletes: bool,
    /// Also remove the end dates, approvals, shorter lifetimes and denied members that the files omit
    #[arg(long)]
    loosen: bool,
    /// Show what would change without changing it
    #[arg(long)]
    dry_run: bool,
    /// Fail if the policy revision is no longer N
    #[arg(long, value_name = "N")]
    expect_revision: Option<u64>,
    /// Reason for the change, shown by `selvedge revision list`
    #[arg(long, value_name = "TEXT", default_value_t, hide_default_value = true)]
    reason: String,
    /// Mark the objects as managed by this repository, so that the console says where to change them; '' removes the marks
    #[arg(long, value_name = "URL")]
    managed_by: Option<String>,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 on timeout)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
}

/// Output format of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Form {
    /// One line per object.
    #[value(alias = "text")]
    Table,
    /// Input for `apply -f`.
    Yaml,
    /// Includes the policy revision.
    Json,
}

/// Show configuration objects.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Get {
    /// App (or Segment), Policy, Group, Region, Zone, ConnectorGroup, SegmentGroup, Receiver, Directory, Posture, Site,
    /// Workload, Channel, JoinRule, Software, Organisation, Delegation, PortalGroup or WebApplication (default: all)
    #[arg(value_parser = kind)]
    kind: Option<Kind>,
    /// Name of one object of that kind
    #[arg(requires = "kind")]
    name: Option<String>,
    /// Show them as they were at this revision; see `selvedge revision list`
    #[arg(long, value_name = "N", conflicts_with = "at")]
    revision: Option<u64>,
    #[command(flatten)]
    as_of: crate::api::AsOf,
    /// `table`, `yaml` (input for `apply -f`) or `json` (with the policy revision)
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table", hide_possible_values = true)]
    output: Form,
}

/// Show what `apply` would change.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Diff {
    #[command(flatten)]
    files: Files,
    /// Include what `apply --prune` would delete
    #[arg(long)]
    prune: bool,
    /// Exit with 1 only if anybody may gain access or a role, instead of on any change
    #[arg(long)]
    fail_on_gain: bool,
    /// Include what `apply --loosen` would remove
    #[arg(long)]
    loosen: bool,
}

/// Delete a configuration object.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// App (or Segment), Policy, Group, Region, Zone, ConnectorGroup, SegmentGroup, Receiver, Directory, Posture, Site,
    /// Workload, Channel, JoinRule, Software, Organisation, Delegation, PortalGroup or WebApplication
    #[arg(value_parser = kind)]
    pub kind: Kind,
    #[command(flatten)]
    pub object: super::lifecycle::Delete,
}

/// Parses a kind; applications are `Segment` in files.
pub(crate) fn kind(text: &str) -> Result<Kind, String> {
    match text.to_lowercase().trim_end_matches('s') {
        "app" | "application" => Ok(Kind::Segment),
        "app-group" | "application-group" => Ok(Kind::SegmentGroup),
        _ => objects::kind(text),
    }
}

/// Reads the files that the arguments name.
pub(crate) fn read(files: &Files) -> anyhow::Result<Contents> {
    Ok(objects::read(&files.files, files.recursive)?)
}

/// Reports on standard error a name in a policy that does not resolve.
pub(crate) fn warn_unresolved(one: &Unresolved) {
    let [policy, group, kind, name] = [&one.policy, &one.group, &one.kind, &one.name].map(output::cell);
    let visible =
        |c: char| if selvedge_domain::name::is_invisible(c) { c.escape_unicode().to_string() } else { c.to_string() };
    let name: String = name.chars().map(visible).collect();
    let similar = one.similar.as_deref().map(|name| format!("; did you mean `{name}`?")).unwrap_or_default();
    match one.why.as_str() {
        "unconfirmed" => warn(format_args!(
            "{kind} `{name}` gets no access from `{policy}{group}`, which named it before it appeared on GitHub; check \
             that it is the one you meant, then write `{}`",
            one.similar.as_deref().unwrap_or_default()
        )),
        "deleted" if policy.is_empty() => warn(format_args!(
            "group `{group}` lists User `{name}`, who was deleted; it will not admit a new user of that name (for the \
             new one, run `selvedge group add-member`)"
        )),
        _ if policy.is_empty() => {
            warn(format_args!("group `{group}` lists User `{name}`, who does not exist yet{similar}"))
        }
        "deleted" if kind == "Group" => warn(format_args!(
            "policy `{policy}` refers to Group `{name}`, which was deleted; it will apply to the group again if the same \
             directory pushes it, or if you create it where it was"
        )),
        "deleted" => warn(format_args!(
            "policy `{policy}` refers to {kind} `{name}`, which was deleted; a new {kind} of that name inherits its \
             restrictions, but no access, until `selvedge name settle` says otherwise"
        )),
        _ if kind == "Posture" => warn(format_args!(
            "policy `{policy}` requires posture profile `{name}`, which does not exist: no device satisfies it{similar}"
        )),
        "renamed" => warn(format_args!(
            "policy `{policy}` refers to the {kind} that was called `{name}` before it was renamed, not to the \
             current one (see `selvedge name show '{name}'`)"
        )),
        _ => warn(format_args!(
            "policy `{policy}` refers to {kind} `{name}`, which does not exist yet; it will apply once it does{similar}"
        )),
    }
}

/// Reports on standard error what the author of a change may not expect.
fn warn_about(answer: &ApplyAnswer) {
    answer.unresolved.iter().for_each(warn_unresolved);
    answer.warnings.iter().for_each(|warning| warn(output::cell(warning)));
    let skipped = answer.tests.skipped.iter();
    skipped.for_each(|test| warn(format_args!("skipped: {}", output::cell(test))));
}

pub(crate) async fn apply(args: Apply, global: &Global) -> anyhow::Result<ExitCode> {
    let contents = read(&args.files)?;
    let objects = &contents.objects;
    anyhow::ensure!(
        !args.prune || args.confirm_deletes || !objects.is_empty(),
        "the files contain no objects, so `--prune` would delete everything; to do it anyway, add `--confirm-deletes`"
    );
    let client = crate::command::client(global)?;
    if !bulk::fits(objects)? {
        return apply_parts(&client, &contents, &args).await;
    }
    let body = ApplyRequest {
        objects: objects.clone(),
        deletes: Vec::new(),
        with_dependents: false,
        edits: Vec::new(),
        expect_revision: args.expect_revision,
        dry_run: args.dry_run,
        prune: args.prune,
        confirm_deletes: args.confirm_deletes,
        loosen: args.loosen,
        reason: args.reason,
        managed_by: args.managed_by,
    };
    let answer = client.change_with(Method::POST, "/api/v1/apply", &[effects::query()], &body, args.wait).await;
    let answer = answer.map_err(|error| explained(error, &contents))?;
    let exit = tell(answer, args.dry_run)?;
    match body.managed_by.as_deref().filter(|_| !args.dry_run && !output::is_json()) {
        Some("") => output::line("no repository manages these objects now")?,
        Some(_) => output::line("these objects are marked as managed by the repository")?,
        None => {}
    }
    Ok(exit)
}

/// Applies more objects than fit into one transaction.
async fn apply_parts(client: &Client, contents: &Contents, args: &Apply) -> anyhow::Result<ExitCode> {
    let mut before = all(client, &[]).await?;
    if let Some(revision) = args.expect_revision.filter(|revision| *revision != before.revision) {
        anyhow::bail!("the policy revision is {}, not {revision}", before.revision);
    }
    let deletes = if args.prune {
        bulk::pruned(&bulk::prunable(&before), &contents.objects, args.confirm_deletes)?
    } else {
        Vec::new()
    };
    if let Some(by) = &args.managed_by {
        // An object with another mark counts as changed.
        let marks: BTreeMap<&Key, &str> = before.managed.iter().map(|it| (&it.object, it.by.as_str())).collect();
        before.objects.retain(|object| marks.get(&object.key()).copied().unwrap_or_default() == by);
    }
    let parts = bulk::parts(&before.objects, &contents.objects, deletes)?;
    if parts.len() > 1 {
        anyhow::ensure!(!args.dry_run, "{}: `--dry-run` is limited to one transaction", bulk::SEVERAL);
        warn(format_args!("{}: applying them in {} transactions", bulk::SEVERAL, parts.len()));
    }
    let mut exit = ExitCode::SUCCESS;
    for part in parts {
        let body = ApplyRequest {
            reason: args.reason.clone(),
            managed_by: args.managed_by.clone(),
            confirm_deletes: args.confirm_deletes,
            loosen: args.loosen,
            ..part.request(args.dry_run)
        };
        let answer = client.change_with(Method::POST, "/api/v1/apply", &[effects::query()], &body, args.wait).await;
        let answer = answer.map_err(|error| explained(error, contents))?;
        exit = tell(answer, args.dry_run)?;
    }
    Ok(exit)
}

/// Adds the file and line of rejected objects to an error, and how to confirm deletions.
pub(crate) fn explained(mut error: Error, contents: &Contents) -> anyhow::Error {
    if let Error::Refused { code, detail, .. } = &mut error {
        *detail = contents.located(detail);
        if code == "unconfirmed" {
            detail.push_str(": check `selvedge diff --prune`, then repeat with `--confirm-deletes`");
        }
    }
    error.into()
}

/// Prints what a transaction changed.
pub(crate) fn tell(answer: Verbatim<ApplyAnswer>, dry_run: bool) -> anyhow::Result<ExitCode> {
    if !output::is_json() {
        warn_about(&answer);
        for change in &answer.changed {
            let would = if dry_run { "would be " } else { "" };
            output::line(change.in_words(would))?;
        }
        if answer.changed.is_empty() {
            output::line("no changes")?;
        } else if dry_run {
            answer.access.iter().try_for_each(effects::preview)?;
        } else {
            effects::report(answer.access.as_ref());
        }
    }
    if dry_run {
        if output::is_json() {
            output::json(&answer)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let position = answer.position.context("the response contains no position")?;
    let what = format!("revision {}", answer.revision);
    crate::command::changed(&answer.map(|answer| ChangedInfo { position, enforced: answer.enforced }), &what)
}

fn changes(answer: &ApplyAnswer) -> Vec<(Key, String)> {
    answer.changed.iter().filter_map(|one| Some((one.key()?, one.change.clone()))).collect()
}

pub(crate) async fn all(client: &Client, query: &[(&str, String)]) -> anyhow::Result<ObjectList> {
    let mut query = query.to_vec();
    if query.iter().all(|(name, _)| *name != "kind") {
        query.push(("all_kinds", true.to_string()));
    }
    Ok(client.read::<ObjectList>("/api/v1/objects", &query).await?.with_disabled())
}

pub(crate) async fn get(mut args: Get, global: &Global) -> anyhow::Result<ExitCode> {
    if output::is_json() {
        args.output = Form::Json;
    }
    let client = crate::command::client(global)?.looking_at(&args.as_of);
    let mut query = Vec::new();
    query.extend(args.kind.map(|kind| ("kind", format!("{kind:?}"))));
    query.extend(args.name.clone().map(|name| ("name", name)));
    query.extend(args.revision.map(|revision| ("revision", revision.to_string())));
    let list = all(&client, &query).await?;
    if let (Some(kind), Some(name), true) = (args.kind, &args.name, list.objects.is_empty()) {
        anyhow::bail!("{kind:?} `{name}` not found");
    }
    if args.output != Form::Json {
        list.unresolved.iter().for_each(|one| warn_unresolved(one));
    }
    match args.output {
        Form::Json => {
            let objects = list.objects.iter().map(objects::json).collect::<Result<Vec<_>, _>>()?;
            output::json(
                &json!({ "revision": list.revision, "objects": objects, "unresolved": list.unresolved, "managed": list.managed }),
            )?;
        }
        Form::Yaml => {
            let documents = list.objects.iter().map(objects::yaml).collect::<Result<Vec<_>, _>>()?;
            output::print(&documents.join("---\n"))?;
        }
        Form::Table => {
            let row = |object: &Object| {
                let status = if object.disabled() == Some(true) { "(disabled) " } else { "" };
                vec![format!("{:?}", object.key().kind), object.key().name, format!("{status}{}", summary(object))]
            };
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
                Protocol::S3 => " (s3)",
            };
            format!("{}{protocol}{}", receiver.address, if receiver.uses_tls() { " over TLS" } else { "" })
        }
        Object::Directory(directory) => format!("signs in at {}", directory.issuer),
        Object::Channel(channel) if channel.is_mail() => format!("mail through {}", channel.server),
        Object::Channel(channel) => output::cell(&channel.channel_type()),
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
            facts.map(|(field, values)| format!("{field} {}", output::cell(values))).collect::<Vec<_>>().join("; ")
        }
        Object::Delegation(it) => {
            format!("{} to {}", it.segment_group, output::some_of(&[&it.users[..], &it.groups].concat()))
        }
        Object::Organisation(organisation) => organisation.title().to_owned(),
        Object::PortalGroup(group) => group.start_page().unwrap_or_default(),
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

pub(crate) async fn diff(args: Diff, global: &Global) -> anyhow::Result<ExitCode> {
    let contents = read(&args.files)?;
    let client = crate::command::client(global)?;
    let before = all(&client, &[]).await?;
    let objects = &contents.objects;
    let shown = bulk::with_omitted(&before.objects, objects, args.loosen);
    // The broker does the comparison, because it knows which texts mean the same.
    let mut body =
        ApplyRequest { objects: objects.clone(), dry_run: true, prune: args.prune, ..ApplyRequest::default() };
    if !bulk::fits(objects)? {
        let deletes = if args.prune { bulk::pruned(&bulk::prunable(&before), objects, true)? } else { Vec::new() };
        let parts = bulk::parts(&before.objects, objects, deletes)?;
        anyhow::ensure!(parts.len() == 1, "{}: `diff` is limited to one transaction", bulk::SEVERAL);
        body = parts[0].request(true);
    }
    body.loosen = args.loosen;
    let mut answer: Verbatim<ApplyAnswer> =
        match client.change(Method::POST, "/api/v1/apply", &body, Wait::Committed).await {
            Ok(answer) => answer,
            Err(error) => {
                // The differences help to find the reason.
                if !output::is_json() {
                    show(&before.objects, &shown, &bulk::changes(&before.objects, &shown, args.prune))?;
                }
                return Err(explained(error, &contents));
            }
        };
    let changes = changes(&answer);
    let ended = if changes.is_empty() { 0 } else { ended_by(&client, &body).await? };
    if output::is_json() {
        answer.update(|answer| answer.ends_sessions = ended);
        output::json(&answer)?;
    } else {
        warn_about(&answer);
        // Local groups are listed only by kind.
        let mut old =
            all(&client, &[("kind", "Group".to_owned())]).await.map_or_else(|_| Vec::new(), |groups| groups.objects);
        old.extend(before.objects);
        // Omitting the field changes nothing.
        old.iter_mut().for_each(|object| object.set_disabled(None));
        show(&old, &shown, &changes)?;
        answer.access.iter().filter(|_| !changes.is_empty()).try_for_each(effects::preview)?;
        if ended > 0 {
            let sessions = if ended == 1 { "session" } else { "sessions" };
            warn(format_args!("this would end {ended} open {sessions}: `selvedge session list` shows them"));
        }
    }
    let fails = match args.fail_on_gain {
        true => answer.access.as_ref().context("the response does not say who gains access")?.may_gain(),
        false => !changes.is_empty(),
    };
    Ok(if fails { ExitCode::from(NO) } else { ExitCode::SUCCESS })
}

/// Asks every broker how many of its sessions a change would end.
async fn ended_by(client: &Client, body: &ApplyRequest) -> anyhow::Result<usize> {
    let mut ended = 0;
    let query = [("effects", false.to_string())];
    for broker in client.brokers().await? {
        match broker.change_with::<ApplyAnswer>(Method::POST, "/api/v1/apply", &query, body, Wait::Committed).await {
            Ok(answer) => ended += answer.ends_sessions,
            Err(error) => warn(format_args!("cannot count the sessions of a broker: {error}")),
        }
    }
    Ok(ended)
}

/// Checks the expected verdicts of all policies, with those of the given files.
pub(crate) async fn test(files: Files, global: &Global) -> anyhow::Result<ExitCode> {
    let contents = if files.files.is_empty() { Contents::default() } else { read(&files)? };
    let body = ApplyRequest { objects: contents.objects.clone(), dry_run: true, ..ApplyRequest::default() };
    let answer = crate::command::client(global)?.change(Method::POST, "/api/v1/apply", &body, Wait::Committed).await;
    let answer: ApplyAnswer = match answer.map_err(|error| explained(error, &contents)) {
        Ok(answer) => answer,
        Err(error) if error.downcast_ref::<Error>().is_some_and(|error| error.has_code("tests_failed")) => {
            output::result("error", error.to_string());
            warn(error);
            return Ok(ExitCode::from(NO));
        }
        Err(error) => return Err(error),
    };
    output::result("tests", &answer.tests);
    for skipped in &answer.tests.skipped {
        warn(format_args!("skipped: {}", output::cell(skipped)));
    }
    for failed in &answer.tests.failed {
        warn(contents.located(&output::cell(failed)));
    }
    output::line(format_args!("{} tests passed", answer.tests.passed))?;
    Ok(if answer.tests.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// Prints each changed object with the lines that differ.
pub(crate) fn show(before: &[Object], objects: &[Object], changes: &[(Key, String)]) -> anyhow::Result<()> {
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
            _ if !new.contains_key(&which) => (String::new(), String::new()),
            _ => (text(&old), text(&new)),
        };
        output::line(format_args!("{:?} `{}` {change}", key.kind, key.name))?;
        output::line(diff::lines(&old, &new))?;
    }
    Ok(())
}
