//! `admin.change` records as sentences. Unknown actions are described by the objects that they changed.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{SHOWN, cell, field, label, some_of};

/// Longer values are left to the full record.
const VALUE_BYTES_MAX: usize = 60;

/// Actions whose changes, if they have any, say more than their phrase.
const TOLD_BY_CHANGES: &[&str] = &[
    "apply",
    "cluster.settings",
    "connector.move",
    "directory.put",
    "group.patch",
    "group.replace",
    "group.role",
    "made.revoke",
    "portal_token.create",
    "publish",
    "user.groups",
    "user.patch",
    "user.replace",
];

pub(super) fn sentence(record: &Value, names: &Value) -> String {
    let text = |name: &str| record[name].as_str().unwrap_or_default();
    let changes = record["changes"].as_array().map(Vec::as_slice).unwrap_or_default();
    let actor = match text("actor_name") {
        "" => subject(text("actor"), changes, names),
        name => name.to_owned(),
    };
    let action = text("action");
    // An apply has a list of targets.
    let target = if action == "apply" { text("target").to_owned() } else { subject(text("target"), changes, names) };
    let reason = if text("reason").is_empty() { String::new() } else { format!(" ({})", text("reason")) };
    let dated = if action == "user.end_date" { end_date(changes, names) } else { None };
    let known = phrase(action, text("target"));
    let deed = match known {
        Some(phrase) => phrase.replace("{}", &target),
        None if action.contains(" /") => format!("call {action}"),
        None if target.is_empty() => format!("perform \"{}\"", label(action)),
        None => format!("perform \"{}\" on {target}", label(action)),
    };
    match text("outcome") {
        "done" if action == "logout.provider" && record["unchanged"] == true => {
            return format!("the identity provider of {actor} reported a logout that matched no sign-in");
        }
        "done" => {}
        outcome if action == "join" && !reason.is_empty() => {
            let who = if target.is_empty() { "a token" } else { text("target") };
            return format!("rule {actor} refused {who}: {}{reason}", label(outcome));
        }
        "unknown" => return format!("{actor} tried to {deed}: the outcome is unknown"),
        outcome => return format!("{actor} tried to {deed}: {}{reason}", label(outcome)),
    }
    if let Some(told) = irregular(action, &actor, &target, changes) {
        return told;
    }
    // A record that was made from the log may have all fields, not only those that changed.
    let describe = |change: &Value| clause(change, record["recovered"].is_null() || !change["old"].is_null(), names);
    let clauses: Vec<String> = if !changes.is_empty() && (known.is_none() || TOLD_BY_CHANGES.contains(&action)) {
        changes.iter().map(describe).collect()
    } else {
        // Memberships can confer a role, so they are named even as a side effect. An import has too many.
        let memberships = changes.iter().filter(|change| change["kind"] == "membership" && action != "user.import");
        std::iter::once(dated.unwrap_or_else(|| past(&deed))).chain(memberships.map(describe)).collect()
    };
    let unchanged = if record["unchanged"] == true { ", which changed nothing" } else { "" };
    format!("{actor} {}{unchanged}{reason}", clauses.join("; "))
}

