//! What a form would do to the stored configuration that its author may not intend.

use selvedge_api::access::DirectoryList;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::spec::Object;

use super::ObjectForm;
use crate::form::{Mistake, Values};

pub(super) const SECRETS: [&str; 4] = ["client_secret", "token", "password", "url"];

/// Tells versions of an object apart.
pub(super) fn fingerprint(object: &Object) -> String {
    let hash = selvedge_domain::sha256(&[crate::review::written(object.clone()).as_bytes()]);
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns warnings. **Errors** unless `stored` is what the form was opened with.
pub(super) fn against_stored(
    form: &ObjectForm,
    values: &Values,
    stored: Option<&Object>,
) -> Result<Vec<String>, Vec<Mistake>> {
    if values.one("existing").is_empty() {
        return stored.map_or(Ok(Vec::new()), |_| {
            Err(Mistake::at("name", format!("Another {} already has this name", form.noun)))
        });
    }
    let stale = "This was changed or deleted since you opened it. Reopen it in a new tab and repeat your change";
    let unchanged = stored.filter(|object| fingerprint(object) == values.one("opened"));
    let before = unchanged.and_then(|object| form.values(object)).ok_or_else(|| Mistake::at("", stale))?;
    let secrets = || SECRETS.into_iter().filter(|key| !before.one(key).is_empty());
    if values.one("type") == "mail" && values.one("user").is_empty() {
        return Ok(secrets().map(|key| format!("The stored {key} will be deleted")).collect());
    }
    // The admin API keeps a secret that is left out.
    if let Some(key) = secrets().find(|key| values.one(key).is_empty()) {
        return Err(Mistake::at(
            key,
            "A stored secret cannot be cleared. Enter a new one, or reopen the form to keep it",
        ));
    }
    let replaced = secrets().filter(|key| values.new_secret(key).is_some());
    Ok(replaced.map(|key| format!("The stored {} will be replaced", key.replace('_', " "))).collect())
}

/// Warns if a new identity provider would take over the local directory.
pub(super) async fn hand_over(ask: &Ask, name: &str) -> Result<Option<String>, Refused> {
    let known: DirectoryList = ask.own("/api/v1/directories").await?;
    let local = known.directories.iter().find(|it| it.local && it.name.eq_ignore_ascii_case(name));
    Ok(local.map(|_| {
        "This is the local directory: its users, except owners, permanently lose their passkeys and passwords"
            .to_owned()
    }))
}
