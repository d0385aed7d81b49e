//! Terraform's types: constraints, conversion, and the common type of several values.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::rc::Rc;

use hcl_edit::expr::{Expression, ObjectKey};

use super::expression::{Failure, Outcome, constant, unsure};
use crate::import::value::{Fields, NULL, Type, Value};

/// Parses the `type` of a variable.
pub fn constraint(expression: &Expression) -> Option<Type> {
    let call = match expression {
        Expression::Variable(name) => {
            return match name.as_str() {
                "any" => Some(Type::Any),
                "bool" => Some(Type::Bool),
                "number" => Some(Type::Number),
                "string" => Some(Type::String),
                _ => None,
            };
        }
        Expression::FuncCall(call) => call,
        _ => return None,
    };
    let inner = call.args.get(0)?;
    Some(match call.name.name.as_str() {
        "list" => Type::List(Box::new(constraint(inner)?)),
        "set" => Type::Set(Box::new(constraint(inner)?)),
        "map" => Type::Map(Box::new(constraint(inner)?)),
        "tuple" => Type::Tuple(inner.as_array()?.iter().map(constraint).collect::<Option<_>>()?),
        "optional" => Type::Optional(Box::new((constraint(inner)?, call.args.get(1).map_or(NULL, constant)))),
        "object" => {
            let mut attributes = BTreeMap::new();
            for (key, value) in inner.as_object()?.iter() {
                let ObjectKey::Ident(name) = key else { return None };
                attributes.insert(name.as_str().to_owned(), constraint(value.expr())?);
            }
            Type::Object(attributes)
        }
        _ => return None,
    })
}

pub fn type_of(value: &Value) -> Type {
    match value {
        Value::Null(of) => of.clone(),
        Value::Bool(_) => Type::Bool,
        Value::Number(_) => Type::Number,
        Value::String(_) | Value::Id(_) => Type::String,
        Value::Tuple(items) => Type::Tuple(items.iter().map(type_of).collect()),
        Value::List(of, _) => Type::List(Box::new(of.clone())),
        Value::Set(of, _) => Type::Set(Box::new(of.clone())),
        Value::Object(fields) => Type::Object(fields.iter().map(|(name, one)| (name.clone(), type_of(one))).collect()),
        Value::Map(of, _) => Type::Map(Box::new(of.clone())),
        Value::Resource(_) => Type::Resource,
        Value::Unknown(_) => Type::Unknown,
    }
}

/// Returns true if a type is `part` or has it anywhere inside.
pub fn mentions(whole: &Type, part: &Type) -> bool {
    whole == part || parts(whole).into_iter().any(|inner| mentions(inner, part))
}

/// The type to which Terraform converts all these values. It knows more cases: those are unsure here.
pub fn common_type<'a>(values: impl IntoIterator<Item = &'a Value> + Clone) -> Result<Type, Failure> {
    let types: Vec<Type> = values.clone().into_iter().map(type_of).collect();
    unify(&types.iter().collect::<Vec<_>>()).ok_or_else(|| {
        let doubt = values.into_iter().find_map(Value::doubt);
        Failure::Unsure(doubt.unwrap_or_else(|| "cannot find the common type of these values".to_owned()))
    })
}

pub fn convert(value: &Value, to: &Type) -> Outcome {
    Ok(match (value, to) {
        (Value::Unknown(_), _) | (_, Type::Any) | (Value::Resource(_), Type::Resource) => value.clone(),
        (Value::Null(_), Type::Optional(optional)) => convert(&optional.1, &optional.0)?,
        (_, Type::Optional(optional)) => convert(value, &optional.0)?,
        (Value::Null(of), _) if *of == Type::Any || *of == plain(to) => Value::Null(plain(to)),
        (Value::Null(Type::Bool | Type::Number), Type::String) => Value::Null(Type::String),
        (Value::Bool(_), Type::Bool) | (Value::Number(_), Type::Number) => value.clone(),
        (Value::String(_) | Value::Id(_), Type::String) => value.clone(),
        (Value::Bool(is), Type::String) => Value::String(is.to_string()),
        (Value::Number(text), Type::String) => Value::String(text.clone()),
        (Value::String(text), Type::Bool) if text == "true" || text == "false" => Value::Bool(text == "true"),
        (Value::String(text), Type::Number) => match Value::number(text) {
            Some(number) => number,
            None => return unsure(format!("cannot convert `{text}` to a number")),
        },
        (Value::Tuple(items) | Value::List(_, items) | Value::Set(_, items), Type::List(of) | Type::Set(of)) => {
            let (of, items) = elements(value, items.iter(), of)?;
            match to {
                Type::Set(_) => set(of, items),
                _ => ordered(value).map(|_| Value::List(of, items.into()))?,
            }
        }
        (Value::Tuple(items), Type::Tuple(types)) if items.len() == types.len() => {
            Value::Tuple(items.iter().zip(types).map(|(item, to)| convert(item, to)).collect::<Result<_, _>>()?)
        }
        (Value::Object(fields) | Value::Map(_, fields), Type::Map(of)) => {
            let (of, values) = elements(value, fields.values(), of)?;
            Value::Map(of, Rc::new(fields.keys().cloned().zip(values).collect()))
        }
        (Value::Object(fields) | Value::Map(_, fields) | Value::Resource(fields), Type::Object(types)) => {
            let mut converted = Fields::new();
            for (name, to) in types {
                let attribute = match (fields.get(name), value, to) {
                    (Some(attribute), ..) => convert(attribute, to)?,
                    (None, Value::Resource(_), _) => {
                        Value::Unknown(format!("`{name}` is not known until it is deployed"))
                    }
                    (None, _, Type::Optional(_)) => convert(&NULL, to)?,
                    (None, ..) => return unsure(format!("the attribute `{name}` is required")),
                };
                converted.insert(name.clone(), attribute);
            }
            Value::Object(Rc::new(converted))
        }
        _ => return unsure(value.doubt().unwrap_or_else(|| "a value does not have the expected type".to_owned())),
    })
}

