//! Converts between objects and the values of their forms.
//!
//! **Invariant:** an object gets a form only if that form, sent back untouched, gives the same object.
//! **Invariant:** fields that were left blank never make a policy concern everybody or everything.

use selvedge_domain::name::check_object;
use selvedge_domain::spec::{Kind, Object, Rule};
use serde_json::{Value, json};

use super::ObjectForm;
use crate::form::{Mistake, Values};

impl ObjectForm {
    /// `None` if the form cannot represent the object.
    pub(super) fn values(&self, object: &Object) -> Option<Values> {
        // A form leaves `prune` as it is, and its author takes a lead's policy over.
        let mut object = object.clone();
        object.delegated_to_mut().into_iter().for_each(String::clear);
        if let Object::Group(group) = &mut object {
            group.prune = None;
        }
        if let Object::Segment(segment) = &mut object {
            for timeout in [&mut segment.idle_timeout_s, &mut segment.absolute_timeout_s] {
                timeout.take_if(|seconds| *seconds == 0);
            }
        }
        let mut json = json!(object)[format!("{:?}", self.kind)].take();
        match &object {
            Object::Policy(policy) => {
                let rule = policy.allow.as_deref().or(policy.deny.as_deref())?;
                json["effect"] = if policy.allow.is_some() { "allow" } else { "deny" }.into();
                json["rule"] = json!(rule);
                json["everybody"] = is_for_everybody(rule).into();
                json["everything"] = is_for_everything(rule).into();
            }
            Object::Receiver(receiver) => json["tls"] = receiver.tls.map(|tls| tls.to_string()).into(),
            Object::Posture(profile) => json["files"] = profile.files.iter().map(|file| file.path.as_str()).collect(),
            _ => {}
        }
        let values = Values::from_json(self.layout, &json);
        (self.object(&values).ok()? == object.as_written()).then_some(values)
    }

    pub(super) fn object(&self, values: &Values) -> Result<Object, Vec<Mistake>> {
        let mut json = values.to_json(self.layout)?;
        let blame = |error: serde_json::Error| values.wrong_type(self.layout, &error);
        check_object(values.one("name"))
            .map_err(|error| Mistake::at("name", crate::frame::plain(&error.to_string())))?;
        if self.kind == Kind::Receiver {
            json["tls"] = values.one("tls").parse::<bool>().ok().into();
        }
        if self.kind == Kind::Policy {
            let rule: Option<Rule> = serde_json::from_value(json["rule"].take()).map_err(blame)?;
            let waits_for = json["waits_for"].take();
            json = policy(&rule.unwrap_or_default(), values)?;
            if !waits_for.is_null() {
                json["waits_for"] = waits_for;
            }
            if !values.one("expires").is_empty() {
                json["expires"] = values.one("expires").into();
            }
        }
        serde_json::from_value(json!({ format!("{:?}", self.kind): json })).map_err(blame)
    }
}

fn policy(rule: &Rule, values: &Values) -> Result<Value, Vec<Mistake>> {
    let is_ticked = |key| values.one(key) == "true";
    let mut mistakes = Vec::new();
    if values.one("effect") == "allow" && (is_for_everybody(rule) || is_ticked("everybody")) {
        mistakes.extend(Mistake::at(
            "rule.groups",
            "Enter groups, users, directories or workloads: only deny rules apply to everyone",
        ));
    } else if is_for_everybody(rule) != is_ticked("everybody") {
        mistakes.extend(Mistake::at("rule.groups", "Either enter groups, users or workloads, or select “Everyone”"));
    }
    if is_for_everything(rule) && !is_ticked("everything") {
        mistakes.extend(Mistake::at("rule.segments", "Enter applications or application groups"));
    } else if is_for_everything(rule) != is_ticked("everything") {
        mistakes.extend(Mistake::at("rule.segments", "Either enter applications, or select “All applications”"));
    }
    if !mistakes.is_empty() {
        return Err(mistakes);
    }
    Ok(json!({ "name": values.one("name"), "simulate": is_ticked("simulate"), values.one("effect"): rule }))
}

fn is_for_everybody(rule: &Rule) -> bool {
    rule.groups.is_empty() && rule.users.is_empty() && rule.workloads.is_empty() && rule.directories.is_empty()
}

fn is_for_everything(rule: &Rule) -> bool {
    rule.segments.is_empty() && rule.segment_groups.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::editor::layouts::{ALL, GITHUB, MAIL_SERVER};
    use crate::form::filled;
    use crate::review::Draft;

    fn parsed(text: &str) -> Object {
        Draft { text: text.to_owned(), ..Draft::default() }.objects().unwrap().remove(0)
    }

    #[test]
    fn whatever_a_form_writes_survives_the_review_and_is_read_back() {
        for form in ALL.iter().chain([&MAIL_SERVER, &GITHUB]) {
            for text in ["plain", "no", "true", "1.10", "8:00", "null", "---", "R&D, \"Zürich\" #1: <b> = 'x'"] {
                let mut values = filled(form.layout, text);
                [("name", "a"), ("everybody", ""), ("everything", "")].iter().for_each(|it| values.set(it.0, it.1));
                let object = form.object(&values).unwrap_or_else(|why| panic!("{}: {why:?}", form.noun));
                let draft = Draft::of(vec![object.clone()], &[], String::new()).with_form(&values);
                assert_eq!(draft.objects(), Ok(vec![object]), "{}", draft.text);
                assert!(form.values(&parsed(&draft.text)).is_some(), "{}", draft.text);
            }
        }
    }

    #[test]
    fn an_object_that_a_form_would_simplify_gets_no_form() {
        for text in [
            "{kind: Policy, name: a, cedar: 'permit(principal, action, resource);'}",
            "{kind: Policy, name: a, allow: {software: [a], to: [b]}}",
            "{kind: Policy, name: a, allow: {anonymous: true, segments: [b]}}",
            "{kind: Policy, name: a, allow: {groups: [a]}, tests: [{user: b, to: 'c:1', allowed: false}]}",
            "{kind: Policy, name: a, deny: {groups: [' a']}}",
            "{kind: Policy, name: a, deny: {when: {attributes: {'a=b': c}}}}",
            "{kind: Policy, name: a, deny: {when: {login_level: ['a b']}}}",
            "{kind: Posture, name: a, files: [{path: /a, sha256: ab}]}",
            "{kind: Posture, name: a, files: [/a], help: \"two\\nlines\"}",
            "{kind: Segment, name: a, hosts: [a.test], published_by: b}",
        ] {
            let object = parsed(text);
            assert!(ObjectForm::of(object.key().kind).unwrap().values(&object).is_none(), "{text}");
        }
    }
}
