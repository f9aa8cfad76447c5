//! The Merkle tree over the leaves of all members (RFC 9162 section 2.1).
use super::{Digest, parent};

/// The levels, from the leaves up to the root. A node without a sibling moves up unchanged.
#[derive(Debug)]
pub(super) struct Tree(Vec<Vec<Digest>>);

impl Tree {
    pub(super) fn new(leaves: Vec<Digest>) -> Self {
        let mut levels = vec![leaves];
        while let Some(level) = levels.last().filter(|level| level.len() > 1) {
            let combine = |pair: &[Digest]| pair.get(1).map_or(pair[0], |second| parent(&pair[0], second));
            levels.push(level.chunks(2).map(combine).collect());
        }
        Self(levels)
    }

    /// Returns `None` if there are no leaves.
    pub(super) fn root(&self) -> Option<&Digest> {
        self.0.last()?.first()
    }

    pub(super) fn leaf(&self, index: usize) -> &Digest {
        &self.0[0][index]
    }

    pub(super) fn audit_path(&self, index: usize) -> Vec<u8> {
        let siblings =
            self.0.iter().enumerate().filter_map(|(height, level)| level.get((index >> height) ^ 1));
        siblings.flatten().copied().collect()
    }
}
