//! Include and exclude rules. As in rsync, the first matching rule decides. The scanner checks each name and never
//! enters an excluded directory. The receiver checks each name that it would delete.
mod index;
mod pattern;

use std::cell::LazyCell;

use dwcp_abi::wire::{
    FilterAction, ListRecord, PatternText, RuleAction, SyncFlag, filter_rules, list_records,
};

use crate::filters::index::LiteralIndex;
use crate::filters::pattern::Pattern;
use crate::paths::temp_name::Escaped;
use crate::sync_spec::SyncSpec;

/// An ordered list of rules, empty by default.
#[derive(Debug, Default)]
pub struct Filters {
    rules: Vec<Rule>,
    /// For a long list: finds the few rules that can match a path.
    index: Option<LiteralIndex>,
}

/// The end of a job that applies the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Excluded names are not sent.
    Sender,
    /// Excluded names are not deleted.
    Receiver,
}

#[derive(Debug)]
struct Rule {
    excludes: bool,
    is_negated: bool,
    text: Box<[u8]>,
    /// A parsed pattern takes forty times the memory of its text, so an indexed rule is parsed for each use.
    pattern: Option<Box<Pattern>>,
}

impl Filters {
    /// Whether there are no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Parses a list of rules from the operator or a peer.
    ///
    /// # Errors
    /// A message that names the invalid pattern and the reason, or the limit of [`filter_rules`] that the list exceeds.
    pub fn parse(list: &[u8]) -> Result<Self, String> {
        Self::for_side(Side::Sender, &SyncSpec::default(), list)
    }

    /// Parses the rules of `sync` and then those of `list`, and keeps those that apply to `side`.
    ///
    /// # Errors
    /// As [`Filters::parse`].
    pub fn for_side(side: Side, sync: &SyncSpec, list: &[u8]) -> Result<Self, String> {
        let unusable = |error| format!("the job's filters cannot be used: {error}");
        let is_general_used = side == Side::Sender || !sync.has(SyncFlag::DeleteExcluded);
        let mut rules = Vec::new();
        let mut add = |action, is_negated, text: &[u8]| {
            PatternText::parse(text)
                .map_err(|error| format!("the pattern '{}' cannot be used: {error}", Escaped(text)))?;
            let is_used = match action {
                RuleAction::Include | RuleAction::Exclude => is_general_used,
                RuleAction::Show | RuleAction::Hide => side == Side::Sender,
                RuleAction::Risk | RuleAction::Protect => side == Side::Receiver,
            };
            let excludes = matches!(action, RuleAction::Exclude | RuleAction::Hide | RuleAction::Protect);
            rules.extend(is_used.then(|| Rule { excludes, is_negated, text: text.into(), pattern: None }));
            Ok::<(), String>(())
        };
        for record in list_records(&sync.lists) {
            if let ListRecord::Rule(rule) = record.map_err(unusable)? {
                add(rule.action, rule.is_negated, rule.pattern)?;
            }
        }
        for rule in filter_rules(list) {
            let rule = rule.map_err(unusable)?;
            let action =
                if rule.action == FilterAction::Include { RuleAction::Include } else { RuleAction::Exclude };
            add(action, false, rule.pattern)?;
        }
        Self::new(rules)
    }

    fn new(mut rules: Vec<Rule>) -> Result<Self, String> {
        let mut index = None;
        if rules.len() >= INDEXED_RULES_MIN {
            // A negated rule applies to the paths that lack its literal.
            let patterns =
                rules.iter().map(|rule| PatternText::parse(&rule.text).ok().filter(|_| !rule.is_negated));
            index = Some(LiteralIndex::new(patterns)?);
        }
        let always =
            index.as_ref().map_or_else(|| (0..rules.len()).collect(), |index| index.unindexed().to_vec());
        for number in always {
            rules[number].pattern = Pattern::parse(&rules[number].text).ok().map(Box::new);
        }
        Ok(Self { rules, index })
    }

    /// Whether a directory below the destination, or one of its ancestors, is excluded.
    #[must_use]
    pub fn exclude_directory(&self, path: &[u8]) -> bool {
        let mut ends = (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/')));
        ends.any(|end| self.exclude(&path[..end], || true))
    }

    /// Whether a path below the destination is excluded. `is_directory` is called only if a rule depends on the type.
    pub fn exclude(&self, path: &[u8], is_directory: impl FnOnce() -> bool) -> bool {
        let is_directory = LazyCell::new(is_directory);
        let matches = |pattern: &Pattern| pattern.matches(path, pattern.depends_on_type() && *is_directory);
        let applies = |rule: &&Rule| {
            let is_match = match &rule.pattern {
                Some(pattern) => matches(pattern),
                None => Pattern::parse(&rule.text).is_ok_and(|pattern| matches(&pattern)),
            };
            is_match != rule.is_negated
        };
        let first = match &self.index {
            Some(index) => index.candidates(path).into_iter().map(|number| &self.rules[number]).find(applies),
            None => self.rules.iter().find(applies),
        };
        first.is_some_and(|rule| rule.excludes)
    }
}

/// Below this number, testing every rule is as fast as the index.
const INDEXED_RULES_MIN: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(patterns: &[(bool, &str)]) -> Vec<Rule> {
        let rule = |&(excludes, text): &(bool, &str)| {
            let pattern = text.strip_prefix('!');
            let text = pattern.unwrap_or(text).as_bytes().into();
            Rule { excludes, is_negated: pattern.is_some(), text, pattern: None }
        };
        patterns.iter().map(rule).collect()
    }

    #[test]
    fn the_index_changes_no_decision() {
        let patterns = [
            (false, "keep*.o"),
            (true, "*.o"),
            (true, "/top/"),
            (true, "**/deep/x"),
            (true, "cache/***"),
            (true, "a\\*b"),
            (false, "[pq]?"),
            (true, "?q"),
            (false, "*/"),
            (true, "!*.*"),
        ];
        let padded = [&[(true, "never"); INDEXED_RULES_MIN][..], &patterns].concat();
        let (plain, indexed) =
            (Filters::new(rules(&patterns)).unwrap(), Filters::new(rules(&padded)).unwrap());
        assert!(plain.index.is_none() && indexed.index.is_some());
        let paths = "keep1.o d/x.o top d/top deep/x d/deep/x cache d/cache cache/f.c a*b pq zq plain main.c";
        let mut excluded = 0;
        for (path, is_directory) in paths.split(' ').flat_map(|path| [(path, false), (path, true)]) {
            let decide = |filters: &Filters| filters.exclude(path.as_bytes(), || is_directory);
            assert_eq!(decide(&indexed), decide(&plain), "{path} {is_directory}");
            excluded += usize::from(decide(&plain));
        }
        assert_eq!(excluded, 20);
    }
}
