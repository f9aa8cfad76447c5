//! What a site runs and keeps at one path. The report is the site's own record, so it outlasts orders and labels.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::failure::OUTPUT_BYTES_MAX;
use super::record::{Release, hashed_key};
use crate::order::{End, OrderId, is_digest, last_lines};

/// The start of the key of each site's [`Trees`].
pub const TREES_PREFIX: &str = "trees/";

/// One site's trees at one path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trees {
    /// The path.
    pub path: String,
    /// The latest order whose hook has ended here. The ends of later orders are newer than this report.
    pub last_order: OrderId,
    /// The current tree.
    pub runs: Option<Tree>,
    /// Whether the hook has succeeded with that tree.
    pub is_working: bool,
    /// The last tree with which the hook has succeeded.
    pub worked: Option<Tree>,
    /// The last tree before the current one that has worked here and was not a candidate. Without a digest, it is the tree
    /// that the site had before its first release, if it had any. Versions up to 0.6.0 do not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proven: Option<Tree>,
    /// The current tree's order, if that was given up and the site has begun to return from it without an order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub abandoned: Option<OrderId>,
    /// The last order to which the site has switched, if its hook has failed.
    pub failed: Option<OrderId>,
    /// The latest orders whose hooks have failed. They halt a candidate even if its author is down until the site has moved on.
    pub rejected: Vec<OrderId>,
    /// The digests of the earlier trees on its disk, the latest first.
    pub kept: Vec<String>,
    /// The order whose switch it has begun and not ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switching: Option<OrderId>,
    /// Whether the export has a hook. Versions up to 0.5.0 do not report that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_hook: Option<bool>,
    /// The export had no hook when the current tree arrived.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_untested: bool,
    /// The `hook_output` of the part's report, for the latest of the `rejected` orders. A site that moves on may record no end.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub hook_outputs: BTreeMap<OrderId, String>,
}

/// A tree on a site's disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tree {
    /// The order that has delivered it; 0 if that is not known.
    pub order: OrderId,
    /// Its digest in hexadecimal, if that is known.
    pub digest: Option<String>,
}

/// The tree to which a site returns by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fallback {
    /// One that has worked.
    Worked(Tree),
    /// The one that the site had before its first release, if it had any.
    Original,
}

impl Trees {
    /// Its key in [`super::TABLE`].
    pub fn key(&self) -> String {
        hashed_key(TREES_PREFIX, &self.path)
    }

    /// Parses and checks an untrusted value.
    pub fn decode(key: &str, value: &[u8]) -> Option<Self> {
        let mut trees: Self = serde_json::from_slice(value).ok()?;
        trees.kept.truncate(KEPT_MAX);
        trees.rejected.truncate(REJECTED_MAX);
        let digests =
            [&trees.runs, &trees.worked, &trees.proven].into_iter().flatten().flat_map(|tree| &tree.digest);
        let is_valid = digests.chain(&trees.kept).all(|digest| is_digest(digest)) && trees.key() == key;
        is_valid.then_some(trees)
    }

    /// Whether the site runs the tree of a release.
    pub fn runs_tree_of(&self, release: &Release) -> bool {
        self.runs.as_ref().is_some_and(|tree| tree.is(release.id, release.digest()))
    }

    /// Whether the order `id` is the last one to which the site has switched.
    pub fn has_tried(&self, id: OrderId) -> bool {
        self.failed == Some(id) || self.runs.as_ref().is_some_and(|tree| tree.order == id)
    }

    /// Notes what the disk has, after a switch or a check.
    pub fn handle_disk(&mut self, runs: Option<Tree>, kept: Vec<String>) {
        let is_same = |(old, new): (&Tree, &Tree)| old.is(new.order, new.digest.as_deref());
        self.is_working &= self.runs.as_ref().zip(runs.as_ref()).is_some_and(is_same);
        self.abandoned.take_if(|id| runs.as_ref().is_none_or(|tree| tree.order != *id));
        self.runs = runs;
        self.kept = kept;
    }

    /// Notes an order's exchange. `proven` is from [`super::Catalog::proven_tree`], before the new digest was known.
    pub fn handle_switch(&mut self, new: Tree, kept: Vec<String>, proven: Option<Tree>) {
        match proven.as_ref().map(|tree| &tree.digest) {
            // The order has only repeated that tree.
            Some(digest) if digest.is_some() && *digest == new.digest => {}
            // The tree was removed, and another may have been installed by hand.
            Some(Some(digest)) if !kept.contains(digest) => self.proven = Some(Tree::default()),
            Some(_) => self.proven = proven,
            None => {}
        }
        self.handle_disk(Some(new), kept);
    }

    /// Notes the result of the hook that has run after the site's own return.
    pub fn handle_return_hook(&mut self, is_working: bool) {
        self.is_working = is_working;
        if is_working {
            self.worked.clone_from(&self.runs);
        }
    }

    /// Notes that the site has not switched to the order `id`, because its tree has failed here before.
    pub fn handle_refusal(&mut self, id: OrderId) {
        self.last_order = self.last_order.max(id);
        self.rejected.insert(0, id);
        self.rejected.truncate(REJECTED_MAX);
    }

    /// Notes the result of the hook that has run for the order `id`.
    pub fn handle_hook(&mut self, id: OrderId, end: &End) {
        self.last_order = self.last_order.max(id);
        self.is_working = !end.report.has_hook_failed;
        self.failed = end.report.has_hook_failed.then_some(id);
        self.is_untested = self.has_hook == Some(false);
        self.rejected.retain(|rejected| *rejected != id);
        self.rejected.splice(..0, self.failed);
        self.rejected.truncate(REJECTED_MAX);
        let output = end.report.hook_output.as_deref();
        self.hook_outputs.extend(output.map(|output| (id, last_lines(output, OUTPUT_BYTES_MAX))));
        self.hook_outputs.retain(|id, _| self.rejected.iter().take(OUTPUTS_MAX).any(|latest| latest == id));
        if self.is_working {
            self.worked.clone_from(&self.runs);
        }
    }

    /// Derives the trees from the end of a part, because versions up to 0.4.0 report nothing else.
    pub(super) fn handle_end(&mut self, id: OrderId, end: &End) {
        self.switching.take_if(|switching| *switching == id);
        if end.has_arrived() {
            self.runs = Some(Tree { order: id, digest: end.report.digest.clone() });
            self.handle_hook(id, end);
        }
        if end.report.has_returned {
            self.runs.clone_from(&self.worked);
        } else if let Some(difference) = end.report.difference.as_ref().filter(|it| it.order != Some(id)) {
            self.runs = difference.order.map(|order| Tree { order, digest: None });
        }
    }
}

impl From<Tree> for Fallback {
    fn from(tree: Tree) -> Self {
        if tree == Tree::default() { Self::Original } else { Self::Worked(tree) }
    }
}

impl Fallback {
    /// The tree. The original one has neither an order nor a digest.
    pub fn tree(&self) -> Tree {
        match self {
            Self::Worked(tree) => tree.clone(),
            Self::Original => Tree::default(),
        }
    }
}

impl Tree {
    pub(super) fn is(&self, order: OrderId, digest: Option<&str>) -> bool {
        self.digest.as_deref().zip(digest).map_or(self.order == order, |(own, other)| own == other)
    }
}

const REJECTED_MAX: usize = 8;
const OUTPUTS_MAX: usize = 3;
const KEPT_MAX: usize = 16;
