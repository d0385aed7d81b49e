//! Values as Terraform has them, including those that are not known.

use std::collections::BTreeMap;
use std::rc::Rc;

use unicode_normalization::UnicodeNormalization as _;

pub type Fields = BTreeMap<String, Value>;

pub const NULL: Value = Value::Null(Type::Any);
/// A decimal number with more digits than this may have been rounded on its way through an `f64`.
const FLOAT_DIGITS_MAX: usize = 15;

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null(Type),
    Bool(bool),
    /// In decimal notation, without superfluous zeros.
    Number(String),
    String(String),
    /// The ID that the resource with this address has once it is deployed.
    Id(String),
    Tuple(Rc<[Value]>),
    List(Type, Rc<[Value]>),
    Set(Type, Rc<[Value]>),
    Object(Rc<Fields>),
    Map(Type, Rc<Fields>),
    /// Some attributes of a resource. The others are unknown, not missing.
    Resource(Rc<Fields>),
    /// Could be any value. Has the reason.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    /// The constraint `any`, and the type of a literal `null`.
    Any,
    Bool,
    Number,
    String,
    Tuple(Vec<Type>),
    List(Box<Type>),
    Set(Box<Type>),
    Object(BTreeMap<String, Type>),
    Map(Box<Type>),
    /// In a constraint: an attribute that may be left out, and its default.
    Optional(Box<(Type, Value)>),
    Resource,
    Unknown,
}

/// A single setting of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    /// Left out, null or empty.
    Unset,
    Known(String),
    /// Has the reason.
    Unknown(String),
}

impl Value {
    /// Terraform keeps all strings in this normal form.
    pub fn string(text: &str) -> Self {
        Self::String(if text.is_ascii() { text.to_owned() } else { text.nfc().collect() })
    }

    pub fn integer(number: impl Into<i128>) -> Self {
        Self::Number(number.into().to_string())
    }

    /// Parses plain decimal notation.
    pub fn number(text: &str) -> Option<Self> {
        let (sign, digits) = text.strip_prefix('-').map_or(("", text), |digits| ("-", digits));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
        let is_digits = |part: &str| (1..=40).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) {
            return None;
        }
        Some(Self::Number(match (whole.trim_start_matches('0'), fraction.trim_end_matches('0')) {
            // Terraform has a negative zero.
            ("", "") if sign == "-" => return None,
            ("", "") => "0".to_owned(),
            ("", fraction) => format!("{sign}0.{fraction}"),
            (whole, "") => format!("{sign}{whole}"),
            (whole, fraction) => format!("{sign}{whole}.{fraction}"),
        }))
    }

    pub fn object(fields: impl IntoIterator<Item = (impl Into<String>, Self)>) -> Self {
        Self::Object(Rc::new(fields.into_iter().map(|(name, value)| (name.into(), value)).collect()))
    }

    pub fn tuple(items: impl IntoIterator<Item = Self>) -> Self {
        Self::Tuple(items.into_iter().collect())
    }

    pub fn from_json(json: &serde_json::Value) -> Self {
        use serde_json::Value as Json;
        match json {
            Json::Null => NULL,
            Json::Bool(is) => Self::Bool(*is),
            Json::Number(number) => {
                let text = number.to_string();
                let is_exact = !number.is_f64() || text.bytes().filter(u8::is_ascii_digit).count() <= FLOAT_DIGITS_MAX;
                let exact = Self::number(&text).filter(|_| is_exact);
                exact.unwrap_or_else(|| Self::Unknown(format!("the number {text} may have been rounded")))
            }
            Json::String(text) => Self::string(text),
            Json::Array(items) => Self::tuple(items.iter().map(Self::from_json)),
            Json::Object(fields) => Self::object(
                fields.iter().map(|(name, value)| (name.nfc().collect::<String>(), Self::from_json(value))),
            ),
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null(_))
    }

    pub fn items(&self) -> Option<&[Self]> {
        match self {
            Self::Tuple(items) | Self::List(_, items) | Self::Set(_, items) => Some(items),
            _ => None,
        }
    }

    pub fn fields(&self) -> Option<&Fields> {
        match self {
            Self::Object(fields) | Self::Map(_, fields) => Some(fields),
            _ => None,
        }
    }

    /// A string, number or boolean as a string.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::String(text) | Self::Number(text) => Some(text),
            Self::Bool(is) => Some(if *is { "true" } else { "false" }),
            _ => None,
        }
    }

    /// Why some part of the value is not known; none if all of it is.
    pub fn doubt(&self) -> Option<String> {
        match self {
            Self::Unknown(why) => Some(why.clone()),
            Self::Id(address) => Some(format!("the ID of `{address}` is not known until it is deployed")),
            Self::Resource(_) => Some("the attributes of a resource are not known until it is deployed".to_owned()),
            _ => {
                let fields = self.fields().into_iter().flat_map(Fields::values);
                self.items().into_iter().flatten().chain(fields).find_map(Self::doubt)
            }
        }
    }

    /// An attribute of a block. Every attribute of an unknown block is unknown.
    pub fn get(&self, name: &str) -> &Self {
        match self {
            Self::Unknown(_) => self,
            _ => self.fields().and_then(|fields| fields.get(name)).unwrap_or(const { &NULL }),
        }
    }

    /// The blocks or values of a list. An unknown list has one unknown element, which stands for any number of them.
    pub fn each(&self) -> &[Self] {
        match self {
            Self::Null(_) => &[],
            _ => self.items().unwrap_or(std::slice::from_ref(self)),
        }
    }

    pub fn setting(&self) -> Setting {
        match self.text() {
            Some("") => Setting::Unset,
            Some(text) => Setting::Known(text.to_owned()),
            None if self.is_null() => Setting::Unset,
            None => Setting::Unknown(self.doubt().unwrap_or_else(|| "it is not a single value".to_owned())),
        }
    }

    /// The text, unless it is unset or unknown.
    pub fn known(&self) -> Option<&str> {
        self.text().filter(|text| !text.is_empty())
    }
}
