//! `bench kernel [cost|pace]`: the per-packet cost of the eBPF programs, as timed by the kernel's test runs, and how
//! accurately and quickly a connection follows its class's rate. Fails if a target is missed. Skipped without root or
//! the eBPF object.
mod cost;
mod pace;

use anyhow::Result;
use dwcp_testkit::Need;

use crate::runner::{Runner, Skipped, named, require};

pub(super) fn run(runner: &Runner) -> Result<()> {
    require(Need::Ebpf)?;
    let object = dwcp_dataplane::bpf::object_candidates().into_iter().find(|path| path.is_file());
    let object =
        object.ok_or_else(|| Skipped("no eBPF object: `cargo xtask build-ebpf --release`".to_owned()))?;
    for &part in named(&runner.words, &["cost", "pace"], |part| part)? {
        runner.table(&format!("`{part}`"));
        runner.attempt(part, || {
            if part == "cost" { cost::run(runner, &object) } else { pace::run(runner, &object) }
        });
    }
    Ok(())
}
