//! What was typed into a form, and its conversion to and from JSON.

use axum::http::StatusCode;
use selvedge_broker_web::ask::Refused;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Field, Input, Layout, fields};
use crate::frame::sentence;
use crate::visitor::{SIGNED_OUT, Visitor};

/// Stands for a secret that is stored already.
const STORED: &str = "(stored secret)";
/// Somebody who is signed out gets a form back only up to this size, because each box takes memory to render.
const SIGNED_OUT_BOXES_MAX: usize = 500;

/// Keys and texts, as browsers send them.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Values(Vec<(String, String)>);

/// Why a form is not accepted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mistake {
    /// The field to mark; empty if no single one is at fault.
    pub key: String,
    pub why: String,
}

impl Mistake {
    pub fn at(key: &str, why: impl Into<String>) -> Vec<Self> {
        vec![Self { key: key.to_owned(), why: why.into() }]
    }
}

impl Values {
    /// Fills in a form. Whatever it has no field for is left out.
    pub fn from_json(layout: Layout, json: &Value) -> Self {
        let mut values = Self::default();
        for (key, field) in fields(layout) {
            let value = key.split('.').fold(json, |value, part| &value[part]);
            field.texts(value).iter().for_each(|text| values.add(&key, text));
        }
        values
    }

    pub fn add(&mut self, key: &str, text: &str) {
        self.0.push((key.to_owned(), text.to_owned()));
    }

    pub fn set(&mut self, key: &str, text: &str) {
        self.0.retain(|(own, _)| own != key);
        self.add(key, text);
    }

    /// Refuses a large form from a stranger.
    pub fn admit(&self, visitor: &Visitor) -> Result<(), Refused> {
        match self.0.len() <= SIGNED_OUT_BOXES_MAX
            || visitor.is_only_lead
            || visitor.may(selvedge_domain::Permission::Read)
        {
            true => Ok(()),
            false => Err(Refused { status: StatusCode::UNAUTHORIZED, why: SIGNED_OUT.to_owned() }),
        }
    }

    pub fn pairs(&self) -> &[(String, String)] {
        &self.0
    }

    /// The boxes of a field that are not blank.
    pub fn all(&self, key: &str) -> Vec<&str> {
        let own = self.0.iter().filter(|(own, text)| own == key && !trimmed(text).is_empty());
        own.map(|(_, text)| text.as_str()).collect()
    }

    /// The first of them, trimmed; empty if there is none.
    pub fn one(&self, key: &str) -> &str {
        self.all(key).first().copied().map_or("", trimmed)
    }

    /// A secret that was typed, as opposed to one that is kept.
    pub fn new_secret(&self, key: &str) -> Option<&str> {
        Some(self.one(key)).filter(|text| !text.is_empty() && *text != STORED)
    }

    pub fn to_json(&self, layout: Layout) -> Result<Value, Vec<Mistake>> {
        let mut json = json!({});
        let mut mistakes = Vec::new();
        for (key, field) in fields(layout).filter(|(key, _)| !self.one(key).is_empty()) {
            match field.value(&self.all(&key)) {
                Ok(value) => *key.split('.').fold(&mut json, |value, part| &mut value[part]) = value,
                Err(why) => mistakes.extend(Mistake::at(&key, why)),
            }
        }
        for (key, _) in fields(layout).filter(|(key, field)| field.is_required && self.one(key).is_empty()) {
            let parents = key.rsplit_once('.').into_iter().flat_map(|(parents, _)| parents.split('.'));
            if parents.fold(&json, |value, part| &value[part]).is_object() {
                mistakes.extend(Mistake::at(&key, "This field is required"));
            }
        }
        if mistakes.is_empty() { Ok(json) } else { Err(mistakes) }
    }

    pub fn parse<T: DeserializeOwned>(&self, layout: Layout) -> Result<T, Vec<Mistake>> {
        serde_json::from_value(self.to_json(layout)?).map_err(|error| self.wrong_type(layout, &error))
    }

