//! Configuration objects as people write them: YAML documents, each with `kind` and the fields of that kind.
//!
//! **Invariant:** objects written by this module read back unchanged.
//! **Invariant:** this module reads no files and no environment: callers say what `{env: NAME}` and `{file: PATH}` mean.

mod causes;
pub mod diff;
mod places;
mod quoting;
mod secrets;

use std::borrow::Cow;
use std::fmt;

pub use causes::brackets;
use serde::de::DeserializeOwned;
use serde_yaml_ng::{Mapping, Value};

use crate::spec::{Kind, Object};
pub use places::{known_region, known_region_names};

/// Every kind that `kind:` accepts.
pub const KINDS: [Kind; 19] = [
    Kind::Region,
    Kind::Zone,
    Kind::ConnectorGroup,
    Kind::SegmentGroup,
    Kind::Segment,
    Kind::Policy,
    Kind::Receiver,
    Kind::Directory,
    Kind::Posture,
    Kind::Group,
    Kind::Site,
    Kind::Workload,
    Kind::Software,
    Kind::PortalGroup,
    Kind::WebApplication,
    Kind::JoinRule,
    Kind::Channel,
    Kind::Organisation,
    Kind::Delegation,
];

/// What has its own `list` command, and is sometimes mistaken for a kind.
const LISTED: [&str; 10] =
    ["user", "device", "workload", "connector", "gateway", "agent", "portal", "session", "token", "key"];

/// Returns the text to which `{env: NAME}` or `{file: PATH}` refers, given `env` or `file` and what follows it, or why
/// there is none. A file that is asked for as `image` is returned as a `data:` URL.
pub type Elsewhere<'a> = &'a dyn Fn(&str, &str) -> Result<String, String>;

/// A document is not a valid object.
#[derive(Debug, thiserror::Error)]
#[error("{0}: {1}")]
pub struct Wrong(pub Place, pub String);

/// A position in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Name of the file, or `-`.
    pub file: String,
    /// Line, counted from 1.
    pub line: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// Parses the objects of one file.
pub fn parse(file: &str, text: &str, elsewhere: Elsewhere<'_>) -> Result<Vec<(Place, Object)>, Wrong> {
    let mut objects = Vec::new();
    for (first_line, document) in documents(text) {
        let document = Document { file, first_line, text: document, elsewhere };
        objects.extend(document.object()?);
    }
    Ok(objects)
}

/// Splits a file into YAML documents, each with the number of its first line. A line that starts with `---` separates
/// documents everywhere, even inside a block of text.
fn documents(text: &str) -> Vec<(usize, String)> {
    let mut documents = vec![(1, String::new())];
    for (at, line) in text.lines().enumerate() {
        let rest = line.strip_prefix("---").filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t']));
        match (rest, documents.last_mut()) {
            // Text after `---` on the same line belongs to the new document; the spaces preserve its column.
            (Some(rest), _) => documents.push((at + 1, format!("   {rest}\n"))),
            (None, Some((_, document))) if line.trim_end() != "..." => document.extend([line, "\n"]),
            (None, Some((_, document))) => document.push('\n'),
            (None, None) => {}
        }
    }
    documents
}

struct Document<'a> {
    file: &'a str,
    first_line: usize,
    text: String,
    elsewhere: Elsewhere<'a>,
}

