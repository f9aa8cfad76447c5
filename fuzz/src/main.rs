//! Coverage-guided fuzzing of the decoders. libFuzzer runs the target in [`targets`] that `DWCP_FUZZ` selects. `cargo
//! xtask fuzz` builds this with the required instrumentation.
#![no_main]
mod targets;

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use targets::{TARGETS, Target};

static CHOSEN: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("DWCP_FUZZ").unwrap_or_default();
    let found = TARGETS.iter().find(|target| target.name == name);
    found.unwrap_or_else(|| panic!("DWCP_FUZZ={name} names no target"))
});

fuzz_target!(init: write_seeds(), |bytes: &[u8]| (CHOSEN.run)(bytes));

/// Writes the target's seeds to libFuzzer's corpus directory, `DWCP_FUZZ_CORPUS`.
fn write_seeds() {
    let Some(corpus) = std::env::var_os("DWCP_FUZZ_CORPUS") else { return };
    for (number, seed) in (CHOSEN.seeds)().iter().enumerate() {
        let file = std::path::Path::new(&corpus).join(format!("seed-{number}"));
        std::fs::write(&file, seed).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    }
}
