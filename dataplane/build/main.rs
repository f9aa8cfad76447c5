//! Compiles the eBPF programs so that the dataplane can embed them, because `cargo install` installs only executables.
//!
//! A release build embeds them unless `DWCP_EMBED_EBPF` is 0, and any build does if it is 1. The workspace's
//! `.cargo/config.toml` sets 0, so builds in a clone are not slowed down; `cargo install --git` does not read that
//! file. If nothing is embedded, the output file is empty and the dataplane looks for `dwcp-ebpf.o` at run time.
mod toolchain;

use std::path::{Path, PathBuf};
use std::{env, fs};

use toolchain::Toolchain;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-env-changed=DWCP_EMBED_EBPF");
    let is_wanted = match env::var("DWCP_EMBED_EBPF").as_deref() {
        Ok("0") => false,
        Ok("1") => true,
        Ok(other) => return Err(format!("DWCP_EMBED_EBPF is '{other}'; set it to 0 or 1").into()),
        Err(_) => env::var("PROFILE")? == "release",
    };
    let directory = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let mut object = Vec::new();
    if is_wanted && cfg!(feature = "ebpf") {
        println!("cargo::rerun-if-changed=../ebpf");
        println!("cargo::rerun-if-changed=../crates/base/abi");
        // A build script runs in its package's directory.
        match Toolchain::find().and_then(|toolchain| toolchain.build(Path::new(".."), &directory.join("bpf")))
        {
            Ok(path) => object = fs::read(path)?,
            Err(reason) => println!(
                "cargo::warning=building without eBPF: {reason}. Transfers work without it. To add it, run \
                 `cargo xtask setup` as root in a clone, then install again with --force."
            ),
        }
    }
    Ok(fs::write(directory.join("dwcp-ebpf.o"), object)?)
}
