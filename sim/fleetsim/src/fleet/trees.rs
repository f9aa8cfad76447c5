//! The trees at a site's release path. It follows the contract of `dwcp_order_storage::release`, whose own tests cover
//! crashes within one operation.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_abi::wire::ErrorCode;
use dwcp_member::swarm::{self, OrderKey, ReleaseReport, SwarmError, SwitchRequest};
use dwcp_orchestration::release::Found;

/// Identifies the content of a tree. Build 0 was installed by hand.
pub type Build = u32;

/// The digest of a build in hexadecimal, which is also the root of its manifest.
pub fn digest(build: Build) -> String {
    format!("{build:08x}").repeat(8)
}

/// The current tree, and the hidden ones beside it.
#[derive(Debug, Clone, Default)]
pub struct Trees {
    /// The tree that the application sees.
    pub current: Option<Tree>,
    /// The earlier trees, the latest first.
    pub kept: Vec<Tree>,
    /// The complete trees that wait for their switch.
    built: BTreeMap<OrderKey, Build>,
    /// The parts that have received everything.
    finished: BTreeSet<OrderKey>,
}

/// One tree.
#[derive(Debug, Clone, Default)]
pub struct Tree {
    /// Its content as delivered.
    pub build: Build,
    /// Whether it has local data.
    pub is_edited: bool,
    /// The order that has switched to it.
    pub order: u64,
    /// The key in its marker.
    key: Option<OrderKey>,
    /// The order's switch has changed no file.
    is_repeat: bool,
}

impl Trees {
    /// The current build.
    pub fn build(&self) -> Option<Build> {
        self.current.as_ref().map(|tree| tree.build)
    }

    /// Whether the current tree or a kept one is this build.
    pub fn has(&self, build: Build) -> bool {
        self.current.iter().chain(&self.kept).any(|tree| tree.build == build)
    }

    pub(super) fn has_finished(&self, key: &OrderKey) -> bool {
        self.finished.contains(key)
    }

    /// The build that a switch with this key would put in place.
    pub(super) fn built(&self, key: &OrderKey) -> Option<Build> {
        self.built.get(key).copied()
    }

    /// Ends the parts that are no longer declared.
    pub(super) fn retain_parts(&mut self, is_declared: impl Fn(&OrderKey) -> bool) {
        self.finished.retain(&is_declared);
        self.built.retain(|key, _| is_declared(key));
    }

    /// Completes a part. Returns whether that has taken local data out of the current tree.
    pub(super) fn receive(&mut self, key: OrderKey, build: Build) -> bool {
        self.finished.insert(key);
        let Some(current) = self.current.as_mut().filter(|current| current.build == build) else {
            self.built.insert(key, build);
            return false;
        };
        // The part verifies the current tree in place, and marks it as its own.
        current.is_repeat = !current.is_edited && (current.key != Some(key) || current.is_repeat);
        current.key = Some(key);
        std::mem::take(&mut current.is_edited)
    }

    pub(super) fn switch(
        &mut self,
        request: &SwitchRequest,
        is_full: bool,
    ) -> Result<ReleaseReport, SwarmError> {
        if !self.is_marked(request.key) {
            let tree = match request.reverted {
                None if is_full => return Err(SwarmError::new(ErrorCode::NoSpace, "the disk is full")),
                Some(reverted) => {
                    let original = request.pinned.iter().find(|digest| *digest == swarm::NO_DIGEST);
                    self.take_previous(reverted, request.digest.as_ref().or(original))?
                }
                None => {
                    let build =
                        self.built.remove(&request.key).ok_or_else(|| refusal("the new release is gone"))?;
                    Tree { build, ..Tree::default() }
                }
            };
            let replaced = self.current.replace(Tree { key: Some(request.key), is_repeat: false, ..tree });
            self.kept.splice(..0, replaced);
        }
        // A site's own return removes no tree.
        if request.reverted.is_none() || request.digest.is_none() {
            self.prune(request);
        }
        let current = self.current.as_mut().expect("the switch has put a tree in place");
        current.order = request.order_id;
        let is_repeat = current.is_repeat;
        let swarm::Trees { digest, kept, .. } = self.describe();
        Ok(ReleaseReport { digest, kept, is_repeat, warning: None })
    }

    pub(super) fn inspect(&self, key: OrderKey) -> (Found, swarm::Trees) {
        let found = match &self.current {
            None | Some(Tree { key: None, .. }) => Found::Missing,
            Some(current) if current.key != Some(key) => Found::Other(current.order),
            Some(current) if current.is_edited => Found::Edited("1 added".to_owned()),
            Some(_) => Found::Intact,
        };
        (found, self.describe())
    }

    fn is_marked(&self, key: OrderKey) -> bool {
        self.current.as_ref().is_some_and(|current| current.key == Some(key))
    }

    fn take_previous(&mut self, reverted: OrderKey, wanted: Option<&String>) -> Result<Tree, SwarmError> {
        if !self.is_marked(reverted) {
            return Err(refusal("that order's release is no longer the current one"));
        }
        let position =
            self.kept.iter().position(|tree| wanted.is_none_or(|wanted| *wanted == digest(tree.build)));
        Ok(self.kept.remove(position.ok_or_else(|| refusal("there is no previous release to return to"))?))
    }

    /// A switch also removes the trees that other orders have built.
    fn prune(&mut self, request: &SwitchRequest) {
        let mut seen: BTreeSet<Build> = self.build().into_iter().collect();
        let limit = usize::from(request.previous_releases) + 1;
        self.kept.retain(|tree| {
            seen.insert(tree.build) && (seen.len() <= limit || request.pinned.contains(&digest(tree.build)))
        });
        self.built.retain(|_, build| self.kept.iter().any(|tree| tree.build == *build));
    }

    fn describe(&self) -> swarm::Trees {
        let known_digest = |tree: &Tree| (tree.build > 0).then(|| digest(tree.build));
        swarm::Trees {
            order: self.current.as_ref().map_or(0, |tree| tree.order),
            digest: self.current.as_ref().and_then(known_digest),
            kept: self.kept.iter().filter_map(known_digest).collect(),
        }
    }
}

fn refusal(text: &str) -> SwarmError {
    SwarmError::new(ErrorCode::Changed, text)
}
