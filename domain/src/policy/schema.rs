//! The Cedar schema that ships with the product.

use std::sync::LazyLock;

use cedar_policy::{Schema, Validator};

/// The schema as Cedar text.
pub const SCHEMA: &str = include_str!("selvedge.cedarschema");

/// Maximum depth at which policies dereference entities; a request's entities are built to match.
pub const DEREFERENCES_MAX: u32 = 1;

pub(super) static VALIDATOR: LazyLock<Validator> = LazyLock::new(|| validator(SCHEMA));

/// `talk` has a schema of its own: a policy for any action reads a context that agents do not have.
pub(super) static TALK_VALIDATOR: LazyLock<Validator> = LazyLock::new(|| validator(include_str!("talk.cedarschema")));

fn validator(schema: &str) -> Validator {
    let (schema, _) =
        Schema::from_cedarschema_str(schema).expect("the schema is part of the program, and a test parses it");
    Validator::new(schema)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schema_is_parsed_without_warnings() {
        let (_, warnings) = Schema::from_cedarschema_str(SCHEMA).unwrap();
        let warnings: Vec<String> = warnings.map(|w| w.to_string()).collect();
        assert!(warnings.is_empty(), "{warnings:?}");
        assert_eq!(VALIDATOR.schema().actions().count(), 3);
        assert_eq!(TALK_VALIDATOR.schema().actions().count(), 1);
    }
}
