//! What the benchmark programs share, and the parts of them that have tests.

pub mod audit;
pub mod datacentre;
pub mod line;
pub mod load;
pub mod machine;
pub mod source;
pub mod wireguard;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};

/// The number of paired runs whose medians are compared: `BENCH_PAIRS`, or five.
pub fn pairs() -> anyhow::Result<usize> {
    let Some(text) = std::env::var_os("BENCH_PAIRS") else { return Ok(5) };
    let pairs = text.to_string_lossy().parse::<NonZeroUsize>().context("`BENCH_PAIRS` must be a positive number")?;
    Ok(pairs.get())
}

/// Returns the path of the binary to measure: `PROGRAM`, or the one that was built together with this benchmark.
pub fn binary() -> anyhow::Result<PathBuf> {
    if let Some(program) = std::env::var_os("PROGRAM").filter(|path| !path.is_empty()) {
        return std::fs::canonicalize(&program).with_context(|| format!("cannot find `{}`", program.display()));
    }
    let bin = std::env::current_exe()?.with_file_name("selvedge");
    ensure!(bin.exists(), "`{}` does not exist: run this benchmark with `scripts/bench`", bin.display());
    Ok(bin)
}
