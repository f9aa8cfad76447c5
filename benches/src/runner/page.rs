//! Replaces the text between `<!-- bench NAME WORD… -->` and `<!-- end -->` in a page of the manual. The marker has the
//! words of the command, so a run of fewer rows cannot replace a table of all rows.
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

pub(super) struct Page {
    pub(super) path: PathBuf,
    pub(super) command: String,
}

impl Page {
    /// Finds the page in `directory` that has the markers of `command`.
    pub(super) fn find(directory: &Path, command: &str) -> Result<Self> {
        let marker = marker(command);
        for entry in fs::read_dir(directory).with_context(|| directory.display().to_string())? {
            let page = Self { path: entry?.path(), command: command.to_owned() };
            if fs::read_to_string(&page.path).is_ok_and(|text| text.contains(&marker)) {
                page.results()?;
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

    pub(super) fn directory(&self) -> &Path {
        self.path.parent().expect("a page was found in a directory")
    }

    /// The text between the markers.
    pub(super) fn results(&self) -> Result<String> {
        let text = fs::read_to_string(&self.path)?;
        Ok(text[self.block(&text)?].to_owned())
    }

    fn with_results(&self, results: &str) -> Result<String> {
        let mut text = fs::read_to_string(&self.path)?;
        text.replace_range(self.block(&text)?, &format!("\n{results}\n"));
        Ok(text)
    }

    fn block(&self, text: &str) -> Result<Range<usize>> {
        let marker = marker(&self.command);
        let start = text.find(&marker).context("the marker was removed during the run")? + marker.len();
        // Only the next comment may end the block. A later one belongs to another benchmark.
        let end = text[start..].find("<!--").map(|length| start + length);
        let end = end.filter(|&end| text[end..].starts_with(END));
        Ok(start..end.with_context(|| format!("{}: `{END}` is missing", self.path.display()))?)
    }
}

fn marker(command: &str) -> String {
    format!("<!-- {command} -->\n")
}

const END: &str = "<!-- end -->";
