//! Demonstrates delta encoding by sending a file and its next version at 200 Mbit/s. The file is one of the demo's
//! programs. The next version has 1 KiB inserted near the start and every 100,000th byte changed.
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::json::Fields as _;
use super::node::{EXPORT, Node};
use super::report::Job;
use super::verify::{self, Equal};

/// Sends both versions.
///
/// # Errors
/// A transfer fails or its result differs from the source.
pub(super) fn show(
    run: &Path,
    programs: &Path,
    bytes_max: u64,
    nodes: [&Node; 2],
) -> Result<(Vec<Job>, Equal)> {
    let [berlin, paris] = nodes;
    let source = run.join("program");
    let mut content = Vec::new();
    let program = File::open(programs.join("dwcp-control")).context("the demo's own program")?;
    program.take(bytes_max).read_to_end(&mut content).context("the demo's own program")?;
    berlin.change("config set transport.pacing_rate=200Mbps")?;
    let stored = || berlin.try_json(&["stats", "compression"]).map(|stats| stats.number("baselines_synced"));
    let mut jobs = Vec::new();
    let mut equal = Equal::default();
    for (title, content) in
        [("a program at 200 Mbit/s", content.clone()), ("its next version", next(content))]
    {
        fs::write(&source, content).with_context(|| source.display().to_string())?;
        let destination = format!("paris:{EXPORT}/program");
        let command = format!("send {} {destination}", source.display());
        let arguments = ["send".into(), source.clone().into_os_string(), destination.into()];
        // Earlier transfers may have stored baselines too.
        let stored_before = stored()?;
        jobs.push(super::make(title, &command, &arguments, nodes)?);
        equal = equal.and(verify::compare(&source, &paris.incoming().join("program"))?);
        berlin.wait_until("to store the baseline", || Ok((stored()? > stored_before).then_some(())))?;
    }
    berlin.show("stats compression --detailed", &["stats", "compression", "--detailed"].map(OsStr::new))?;
    berlin.change("config unset transport.pacing_rate")?;
    Ok((jobs, equal))
}

/// Length of the file with `--short`.
pub(super) const SHORT_BYTES: u64 = 4 << 20;

/// The next version of a program.
pub(super) fn next(mut content: Vec<u8>) -> Vec<u8> {
    let offset = content.len() / 10;
    content.splice(offset..offset, std::iter::repeat_n(b'+', 1024));
    content.iter_mut().step_by(100_000).for_each(|byte| *byte ^= 1);
    content
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_next_version_is_longer_and_mostly_unchanged() {
        let next = super::next(vec![7; 1_000_000]);
        assert_eq!(next.len(), 1_001_024);
        assert_eq!(next.iter().filter(|byte| **byte == 7).count(), 1_000_000 - 10);
    }
}
