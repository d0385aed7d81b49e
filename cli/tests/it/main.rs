//! Tests of the binary as users run it, without access to the internals of any crate.

mod access;
mod agent;
mod bad_input;
mod coexistence;
mod commands;
mod copies;
mod drain;
mod durability;
mod front_ends;
mod gateway;
#[path = "../shared/hosts.rs"]
mod hosts;
mod installation;
mod kafka;
mod keycloak;
mod login;
mod machines;
mod membership;
#[path = "../shared/network.rs"]
mod network;
mod openapi;
mod operators;
mod page;
mod portal;
mod posture;
mod private_dns;
mod programs;
mod provider;
mod receivers;
mod records;
mod reference;
mod regions;
mod released;
mod requests;
mod restore;
mod scim;
mod shop;
#[path = "../shared/sites.rs"]
mod sites;
mod syslog;
mod telemetry;
#[path = "../shared/tools.rs"]
mod tools;
mod up;
mod web_server;
mod world;