/// What an action does, starting with a verb in the infinitive. `{}` stands for the target.
fn phrase(action: &str, target: &str) -> Option<&'static str> {
    Some(match action {
        "access.answer" => "answer {}",
        "access.approve" => "approve {}",
        "access.refuse" => "deny {}",
        "apply" => "apply {}",
        "backup.create" => "create a backup at {}",
        "backup.key" => "set the backup recovery key to {}",
        "broker.demote" => "demote {} to learner",
        "broker.drain" => "drain {}",
        "broker.leave" => "remove {} from Raft",
        "broker.promote" => "promote {} to voter",
        "broker.remove" => "remove {}",
        "broker.role" => "assign the voter role to {}",
        "broker.undrain" => "return {} to service",
        "broker.withdraw_role" => "take the voter role from {}",
        "ca.abandon" => "discard the new CA {}",
        "ca.finish" => "finish the rotation to CA {}",
        "ca.import" => "import certificates for CA {}",
        "ca.remove_import" => "remove the imported certificates of CA {}",
        "ca.renew" => "renew CA {}",
        "ca.rollback" => "roll back the rotation to CA {}",
        "ca.rotate" => "start a rotation to CA {}",
        "ca.sign_new" => "start signing with CA {}",
        "cluster.autopilot" => "configure the autopilot",
        "cluster.limit" => "change the limit {}",
        "cluster.raise_version" => "finalise the upgrade",
        "cluster.recover" => "recover the cluster as {}",
        "ca.emergency" => "replace the certificate authority after a theft",
        "cluster.leave-out" => "leave {} out of the recovered cluster",
        "cluster.recover-owner" => "create a recovery token with the owner role",
        "cluster.restore" => "restore the cluster as {}",
        "cluster.rewind-time" => "set cluster time back",
        "cluster.rolled_back" => "report that the cluster was rolled back before {}",
        "cluster.secret_key" => "rotate the secret key of scope {}",
        "cluster.settings" => "change the cluster settings",
        "cluster.transfer" if target == "broker/" => "move the leadership to another broker",
        "cluster.transfer" => "move the leadership to {}",
        "connector.move" => "move {} to another group",
        "device.approve" => "approve {}",
        "device.posture" => "report the posture of {}",
        "directory.put" => "configure directory {}",
        "sync.confirm" => "confirm the held changes of directory {}",
        "sync.report" => "configure the sync of directory {}",
        "sync.stop" => "end the sync of directory {}",
        "enrol" | "join" => "enrol {}",
        "group.create" => "create group {}",
        "group.role" => "change the role of {}",
        "directory.disconnect" => "disconnect directory {}",
        "directory.dismiss" => "dismiss the failed requests of directory {}",
        "directory.silence_limit" => "change the limit for silence of directory {}",
        "key.create" => "create a join token for {}",
        "leave" => "leave the cluster",
        "login" => match target {
            "" => "sign in",
            "api" => "sign in to the console or CLI",
            "portal" => "sign in to a portal",
            "password" => "sign in with a password",
            _ => "sign in on {}",
        },
        "logout" => match target {
            "api" => "sign out of the console or CLI",
            "portal" => "sign out of a portal",
            _ => "sign out on {}",
        },
        "logout.provider" => "sign out at the identity provider",
        "made.adopt" => "adopt the credentials created by {}",
        "made.revoke" => "revoke the credentials created by {}",
        "mode.confirm" => "confirm enforcement for {}",
        "mode.put" => "set the mode of {}",
        "name.release" => "release the former members of {}",
        "name.different" => "settle {} as different from the earlier holders",
        "name.same" => "settle {} as the same as the earlier holder",
        "passkey.add" => "add a passkey",
        "passkey.remove" => "remove a passkey",
        "password.change" => "change their password",
        "password.forgot" => "ask for a link to replace their password",
        "password.recover" => "replace their forgotten password",
        "phone.disable" => "turn off phone access for {}",
        "phone.enable" => "turn on phone access for {}",
        "phone.export" => "export a phone profile for {}",
        "publish" => "publish applications under {}",
        "readmit" => "readmit {}",
        "readmit.reject" => "refuse to readmit {}",
        "readmit.request" => "request readmission",
        "release" => "release {} from quarantine",
        "renew" => "renew its certificate",
        "session.cut" if target.starts_with("user/") => "terminate the sessions of {}",
        "session.cut" => "terminate {}",
        "receiver.dismiss" => "dismiss the rejected records of {}",
        "receiver.resend" => "start resending rejected records to {}",
        "token.create" => "create token {}",
        "user.accept" => "accept their invitation",
        "user.add" | "user.import" => "invite {}",
        "user.end_date" => "change an end date of {}",
        "user.expire" | "policy.expire" => "apply the end date of {}",
        "membership.expire" => "apply a membership's end date",
        "user.create" => "create user {}",
        "user.groups" => "change the groups of {}",
        "user.resend" => "resend invitations to {}",
        "user.reset" => "reset the account of {}",
        "user.sign_out" => "sign {} out everywhere",
        "user.rename" => "rename {}",
        "user.merge" => "merge {} with their directory's user",
        "user.unlock" => "unlock the account of {}",
        "user.make_owner" => "make {} an owner",
        "user.remove_owner" => "remove the owner role of {}",
        _ if action.contains(' ') => return None,
        _ => match action.rsplit('.').next()? {
            "create" => "create {}",
            "delete" => "delete {}",
            "disable" => "disable {}",
            "enable" => "enable {}",
            "patch" | "replace" => "update {}",
            "revoke" => "revoke {}",
            "test" => "test {}",
            _ => return None,
        },
    })
}

