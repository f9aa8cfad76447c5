//! Include and exclude rules. As in rsync, the first matching rule decides. The scanner checks each name and never
//! enters an excluded directory.
mod pattern;

use crate::filters::pattern::Pattern;
use crate::paths::temp_name::Escaped;
use dwcp_abi::wire::{FilterAction, filter_rules};
use std::cell::LazyCell;

/// An ordered list of rules, empty by default.
#[derive(Debug, Default)]
pub struct Filters(Vec<(FilterAction, Pattern)>);

impl Filters {
    /// Whether there are no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Parses a list of rules from the operator or a peer.
    ///
    /// # Errors
    /// A message that names the invalid pattern and the reason, or the limit of [`filter_rules`] that the list exceeds.
    pub fn parse(list: &[u8]) -> Result<Self, String> {
        let mut rules = Vec::new();
        for rule in filter_rules(list) {
            let rule = rule.map_err(|error| format!("the job's filters cannot be used: {error}"))?;
            let pattern = Pattern::parse(rule.pattern).map_err(|error| {
                format!("the pattern '{}' cannot be used: {error}", Escaped(rule.pattern))
            })?;
            rules.push((rule.action, pattern));
        }
        Ok(Self(rules))
    }

    /// Whether a directory below the destination, or one of its ancestors, is excluded.
    #[must_use]
    pub fn exclude_directory(&self, path: &[u8]) -> bool {
        let mut ends = (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/')));
        ends.any(|end| self.exclude(&path[..end], || true))
    }

    /// Whether a path below the destination is excluded. `is_directory` is called only if a rule depends on the type.
    pub(crate) fn exclude(&self, path: &[u8], is_directory: impl FnOnce() -> bool) -> bool {
        let is_directory = LazyCell::new(is_directory);
        let mut rules = self.0.iter();
        let first =
            rules.find(|(_, pattern)| pattern.matches(path, pattern.depends_on_type() && *is_directory));
        first.is_some_and(|(action, _)| *action == FilterAction::Exclude)
    }
}
