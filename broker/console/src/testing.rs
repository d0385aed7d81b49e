//! What the tests of whole pages need from inside.

pub use crate::frame::link;
pub use crate::lead::PAGES as LEAD_PAGES;
pub use crate::team::PATH as TEAM_PAGE;
