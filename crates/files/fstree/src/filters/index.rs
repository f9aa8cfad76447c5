//! Finds the rules of a long list that can match a path. A pattern matches only paths that contain its longest literal,
//! so one Aho-Corasick search replaces a test of every rule.
use std::collections::HashMap;

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use dwcp_abi::wire::{PatternText, PatternToken};

/// Maps literals to the numbers of the rules that need them.
#[derive(Debug)]
pub(super) struct LiteralIndex {
    literals: AhoCorasick,
    /// The rules of each literal.
    rules: Vec<Vec<usize>>,
    unindexed: Vec<usize>,
}

impl LiteralIndex {
    /// Indexes the patterns in order. `None` stands for a rule that must be tested for every path.
    pub(super) fn new<'a>(patterns: impl Iterator<Item = Option<PatternText<'a>>>) -> Result<Self, String> {
        let (mut by_literal, mut unindexed) = (HashMap::<Vec<u8>, Vec<usize>>::new(), Vec::new());
        for (number, pattern) in patterns.enumerate() {
            match pattern.map(|pattern| longest_literal(&pattern)).filter(|literal| !literal.is_empty()) {
                Some(literal) => by_literal.entry(literal).or_default().push(number),
                None => unindexed.push(number),
            }
        }
        if unindexed.len() > UNINDEXED_MAX {
            return Err(format!(
                "at most {UNINDEXED_MAX} filter rules may be negated or consist only of wildcards"
            ));
        }
        let (literals, rules): (Vec<_>, Vec<_>) = by_literal.into_iter().unzip();
        let built = AhoCorasick::builder().kind(Some(AhoCorasickKind::NoncontiguousNFA)).build(literals);
        let literals = built.map_err(|error| format!("the job's filters cannot be indexed: {error}"))?;
        Ok(Self { literals, rules, unindexed })
    }

    /// The rules that are candidates for every path.
    pub(super) fn unindexed(&self) -> &[usize] {
        &self.unindexed
    }

    /// The rules that may match, in order.
    pub(super) fn candidates(&self, path: &[u8]) -> Vec<usize> {
        // `**/name` and `name/***` also match without the slash.
        let path = [b"/", path, b"/"].concat();
        let mut found: Vec<_> =
            self.literals.find_overlapping_iter(&path).map(|found| found.pattern()).collect();
        found.sort_unstable();
        found.dedup();
        let indexed = found.iter().flat_map(|literal| &self.rules[literal.as_usize()]);
        let mut candidates: Vec<usize> = indexed.chain(&self.unindexed).copied().collect();
        candidates.sort_unstable();
        candidates
    }
}

/// The end of the pattern's longest run of plain bytes. Long patterns tend to share their beginnings.
fn longest_literal(pattern: &PatternText<'_>) -> Vec<u8> {
    let (mut longest, mut run) = (Vec::new(), Vec::new());
    for token in pattern.tokens().chain([PatternToken::One]) {
        if let PatternToken::Byte(byte) = token {
            run.push(byte);
        } else if run.len() > longest.len() {
            longest = std::mem::take(&mut run);
        } else {
            run.clear();
        }
    }
    longest.split_off(longest.len().saturating_sub(LITERAL_BYTES_MAX))
}

/// The automaton takes about 30 bytes for each byte of a literal.
const LITERAL_BYTES_MAX: usize = 24;
const UNINDEXED_MAX: usize = 1000;
