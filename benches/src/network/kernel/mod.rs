//! `bench kernel [cost|pace]`: the per-packet cost of the eBPF programs, as timed by the kernel's test runs, and how
//! accurately and quickly a connection follows its class's rate. Fails if a target is missed. Skipped without root or
//! the eBPF object.
mod cost;
mod pace;

use std::path::PathBuf;

use anyhow::{Result, ensure};

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let wanted = |word: &str| words.is_empty() || words.iter().any(|known| known == word);
    if !nix::unistd::geteuid().is_root() {
        println!("bench kernel: skipped: needs root");
        return Ok(());
    }
    let candidates = dwcp_dataplane::bpf::object_candidates();
    let Some(object) = candidates.iter().find(|path| path.is_file()).cloned() else {
        println!("bench kernel: skipped: no eBPF object: `cargo xtask build-ebpf --release`");
        return Ok(());
    };
    let mut missed = Vec::new();
    if wanted("cost") {
        missed.extend(cost::run(&object)?);
    }
    if wanted("pace") {
        missed.extend(pace::run(PathBuf::from(&object))?);
    }
    ensure!(missed.is_empty(), "missed: {}", missed.join("; "));
    Ok(())
}
