//! Replaces the text between `<!-- bench NAME WORD… -->` and `<!-- end -->` in a page of the manual. The marker has the
//! words of the command, so a run of fewer rows cannot replace a table of all rows.
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

pub(super) struct Page {
    path: PathBuf,
    marker: String,
}

impl Page {
    /// Finds the page in `directory` that has the markers of `command`.
    pub(super) fn find(directory: &Path, command: &str) -> Result<Self> {
        let marker = format!("<!-- {command} -->\n");
        for entry in fs::read_dir(directory).with_context(|| directory.display().to_string())? {
            let page = Self { path: entry?.path(), marker: marker.clone() };
            if fs::read_to_string(&page.path).is_ok_and(|text| text.contains(&marker)) {
                page.with_results("")?;
                return Ok(page);
            }
        }
        bail!("no page has a place for these results; add the lines `{}` and `{END}`", marker.trim_end())
    }

    /// Also writes the charts beside the page.
    pub(super) fn write(&self, results: &str, charts: &BTreeMap<&str, String>) -> Result<()> {
        fs::write(&self.path, self.with_results(results)?)?;
        charts.iter().try_for_each(|(name, svg)| fs::write(self.path.with_file_name(name), svg))?;
        println!("published in {}", self.path.canonicalize()?.display());
        Ok(())
    }

    fn with_results(&self, results: &str) -> Result<String> {
        let text = fs::read_to_string(&self.path)?;
        let (before, rest) =
            text.split_once(&self.marker).context("the marker was removed during the run")?;
        // Only the next comment may end the block. A later one belongs to another benchmark.
        let after = rest.find("<!--").map(|start| &rest[start..]).filter(|after| after.starts_with(END));
        let after = after.with_context(|| format!("{}: `{END}` is missing", self.path.display()))?;
        Ok(format!("{before}{}\n{results}\n{after}", self.marker))
    }
}

const END: &str = "<!-- end -->";
