//! Renders the fields of a form, with what was typed and what is wrong.

use askama::Template;
use askama::filters::HtmlSafe;

use super::{Field, Input, Layout, Mistake, Section, Values};
use crate::frame::link;

/// Values that belong to no field, and travel with the form.
const CARRIED: [&str; 6] = ["kind", "existing", "opened", "guide", "task", "next"];

#[derive(Template)]
#[template(path = "console/fields.html")]
pub(crate) struct Fields {
    carried: Vec<(String, String)>,
    /// Key of the field, and what is wrong.
    mistakes: Vec<(String, String)>,
    parts: Vec<Part>,
}

impl HtmlSafe for Fields {}

struct Part {
    section: &'static Section,
    is_open: bool,
    controls: Vec<Control>,
}

struct Control {
    key: String,
    field: &'static Field,
    /// One for each box.
    texts: Vec<String>,
    mistake: String,
    is_read_only: bool,
}

impl Fields {
    pub fn new(layout: Layout, values: &Values, mistakes: &[Mistake]) -> Self {
        let part = |section: &'static Section| {
            let controls: Vec<Control> =
                section.keyed().map(|(key, field)| Control::new(key, field, values, mistakes)).collect();
            let is_open = controls.iter().any(|it| !it.text().is_empty() || !it.mistake.is_empty());
            Part { section, is_open, controls }
        };
        let summary = |Mistake { key, why }: &Mistake| match super::fields(layout).find(|(own, _)| own == key) {
            Some((key, field)) => (key, format!("{}: {why}", field.label)),
            None => (String::new(), why.clone()),
        };
        Self {
            carried: CARRIED.map(|key| (key.to_owned(), values.one(key).to_owned())).into(),
            mistakes: mistakes.iter().map(summary).collect(),
            parts: layout.iter().map(part).collect(),
        }
    }

    /// Hides all other fields. Their values travel with the form unchanged.
    pub fn only(mut self, is_shown: fn(&str) -> bool) -> Self {
        for part in &mut self.parts {
            for hidden in part.controls.iter().filter(|control| !is_shown(&control.key)) {
                self.carried.extend(hidden.texts.iter().map(|text| (hidden.key.clone(), text.clone())));
            }
            part.controls.retain(|control| is_shown(&control.key));
        }
        self.parts.retain(|part| !part.controls.is_empty());
        self.mistakes.iter_mut().filter(|(key, _)| !is_shown(key)).for_each(|(key, _)| key.clear());
        self
    }
}

impl Control {
    fn new(key: String, field: &'static Field, values: &Values, mistakes: &[Mistake]) -> Self {
        let mut control = Self {
            texts: values.all(&key).into_iter().map(str::to_owned).collect(),
            mistake: mistakes.iter().find(|it| it.key == key).map(|it| it.why.clone()).unwrap_or_default(),
            is_read_only: key == "name" && !values.one("existing").is_empty(),
            key,
            field,
        };
        if control.texts.is_empty() || control.is_list() {
            control.texts.push(String::new());
        }
        control
    }

    fn text(&self) -> &str {
        &self.texts[0]
    }

    fn has(&self, value: &str) -> bool {
        self.texts.iter().any(|text| text == value)
    }

    fn is_list(&self) -> bool {
        matches!(self.field.input, Input::Names(_) | Input::Pairs(_) | Input::Numbers)
    }

    /// Where to ask for suggestions.
    fn suggestions(&self) -> Option<String> {
        match self.field.input {
            Input::Name(source) | Input::Names(source) | Input::Pairs(source) => {
                Some(link("/console/names", &[("source", &source.name()?)]))
            }
            _ => None,
        }
    }
}
