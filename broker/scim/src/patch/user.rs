//! Applies the operations of a PATCH to a user.

use serde_json::{Map, Value, json};

use super::{Kind, Operation, Target};
use crate::attributes::{Attribute, ENTERPRISE, Form, Named, Resource};
use crate::error::Error;
use crate::filter::Filter;
use crate::resource::{flag, value_of};

/// Most elements that a PATCH may leave in one attribute of a user.
const ELEMENTS_MAX: usize = 1_000;

/// Applies operations to a user's JSON, in order.
///
/// **Errors** `invalidValue` if a value does not fit its attribute.
pub(crate) fn apply_to_user(user: &mut Value, operations: &[Operation]) -> Result<(), Error> {
    let Value::Object(object) = user else { return Err(Error::syntax("a user must be a JSON object")) };
    for operation in operations {
        match &operation.target {
            Target::At { named, .. } if named.attribute.name == "userName" && operation.kind == Kind::Remove => {
                return Err(Error::bad("mutability", "`userName` cannot be removed"));
            }
            Target::Enterprise => enterprise(object, operation)?,
            Target::At { named, .. } if named.attribute.read_only => {}
            Target::At { named, filter } => {
                let holder = if named.enterprise { extension(object)? } else { &mut *object };
                at(holder, *named, filter.as_ref(), operation)?;
            }
        }
    }
    Ok(())
}

fn enterprise(object: &mut Map<String, Value>, operation: &Operation) -> Result<(), Error> {
    if operation.kind == Kind::Remove || operation.value.is_null() {
        object.remove(ENTERPRISE);
        return Ok(());
    }
    let Value::Object(fields) = &operation.value else {
        return Err(Error::value("the value of an extension must be an object of its attributes"));
    };
    for (key, value) in fields {
        if let Some(named) = Resource::User.named(&format!("{ENTERPRISE}:{key}")) {
            let one = Operation { kind: operation.kind, target: Target::Enterprise, value: value.clone() };
            at(extension(object)?, named, None, &one)?;
        }
    }
    Ok(())
}

fn extension(object: &mut Map<String, Value>) -> Result<&mut Map<String, Value>, Error> {
    let extension = object.entry(ENTERPRISE).or_insert_with(|| json!({}));
    extension.as_object_mut().ok_or_else(|| Error::value("the enterprise extension must be an object"))
}

fn at(
    holder: &mut Map<String, Value>,
    named: Named,
    filter: Option<&Filter>,
    operation: &Operation,
) -> Result<(), Error> {
    let attribute = named.attribute;
    let before: Vec<Value> = primaries(holder, attribute).map(|element| value_of(element).clone()).collect();
    change(holder, named, filter, operation)?;
    // Only one element can be primary: the newer one.
    if primaries(holder, attribute).count() > 1
        && let Some(elements) = holder.get_mut(attribute.name).and_then(Value::as_array_mut)
    {
        let was = |element: &Value| is_primary(element) && before.contains(value_of(element));
        for element in elements.iter_mut().filter(|element| was(element)).filter_map(Value::as_object_mut) {
            element.retain(|key, _| !key.eq_ignore_ascii_case("primary"));
        }
    }
    Ok(())
}

fn primaries<'h>(holder: &'h Map<String, Value>, attribute: &Attribute) -> impl Iterator<Item = &'h Value> + use<'h> {
    let elements = holder.get(attribute.name).and_then(Value::as_array);
    elements.into_iter().flatten().filter(|element| is_primary(element))
}

fn is_primary(element: &Value) -> bool {
    let fields = element.as_object().into_iter().flatten();
    fields.filter(|(key, _)| key.eq_ignore_ascii_case("primary")).any(|(_, value)| flag(value) == Some(true))
}

fn change(
    holder: &mut Map<String, Value>,
    named: Named,
    filter: Option<&Filter>,
    operation: &Operation,
) -> Result<(), Error> {
    let attribute = named.attribute;
    // Null means unassigned.
    let removes = operation.kind == Kind::Remove || operation.value.is_null();
    match (filter, named.sub) {
        (Some(filter), sub) => {
            let elements = list(holder, attribute)?;
            elements_at(elements, filter, sub, operation, removes)
        }
        (None, Some(sub)) if attribute.form == Form::Many => {
            let elements = list(holder, attribute)?;
            if elements.is_empty() && !removes {
                elements.push(json!({}));
            }
            for element in elements.iter_mut().filter_map(Value::as_object_mut) {
                put_sub(element, sub, operation, removes);
            }
            Ok(())
        }
        (None, Some(sub)) => {
            let object = holder.entry(attribute.name).or_insert_with(|| json!({}));
            if !object.is_object() {
                *object = json!({});
            }
            if let Some(object) = object.as_object_mut() {
                put_sub(object, sub, operation, removes);
            }
            Ok(())
        }
        (None, None) if removes => {
            remove_whole(holder, attribute, operation);
            Ok(())
        }
        (None, None) => put_whole(holder, attribute, operation),
    }
}

