//! Reads the status columns of other systems' exports. An unknown value counts as inactive, because an invitation grants
//! access.

/// Flags in Active Directory's `userAccountControl`.
const ACCOUNT_DISABLE: u32 = 0x2;
const NORMAL_ACCOUNT: u32 = 0x200;

/// Returns true if a column such as `Status` or `Enabled` permits an invitation.
pub(super) fn is_active(value: &str) -> bool {
    if let Ok(flags @ NORMAL_ACCOUNT..) = value.parse::<u32>() {
        return flags & ACCOUNT_DISABLE == 0;
    }
    let value = value.to_lowercase();
    let is_waiting =
        value.starts_with("invitation ") || ["invited", "pending", "provisioned"].contains(&value.as_str());
    is_waiting || ["", "active", "enabled", "true", "yes", "y", "1"].contains(&value.as_str())
}

/// Returns true if a column such as `Suspended` does.
pub(super) fn is_no(value: &str) -> bool {
    ["", "false", "no", "n", "0"].contains(&value.to_lowercase().as_str())
}
