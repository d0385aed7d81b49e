//! Unicode normalisation of names: `ü` can be one character or two, and looks the same.
//!
//! **Invariant:** names are stored composed (NFC). The proposing broker composes them, never the log: other builds may
//! have different Unicode tables.
//!
//! Earlier versions stored names as received. Lookups therefore try both forms, and two names that differ only in form
//! stay distinct. An object that an existing policy already names is created in the form that the policy uses.

use std::borrow::Cow;

use selvedge_domain::State;
use selvedge_domain::rows::Policy;
use selvedge_domain::state::Shared;
use unicode_normalization::{IsNormalized, UnicodeNormalization as _, is_nfc_quick};

/// The name in composed form (NFC).
pub fn composed(name: &str) -> Cow<'_, str> {
    match is_nfc_quick(name.chars()) {
        IsNormalized::Yes => Cow::Borrowed(name),
        _ => Cow::Owned(name.nfc().collect()),
    }
}

/// Forms in which a name may be stored: composed, and decomposed as earlier versions may have received it.
pub fn forms(name: &str) -> impl Iterator<Item = String> + use<> {
    let composed = composed(name).into_owned();
    let before = (!name.is_ascii()).then(|| name.nfd().collect()).filter(|before| *before != composed);
    std::iter::once(composed).chain(before)
}

/// The form in which a name exists, preferring the given one; composed if none exists.
pub fn known(name: &str, is_known: impl Fn(&str) -> bool) -> String {
    let given = std::iter::once(name.to_owned());
    given.chain(forms(name)).find(|form| is_known(form)).unwrap_or_else(|| composed(name).into_owned())
}

/// The name for a new user or group: in the form used by a policy that waits for it, otherwise composed.
pub fn awaited(state: &State, kind: &str, name: &str) -> String {
    known(name, |form| !state.sharing::<Policy>(&Shared::written(kind, form)).is_empty())
}

/// The new name of an object currently called `own`: composed, unless that merely recomposes `own` into a name that is
/// taken.
pub fn renamed(new: &str, own: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let new = composed(new);
    if new != own && new == composed(own) && is_taken(&new) { own.to_owned() } else { new.into_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_look_the_same_are_equal_unless_both_already_exist() {
        let (one, two) = ("\u{fc}", "u\u{308}");
        assert_eq!((composed(two), composed(one), composed("u")), (one.into(), one.into(), "u".into()));
        assert_eq!(forms(one).collect::<Vec<_>>(), [one, two]);
        assert_eq!(forms("u").collect::<Vec<_>>(), ["u"]);
        assert_eq!(known(one, |form| form == two), two);
        assert_eq!(known(two, |_| false), one);
        assert_eq!(known(two, |_| true), two);
        assert_eq!(renamed(two, two, |_| false), one);
        assert_eq!(renamed(two, two, |name| name == one), two, "an existing pair stays distinct");
        assert_eq!(renamed(two, "x", |name| name == one), one, "the log rejects the duplicate");
    }
}
