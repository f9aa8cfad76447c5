//! Chooses the *pass* of each attempt of a job: it either copies, or only frees space at the receiver. Because the passes
//! are attempts of one job, they share its pins, journals, limit on deletions and report.
//!
//! ```text
//! delete before ──► copy ──► end of the job
//!                   │  ▲
//!         disk full ▼  │
//!                   free
//! ```
//!
//! This state is not stored. A pass that only frees space never ends as a success, so an owner that has restarted cannot
//! mistake it for the whole job, and continues with a copying pass.
use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::{SyncFlag, TreeOptions};
use dwcp_outcome::{Cause, CauseKind};

use crate::JobRequest;

/// The passes of one job. By default, every attempt copies.
#[derive(Debug, Clone, Default)]
pub struct Passes {
    current: Pass,
    /// How often the job may still free space after its disk has filled up.
    rounds_left: u32,
    /// The number of consecutive rounds that have freed nothing.
    fruitless_rounds: u32,
    /// An attempt that a previous owner has started may end as any pass.
    is_inherited: bool,
    /// An attempt has ended because the previous run was no guide to this one.
    was_stale: bool,
    /// Why the job could not free space.
    obstacle: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Pass {
    DeleteBefore,
    #[default]
    Copy,
    Free,
}

/// The end of an attempt after which the next pass starts at once. It is neither a failure nor a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PassEnd {
    /// The attempt has copied until the disk was full, or until the previous run proved to be a wrong guide.
    Copying,
    /// The attempt has copied nothing.
    Freeing,
}

impl Passes {
    /// The passes of a job that has had this many attempts.
    #[must_use]
    pub fn new(request: &JobRequest, attempts: u32) -> Self {
        if request.options.is_dry_run() {
            return Self::default();
        }
        let flags = request.options.sync.flags();
        let deletes = request.options.tree.has(TreeOptions::DELETE);
        // An earlier attempt may have moved files, whose copies would now look extraneous.
        let deletes_first = deletes && flags.has(SyncFlag::DeleteBefore) && attempts == 0;
        let rounds_left = match (flags.has(SyncFlag::FreeWhenFull), flags.has(SyncFlag::RemoveSourceFiles)) {
            (false, _) => 0,
            // Each round of a move makes room for the files of the next one.
            (true, true) => MOVE_ROUNDS_MAX,
            // One round deletes everything that a mirror can delete.
            (true, false) => deletes.into(),
        };
        let current = if deletes_first { Pass::DeleteBefore } else { Pass::Copy };
        Self { current, rounds_left, is_inherited: attempts > 0, ..Self::default() }
    }

    /// The bits that tell both nodes what the current attempt does.
    pub(crate) fn options(&self) -> TreeOptions {
        match self.current {
            Pass::DeleteBefore => TreeOptions::ONLY_FREES,
            Pass::Copy => TreeOptions::NONE.with(TreeOptions::FREES_WHEN_FULL, self.rounds_left > 0),
            Pass::Free => TreeOptions::PASSES,
        }
    }

    /// Handles the end of an attempt. If it returns `None`, the outcome has its usual meaning, and a lack of space among
    /// the `causes` also says why the job could not free any.
    pub fn handle_end(&mut self, outcome: Outcome, causes: &mut [Cause]) -> Option<PassEnd> {
        // The cause comes from the peer, which must not keep the job in a loop without pauses.
        let may_have_freed = std::mem::take(&mut self.is_inherited) || self.current != Pass::Copy;
        let first = causes.first()?;
        match (outcome, first.kind) {
            (Outcome::Postponed, CauseKind::SpaceFreed | CauseKind::NothingFreed) if may_have_freed => {
                let is_fruitless = self.current == Pass::Free && first.kind == CauseKind::NothingFreed;
                self.obstacle = is_fruitless.then(|| first.reason.clone());
                self.fruitless_rounds = if is_fruitless { self.fruitless_rounds + 1 } else { 0 };
                if self.fruitless_rounds == FRUITLESS_ROUNDS_MAX {
                    self.rounds_left = 0;
                }
                self.current = Pass::Copy;
                return Some(PassEnd::Freeing);
            }
            // Only a first attempt relies on the previous run.
            (Outcome::Postponed, CauseKind::StaleFileList) if !self.was_stale => {
                self.was_stale = true;
                return Some(PassEnd::Copying);
            }
            (Outcome::NoSpace, CauseKind::NoSpace) if self.current == Pass::Copy && self.rounds_left > 0 => {
                self.rounds_left -= 1;
                self.current = Pass::Free;
                return Some(PassEnd::Copying);
            }
            // Even freeing space needs some, so the job can only wait for it.
            (Outcome::NoSpace, _) if self.current == Pass::Free => {
                self.rounds_left = 0;
                self.current = Pass::Copy;
            }
            _ => {}
        }
        let lack = causes.iter_mut().find(|cause| cause.kind == CauseKind::NoSpace);
        if let Some((lack, obstacle)) = lack.zip(self.obstacle.as_ref()) {
            *lack = lack.clone().suffixed(&format!("; {obstacle}"));
        }
        None
    }
}

