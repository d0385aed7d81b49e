//! Changes to objects that a repository manages.

use std::collections::BTreeMap;

use selvedge_api::config::ObjectChange;
use selvedge_domain::State;

/// In a pipeline, the URL of the repository often contains the job's token.
pub(crate) fn without_credentials(by: String) -> String {
    match reqwest::Url::parse(&by) {
        Ok(mut url) if url.scheme().starts_with("http") && url.authority().contains('@') => {
            // These fail only for URLs without a host.
            let _ = (url.set_password(None), url.set_username(""));
            url.into()
        }
        _ => by.trim().to_owned(),
    }
}

/// One warning for each repository whose objects somebody else changes.
pub(crate) fn warnings(before: &State, author: Option<&str>, changed: &[ObjectChange]) -> Vec<String> {
    let mut by_repository = BTreeMap::<String, Vec<String>>::new();
    for key in changed.iter().filter_map(ObjectChange::key) {
        if let Some(by) = before.managed_by(&key).filter(|by| author != Some(by) && author != Some("")) {
            by_repository.entry(by).or_default().push(key.name);
        }
    }
    let warning = |(by, names): (String, Vec<String>)| {
        let names = selvedge_broker_context::names::some_of(&names, "objects");
        format!("the repository `{by}` manages {names}: make this change there too, or its next apply will undo it")
    };
    by_repository.into_iter().map(warning).collect()
}
