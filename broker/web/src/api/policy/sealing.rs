//! Secret fields of configuration objects: sealed here, so that the log never has them in plain text.

use selvedge_broker_context::Problem;
use selvedge_broker_core::secrets::{Field, Secrets};
use selvedge_domain::command::SealedField;
use selvedge_domain::rows::SecretScope;
use selvedge_domain::spec::{Object, SecretText};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};

/// The object that secret fields belong to.
pub(crate) struct Owner<'a> {
    pub table: Table,
    pub name: &'a str,
    /// The stored object, if there is one.
    pub id: Option<Id>,
    /// True if the stored secrets must not be reused, because they would be sent elsewhere.
    pub is_moved: bool,
    pub scope: SecretScope,
}

impl Owner<'_> {
    /// The stored value of a field.
    pub fn stored(&self, state: &State, secrets: &Secrets, field: &str) -> Option<String> {
        let value = state.secret(self.table, self.id?, field)?.value;
        let opened = secrets.open(state, Field { kind: &self.table.name(), name: self.name, field }, &value).ok()?;
        String::from_utf8(opened.to_vec()).ok()
    }

    /// Seals the secrets that were entered. One that is stored already is not sealed again, because that would look like
    /// a change.
    pub fn seal<'f>(
        &self,
        state: &State,
        secrets: &Secrets,
        fields: impl IntoIterator<Item = (&'static str, &'f mut Option<SecretText>)>,
    ) -> Result<Vec<SealedField>, String> {
        let mut sealed = Vec::new();
        for (field, value) in fields {
            let Some(text) = value.as_ref().and_then(SecretText::text) else {
                if value.is_some() && self.stored(state, secrets, field).is_none() {
                    return Err(format!("`{field}` is required: no value is stored yet"));
                }
                continue;
            };
            if text.is_empty() {
                return Err(format!("`{field}` is empty"));
            }
            if self.is_moved || self.stored(state, secrets, field).as_deref() != Some(text) {
                let of = Field { kind: &self.table.name(), name: self.name, field };
                let value = secrets.seal(state, self.scope, of, text.as_bytes());
                let value = value.map_err(|error| format!("cannot encrypt `{field}`: {error}"))?;
                sealed.push(SealedField { field: field.to_owned(), value });
            }
        }
        Ok(sealed)
    }
}

/// Asks to try again if secrets were entered before the cluster has its first keys, seconds after its start.
pub(crate) fn check_keys(state: &State, objects: &mut [Object]) -> Result<(), Problem> {
    let is_entered = |secret: &mut Option<SecretText>| secret.as_ref().and_then(SecretText::text).is_some();
    let lacks_key = |object: &mut Object| {
        let (scope, is_entered) = match object {
            Object::Receiver(receiver) => {
                (SecretScope::Brokers, receiver.secrets().into_iter().any(|(_, secret)| is_entered(secret)))
            }
            Object::Channel(channel) => {
                (SecretScope::Brokers, channel.secrets().into_iter().any(|(_, secret)| is_entered(secret)))
            }
            Object::Directory(directory) => {
                (SecretScope::Web, directory.secrets().into_iter().any(|(_, secret)| is_entered(secret)))
            }
            _ => return false,
        };
        is_entered && state.newest_key(scope as i32).is_none()
    };
    if objects.iter_mut().any(lacks_key) {
        return Err(Problem::unavailable(
            "no_key",
            "the cluster has no encryption key for secrets yet: try again in a few seconds",
        ));
    }
    Ok(())
}