    /// Explains a value that its field accepts but the API's type does not.
    pub fn wrong_type(&self, layout: Layout, error: &serde_json::Error) -> Vec<Mistake> {
        let message = error.to_string();
        let repeats_name = |key: &str| {
            let texts = self.all(key);
            map_of(&texts).is_some_and(|map| map.len() < texts.len())
        };
        if message.starts_with("invalid type: sequence")
            && let Some((key, _)) = fields(layout).find(|(key, _)| repeats_name(key))
        {
            return Mistake::at(&key, "Each name can appear only once");
        }
        let mistakes = self.blame(layout, &message);
        match mistakes.first() {
            Some(first) if message.starts_with("invalid type") || message.starts_with("invalid value") => {
                Mistake::at(&first.key, "The value is invalid or out of range")
            }
            _ => mistakes,
        }
    }

    /// What to show for an answer of the admin API. The form stays, so that nothing typed is lost.
    pub fn refusal(&self, layout: Layout, refused: &Refused) -> Vec<Mistake> {
        match refused.status {
            StatusCode::UNAUTHORIZED => Mistake::at("", SIGNED_OUT),
            _ => self.blame(layout, &refused.why),
        }
    }

    /// Finds the field that a message of the admin API is about, by the values and field names that it quotes.
    pub fn blame(&self, layout: Layout, message: &str) -> Vec<Mistake> {
        let about = format!(" `{}`: ", self.one("name"));
        let message = message.split_once(&about).map_or(message, |(_, rest)| rest).trim_end_matches(", in quotes");
        let without_examples = message.split_once("such as").map_or(message, |(before, _)| before);
        let quotes: Vec<&str> = match message.contains('`') {
            true => without_examples.split('`').skip(1).step_by(2).collect(),
            false => words(message).filter(|word| fields(layout).any(|(_, field)| field.path == *word)).collect(),
        };
        let likeness = |key: &str, field: &Field| {
            let is_typed = |wanted: &str| self.all(key).iter().any(|text| field.has_item(text, wanted));
            let points = quotes.iter().map(|quote| match quote.split_once(": ") {
                Some((name, value)) if field.is_called(name) && is_typed(value) => 5,
                _ if is_typed(quote) && key != "name" => 4,
                _ if field.is_called(quote) => 2 + u8::from(!self.one(key).is_empty()),
                _ => u8::from(is_typed(quote)),
            });
            points.max().filter(|points| *points > 0)
        };
        let likely = fields(layout).filter_map(|(key, field)| Some((likeness(&key, field)?, key)));
        let key = likely.min_by_key(|(points, _)| std::cmp::Reverse(*points)).map(|(_, key)| key);
        let labelled = fields(layout).fold(message.to_owned(), |text, (_, field)| {
            let label = format!("“{}”", field.label);
            text.replace(&format!("`{}`", field.leaf()), &label).replace(&format!("`{}`", field.path), &label)
        });
        // A value at the beginning must not get a capital letter.
        let why = match labelled.strip_prefix('`') {
            Some(rest) => format!("“{}", rest.replacen('`', "”", 1)),
            None => labelled,
        };
        Mistake::at(&key.unwrap_or_default(), sentence(&why))
    }
}

/// Parses a number of seconds, or a duration with a unit as on the command line.
fn seconds(text: &str) -> Option<u32> {
    let units = [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400), ("", 1)];
    units.into_iter().find_map(|(unit, unit_s)| text.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(unit_s))
}

