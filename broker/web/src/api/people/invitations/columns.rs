//! Finds what the columns of a table mean, from the titles that spreadsheets and other systems' exports have.

use selvedge_api::import_columns::{ColumnMeaning as Meaning, ImportColumn};

/// One meaning for each title. None if no column names the users, so that this is not a header row.
pub(super) fn meanings(titles: &[&str], chosen: &[ImportColumn]) -> Option<Vec<Meaning>> {
    let choice = |title: &str| chosen.iter().rfind(|it| is_same(&it.title, title)).map(|it| it.meaning);
    let mut taken = Vec::from_iter(chosen.iter().map(|it| it.meaning));
    if taken.contains(&Meaning::UserName) {
        taken.push(Meaning::Email);
    }
    let mut meanings = Vec::from_iter(titles.iter().map(|title| choice(title)));
    // A vague title only gets a meaning that no other column has.
    for guess in [by_title, by_vague_title] {
        for (title, meaning) in titles.iter().zip(&mut meanings).filter(|(_, meaning)| meaning.is_none()) {
            *meaning = guess(&simplified(title)).iter().copied().find(|it| !taken.contains(it) || may_repeat(*it));
            taken.extend(*meaning);
        }
    }
    let meanings = Vec::from_iter(meanings.into_iter().map(|meaning| meaning.unwrap_or(Meaning::Ignored)));
    meanings.iter().any(|it| matches!(it, Meaning::Email | Meaning::UserName)).then_some(meanings)
}

pub(super) fn is_same(title: &str, other: &str) -> bool {
    title.trim().to_lowercase() == other.trim().to_lowercase()
}

fn may_repeat(meaning: Meaning) -> bool {
    matches!(meaning, Meaning::Groups | Meaning::Status | Meaning::Disabled | Meaning::EndDate | Meaning::AccountExpiry)
}

/// Google Workspace has `First Name [Required]`, and Entra ID `Block sign in (Yes/No) [accountEnabled]`.
fn simplified(title: &str) -> String {
    let title = title.split('[').next().unwrap_or(title).to_lowercase();
    title.replace("(yes/no)", "").replace(|c: char| !c.is_alphabetic(), "")
}

fn by_title(title: &str) -> &'static [Meaning] {
    match title {
        "email" | "mail" | "emailaddress" | "emailadresse" | "primaryemail" | "workemail" | "useremail" => {
            &[Meaning::Email]
        }
        "username" | "login" | "userprincipalname" | "userlogin" => &[Meaning::UserName],
        "name" | "fullname" | "displayname" => &[Meaning::Name],
        "firstname" | "givenname" | "userfirstname" => &[Meaning::FirstName],
        "lastname" | "surname" | "familyname" | "userlastname" => &[Meaning::LastName],
        "status" | "accountstatus" | "userstatus" | "employmentstatus" => &[Meaning::Status],
        "active" | "isactive" | "enabled" | "accountenabled" | "useraccountcontrol" => &[Meaning::Status],
        "disabled" | "accountdisabled" | "inactive" | "deactivated" | "archived" => &[Meaning::Disabled],
        "suspended" | "blocked" | "blockcredential" | "blocksignin" | "signinblocked" => &[Meaning::Disabled],
        "group" | "groups" => &[Meaning::Groups],
        "enddate" | "expires" | "expiry" | "expirydate" | "expirationdate" | "validuntil" => &[Meaning::EndDate],
        "accountexpirationdate" | "accountexpires" | "terminationdate" | "employeeleavedatetime" => {
            &[Meaning::AccountExpiry]
        }
        _ => &[],
    }
}

/// In Okta's reports, `User` is the full name, next to `Login`.
fn by_vague_title(title: &str) -> &'static [Meaning] {
    if title == "user" { &[Meaning::UserName, Meaning::Name] } else { &[] }
}
