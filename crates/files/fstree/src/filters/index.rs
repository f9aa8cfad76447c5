//! Finds the rules of a long list that can match a path. A pattern matches only paths that contain all its literals, so
//! one Aho-Corasick search replaces a test of every rule. Each rule is indexed by the literal that the fewest others
//! have: `web17-*.access.log` is then tested only for the paths with `web17-`, and not for every log.
use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher as _};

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
    pub(super) fn new<'a>(
        patterns: impl ExactSizeIterator<Item = Option<PatternText<'a>>> + Clone,
    ) -> Result<Self, String> {
        let mut counts = LiteralCounts::for_rules(patterns.len());
        for pattern in patterns.clone().flatten() {
            literals_of(&pattern).iter().for_each(|literal| counts.add(literal));
        }
        // Among equally rare literals, the longest one occurs in the fewest paths.
        let rarest = |pattern: PatternText<'_>| {
            literals_of(&pattern)
                .into_iter()
                .min_by_key(|literal| (counts.of(literal), Reverse(literal.len())))
        };
        let (mut by_literal, mut unindexed) = (HashMap::<Vec<u8>, Vec<usize>>::new(), Vec::new());
        for (number, pattern) in patterns.enumerate() {
            match pattern.and_then(rarest) {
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

/// Estimates how often each literal occurs in the patterns. The literals of a million rules would not fit into a map, so
/// those with the same hash share a counter. A collision can only make a rule a candidate for more paths.
struct LiteralCounts(Vec<u32>);

impl LiteralCounts {
    fn for_rules(rules: usize) -> Self {
        Self(vec![0; rules * COUNTERS_PER_RULE + 1])
    }

    fn add(&mut self, literal: &[u8]) {
        let slot = self.slot(literal);
        self.0[slot] = self.0[slot].saturating_add(1);
    }

    fn of(&self, literal: &[u8]) -> u32 {
        self.0[self.slot(literal)]
    }

    fn slot(&self, literal: &[u8]) -> usize {
        let mut hasher = DefaultHasher::new();
        hasher.write(literal);
        hasher.finish() as usize % self.0.len()
    }
}

/// The pattern's runs of plain bytes. A long run is cut into pieces, because rules may differ in any part of it.
fn literals_of(pattern: &PatternText<'_>) -> Vec<Vec<u8>> {
    let (mut literals, mut run) = (Vec::new(), Vec::new());
    for token in pattern.tokens().chain([PatternToken::One]) {
        if let PatternToken::Byte(byte) = token {
            run.push(byte);
            continue;
        }
        // The pieces overlap by half, so that a number or a name is whole in one of them.
        let last_start = run.len().saturating_sub(LITERAL_BYTES_MAX);
        for start in (0..last_start).step_by(LITERAL_BYTES_MAX / 2) {
            literals.push(run[start..start + LITERAL_BYTES_MAX].to_vec());
        }
        if !run.is_empty() {
            literals.push(run[last_start..].to_vec());
        }
        run.clear();
    }
    literals
}

/// The automaton takes about 30 bytes for each byte of a literal.
const LITERAL_BYTES_MAX: usize = 24;
const UNINDEXED_MAX: usize = 1000;
const COUNTERS_PER_RULE: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    /// Each shape is a rule and a path that only this rule matches. `#` stands for their number.
    #[test]
    fn the_candidates_of_a_path_do_not_grow_with_the_rules() {
        for (rule, path) in [
            ("web#-*.access.log", "logs/web#-1.access.log"),
            ("*.access.log.?-#-", "logs/web.access.log.1-#-"),
            ("/srv/customers/**/-#-/*.backup.tar.gz", "srv/customers/a/b/-#-/1.backup.tar.gz"),
            ("/host#/var/lib/application/cache/objects/*", "host#/var/lib/application/cache/objects/1"),
            (
                "/var/lib/application/tenants/of/host#/cache/objects/by/their/hash",
                "var/lib/application/tenants/of/host#/cache/objects/by/their/hash",
            ),
        ] {
            let numbered = |text: &str, number: usize| text.replace('#', &number.to_string());
            let rules = Vec::from_iter((0..2000).map(|number| numbered(rule, number)));
            let patterns = rules.iter().map(|rule| PatternText::parse(rule.as_bytes()).ok());
            let index = LiteralIndex::new(patterns).unwrap();
            for number in 0..rules.len() {
                let candidates = index.candidates(numbered(path, number).as_bytes());
                assert!(candidates.contains(&number), "{rule} {number}");
                assert!(candidates.len() <= 8, "{rule} {number}: {} candidates", candidates.len());
            }
        }
    }
}
