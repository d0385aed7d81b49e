//! Values in the registry.

use std::io;

use selvedge_proto::os::windows::security::Sid;
use winreg::types::FromRegValue;
use winreg::{HKCU, HKLM, HKU, RegKey};

/// The path of a key.
pub(super) struct Key {
    is_of_machine: bool,
    path: &'static str,
}

impl Key {
    pub(super) const fn machine(path: &'static str) -> Self {
        Self { is_of_machine: true, path }
    }

    pub(super) const fn user(path: &'static str) -> Self {
        Self { is_of_machine: false, path }
    }

    /// `None` if the value does not exist; an error if it has another type.
    pub(super) fn text(&self, name: &str) -> io::Result<Option<String>> {
        self.read(name)
    }

    /// `None` if the value does not exist; an error if it has another type.
    pub(super) fn number(&self, name: &str) -> io::Result<Option<u32>> {
        self.read(name)
    }

    /// A number, which may be stored as text. With `user`, from that user's key, which exists while they are logged on.
    pub(super) fn numeric(&self, user: Option<&Sid>, name: &str) -> Option<u32> {
        let key = match user {
            Some(user) => HKU.open_subkey(format!(r"{user}\{}", self.path)).ok()?,
            None => self.root().open_subkey(self.path).ok()?,
        };
        key.get_value(name).ok().or_else(|| key.get_value::<String, _>(name).ok()?.trim().parse().ok())
    }

    /// Sets a value, or deletes it.
    pub(super) fn set_text(&self, name: &str, text: Option<&str>) -> io::Result<()> {
        let (key, _) = self.root().create_subkey(self.path)?;
        text.map_or_else(|| key.delete_value(name), |text| key.set_value(name, &text))
    }

    fn read<T: FromRegValue>(&self, name: &str) -> io::Result<Option<T>> {
        match self.root().open_subkey(self.path).and_then(|key| key.get_value(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            value => value.map(Some),
        }
    }

    fn root(&self) -> &'static RegKey {
        if self.is_of_machine { HKLM } else { HKCU }
    }
}
