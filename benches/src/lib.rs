//! What the benchmark programs share, and the parts of them that have tests.

pub mod datacentre;
pub mod load;
pub mod machine;
pub mod source;
pub mod wireguard;

use std::path::PathBuf;

use anyhow::ensure;

/// Returns the path of the binary that was built together with this benchmark.
pub fn binary() -> anyhow::Result<PathBuf> {
    let bin = std::env::current_exe()?.with_file_name("selvedge");
    ensure!(bin.exists(), "`{}` does not exist: run this benchmark with `scripts/bench`", bin.display());
    Ok(bin)
}
