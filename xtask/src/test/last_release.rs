//! Runs the programs of the last releases together with those of this build.
use anyhow::Result;

use super::{suites, tally::Tally, watchdog::tallied};
use crate::released::RELEASES;

pub(super) fn mixed() -> Result<Tally> {
    let mut tally = Tally::default();
    for release in RELEASES {
        println!("with release {}", release.version);
        let mut tests = suites::command("tests/compat", "mixed::")?;
        // In these releases, the profile `demo` is the quickest to build.
        tally.add(tallied(tests.env("DWCP_MIXED_WITH", release.programs("demo")?))?);
    }
    Ok(tally)
}
