//! Runs the programs of the last releases together with those of this build.
use anyhow::Result;

use super::{tally::Tally, watchdog::tallied};
use crate::{build::Variant, released::RELEASES};

pub(super) fn mixed() -> Result<Tally> {
    let mut tally = Tally::default();
    for release in RELEASES {
        println!("with release {}", release.version);
        let mut cargo = Variant::Complete.cargo("test");
        cargo.args(["--test", "compat", "--", "mixed::", "--show-output"]);
        // In these releases, the profile `demo` is the quickest to build.
        tally.add(tallied(cargo.env("DWCP_MIXED_WITH", release.programs("demo")?))?);
    }
    Ok(tally)
}