/// Successful actions that do not read as actor and phrase.
fn irregular(action: &str, actor: &str, target: &str, changes: &[Value]) -> Option<String> {
    Some(match action {
        "enrol" => format!("{target} enrolled with join token {actor}"),
        "join" => {
            let joined = changes.iter().find(|change| change["new"]["claims"]["sub"].is_string())?;
            let who = cell(joined["new"]["claims"].get("sub"));
            format!("{who} ({}) joined by rule {actor}", cell(joined.get("name")))
        }
        "user.rename" => {
            let former = changes.iter().find_map(|change| change["old"]["user_name"].as_str())?;
            format!("{actor} renamed {former} to {target}")
        }
        "update.advance" => format!("{actor} updated {}", changes.first()?["new"]["updated"].as_str()?),
        "update.fail" => format!("{actor} stopped an update, because {}", changes.first()?["new"]["failure"].as_str()?),
        "logout.provider" => {
            let revoked = changes.iter().map(|it| format!("{} {}", cell(it.get("kind")), cell(it.get("name"))));
            let revoked = revoked.collect::<Vec<_>>().join(", ");
            let also = if revoked.is_empty() { "" } else { ", which also revoked " };
            format!("{actor} was signed out by their identity provider{also}{revoked}")
        }
        "logout.refused" => format!("{actor} was signed out because their identity provider refused them"),
        "mode.put" => format!("{actor} set {target} to {}", changes.first()?["new"]["mode"].as_str()?),
        _ => return None,
    })
}

/// Says which end date was set or removed. The last change counts: an earlier one may drop a date that has passed.
fn end_date(changes: &[Value], names: &Value) -> Option<String> {
    let change = changes.iter().rfind(|change| change["kind"] == "user")?;
    let user = change["name"].as_str()?;
    let (whose, date) = match change["new"].get("expires_ms") {
        Some(date) => (user.to_owned(), date.as_u64()),
        None => {
            let [old, new] =
                ["old", "new"].map(|side| change[side]["membership_ends"].as_array().cloned().unwrap_or_default());
            let set = new.iter().find(|end| !old.contains(end));
            let group = set.or_else(|| old.iter().find(|end| !new.contains(end)))?["group"].as_str()?;
            (
                format!("{user} in group {}", names[group].as_str().unwrap_or(group)),
                set.and_then(|end| end["expires_ms"].as_u64()),
            )
        }
    };
    Some(match date {
        Some(at_ms) => format!("set the end date of {whose} to {}", crate::end_date::text(at_ms)),
        None => format!("removed the end date of {whose}"),
    })
}

