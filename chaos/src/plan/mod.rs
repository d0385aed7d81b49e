//! What to run: a deployment and a scenario, as operators write them.

mod deployment;
mod random;
mod scenario;
mod shipped;
mod target;
#[cfg(test)]
mod tests;
mod yaml;

pub use deployment::{Application, Deployment};
pub(crate) use deployment::{Kind, Machine, Machines};
pub(crate) use random::expand;
pub use scenario::Scenario;
pub(crate) use scenario::{Action, Damaged, Degradation, Disaster, Expect, Fault};
pub use shipped::{DEPLOYMENT, POLICY, SCENARIOS};
pub(crate) use target::{Roles, Target};
pub use yaml::Mistake;