impl Document<'_> {
    /// Parses the object; `None` if there are only comments.
    fn object(&self) -> Result<Option<(Place, Object)>, Wrong> {
        if let Some((line, why)) = causes::brackets(&self.text) {
            return Err(self.wrong(line, &why));
        }
        let value: Value = match self.text.trim().is_empty() {
            true => Value::Null,
            false => serde_yaml_ng::from_str(&self.text).map_err(|error| self.syntax(&error))?,
        };
        let mut fields = match value {
            Value::Null => return Ok(None),
            Value::Mapping(fields) => fields,
            _ => return Err(self.caused(self.begins(), "an object consists of `kind: ...` and its fields")),
        };
        if let Some((line, why)) = causes::of_fields(&self.text, &fields) {
            return Err(self.wrong(line, &why));
        }
        let Some(kind) = fields.remove("kind") else {
            return Err(self.caused(self.begins(), "`kind` is missing"));
        };
        let kind_line = self.text.lines().position(|line| line.starts_with("kind:"));
        let line = kind_line.unwrap_or(self.begins());
        let known = || KINDS.map(|kind| format!("{kind:?}")).join(", ");
        let kind = kind.as_str().ok_or_else(|| self.wrong(line, &format!("`kind` must be one of {}", known())))?;
        let is = |known: &Kind| format!("{known:?}").eq_ignore_ascii_case(kind.trim());
        let Some(kind) = KINDS.into_iter().find(is) else {
            return Err(self.wrong(line, &format!("`{kind}` is not a valid kind; use one of {}", known())));
        };
        if let Err((name, why)) = secrets::resolve(kind, self.elsewhere, &mut fields) {
            let at = self.text.lines().position(|line| line.starts_with(name)).unwrap_or(line);
            return Err(self.wrong(at, &why));
        }
        let object = match kind {
            Kind::Region => {
                let is_short = fields.len() == 1 + usize::from(fields.contains_key("audit_boundary"));
                if let Some(name) = fields.get("name").and_then(Value::as_str).filter(|_| is_short) {
                    let why =
                        format!("`{name}` is not a well-known city or cloud region: add `latitude` and `longitude`");
                    let known = known_region(name).ok_or_else(|| self.wrong(line, &why))?;
                    fields.insert("latitude".into(), known.latitude.into());
                    fields.insert("longitude".into(), known.longitude.into());
                }
                Object::Region(self.fields(kind, kind_line, fields)?)
            }
            Kind::Zone => Object::Zone(self.fields(kind, kind_line, fields)?),
            Kind::ConnectorGroup => Object::ConnectorGroup(self.fields(kind, kind_line, fields)?),
            Kind::SegmentGroup => Object::SegmentGroup(self.fields(kind, kind_line, fields)?),
            Kind::Segment => Object::Segment(self.fields(kind, kind_line, fields)?),
            Kind::Policy => Object::Policy(self.fields(kind, kind_line, fields)?),
            Kind::Receiver => Object::Receiver(Box::new(self.fields(kind, kind_line, fields)?)),
            Kind::Directory => Object::Directory(Box::new(self.fields(kind, kind_line, fields)?)),
            Kind::Posture => Object::Posture(Box::new(self.fields(kind, kind_line, fields)?)),
            Kind::Group => Object::Group(self.fields(kind, kind_line, fields)?),
            Kind::Site => Object::Site(self.fields(kind, kind_line, fields)?),
            Kind::Workload => Object::Workload(self.fields(kind, kind_line, fields)?),
            Kind::Software => Object::Software(Box::new(self.fields(kind, kind_line, fields)?)),
            Kind::Delegation => Object::Delegation(self.fields(kind, kind_line, fields)?),
            Kind::Channel => Object::Channel(Box::new(self.fields(kind, kind_line, fields)?)),
            Kind::JoinRule => Object::JoinRule(Box::new(self.fields(kind, kind_line, fields)?)),
            Kind::Organisation => Object::Organisation(self.fields(kind, kind_line, fields)?),
            Kind::PortalGroup => Object::PortalGroup(self.fields(kind, kind_line, fields)?),
            Kind::WebApplication => Object::WebApplication(Box::new(self.fields(kind, kind_line, fields)?)),
        };
        Ok(Some((self.place(line), object)))
    }

    /// Parses the fields except `kind`: from the text if possible, because only then do errors have line numbers.
    fn fields<T: DeserializeOwned>(&self, kind: Kind, kind_line: Option<usize>, fields: Mapping) -> Result<T, Wrong> {
        if let (Some(kind_line), false) = (kind_line, fields.is_empty()) {
            let mut lines: Vec<_> = self.text.lines().map(Cow::Borrowed).collect();
            lines[kind_line] = Cow::Borrowed("");
            secrets::insert(kind, &fields, &mut lines);
            let text: String = lines.iter().flat_map(|line| [&**line, "\n"]).collect();
            return serde_yaml_ng::from_str(&text).or_else(|error| {
                serde_yaml_ng::from_value(Value::Mapping(as_meant(fields))).map_err(|_| self.yaml(&error))
            });
        }
        serde_yaml_ng::from_value(Value::Mapping(as_meant(fields))).map_err(|error| self.yaml(&error))
    }

    /// Explains why the text is not valid YAML.
    fn syntax(&self, error: &serde_yaml_ng::Error) -> Wrong {
        let (line, message) = self.located(error);
        if let Some((line, why)) = causes::twice(&self.text, &message) {
            return self.wrong(line, &why);
        }
        match causes::in_words(&message) {
            words if words == message => self.caused(line, &message),
            words => self.wrong(line, &words),
        }
    }

    /// Explains why the fields do not match the kind.
    fn yaml(&self, error: &serde_yaml_ng::Error) -> Wrong {
        let (line, message) = self.located(error);
        self.wrong(line, &causes::in_words(&message))
    }

    /// Splits an error into its line and a message without position.
    fn located(&self, error: &serde_yaml_ng::Error) -> (usize, String) {
        let message = error.to_string();
        match error.location() {
            Some(at) => {
                let position = format!(" at line {} column {}", at.line(), at.column());
                (at.line().saturating_sub(1), message.replace(&position, ""))
            }
            None => (self.begins(), message),
        }
    }

    /// Returns an error for this line, or for an earlier one that is the likely cause.
    fn caused(&self, line: usize, message: &str) -> Wrong {
        match causes::of_syntax(&self.text, line) {
            Some((line, cause)) => self.wrong(line, &format!("{cause} ({message})")),
            None => self.wrong(line, message),
        }
    }

    /// Returns the first line that is neither blank nor a comment, counted from 0.
    fn begins(&self) -> usize {
        let says = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
        self.text.lines().position(says).unwrap_or_default()
    }

    fn place(&self, line: usize) -> Place {
        Place { file: self.file.to_owned(), line: self.first_line + line }
    }

    fn wrong(&self, line: usize, message: &str) -> Wrong {
        Wrong(self.place(line), message.to_owned())
    }
}

