//! Compiles the `.proto` files without protoc.

use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    warn_about_entropy();
    let mut files: Vec<_> = std::fs::read_dir("proto")?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "proto"))
        .collect();
    files.sort();
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(&files, [Path::new("proto")])?;
    let mut config = tonic_prost_build::configure().codec_path("crate::codec::Protobuf");
    // Fields that are forwarded without being decoded are `Bytes`, which avoids copying them.
    for field in ["Batch.parts", "Entry.normal", "ProposeRequest.command"] {
        config = config.bytes(format!(".selvedge.peer.v1.{field}"));
    }
    // A client's status includes it.
    config = config.type_attribute(".selvedge.control.v1.Branding", "#[derive(serde::Serialize, serde::Deserialize)]");
    // It has a private key.
    config = config.skip_debug([".selvedge.control.v1.PhoneSettings"]);
    config.compile_fds(descriptors)?;
    Ok(())
}

/// Cargo cannot set a variable for one profile only, so a release build may inherit this development setting.
fn warn_about_entropy() {
    const VARIABLE: &str = "AWS_LC_SYS_NO_JITTER_ENTROPY";
    println!("cargo:rerun-if-env-changed={VARIABLE}");
    let has_value = |name, value| std::env::var(name).is_ok_and(|found| found == value);
    if has_value("PROFILE", "release") && has_value(VARIABLE, "1") {
        println!(
            "cargo:warning=this release build has no CPU jitter entropy, which .cargo/local.toml turns off for \
             development; set {VARIABLE}=0, or use `make dist`"
        );
    }
}