/// The elements of a tuple, list or set, if their order is known. Terraform sorts sets of other values by a hash.
pub fn ordered(value: &Value) -> Result<&[Value], Failure> {
    match (value, value.items()) {
        (Value::Set(..), Some(items)) if items.len() > 1 && items.iter().any(|item| rank(item).is_none()) => {
            unsure(value.doubt().unwrap_or_else(|| "the order of a set of objects is not known".to_owned()))
        }
        (_, Some(items)) => Ok(items),
        _ => unsure(value.doubt().unwrap_or_else(|| "expected a list".to_owned())),
    }
}

fn unify(types: &[&Type]) -> Option<Type> {
    let first = *types.first()?;
    let all = |is: fn(&Type) -> bool| types.iter().all(|one| is(one));
    let inside = || {
        let inner: Vec<&Type> = types.iter().flat_map(|one| parts(one)).collect();
        unify(&inner).filter(|_| !inner.iter().any(|one| mentions(one, &Type::Any))).map(Box::new)
    };
    let each = |at: usize| unify(&types.iter().map(|one| parts(one)[at]).collect::<Vec<_>>());
    if types.iter().any(|one| mentions(one, &Type::Unknown)) {
        return None;
    }
    if types.iter().all(|one| *one == first) {
        return Some(first.clone());
    }
    if all(|one| matches!(one, Type::Any | Type::Bool | Type::Number | Type::String)) {
        let typed = *types.iter().find(|one| ***one != Type::Any)?;
        let is_same = types.iter().all(|one| *one == typed || **one == Type::Any);
        return if is_same { Some(typed.clone()) } else { types.contains(&&Type::String).then_some(Type::String) };
    }
    let has_shape = |other: &&Type| match (first, other) {
        (Type::Tuple(one), Type::Tuple(other)) => one.len() == other.len(),
        (Type::Object(one), Type::Object(other)) => one.keys().eq(other.keys()),
        _ => false,
    };
    match first {
        Type::Tuple(items) if types.iter().all(has_shape) => {
            (0..items.len()).map(each).collect::<Option<_>>().map(Type::Tuple)
        }
        Type::Object(fields) if types.iter().all(has_shape) => {
            let attributes = fields.keys().enumerate().map(|(at, name)| Some((name.clone(), each(at)?)));
            attributes.collect::<Option<_>>().map(Type::Object)
        }
        _ if all(|one| matches!(one, Type::Tuple(_) | Type::List(_))) => inside().map(Type::List),
        _ if all(|one| matches!(one, Type::Object(_) | Type::Map(_))) => inside().map(Type::Map),
        _ if all(|one| matches!(one, Type::Set(_)) || *one == Type::Tuple(Vec::new())) => inside().map(Type::Set),
        _ => None,
    }
}

/// Converts the elements of a collection, and finds their type if the constraint leaves it open.
fn elements<'a>(
    collection: &Value,
    items: impl Iterator<Item = &'a Value>,
    to: &Type,
) -> Result<(Type, Vec<Value>), Failure> {
    let items: Vec<Value> = items.map(|item| convert(item, to)).collect::<Result<_, _>>()?;
    let of = match collection {
        _ if !mentions(to, &Type::Any) => return Ok((plain(to), items)),
        _ if !items.is_empty() => common_type(&items)?,
        Value::List(of, _) | Value::Set(of, _) | Value::Map(of, _) if *to == Type::Any => of.clone(),
        _ => plain(to),
    };
    let items = items.iter().map(|item| convert(item, &of)).collect::<Result<_, _>>()?;
    Ok((of, items))
}

fn set(of: Type, mut items: Vec<Value>) -> Value {
    if items.iter().all(|item| rank(item).is_some()) {
        items.sort_by(|one, other| rank(one).partial_cmp(&rank(other)).unwrap_or(Ordering::Equal));
        items.dedup();
        return Value::Set(of, items.into());
    }
    let mut distinct = Vec::new();
    for item in items {
        if item.doubt().is_some() || !distinct.contains(&item) {
            distinct.push(item);
        }
    }
    Value::Set(of, distinct.into())
}

/// The place of a value in a set.
fn rank(value: &Value) -> Option<(i128, &str)> {
    match value {
        Value::Number(text) => Some((text.parse().ok()?, "")),
        _ => Some((0, value.text()?)),
    }
}

/// A constraint without its defaults.
fn plain(constraint: &Type) -> Type {
    match constraint {
        Type::Optional(optional) => plain(&optional.0),
        Type::Tuple(items) => Type::Tuple(items.iter().map(plain).collect()),
        Type::Object(fields) => Type::Object(fields.iter().map(|(name, one)| (name.clone(), plain(one))).collect()),
        Type::List(of) => Type::List(Box::new(plain(of))),
        Type::Set(of) => Type::Set(Box::new(plain(of))),
        Type::Map(of) => Type::Map(Box::new(plain(of))),
        other => other.clone(),
    }
}

fn parts(whole: &Type) -> Vec<&Type> {
    match whole {
        Type::Tuple(items) => items.iter().collect(),
        Type::Object(fields) => fields.values().collect(),
        Type::List(of) | Type::Set(of) | Type::Map(of) => vec![of],
        Type::Optional(optional) => vec![&optional.0],
        _ => Vec::new(),
    }
}
