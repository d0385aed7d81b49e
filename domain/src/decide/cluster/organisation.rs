//! Stores the organisation's name, logo and help contact.

use crate::decide::policy::apply::put_row;
use crate::decide::{Draft, invalid};
use crate::logo::Logo;
use crate::name::is_invisible;
use crate::{Event, Rejected, rows, spec};

/// Longest display name and help contact.
const TEXT_CHARS_MAX: usize = 200;

pub(crate) fn put(draft: &mut Draft, new: &spec::Organisation) -> Result<(), Rejected> {
    let wrong = |why: String| invalid(format!("organisation `{}`: {why}", new.name));
    for (field, text) in [("display_name", &new.display_name), ("help", &new.help)] {
        if text.chars().count() > TEXT_CHARS_MAX || text.contains(is_invisible) {
            return Err(wrong(format!("`{field}` must be one line of at most {TEXT_CHARS_MAX} visible characters")));
        }
    }
    crate::decide::people::directory::check_login_life(new.login_life_s).map_err(wrong)?;
    if !new.logo.is_empty() {
        Logo::parse(&new.logo).map_err(|error| wrong(format!("`logo`: {error}")))?;
    }
    let existing = draft.state.rows::<rows::Organisation>().next().map(|row| row.spec.name);
    if let Some(other) = existing.filter(|name| name.to_lowercase() != new.name.to_lowercase()) {
        return Err(wrong(format!(
            "a cluster has only one organisation: keep the name `{other}`, and set `display_name`"
        )));
    }
    let row = |id| rows::Organisation { id: Some(id), spec: new.clone() };
    put_row(draft, &new.name, row, Event::OrganisationPut, rows::Organisation::id);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::RejectedCode;
    use crate::testing::{Replica, apply, objects};

    #[test]
    fn a_cluster_has_one_organisation_with_plain_texts_and_a_history() {
        let mut replica = Replica::new();
        let put = |fields: &str| apply(objects(&format!("{{kind: Organisation, {fields}}}")));
        replica.done(replica.owner(), put("name: Acme"));
        let revision = replica.state.cluster().unwrap().policy_revision;
        for fields in ["name: other", r#"name: Acme, help: "a\r\nBcc: b""#, "name: Acme, logo: a.png"] {
            assert_eq!(replica.refused(replica.owner(), put(fields)), RejectedCode::Invalid, "{fields}");
        }
        replica.done(replica.owner(), put("name: acme, display_name: 'Müller & Söhne'"));
        assert_eq!(replica.state.organisation().unwrap().name, "Müller & Söhne");
        assert_eq!(replica.state.at_revision(revision).unwrap().organisation().unwrap().name, "Acme");
    }
}
