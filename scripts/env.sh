# Sourced by the other scripts: sets directories, the Rust toolchain and the number of build jobs.
# Sets root, target, tools, cache, releases and jobs; exports CARGO_BUILD_JOBS, SELVEDGE_COMMIT and, if needed, CARGO_TARGET_DIR and RUSTUP_TOOLCHAIN.
# shellcheck shell=bash
# shellcheck disable=SC2034 # read by the scripts that source this one

if [[ $(uname -s) != Linux ]]; then
  echo "Building Selvedge needs Linux on x86-64; this is $(uname -s). Use the dev container: see CONTRIBUTING.md." >&2
  exit 1
fi

root="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"

# SELVEDGE_TARGET_DIR moves the build and all other generated files elsewhere.
if [[ -n ${SELVEDGE_TARGET_DIR:-} ]]; then
  export CARGO_TARGET_DIR="$SELVEDGE_TARGET_DIR"
fi
target="${CARGO_TARGET_DIR:-$root/target}"
[[ $target == /* ]] || target="$root/$target"
tools="$target/tools"
# Shared by all clones.
cache="${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/selvedge"
# Oldest first; docs/reference/compatibility.md has their versions.
releases=(a2e68fc 3fe4da7 d7d5ee2 e206132c 32067160)

# Prints the commit of the working tree, with `-dirty` if files differ from it. Fails outside a clone.
current_commit() {
  local commit
  [[ -e $root/.git ]] && commit="$(git -C "$root" rev-parse --short=8 HEAD 2>/dev/null)" || return 1
  echo "$commit$(git -C "$root" --no-optional-locks status --porcelain --untracked-files=no | sed -n '1s/.*/-dirty/p')"
}

# `--version` prints this. A new value recompiles the two programs, so it is renewed only after a file has changed.
if [[ -z ${SELVEDGE_COMMIT+set} ]]; then
  if [[ -s $target/commit && -z $(find "$root" \( -name .git -o -name target -o -path "$target" \) -prune -o -newer "$target/commit" -print -quit) ]]; then
    SELVEDGE_COMMIT="$(<"$target/commit")"
  else
    # Ignored: there may be no clone, or no target directory to write to.
    SELVEDGE_COMMIT="$(current_commit | tee "$target/commit" 2>/dev/null)" || true
  fi
  export SELVEDGE_COMMIT
fi

conda_command() { command -v micromamba || command -v mamba || command -v conda; }

# rustup installs its programs here, but adds them only to the PATH of new shells.
if ! command -v rustup >/dev/null && [[ -x ${CARGO_HOME:-${HOME:-/root}/.cargo}/bin/cargo ]]; then
  export PATH="${CARGO_HOME:-${HOME:-/root}/.cargo}/bin:$PATH"
fi

rust_wanted="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' "$root/Cargo.toml")"

# at_least 1.100 1.100.1: succeeds if the second version is the same as the first or newer.
at_least() {
  [[ "$(printf '%s\n%s\n' "$1" "$2" | sort -V | head -n 1)" == "$1" ]]
}

# The version of Rust that `cargo` would use here; empty if there is none.
rust_version() {
  (cd "$root" && rustc --version 2>/dev/null | awk '{ print $2 }') || true
}

# If the default toolchain is too old for the project and a newer stable one is installed, use that.
if [[ -z ${RUSTUP_TOOLCHAIN:-} ]] && ! at_least "$rust_wanted" "$(rust_version)" && command -v rustup >/dev/null; then
  if stable="$(RUSTUP_TOOLCHAIN=stable rustc --version 2>/dev/null | awk '{ print $2 }')" &&
    [[ -n $stable ]] && at_least "$rust_wanted" "$stable"; then
    export RUSTUP_TOOLCHAIN=stable
  fi
fi

# Memory available to a build, in MiB: the machine's, or the control group's limit if that is lower.
memory_mib() {
  local machine group
  machine="$(awk '/^(MemTotal|SwapTotal):/ { sum += $2 } END { print int(sum / 1024) }' /proc/meminfo)"
  group="$(cat /sys/fs/cgroup/memory.max 2>/dev/null || echo max)"
  if [[ $group =~ ^[0-9]+$ ]] && ((group / 1048576 < machine)); then
    machine=$((group / 1048576))
  fi
  echo "$machine"
}

# One job per 1.5 GiB: the linker and RocksDB's largest compilation units need that much.
jobs_that_fit() {
  local cores fit
  cores="$(nproc)"
  fit=$(($(memory_mib) / 1536))
  ((fit >= 1)) || fit=1
  ((fit < cores)) && echo "$fit" || echo "$cores"
}

jobs="${CARGO_BUILD_JOBS:-$(jobs_that_fit)}"
export CARGO_BUILD_JOBS="$jobs"

# For the allocator of rustc, which is faster with huge pages, but takes more memory.
if (($(memory_mib) >= 4096 * $(nproc))); then export MALLOC_CONF="${MALLOC_CONF:-thp:always,metadata_thp:always}"; fi