/// `remove` with a value removes only those elements of a list, as Entra ID writes it; otherwise the whole attribute.
fn remove_whole(holder: &mut Map<String, Value>, attribute: &Attribute, operation: &Operation) {
    let gone: Vec<&Value> = match &operation.value {
        Value::Array(gone) if attribute.form == Form::Many => gone.iter().map(value_of).collect(),
        _ => Vec::new(),
    };
    match holder.get_mut(attribute.name) {
        Some(Value::Array(elements)) if !gone.is_empty() => {
            elements.retain(|element| !gone.contains(&value_of(element)))
        }
        _ => drop(holder.remove(attribute.name)),
    }
}

fn put_whole(holder: &mut Map<String, Value>, attribute: &Attribute, operation: &Operation) -> Result<(), Error> {
    let value = match (attribute.form, operation.value.clone()) {
        // `manager` may come in a list of one.
        (Form::Complex, Value::Array(mut elements)) if elements.len() == 1 => elements.remove(0),
        (_, value) => value,
    };
    match (attribute.form, value) {
        (Form::Complex, Value::Object(fields)) => {
            let object = holder.entry(attribute.name).or_insert_with(|| json!({}));
            if !object.is_object() {
                *object = json!({});
            }
            if let Some(object) = object.as_object_mut() {
                for (key, value) in fields {
                    // Ignores the case of names, so that no part appears twice.
                    let name = attribute.sub(&key).unwrap_or_default();
                    if !name.is_empty() {
                        object.insert(name.to_owned(), value);
                    }
                }
            }
        }
        (Form::Many, value) => {
            let new = match value {
                Value::Array(elements) => elements,
                one => vec![one],
            };
            let replaces = operation.kind == Kind::Replace;
            let there = if replaces { 0 } else { list(holder, attribute)?.len() };
            if there + new.len() > ELEMENTS_MAX {
                return Err(Error::value(format!("`{}` can have at most {ELEMENTS_MAX} elements", attribute.name)));
            }
            if replaces {
                holder.insert(attribute.name.to_owned(), new.into());
                return Ok(());
            }
            let elements = list(holder, attribute)?;
            for element in new {
                match elements.iter_mut().find(|there| value_of(there) == value_of(&element)) {
                    // The element exists already: replace it to update its other parts.
                    Some(there) => *there = element,
                    None => elements.push(element),
                }
            }
        }
        (_, value) => drop(holder.insert(attribute.name.to_owned(), value)),
    }
    Ok(())
}

fn elements_at(
    elements: &mut Vec<Value>,
    filter: &Filter,
    sub: Option<&'static str>,
    operation: &Operation,
    removes: bool,
) -> Result<(), Error> {
    if removes && sub.is_none() {
        elements.retain(|element| !filter.element(element));
        return Ok(());
    }
    if !removes && !elements.iter().any(|element| filter.element(element)) {
        // Entra ID sets `emails[type eq "work"].value` on users who have no such address yet.
        let made = filter.equalities().ok_or_else(|| Error::bad("noTarget", "no element matches the filter"))?;
        elements.push(Value::Object(made));
    }
    for element in elements.iter_mut().filter(|element| filter.element(element)) {
        let Some(object) = element.as_object_mut() else { continue };
        match (sub, &operation.value) {
            (Some(sub), _) => put_sub(object, sub, operation, removes),
            (None, Value::Object(fields)) => object.extend(fields.clone()),
            (None, other) => drop(object.insert("value".to_owned(), other.clone())),
        }
    }
    Ok(())
}

fn put_sub(object: &mut Map<String, Value>, sub: &str, operation: &Operation, removes: bool) {
    if removes {
        object.remove(sub);
    } else {
        object.insert(sub.to_owned(), operation.value.clone());
    }
}

fn list<'h>(holder: &'h mut Map<String, Value>, attribute: &Attribute) -> Result<&'h mut Vec<Value>, Error> {
    let list = holder.entry(attribute.name).or_insert_with(|| json!([]));
    list.as_array_mut().ok_or_else(|| Error::value(format!("`{}` must be a list", attribute.name)))
}
