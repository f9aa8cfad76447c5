//! The checks behind `dwcp doctor` and `dwcp validate`, their results, and how a result is printed. The daemon computes
//! its own health, and [`node::health`] turns that into a check.
//!
//! Host information is read under a root directory, so that tests can supply a fake host.
pub(crate) mod cluster;
pub(crate) mod disk_space;
pub(crate) mod exports;
pub(crate) mod finding;
pub(crate) mod host;
pub(crate) mod node;
pub(crate) mod paths;
pub(crate) mod ports;
pub(crate) mod role;
pub(crate) mod sync_only;
mod tunnels;

use std::path::Path;

use serde::Serialize;

use crate::fit;
use crate::output::{Colour, Tone, plain, quoted};
use finding::{Outcome, SUDO, fail, skip};

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Check {
    /// Stable name.
    pub(crate) id: String,
    pub(crate) verdict: Verdict,
    /// The finding.
    pub(crate) evidence: String,
    /// The suggested fix.
    pub(crate) next: Option<String>,
}

/// Outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// No problem.
    Ok,
    /// The node works, but not optimally.
    Warn,
    /// The node cannot work properly.
    Fail,
    /// The check could not be run.
    Skipped,
}

impl Check {
    pub(crate) fn new(id: impl Into<String>, verdict: Verdict, evidence: impl Into<String>) -> Self {
        Self { id: id.into(), verdict, evidence: evidence.into(), next: None }
    }

    pub(crate) fn ok(id: impl Into<String>, evidence: impl Into<String>) -> Self {
        Self::new(id, Verdict::Ok, evidence)
    }

    pub(crate) fn warn(id: impl Into<String>, evidence: impl Into<String>, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()), ..Self::new(id, Verdict::Warn, evidence) }
    }

    pub(crate) fn fail(id: impl Into<String>, evidence: impl Into<String>, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()), ..Self::new(id, Verdict::Fail, evidence) }
    }

    pub(crate) fn skipped(id: impl Into<String>, evidence: impl Into<String>) -> Self {
        Self::new(id, Verdict::Skipped, evidence)
    }

    /// Whether the check passes. A warning does, because the node works.
    pub(crate) fn outcome(self) -> Outcome {
        match self.verdict {
            Verdict::Ok | Verdict::Warn => Ok(self.evidence),
            Verdict::Fail => Err(fail(self.evidence, self.next.unwrap_or_else(|| "dwcp doctor".to_owned()))),
            Verdict::Skipped => Err(skip(self.evidence, SUDO)),
        }
    }

    /// Prints `word` for the verdict, the ID in a column of `width` characters, and the evidence with the fix below it.
    pub(crate) fn render(&self, word: &str, width: usize, colour: Colour) -> String {
        let tone = match self.verdict {
            Verdict::Ok => Tone::Good,
            Verdict::Warn | Verdict::Skipped => Tone::Odd,
            Verdict::Fail => Tone::Bad,
        };
        let word = colour.paint(tone, &format!("{word:<4}"));
        let fix = self.next.iter().map(|next| format!("→ {}", plain(next)));
        // The fix is not wrapped, because it may be a command to copy.
        let columns = fit::stdout_columns().saturating_sub(width + 8).max(EVIDENCE_WIDTH_MIN);
        let evidence = self.evidence.lines().flat_map(|line| fit::wrap(&plain(line), columns));
        let lines: Vec<String> = evidence.chain(fix).collect();
        let indented = lines.join(&format!("\n{:indent$}", "", indent = width + 8));
        format!("{word}  {:<width$}  {indented}\n", plain(&self.id))
    }
}

/// Shell-quotes a path, because a fix may use it in a command.
pub(crate) fn shown(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

const EVIDENCE_WIDTH_MIN: usize = 30;
