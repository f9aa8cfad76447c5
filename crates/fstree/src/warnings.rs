//! Warnings for the operator about a job that are not failures.
use dwcp_abi::wire::WARNINGS_BYTES_MAX;

/// Distinct lines of text, with a bounded total length.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Notes(String);

impl Notes {
    /// Appends a line unless it is a duplicate or does not fit.
    pub fn add(&mut self, line: &str) {
        let is_new = !self.0.lines().any(|known| known == line);
        if is_new && self.0.len() + line.len() < WARNINGS_BYTES_MAX {
            if !self.0.is_empty() {
                self.0.push('\n');
            }
            self.0.push_str(line);
        }
    }

    /// All lines.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
