//! Compares the disk with an order's release.
use std::os::fd::OwnedFd;

use dwcp_abi::ipc::swarm::ReleaseCondition;
use dwcp_abi::wire::TreeOptions;
use nix::errno::Errno;

use super::Release;
use super::inventory::{Depth, Edits, Inventory};
use super::layout::Tag;
use crate::error::Error;

/// What has the release's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inspection {
    /// How it relates to the order's release.
    pub condition: ReleaseCondition,
    /// The ID of the order that has put it there; 0 if that is not known.
    pub order_id: u64,
    /// Its digest at that time; zero if that is not known.
    pub digest: [u8; 32],
    /// The known digests of the kept releases, the latest first.
    pub kept: Vec<[u8; 32]>,
    /// The numbers of local edits, as text.
    pub edits: String,
    /// The first edited paths.
    pub examples: Vec<String>,
}

impl Inspection {
    /// A result without details.
    #[must_use]
    pub const fn new(condition: ReleaseCondition) -> Self {
        Self {
            condition,
            order_id: 0,
            digest: [0; 32],
            kept: Vec::new(),
            edits: String::new(),
            examples: Vec::new(),
        }
    }
}

impl Release {
    /// Tells whether the order's release is in place and unchanged. Added entries that its filters exclude do not count.
    ///
    /// # Errors
    /// The release or its inventory cannot be read.
    pub fn inspect(&self, options: TreeOptions, filters: &[u8], depth: Depth) -> Result<Inspection, Error> {
        let unreadable = |error| Error::system(error, "check it", &self.layout.name);
        let parent = match self.layout.open() {
            Err(Errno::ENOENT) => return Ok(Inspection::new(ReleaseCondition::Missing)),
            parent => parent.map_err(|errno| unreadable(errno.into()))?,
        };
        let slots = self.slots(&parent)?;
        let with_kept = |condition| Inspection { kept: slots.kept_digests(), ..Inspection::new(condition) };
        let Some(current) = slots.current() else { return Ok(with_kept(ReleaseCondition::Missing)) };
        let found = |condition| Inspection {
            order_id: current.record.order_id,
            digest: current.record.digest,
            ..with_kept(condition)
        };
        if current.tag != self.tag {
            return Ok(found(ReleaseCondition::Other));
        }
        if current.digest().is_none() {
            return Ok(found(ReleaseCondition::Unlisted));
        }
        // Version 0.4.0 has not recorded the rules.
        self.store_rules(options, filters)?;
        let exclusions = self.exclusions(self.tag)?;
        let inventory = Inventory::open(&self.records.inventory(self.tag)).map_err(Error::state)?;
        let compared =
            inventory.compare(&self.layout.current(&parent)?, depth, |entry| exclusions.covers(entry));
        let Edits { changed, missing, added, examples } = compared.map_err(unreadable)?;
        let counts = [(changed, "changed"), (missing, "missing"), (added, "added")]
            .into_iter()
            .filter(|(count, _)| *count > 0);
        let counts: Vec<String> = counts.map(|(count, kind)| format!("{count} {kind}")).collect();
        let condition = if counts.is_empty() { ReleaseCondition::Intact } else { ReleaseCondition::Edited };
        Ok(Inspection { edits: counts.join(", "), examples, ..found(condition) })
    }

    /// Whether every entry that the order `tag` has delivered is unchanged in the current tree.
    pub(super) fn is_whole(&self, parent: &OwnedFd, tag: Tag) -> bool {
        let Ok(tree) = self.layout.current(parent) else { return false };
        let inventory = Inventory::open(&self.records.inventory(tag));
        let edits = inventory.and_then(|inventory| inventory.compare(&tree, Depth::Quick, |_| true));
        edits.is_ok_and(|edits| edits.changed + edits.missing == 0)
    }
}
