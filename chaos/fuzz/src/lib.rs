//! Makes a unit test a fuzz target, so that it can reach private parsers. Its name must begin with `fuzz_`.
//!
//! `make fuzz` hands it to libFuzzer. In any other build it runs on its seeds, and on every prefix of them.

#[cfg(fuzzing)]
mod libfuzzer;

/// Calls `target` with inputs that derive from `seeds`. It reports a fault by panicking.
pub fn run(seeds: &[impl AsRef<[u8]>], target: impl Fn(&[u8])) {
    let seeds: Vec<&[u8]> = seeds.iter().map(AsRef::as_ref).collect();
    #[cfg(fuzzing)]
    libfuzzer::run(&seeds, &target);
    for seed in seeds {
        (0..=seed.len()).for_each(|length| target(&seed[..length]));
    }
}

/// Splits an input into parts, each after one byte with its length. With those, a target can compute the checksums that a
/// fuzzer would never guess.
pub fn parts(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = input.split_first()?;
        let part;
        (part, input) = rest.split_at(rest.len().min(usize::from(*length)));
        Some(part)
    })
}

/// The input that [`parts`] splits into these.
pub fn joined(parts: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let length = |part: &[u8]| u8::try_from(part.len()).expect("a part has at most 255 bytes");
    parts.iter().flat_map(|part| [&[length(part.as_ref())], part.as_ref()].concat()).collect()
}
