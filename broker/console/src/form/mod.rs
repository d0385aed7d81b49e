//! Forms, described as tables of fields. A field's key is its path in the JSON of the type that the form fills in.

pub(super) mod names;
mod values;
mod view;

pub(super) use names::Source;
pub(super) use values::{Mistake, Values};
pub(super) use view::Fields;

/// The sections of a form.
pub(super) type Layout = &'static [Section];

/// Fields under one heading.
pub(super) struct Section {
    title: &'static str,
    /// What the keys of its fields begin with.
    prefix: &'static str,
    /// Closed unless a field in it is filled in.
    is_folded: bool,
    fields: &'static [Field],
}

pub(super) struct Field {
    path: &'static str,
    label: &'static str,
    input: Input,
    hint: &'static str,
    /// For a field of a nested object: only once that has another field.
    is_required: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    Text,
    /// Text of several lines.
    Lines,
    /// Never shown once it is stored.
    Secret,
    /// A file, which the browser turns into a `data:` URL.
    Image,
    Whole,
    Decimal,
    Flag,
    /// One of these values, each with its label.
    Choice(&'static [(&'static str, &'static str)]),
    /// Any of them.
    Choices(&'static [(&'static str, &'static str)]),
    /// A list in one box, separated by commas or spaces.
    Words,
    Name(Source),
    /// A list with a box for each item.
    Names(Source),
    /// A map with a box for each `name = value`. A name that is repeated has a list of values.
    Pairs(Source),
    /// The same with whole numbers as values.
    Numbers,
}

pub(super) const fn section(title: &'static str, fields: &'static [Field]) -> Section {
    Section { title, prefix: "", is_folded: false, fields }
}

pub(super) const fn folded(title: &'static str, prefix: &'static str, fields: &'static [Field]) -> Section {
    Section { title, prefix, is_folded: true, fields }
}

pub(super) const fn optional(path: &'static str, label: &'static str, input: Input, hint: &'static str) -> Field {
    Field { path, label, input, hint, is_required: false }
}

pub(super) const fn required(path: &'static str, label: &'static str, input: Input, hint: &'static str) -> Field {
    Field { path, label, input, hint, is_required: true }
}

impl Section {
    fn keyed(&self) -> impl Iterator<Item = (String, &Field)> {
        self.fields.iter().map(|field| (format!("{}{}", self.prefix, field.path), field))
    }
}

fn fields(layout: Layout) -> impl Iterator<Item = (String, &'static Field)> {
    layout.iter().flat_map(Section::keyed)
}

/// Something in every field.
#[cfg(test)]
pub(super) fn filled(layout: Layout, text: &str) -> Values {
    let mut values = Values::default();
    for (key, field) in fields(layout) {
        let typed = match field.input {
            Input::Text | Input::Image | Input::Secret | Input::Name(_) => vec![text.to_owned()],
            Input::Lines => vec![format!("{text}\n  {text}\n")],
            Input::Whole => vec!["7".to_owned()],
            Input::Decimal => vec!["-1.5".to_owned()],
            Input::Flag => vec!["true".to_owned()],
            Input::Choice(all) | Input::Choices(all) => vec![all[all.len() - 1].0.to_owned()],
            Input::Words => vec!["443, no".to_owned()],
            Input::Names(_) => vec![text.to_owned(), "other".to_owned()],
            Input::Pairs(_) => vec![format!("a = {text}")],
            Input::Numbers => vec!["a = 7".to_owned()],
        };
        typed.iter().for_each(|text| values.add(&key, text));
    }
    values
}
