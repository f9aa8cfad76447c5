//! Handles the objects for which the receiver has no useful baseline. If one resembles an earlier object of the job, it
//! waits until that original has arrived, and is then sent as a delta against it. An original never waits.
use std::collections::HashMap;

use dwcp_abi::wire::{BaselineHint, BaselineRef};
use dwcp_baselines::{Originals, Traits, resembles_guess};
use dwcp_fstree::Operation;

use super::Scan;
use super::objects::{SourceFile, concurrently};
use crate::shared::TreeReply;

/// The search for copies within one job.
#[derive(Default)]
pub(super) struct Copies {
    /// The path is slow enough for deltas, and the job allows them.
    pub(super) is_enabled: bool,
    /// The objects to look up once no command is waiting.
    pub(super) unmatched: Vec<u64>,
    originals: Originals,
    /// The copies that wait, by the number of their original.
    waiting: HashMap<u64, Vec<(u64, BaselineRef)>>,
}

impl Scan {
    /// Whether the receiver has a baseline that may have data in common with an object.
    pub(super) fn is_related(&self, object: u64, baseline: BaselineRef) -> bool {
        let Some(BaselineHint::Guess(tags)) = baseline.hint() else { return baseline.length > 0 };
        self.sources
            .get(&object)
            .is_some_and(|source| resembles_guess(&source.content, baseline.length, tags))
    }

    pub(super) fn find_originals(&mut self) {
        let unmatched = std::mem::take(&mut self.copies.unmatched);
        if unmatched.is_empty() || !self.copies.is_enabled {
            return unmatched.into_iter().for_each(|object| self.prepared(object, None));
        }
        let requests = unmatched.into_iter().filter_map(|object| {
            let source = self.sources.get(&object)?;
            Some((object, source, self.copies.originals.grant_sample(source.content.size())))
        });
        let read = |(object, source, is_sampled): (u64, &SourceFile, bool)| {
            (object, Traits::of(&source.content, is_sampled))
        };
        let found = concurrently(
            Operation::Read,
            requests.collect(),
            |(_, source, _)| source.content.stamp().device,
            read,
        );
        for (object, traits) in found {
            let Some(original) =
                self.copies.originals.find_or_add(object, &self.sources[&object].content, traits)
            else {
                self.prepared(object, None);
                continue;
            };
            match original.original().filter(|number| self.sources.contains_key(number)) {
                Some(unfinished) => {
                    self.copies.waiting.entry(unfinished).or_default().push((object, original))
                }
                None => self.reply(TreeReply::ProposeOriginal { job: self.job, object, original }),
            }
        }
    }

    /// Continues the copies of an object that has ended. If it has failed, they match nothing and are sent in full.
    pub(super) fn release_copies(&mut self, ended: u64) {
        for (object, original) in self.copies.waiting.remove(&ended).unwrap_or_default() {
            self.reply(TreeReply::ProposeOriginal { job: self.job, object, original });
        }
    }
}