fn past(phrase: &str) -> String {
    let (verb, rest) = phrase.split_once(' ').unwrap_or((phrase, ""));
    let verb = match verb {
        "set" | "reset" => verb.to_owned(),
        "leave" => "left".to_owned(),
        "resend" => "resent".to_owned(),
        "enrol" => "enrolled".to_owned(),
        "readmit" => "readmitted".to_owned(),
        "apply" | "deny" => verb.replace('y', "ied"),
        _ => format!("{}ed", verb.trim_end_matches('e')),
    };
    format!("{verb} {rest}")
}

/// Names `device/1-42`, `device:laptop` or a SPIFFE ID, preferably as it was called at the time.
fn subject(reference: &str, changes: &[Value], names: &Value) -> String {
    let path = reference.strip_prefix("spiffe://").and_then(|rest| rest.split_once('/')).map(|(_, path)| path);
    let Some((kind, id)) = path.unwrap_or(reference).split_once(['/', ':']) else { return reference.to_owned() };
    if kind.is_empty() || id.starts_with('/') || !kind.chars().all(|c| c.is_ascii_alphabetic() || c == '_') {
        return reference.to_owned();
    }
    let about = changes.iter().filter(|change| change["id"] == id && change["kind"] != "secret");
    let recorded = about.filter_map(|change| change["name"].as_str()).find(|name| *name != id);
    match (kind, recorded.or(names[id].as_str())) {
        ("user", Some(name)) => name.to_owned(),
        ("user", None) if reference.starts_with("user:") => id.to_owned(),
        ("request", Some(user)) => format!("the access request of {user}"),
        (_, name) => format!("{} {}", noun(kind), name.unwrap_or(id)),
    }
}

fn noun(kind: &str) -> String {
    match kind {
        "account" => "the account of".to_owned(),
        "key" | "enrolment" => "join token".to_owned(),
        "login" => "a sign-in of".to_owned(),
        "request" => "access request".to_owned(),
        _ => label(kind),
    }
}

/// One changed object: `changed group Ops (role: admin)`.
fn clause(change: &Value, has_only_differences: bool, names: &Value) -> String {
    let text = |name: &str| change[name].as_str().unwrap_or_default();
    if text("kind") == "membership" && text("change") != "changed" {
        let (verb, direction, side) =
            if text("change") == "created" { ("added", "to", "new") } else { ("removed", "from", "old") };
        let role = change[side]["role"].as_str().filter(|role| *role != "none").map(|role| format!(" (role {role})"));
        let group = cell(change[side].get("group"));
        return format!("{verb} {} {direction} group {group}{}", text("name"), role.unwrap_or_default());
    }
    let object = format!("{} {} {}", text("change"), noun(text("kind")), text("name")).trim_end().to_owned();
    let name_field = if text("kind") == "group" { "display_name" } else { "name" };
    let former = change["old"][name_field].as_str().filter(|old| text("change") == "changed" && *old != text("name"));
    let object = former.map_or(object, |old| format!("renamed {} {old} to {}", noun(text("kind")), text("name")));
    let new = super::with_names(&change["new"], names);
    let sides = ["added", "removed"].into_iter().filter_map(|side| change[side].as_object());
    let listed: BTreeSet<&String> = sides.flat_map(|fields| fields.keys()).collect();
    let mut fields = Vec::new();
    for (name, value) in new.as_object().into_iter().flatten().filter(|(name, _)| name.as_str() != "generation") {
        if (former.is_some() && name == name_field) || listed.contains(name) {
            continue;
        }
        let value = field(name, value);
        let is_short = (1..=VALUE_BYTES_MAX).contains(&value.len());
        fields.push(if is_short { format!("{}: {value}", label(name)) } else { label(name) });
    }
    fields.extend(listed.into_iter().map(|name| format!("{}: {}", label(name), elements(change, name, names))));
    if text("change") == "changed" && text("kind") != "secret" && has_only_differences && !fields.is_empty() {
        format!("{object} ({})", fields.join(", "))
    } else {
        object
    }
}