/// Corrects the YAML type of ports, which are text but often written as numbers, and of numbers, which are often
/// quoted.
fn as_meant(mut fields: Mapping) -> Mapping {
    for ports in ["tcp", "udp"] {
        for port in fields.get_mut(ports).and_then(Value::as_sequence_mut).into_iter().flatten() {
            if let Some(number) = port.as_u64() {
                *port = number.to_string().into();
            }
        }
    }
    let is_number = |name: &str| name.ends_with("_s") || matches!(name, "latitude" | "longitude" | "port");
    for (name, value) in &mut fields {
        match (name.as_str(), value) {
            (Some("check" | "weights"), Value::Mapping(inner)) => inner.values_mut().for_each(unquote_number),
            (Some(name), value) if is_number(name) => unquote_number(value),
            _ => {}
        }
    }
    fields
}

fn unquote_number(value: &mut Value) {
    if let Some(Value::Number(number)) = value.as_str().and_then(|text| serde_yaml_ng::from_str(text.trim()).ok()) {
        *value = Value::Number(number);
    }
}

/// Formats an object as a YAML document, without fields that have their default value.
pub fn yaml(object: &Object) -> Result<String, serde_yaml_ng::Error> {
    let mut object = object.clone();
    secrets::conceal(&mut object);
    let fields = match &object {
        Object::Region(object) => serde_yaml_ng::to_value(object),
        Object::Zone(object) => serde_yaml_ng::to_value(object),
        Object::ConnectorGroup(object) => serde_yaml_ng::to_value(object),
        Object::SegmentGroup(object) => serde_yaml_ng::to_value(object),
        Object::Segment(object) => serde_yaml_ng::to_value(object),
        Object::Policy(object) => serde_yaml_ng::to_value(object),
        Object::Receiver(object) => serde_yaml_ng::to_value(object),
        Object::Directory(object) => serde_yaml_ng::to_value(object),
        Object::Posture(object) => serde_yaml_ng::to_value(object),
        Object::Group(object) => serde_yaml_ng::to_value(object),
        Object::Site(object) => serde_yaml_ng::to_value(object),
        Object::Workload(object) => serde_yaml_ng::to_value(object),
        Object::Software(object) => serde_yaml_ng::to_value(object),
        Object::Delegation(object) => serde_yaml_ng::to_value(object),
        Object::Channel(object) => serde_yaml_ng::to_value(object),
        Object::JoinRule(object) => serde_yaml_ng::to_value(object),
        Object::Organisation(object) => serde_yaml_ng::to_value(object),
        Object::PortalGroup(object) => serde_yaml_ng::to_value(object),
        Object::WebApplication(object) => serde_yaml_ng::to_value(object),
    }?;
    let mut document = Mapping::new();
    document.insert("kind".into(), format!("{:?}", object.key().kind).into());
    if let Value::Mapping(fields) = fields {
        document
            .extend(fields.into_iter().filter(|(name, value)| !is_default(name.as_str().unwrap_or_default(), value)));
    }
    quoting::to_string(document.into())
}

