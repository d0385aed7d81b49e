//! Who is calling, and whether they are still valid.

pub(crate) mod countries;
mod phone;
pub mod standing;
