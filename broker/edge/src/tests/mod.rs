//! The edge on a real listener, by subject.

mod admission;
mod approval;
mod ca;
mod carry;
mod changes;
mod checkpoints;
mod credentials;
mod delegation;
mod drain;
mod early_hello;
mod end_dates;
mod fixture;
mod lease;
mod lifecycle;
mod lists;
mod locations;
mod old_builds;
mod opens;
mod outliers;
mod phones;
mod portals;
mod posture;
mod resting;
mod simulation;
mod strangers;
mod updates;
