//! What the columns of an imported table mean.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a column is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ColumnMeaning {
    /// The address, which becomes the user name.
    Email,
    /// The user name, where there is no address.
    UserName,
    /// The full name.
    Name,
    /// The first name, where there is no full name.
    FirstName,
    /// The last name, where there is no full name.
    LastName,
    /// Names of groups.
    Groups,
    /// The last day of access, which must not have passed.
    EndDate,
    /// The first day without access. A row is skipped if it has begun.
    AccountExpiry,
    /// A row is skipped unless this is empty, or a word such as `active` or `yes`.
    Status,
    /// A row is skipped unless this is empty, or a word such as `no`.
    Disabled,
    /// Not read.
    Ignored,
}

/// A column of an imported table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportColumn {
    /// Its title in the header row.
    pub title: String,
    /// How it is read.
    pub meaning: ColumnMeaning,
}

/// The text is not an [`ImportColumn`].
#[derive(Debug, thiserror::Error)]
#[error("write TITLE=MEANING, where the meaning is one of {}", ColumnMeaning::ALL.map(ColumnMeaning::as_str).join(", "))]
pub struct InvalidColumn;

impl ColumnMeaning {
    /// Every meaning.
    pub const ALL: [Self; 11] = [
        Self::Email,
        Self::UserName,
        Self::Name,
        Self::FirstName,
        Self::LastName,
        Self::Groups,
        Self::EndDate,
        Self::AccountExpiry,
        Self::Status,
        Self::Disabled,
        Self::Ignored,
    ];

    /// Its name in JSON and in commands.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Email => "email",
            Self::UserName => "user_name",
            Self::Name => "name",
            Self::FirstName => "first_name",
            Self::LastName => "last_name",
            Self::Groups => "groups",
            Self::EndDate => "end_date",
            Self::AccountExpiry => "account_expiry",
            Self::Status => "status",
            Self::Disabled => "disabled",
            Self::Ignored => "ignored",
        }
    }
}

impl FromStr for ImportColumn {
    type Err = InvalidColumn;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (title, name) = text.rsplit_once('=').ok_or(InvalidColumn)?;
        let name = name.trim().to_lowercase().replace(['-', ' '], "_");
        let meaning = ColumnMeaning::ALL.into_iter().find(|meaning| meaning.as_str() == name).ok_or(InvalidColumn)?;
        Ok(Self { title: title.trim().to_owned(), meaning })
    }
}
