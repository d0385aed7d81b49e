//! The first tier: the main job with the real binary, without root or third-party programs.

mod access;
mod app;
mod bad_input;
mod commands;
mod denies;
mod effects;
mod nouns;
mod records;
mod reference;
mod regions;
mod scripts;