/// What a long field gained and lost: `added ann, bob; removed cy`.
fn elements(change: &Value, name: &str, names: &Value) -> String {
    let side = |side: &str| {
        let text = |it: &Value| field(name, &super::with_names(it.get("name").unwrap_or(it), names));
        let texts: Vec<String> = change[side][name].as_array()?.iter().map(text).collect();
        let is_short = texts.iter().take(SHOWN).all(|text| text.len() <= VALUE_BYTES_MAX);
        Some(format!("{side} {}", if is_short { some_of(&texts) } else { texts.len().to_string() }))
    };
    Vec::from_iter(["added", "removed"].into_iter().filter_map(side)).join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_and_attempts_read_as_sentences_without_codes() {
        let account = json!([{ "kind": "account", "id": "1-18", "name": "bob", "change": "changed",
            "new": { "invited_until_ms": 1_769_846_400_000_u64 } }]);
        let member = json!([{ "kind": "membership", "name": "bob", "change": "created",
            "new": { "group": "Ops", "role": "admin" } }]);
        let group = json!([{ "kind": "SegmentGroup", "name": "web", "change": "created" }]);
        let renamed = json!([{ "kind": "user", "id": "1-18", "name": "rob", "old": { "user_name": "bob" } }]);
        let moved = json!([{ "kind": "Segment", "name": "b", "change": "changed", "old": { "name": "a" }, "new": { "name": "b" } }]);
        let none = json!([]);
        let undated = json!([{ "kind": "user", "name": "bob", "new": { "expires_ms": null } }]);
        let dated = json!([{ "kind": "user", "name": "bob",
            "new": { "membership_ends": [{ "group": "1-7", "expires_ms": 1_000 }] } }]);
        for (action, target, outcome, changes, expected) in [
            ("user.accept", "user/1-18", "done", &account, "accepted their invitation"),
            ("user.reset", "user/1-18", "done", &account, "reset the account of bob"),
            ("user.rename", "user/1-18", "done", &renamed, "renamed bob to rob"),
            ("user.end_date", "user/1-18", "done", &undated, "removed the end date of bob"),
            (
                "user.end_date",
                "user/1-18",
                "done",
                &dated,
                "set the end date of bob in group laptop to 1970-01-01T00:00:01Z",
            ),
            ("user.add", "user:bob", "done", &member, "invited bob; added bob to group Ops (role admin)"),
            ("apply", "SegmentGroup/web", "done", &group, "created application group web"),
            ("apply", "Segment/a", "done", &moved, "renamed application a to b"),
            ("revoke", "device/1-7", "done", &none, "revoked device laptop"),
            ("revoke", "device/1-8", "not_found", &none, "tried to revoke device 1-8: not found"),
            ("login", "password", "wrong_code", &none, "tried to sign in with a password: wrong code"),
            ("backup.create", "s3://a/b", "done", &none, "created a backup at s3://a/b"),
            ("POST /api/v1/apply", "", "forbidden", &none, "tried to call POST /api/v1/apply: forbidden"),
            ("novel", "", "done", &account, "changed the account of bob (invited until: 2026-01-31T08:00:00Z)"),
            ("device.wipe", "device/1-7", "done", &none, "performed \"device wipe\" on device laptop"),
        ] {
            let record = json!({ "actor_name": "ann", "action": action, "target": target, "outcome": outcome, "changes": changes });
            assert_eq!(sentence(&record, &json!({ "1-7": "laptop" })), format!("ann {expected}"));
        }
    }

    #[test]
    fn a_provider_logout_names_what_it_revoked() {
        let mut record = json!({ "action": "logout.provider", "actor_name": "ann", "outcome": "done" });
        assert_eq!(sentence(&record, &Value::Null), "ann was signed out by their identity provider");
        record["changes"] = json!([{ "kind": "portal token", "name": "ci", "change": "deleted" }]);
        assert!(sentence(&record, &Value::Null).ends_with(", which also revoked portal token ci"));
    }
}