impl Field {
    /// `texts` is not empty.
    fn value(&self, texts: &[&str]) -> Result<Value, &'static str> {
        if self.input == Input::Lines {
            return Ok(texts[0].trim_start_matches('\u{feff}').replace("\r\n", "\n").into());
        }
        let texts: Vec<&str> = texts.iter().copied().map(trimmed).collect();
        if self.input != Input::Words && texts.iter().any(|text| text.contains(char::is_control)) {
            return Err("Remove tabs and other control characters");
        }
        let text = texts[0];
        Ok(match self.input {
            Input::Choice(all) | Input::Choices(all) if texts.iter().any(|it| all.iter().all(|own| own.0 != *it)) => {
                return Err("Select one of the listed options");
            }
            Input::Secret if text == STORED => json!({ "sealed": true }),
            Input::Secret if text.contains(STORED) => return Err("Clear this field before you enter a new secret"),
            Input::Text | Input::Image | Input::Lines | Input::Secret | Input::Choice(_) | Input::Name(_) => {
                text.into()
            }
            Input::Whole if self.path.ends_with("_s") => {
                seconds(text).ok_or("Enter a whole number of seconds, or a duration such as 30m, 12h or 90d")?.into()
            }
            Input::Whole => text.parse::<u32>().map_err(|_| "Enter a whole number, such as 3600")?.into(),
            Input::Decimal => {
                text.parse::<f64>().ok().filter(|it| it.is_finite()).ok_or("Enter a number, such as 50.1")?.into()
            }
            Input::Flag => (text == "true").into(),
            Input::Words if words(text).next().is_none() => return Err("Enter at least one value"),
            Input::Words => words(text).collect(),
            Input::Choices(_) | Input::Names(_) => texts.into(),
            Input::Pairs(_) => map_of(&texts).ok_or("Use the format name = value")?.into(),
            Input::Numbers => {
                let number = |(name, value): (String, Value)| Some((name, value.as_str()?.parse::<u32>().ok()?));
                let numbers: Option<Value> = map_of(&texts).and_then(|map| map.into_iter().map(number).collect());
                numbers.ok_or("Use the format name = number, with each name once")?
            }
        })
    }

    fn texts(&self, value: &Value) -> Vec<String> {
        match (self.input, value) {
            (_, Value::Null | Value::Bool(false)) => Vec::new(),
            (Input::Secret, _) => vec![STORED.to_owned()],
            (Input::Words, _) => vec![items(value).join(", ")],
            (Input::Pairs(_) | Input::Numbers, Value::Object(map)) => map
                .iter()
                .flat_map(|(name, value)| items(value).into_iter().map(move |item| format!("{name} = {item}")))
                .collect(),
            // In the order in which a browser sends them back.
            (Input::Choices(all), _) => {
                all.iter().map(|(own, _)| (*own).to_owned()).filter(|own| items(value).contains(own)).collect()
            }
            _ => items(value),
        }
    }

    fn has_item(&self, text: &str, wanted: &str) -> bool {
        let is_it = |item: &str| trimmed(item).eq_ignore_ascii_case(wanted);
        match self.input {
            Input::Flag | Input::Secret => false,
            Input::Words => words(text).any(is_it),
            Input::Pairs(_) | Input::Numbers => text.splitn(2, '=').any(is_it),
            _ => is_it(text),
        }
    }

    fn leaf(&self) -> &'static str {
        self.path.rsplit_once('.').map_or(self.path, |(_, leaf)| leaf)
    }

    fn is_called(&self, name: &str) -> bool {
        self.path == name
            || self.path.split('.').any(|part| part.replace('_', "").eq_ignore_ascii_case(&name.replace('_', "")))
    }
}

/// Also removes the invisible marks that come with pasted text.
fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}'))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty())
}

fn items(value: &Value) -> Vec<String> {
    match value {
        Value::Array(all) => all.iter().flat_map(items).collect(),
        Value::String(text) => vec![text.clone()],
        other => vec![other.to_string()],
    }
}

fn map_of(texts: &[&str]) -> Option<Map<String, Value>> {
    let mut map = Map::new();
    for text in texts {
        let (name, value) = text.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
        // `a != b` must not pass for `a! = b`.
        if name.is_empty() || value.is_empty() || name.ends_with(['!', '<', '>']) || value.starts_with('=') {
            return None;
        }
        let more = |known: &mut Value| *known = [items(known), vec![value.to_owned()]].concat().into();
        map.entry(name).and_modify(more).or_insert(value.into());
    }
    Some(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_may_have_a_unit() {
        assert_eq!(["90", "2m", "90d"].map(seconds), [Some(90), Some(120), Some(7_776_000)]);
        assert_eq!(["d", "5ms", "-1h", "99999d"].map(seconds), [None; 4]);
    }
}