/// The flags that only choose the passes, and that the peer therefore does not get.
pub(crate) const OWNER_FLAGS: &[SyncFlag] = &[SyncFlag::FreeWhenFull, SyncFlag::DeleteBefore];

/// Enough to move a disk's whole content through 0.01 % of its space.
const MOVE_ROUNDS_MAX: u32 = 10_000;
/// A small file can end a pass by filling the disk just before a large one is complete. That round frees nothing, but the
/// next one resumes the large file.
const FRUITLESS_ROUNDS_MAX: u32 = 3;

#[cfg(test)]
mod tests {
    use dwcp_api::{PathText, SyncExtraFlag, SyncOptions};

    use super::*;
    use crate::{JobOptions, SyncRecord};

    fn request(moves: bool) -> JobRequest {
        let mut sync = SyncOptions::default();
        sync.extra_flags.extend([SyncExtraFlag::DeleteBefore, SyncExtraFlag::FreeWhenFull]);
        sync.flags.extend(moves.then_some(dwcp_api::SyncFlag::RemoveSourceFiles));
        let sync = SyncRecord::encode(&sync, &[], &[]).unwrap().0;
        JobRequest {
            deadline: None,
            direction: dwcp_api::Direction::Send,
            peer: "far".to_owned(),
            sources: Vec::new(),
            destination: PathText::new("/data").unwrap(),
            options: JobOptions { sync, tree: TreeOptions::DELETE, ..JobOptions::default() },
        }
    }

    fn end(passes: &mut Passes, kind: CauseKind) -> Option<PassEnd> {
        let outcome = if kind == CauseKind::NoSpace { Outcome::NoSpace } else { Outcome::Postponed };
        passes.handle_end(outcome, &mut [Cause::new(kind, "reason")])
    }

    #[test]
    fn only_the_first_stale_file_list_restarts_a_job_at_once() {
        let mut passes = Passes::default();
        assert_eq!(
            [(); 2].map(|()| end(&mut passes, CauseKind::StaleFileList)),
            [Some(PassEnd::Copying), None]
        );
    }

    #[test]
    fn a_mirror_deletes_first_and_then_frees_space_once() {
        let mut passes = Passes::new(&request(false), 0);
        for (options, kind, expected) in [
            (TreeOptions::ONLY_FREES, CauseKind::Queued, None),
            (TreeOptions::ONLY_FREES, CauseKind::SpaceFreed, Some(PassEnd::Freeing)),
            (TreeOptions::FREES_WHEN_FULL, CauseKind::SpaceFreed, None),
            (TreeOptions::FREES_WHEN_FULL, CauseKind::NoSpace, Some(PassEnd::Copying)),
            (TreeOptions::PASSES, CauseKind::SpaceFreed, Some(PassEnd::Freeing)),
            (TreeOptions::NONE, CauseKind::NoSpace, None),
        ] {
            assert_eq!(passes.options(), options);
            assert_eq!(end(&mut passes, kind), expected);
        }
    }

    #[test]
    fn a_move_continues_until_three_rounds_in_a_row_free_nothing() {
        let mut passes = Passes::new(&request(true), 1);
        for kind in
            [CauseKind::NothingFreed, CauseKind::SpaceFreed].into_iter().chain([CauseKind::NothingFreed; 3])
        {
            assert_eq!(end(&mut passes, CauseKind::NoSpace), Some(PassEnd::Copying));
            assert_eq!(end(&mut passes, kind), Some(PassEnd::Freeing));
        }
        let mut causes = [Cause::new(CauseKind::NoSpace, "full")];
        assert_eq!(passes.handle_end(Outcome::NoSpace, &mut causes), None);
        assert_eq!(causes[0].reason, "full; reason");
    }

    #[test]
    fn a_restarted_owner_continues_after_the_running_pass_and_never_deletes_first() {
        let mut passes = Passes::new(&request(true), 1);
        assert_eq!(passes.options(), TreeOptions::FREES_WHEN_FULL);
        assert_eq!(end(&mut passes, CauseKind::SpaceFreed), Some(PassEnd::Freeing));
    }
}