fn is_default(name: &str, value: &Value) -> bool {
    match value {
        // `connector_groups` has no default: a segment without any must say so.
        Value::Sequence(items) => items.is_empty() && name != "connector_groups",
        // For these, `false` differs from leaving the field out.
        Value::Bool(set) => !set && !["approve_devices", "disabled", "prune", "tls"].contains(&name),
        Value::Number(number) => name.ends_with("_timeout_s") && number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        _ => false,
    }
}

/// Formats an object as JSON, with `kind` among its fields as in YAML.
pub fn json(object: &Object) -> serde_json::Result<serde_json::Value> {
    let mut object = object.clone();
    secrets::conceal(&mut object);
    let mut flat = serde_json::Map::from_iter([("kind".to_owned(), format!("{:?}", object.key().kind).into())]);
    if let serde_json::Value::Object(tagged) = serde_json::to_value(&object)? {
        flat.extend(tagged.into_iter().filter_map(|(_, fields)| fields.as_object().cloned()).flatten());
    }
    Ok(flat.into())
}

/// Parses a kind in any common spelling: `segment`, `Segments`, `connector-group`.
pub fn kind(text: &str) -> Result<Kind, String> {
    let plain = |text: &str| text.to_lowercase().replace(['-', '_'], "");
    let wanted = plain(text);
    let plural = |name: &str| name.strip_suffix('y').map_or(format!("{name}s"), |stem| format!("{stem}ies"));
    let is = |kind: &Kind| {
        let name = plain(&format!("{kind:?}"));
        wanted == name || wanted == plural(&name)
    };
    let known = || KINDS.map(|kind| format!("{kind:?}")).join(", ");
    let listed = LISTED.into_iter().find(|name| wanted == *name || wanted == plural(name));
    KINDS.into_iter().find(is).ok_or_else(|| match listed {
        Some(name) => format!("`{text}` is not a kind of configuration object; run `selvedge {name} list` instead"),
        None => format!("`{text}` is not a valid kind; use one of {}", known()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Policy, Segment, Zone};

    fn parse(file: &str, text: &str) -> Result<Vec<(Place, Object)>, Wrong> {
        super::parse(file, text, &|_, _| Err("not here".to_owned()))
    }

    const FILE: &str = "# zones\n---\nkind: Zone\nname: internal\n---\nkind: Segment\nname: crm\nhosts: [crm.internal]\ntcp: [\"8080\"]\nconnector_groups: [eu]\n--- # last\nname: sales\nkind: Policy\ncedar: |\n  permit(principal,\n    action, resource);\n";

    fn fails(text: &str) -> String {
        parse("f.yaml", text).expect_err("refused").to_string()
    }

    #[test]
    fn documents_are_read_in_order_with_their_line_numbers() {
        let read = parse("f.yaml", FILE).unwrap();
        let lines: Vec<usize> = read.iter().map(|(place, _)| place.line).collect();
        assert_eq!(lines, [3, 6, 13]);
        assert_eq!(read[0].1, Object::Zone(Zone { name: "internal".to_owned(), pass: false, search: false }));
        let Object::Policy(Policy { cedar, .. }) = &read[2].1 else { panic!("{:?}", read[2]) };
        assert_eq!(cedar, "permit(principal,\n  action, resource);\n");
    }

    #[test]
    fn written_objects_read_back_unchanged() {
        let objects: Vec<Object> = parse("f", FILE).unwrap().into_iter().map(|(_, object)| object).collect();
        let text: Vec<String> = objects.iter().map(|object| yaml(object).unwrap()).collect();
        let back: Vec<Object> =
            parse("f", &text.join("---\n")).unwrap().into_iter().map(|(_, object)| object).collect();
        assert_eq!(objects, back);
        assert!(!text[1].contains("networks") && !text[1].contains("idle"), "{}", text[1]);
        let Object::Segment(Segment { connector_groups, .. }) = &back[1] else { panic!("{:?}", back[1]) };
        assert_eq!(connector_groups, &["eu"]);

        let text = "kind: Segment\nname: db\nhosts:\n- db.internal\ntcp:\n- '3306'\nconnector_groups:\n- eu\nhealth_checks: on_access\n";
        assert_eq!(yaml(&parse("f", text).unwrap()[0].1).unwrap(), text);
        assert!(fails(&text.replace("on_access", "no")).contains("expected one of `always`, `on_access`, `never`"));
    }

    #[test]
    fn errors_name_file_and_line() {
        assert_eq!(
            fails("kind: Zone\nname: a\n---\n\nkind: Zone\nnome: b\n"),
            "f.yaml:6: unknown field `nome`, expected one of `name`, `pass`, `search`"
        );
        assert!(fails("\nkind: Nonsense\nname: x\n").starts_with("f.yaml:2: `Nonsense` is not a valid kind"));
        assert!(fails("# nothing\nname: x\n").starts_with("f.yaml:2: `kind` is missing"));
        assert!(fails("kind: Zone\n").contains("missing field `name`"));
        assert!(fails("kind: Zone\nname: [\n").starts_with("f.yaml:"));
        assert!(fails("- kind: Zone\n").starts_with("f.yaml:1: an object"));
        assert!(fails("kind: Zone\nname: a\nname: b\n").starts_with("f.yaml:"));
        assert!(fails("Kind: Zone\nname: a\n").starts_with("f.yaml:1: `kind` is missing"));
        assert!(fails("kind: Segment\nname: x\ntcp: [[80]]\nconnector_groups: []\n").starts_with("f.yaml:3: "));
        assert!(fails("{kind: Zone, nome: x}\n").contains("nome"));
    }

    #[test]
    fn common_mistakes_are_reported_with_their_line_and_what_to_write_instead() {
        let segment = "kind: Segment\nname: crm\nhosts: [crm.internal]\ntcp: [\"8080\"]\nconnector_groups: [eu]\n";
        let region = "kind: Region\nname: eu\nlatitude: 50.11\nlongitude: 8.68\n";
        let policy = "kind: Policy\nname: p\ncedar: |\n  permit(principal, action, resource)\n  when { principal in Group::\"a\" };\n";
        for (text, from, to, expected) in [
            (segment, "hosts: [crm.internal]", "hosts:\n\t- crm.internal", "f.yaml:4: this line starts with a tab"),
            (segment, "hosts: [", "hosts:\u{a0}[", "f.yaml:3: this line contains a non-breaking space"),
            (segment, "name: crm", "name: crm\u{a0}", "f.yaml:2: this line contains a non-breaking space"),
            (
                segment,
                "name: crm",
                "name: “crm”",
                "f.yaml:2: this line contains a typographic quotation mark (U+201C): use `\"`",
            ),
            (segment, "\"8080\"", "8000–8099", "f.yaml:4: this line contains a dash instead of a hyphen"),
            (segment, "[\"8080\"]", "&quot;8080&quot;", "f.yaml:4: this line contains `&quot;`"),
            (
                segment,
                "hosts: [crm.internal]",
                "hosts: crm.internal",
                "f.yaml:3: `hosts` must be a list: write `hosts: [crm.internal]`",
            ),
            (segment, "tcp: [\"8080\"]", "tcp: 8080", "f.yaml:4: `tcp` must be a list: write `tcp: [8080]`"),
            (
                region,
                "50.11",
                "50,11",
                "f.yaml:3: `latitude` contains a comma: write `latitude: 50.11`, with a decimal point",
            ),
            (region, "kind: Region", "```yaml\nkind: Region", "f.yaml:1: this line contains \"```\""),
            (
                region,
                "longitude: 8.68\n",
                "longitude: 8.68\nkind: Zone\n",
                "f.yaml:5: `kind` appears twice: is a `---` line",
            ),
            (
                region,
                "longitude: 8.68\n",
                "longitude: 8.68\n--\nkind: Zone\n",
                "f.yaml:5: objects are separated by `---`",
            ),
            (segment, "crm.internal", "*.internal", "f.yaml:3: `*` starts an alias in YAML"),
            (policy, "Group::\"a\"", "Group::“a”", "f.yaml:5: this line contains a typographic quotation mark"),
            (policy, "when { ", "when { principal is User &amp;&amp; ", "f.yaml:5: this line contains `&amp;`"),
        ] {
            let written = text.replace(from, to);
            assert_ne!(written, text);
            let said = fails(&written);
            assert!(said.contains(expected), "{written}\n{said}");
        }
    }

    #[test]
    fn equivalent_spellings_give_the_same_object() {
        let object = |text: &str| parse("f", text).unwrap().remove(0).1;
        let segment =
            object("kind: Segment\nname: a\nhosts: [a.test]\ntcp: [\"80\", \"90-99\"]\nconnector_groups: [g]\n");
        for text in [
            "kind: segment\nname: a\nhosts: [a.test]\ntcp: [80, 90-99]\nconnector_groups: [g]\n",
            "\n\nkind: SEGMENT  \n\nname: a\nhosts:\n- a.test\n\ntcp:\n- 80\n- 90-99\nconnector_groups: [\"g\"]",
        ] {
            assert_eq!(object(text), segment, "{text}");
        }
        let region = object("kind: Region\nname: a\nlatitude: 50.11\nlongitude: -8\n");
        assert_eq!(object("kind: Region\nname: a\nlatitude: \"50.11\"\nlongitude: ' -8'\n"), region);
        let quoted = "kind: Policy\nname: p\ncedar: 'permit(principal in Group::\"Büro – “Ost”\", action, resource); // – “x”'\n";
        assert!(matches!(object(quoted), Object::Policy(_)));
    }

    #[test]
    fn deep_nesting_is_rejected_immediately() {
        for (open, close) in [("[", "]"), ("{a: ", "}")] {
            let text = format!("kind: Zone\nname: {}{}\n", open.repeat(1 << 20), close.repeat(1 << 20));
            assert_eq!(fails(&text), "f.yaml:2: more than 100 brackets are open here");
        }
    }

    #[test]
    fn comments_alone_are_not_an_object() {
        assert!(parse("f", "").unwrap().is_empty());
        assert!(parse("f", "# a\n---\n# b\n...\n").unwrap().is_empty());
    }

    #[test]
    fn kinds_are_accepted_in_every_common_spelling() {
        for (text, wanted) in
            [("policies", Kind::Policy), ("Segment", Kind::Segment), ("connector-groups", Kind::ConnectorGroup)]
        {
            assert_eq!(kind(text), Ok(wanted));
        }
        assert!(kind("users").is_err_and(|error| error.contains("run `selvedge user list` instead")));
        assert!(kind("nonsense").is_err_and(|error| error.contains("use one of Region, ")));
    }
}
