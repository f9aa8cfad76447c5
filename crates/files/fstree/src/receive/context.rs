//! What all stages of a receiver share. It calls none of them.
use std::fmt::Debug;
use std::sync::Arc;

use super::compare::shared_inodes::SharedInodes;
use super::deletion::seen_names::SeenNames;
use super::deletion::spellings::Spellings;
use super::ledger::Ledger;
use super::number_set::NumberSet;
use super::resources::Resources;
use super::sync::FakeSuper;
use super::sync::link_dest::LinkDest;
use super::tree::Tree;
use crate::destination::dir_cache::Directory;
use crate::error::TreeError;
use crate::metadata::Policy;
use crate::metadata::xattr::Attributes;
use crate::paths::temp_name::TemporaryNames;
use crate::policies::{MetadataPolicy, Policies};

/// The plan, the trees, and the records of what has arrived.
#[derive(Debug)]
pub(crate) struct Context {
    pub(super) plan: Policies,
    /// Applies modes, owners and times to real files.
    pub(super) policy: Policy,
    pub(super) attributes: Attributes,
    pub(super) fake_super: Option<FakeSuper>,
    pub(super) names: TemporaryNames,
    pub(super) tree: Tree,
    pub(super) bases: LinkDest,
    pub(super) sent: SeenNames,
    pub(super) shared_inodes: SharedInodes,
    /// The numbers of the packs that have arrived.
    pub(super) packs: NumberSet,
    /// A pack that precedes the current one has not arrived.
    pub(super) is_early: bool,
    pub(super) ledger: Ledger,
}

impl Context {
    pub(super) fn open(
        plan: Policies,
        tree: Tree,
        mut ledger: Ledger,
        resources: &mut Resources,
    ) -> Result<Self, TreeError> {
        let metadata = plan.metadata;
        let marks_replacements = metadata.hard_links && (plan.is_dry_run() || plan.deletion.extraneous);
        // Counting hard links takes a second record for each file that is written.
        let mut sent = SeenNames::new(resources.limits.names_max << u32::from(marks_replacements));
        if plan.is_dry_run() {
            sent.spellings = Spellings::for_dry_run();
        }
        let mut shared_inodes = SharedInodes::new(metadata.hard_links);
        if let Some(state) = &resources.state {
            sent.spill_to(state);
            shared_inodes.spill_to(state);
        }
        let mut roots = std::mem::take(&mut resources.bases);
        if plan.space.freeing.is_some() {
            // A file from a basis would be written like any other.
            roots.clear();
        }
        Ok(Self {
            plan,
            policy: real_policy(metadata),
            attributes: attributes(metadata),
            fake_super: FakeSuper::new(metadata),
            names: TemporaryNames::new(resources.tag),
            tree,
            bases: LinkDest::open(roots, plan.update.basis.option(), &mut ledger.totals.changes.notes)?,
            sent,
            shared_inodes,
            packs: NumberSet::default(),
            is_early: false,
            ledger,
        })
    }

    /// Adds the note about metadata that the destination refused to set.
    pub(crate) fn note_refused_metadata(&mut self) {
        let (refused, notes) =
            (&self.tree.directories.volumes.refused, &mut self.ledger.totals.changes.notes);
        if self.plan.hides_destination {
            refused.report_without_details(notes)
        } else {
            refused.report(notes)
        }
    }

    /// The tree in which files are looked for: the first basis if the job has one, or else an existing destination.
    pub(crate) fn searched_tree(&self) -> Option<Arc<Directory>> {
        let basis = self.bases.trees.first().map(|tree| &tree.root);
        basis.or(self.tree.destination.opened().filter(|_| !self.tree.destination.is_created())).cloned()
    }
}

/// What `--fake-super` keeps in attributes never applies to a real file.
fn real_policy(metadata: MetadataPolicy) -> Policy {
    let is_real = !metadata.is_faked;
    let policy =
        Policy::new(is_real && metadata.set_id_bits, is_real && metadata.owner, is_real && metadata.group)
            .with_rules(metadata.rules)
            .with_set_id_bits(metadata.granted_set_id_bits);
    if metadata.assumes_privilege { policy.with_any_group() } else { policy }
}

fn attributes(metadata: MetadataPolicy) -> Attributes {
    let mut attributes = Attributes::new(metadata.xattrs, metadata.acls);
    if metadata.labels {
        attributes.allow_labels();
    }
    if metadata.file_capabilities {
        attributes.allow_privileged();
    }
    attributes
}
