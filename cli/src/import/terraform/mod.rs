//! Reads a directory of Terraform files without Terraform, as far as its values do not depend on a deployment.
//!
//! **Invariant:** every value is the one that Terraform would find, or is unknown.

mod decode;
mod expression;
mod files;
mod functions;
mod module;
mod types;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub use files::is_configuration;

use super::source::Source;
use super::value::Value;

/// Values of variables from outside the directory.
#[derive(Debug, Default)]
pub struct Variables {
    /// As with `terraform -var-file`.
    pub files: Vec<PathBuf>,
    /// The environment variables `TF_VAR_*`, without that prefix.
    pub environment: BTreeMap<String, String>,
}

/// Adds the resources of the `zpa` provider to `source`, with `prefix` before their addresses. Returns the outputs.
pub fn read(dir: &Path, prefix: &str, variables: &Variables, source: &mut Source) -> anyhow::Result<Value> {
    let values = files::values(dir, variables, &mut source.notes)?;
    module::evaluate_root(dir, prefix, values, &variables.environment, source)
}
