//! `liar STATE_DIR`: replaces a stopped control in its cluster and acts as a Byzantine member until it is killed. The
//! demo uses it to show that the other members keep working. It is built only on request and is not packaged.
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use anyhow::{Context as _, Result};

#[path = "../tests/support/byzantine.rs"]
mod byzantine;

fn main() -> Result<()> {
    let state = std::env::args_os().nth(1).map(PathBuf::from).context("liar STATE_DIR")?;
    byzantine::run_byzantine(&state, byzantine::all_behaviours(), &AtomicBool::new(false))
}
