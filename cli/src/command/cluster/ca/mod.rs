//! `selvedge ca`: the cluster's certificate authority.
//!
//! **Invariant:** the root key is used only in this process, and never sent to a broker.

#[cfg(feature = "broker")]
mod emergency;
mod export;
mod import;
#[cfg(feature = "broker")]
mod renew;
#[cfg(feature = "broker")]
mod rotate;
mod status;
#[cfg(feature = "broker")]
mod successor;
mod target;
mod trust;

use std::process::ExitCode;

use crate::args::Global;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show each CA, its expiry, and the machines that depend on it
    Status(status::Args),
    /// Print the CA's public certificates
    Export(export::Args),
    /// Write signing requests for your own CA
    Csr(import::CsrArgs),
    /// Import the certificates that your own CA has signed
    Import(import::ImportArgs),
    #[cfg(feature = "broker")]
    /// Extend the CA's validity, keeping its keys and fingerprint
    Renew(renew::Args),
    #[cfg(feature = "broker")]
    /// Replace the CA's keys; without options, follow a rotation in progress
    Rotate(Box<rotate::Args>),
    /// Make this machine trust a new CA that was created without the root key
    Trust(trust::Args),
    #[cfg(feature = "broker")]
    /// Print this broker's key fingerprint, for `ca rotate --emergency --keep`
    BrokerKey(emergency::KeyArgs),
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Status(args) => status::run(args, global).await,
        Command::Export(args) => export::run(args, global).await,
        Command::Csr(args) => import::csr(args, global).await,
        Command::Import(args) => import::import(args, global).await,
        #[cfg(feature = "broker")]
        Command::Renew(args) => renew::run(args, global).await,
        #[cfg(feature = "broker")]
        Command::Rotate(args) if args.emergency.emergency => emergency::run(*args, global).await,
        #[cfg(feature = "broker")]
        Command::Rotate(args) => rotate::run(*args, global).await,
        Command::Trust(args) => trust::run(args, global).await,
        #[cfg(feature = "broker")]
        Command::BrokerKey(args) => emergency::broker_key(args, global),
    }
}
