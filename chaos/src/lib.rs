//! `selvedge chaos`: starts a deployment of its own, injects faults under load, heals, and judges what it observed.
//!
//! [`plan`] reads what to do. [`sandbox`] starts one process for each run, in which `lab` builds the deployment, `load`
//! uses it and `inject` breaks it. `judge` and [`report`] are functions of what was observed. [`check`] has the checks of
//! a history, which the simulation shares.
//!
//! **Invariant:** a run touches only processes, files and networks that it has made, and none of them outlives it.
#![warn(missing_docs)]

pub mod check;
mod disaster;
mod inject;
mod judge;
mod lab;
mod load;
mod observed;
mod overload;
pub mod plan;
pub mod report;
mod rotation;
mod run;
pub mod sandbox;
