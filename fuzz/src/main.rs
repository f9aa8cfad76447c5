//! Coverage-guided fuzzing of the decoders. libFuzzer runs the target that `DWCP_FUZZ` selects. `cargo xtask fuzz`
//! builds this with the required instrumentation.
#![no_main]
mod targets;
// A dependency on the dataplane would build and instrument all of it.
#[cfg(feature = "tls")]
#[path = "../../dataplane/src/tls_record/mod.rs"]
pub mod tls_record;
#[cfg(feature = "tls")]
mod tls_target;

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use targets::{TARGETS, Target};

/// The targets that need a feature of this crate.
const OPTIONAL_TARGETS: &[Target] = &[
    #[cfg(feature = "tls")]
    Target { name: "tls", run: tls_target::records, seeds: tls_target::seeds },
];

static CHOSEN: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("DWCP_FUZZ").unwrap_or_default();
    let found = TARGETS.iter().chain(OPTIONAL_TARGETS).find(|target| target.name == name);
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
