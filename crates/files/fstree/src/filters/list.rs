//! An ordered list of rules: the job's own, or those of one per-directory merge file.
use dwcp_abi::wire::{Modifier, Modifiers, PatternText};

use super::index::LiteralIndex;
use super::pattern::Pattern;

/// A part of a list.
#[derive(Debug)]
pub(super) enum Segment {
    Rules(RuleRun),
    /// Stands for the rules of the per-directory merge file with this index.
    Merge(usize),
}

/// Consecutive rules that have patterns.
#[derive(Debug)]
pub(super) struct RuleRun {
    rules: Vec<Rule>,
    /// For a long run: finds the few rules that can match a path.
    index: Option<LiteralIndex>,
}

/// An entry that rules are applied to.
pub(super) struct Name<'a> {
    /// Its path below the destination.
    pub(super) path: &'a [u8],
    pub(super) is_directory: &'a dyn Fn() -> bool,
    pub(super) parent: Parent,
}

/// What happens to the directory that holds an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parent {
    Kept,
    /// It is being deleted, so perishable rules do not protect the entry.
    Deleted,
}

/// Collects the segments of a list.
#[derive(Debug, Default)]
pub(super) struct ListBuilder {
    segments: Vec<Segment>,
    run: Vec<Rule>,
}

#[derive(Debug)]
struct Rule {
    excludes: bool,
    is_negated: bool,
    is_perishable: bool,
    text: Box<[u8]>,
    /// A parsed pattern takes forty times the memory of its text, so an indexed rule is parsed for each use.
    pattern: Option<Box<Pattern>>,
}

impl ListBuilder {
    pub(super) fn exclude(&mut self, modifiers: Modifiers, pattern: &[u8]) {
        self.run.push(Rule::new(modifiers, pattern));
    }

    pub(super) fn include(&mut self, modifiers: Modifiers, pattern: &[u8]) {
        self.run.push(Rule { excludes: false, ..Rule::new(modifiers, pattern) });
    }

    pub(super) fn merge(&mut self, index: usize) -> Result<(), String> {
        self.end_run()?;
        self.segments.push(Segment::Merge(index));
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Vec<Segment>, String> {
        self.end_run()?;
        Ok(self.segments)
    }

    fn end_run(&mut self) -> Result<(), String> {
        if !self.run.is_empty() {
            self.segments.push(Segment::Rules(RuleRun::new(std::mem::take(&mut self.run))?));
        }
        Ok(())
    }
}

impl RuleRun {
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

    /// Whether the first rule that applies to an entry excludes it; `None` if no rule applies. Anchored patterns are
    /// matched against `anchored_path`, which is the entry's path from the directory that the rules belong to.
    pub(super) fn decide(&self, name: &Name<'_>, anchored_path: &[u8]) -> Option<bool> {
        let applies = |rule: &&Rule| rule.applies(name, anchored_path);
        let first = match &self.index {
            Some(index) => {
                // One path ends with the other, so the longer one has the literals of both.
                let longer = std::cmp::max_by_key(name.path, anchored_path, |path| path.len());
                index.candidates(longer).into_iter().map(|number| &self.rules[number]).find(applies)
            }
            None => self.rules.iter().find(applies),
        };
        first.map(|rule| rule.excludes)
    }
}

impl Rule {
    fn new(modifiers: Modifiers, pattern: &[u8]) -> Self {
        Self {
            excludes: true,
            is_negated: modifiers.has(Modifier::Negated),
            is_perishable: modifiers.has(Modifier::Perishable),
            text: pattern.into(),
            pattern: None,
        }
    }

    fn applies(&self, name: &Name<'_>, anchored_path: &[u8]) -> bool {
        if self.is_perishable && name.parent == Parent::Deleted {
            return false;
        }
        let path = if self.text.starts_with(b"/") { anchored_path } else { name.path };
        let matches =
            |pattern: &Pattern| pattern.matches(path, pattern.depends_on_type() && (name.is_directory)());
        let is_match = match &self.pattern {
            Some(pattern) => matches(pattern),
            None => Pattern::parse(&self.text).is_ok_and(|pattern| matches(&pattern)),
        };
        is_match != self.is_negated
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
            Rule { excludes, is_negated: pattern.is_some(), is_perishable: false, text, pattern: None }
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
            (RuleRun::new(rules(&patterns)).unwrap(), RuleRun::new(rules(&padded)).unwrap());
        assert!(plain.index.is_none() && indexed.index.is_some());
        let paths = "keep1.o d/x.o top d/top deep/x d/deep/x cache d/cache cache/f.c a*b pq zq plain main.c";
        let mut excluded = 0;
        for (path, is_directory) in paths.split(' ').flat_map(|path| [(path, false), (path, true)]) {
            let decide = |run: &RuleRun| {
                let name =
                    Name { path: path.as_bytes(), is_directory: &|| is_directory, parent: Parent::Kept };
                run.decide(&name, name.path) == Some(true)
            };
            assert_eq!(decide(&indexed), decide(&plain), "{path} {is_directory}");
            excluded += usize::from(decide(&plain));
        }
        assert_eq!(excluded, 20);
    }
}
