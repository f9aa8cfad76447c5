//! Carries the excluded entries of a site from the replaced tree into the new release.
//!
//! The entries are listed before the exchange and renamed directly after it, so they are absent only briefly. A second
//! pass takes whatever applications have created meanwhile. The record `carrying` exists from before the exchange until
//! that pass is durable, so the pass also completes a switch that a crash has interrupted.
use std::os::fd::OwnedFd;

use dwcp_fstree::{Escaped, Side};

use super::Release;
use super::graft::{Graft, can_move};
use super::layout::{Position, Tag};
use super::records::{Paths, read_paths, write_paths};
use super::slots::Slots;
use super::walk::{ancestors, walk};
use crate::error::Error;

/// The excluded entries of one tree.
#[derive(Default)]
pub(super) struct Survey {
    entries: Vec<Excluded>,
    /// The paths that belong to the site afterwards, although the new release's own rules do not exclude them.
    pub(super) carried: Paths,
    /// An entry that this process cannot rename.
    immovable: Option<Vec<u8>>,
}

struct Excluded {
    path: Vec<u8>,
    method: Method,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    /// Neither release delivers the path, so the entry takes precedence over any other of that name.
    Replace,
    /// The new release may deliver the path, and its entries take precedence.
    Merge,
    /// The old release has delivered the entry, and needs it for a rollback.
    Link,
}

impl Release {
    /// Lists the entries of the current tree that the switch must carry over, and records that intent.
    pub(super) fn begin_carry(&self, current: &Position, previous: Tag) -> Result<Survey, Error> {
        let survey = self.survey(current, previous, self.tag)?;
        if let Some(path) = &survey.immovable {
            // A write-only export does not reveal its names, so only the log has the path.
            tracing::warn!(path = %Escaped(path), "cannot move an excluded entry into the new release");
            return Err(self.layout.refusal(
                "an excluded entry, which the site's log names, is a mount point or needs a write permission that DWCP \
                 lacks; grant that, or replace the entry with a symbolic link out of the release",
            ));
        }
        let intent = self.records.carrying(self.tag);
        write_paths(&intent, &(&read_paths(&intent)? | &survey.carried))?;
        Ok(survey)
    }

    /// Runs the second pass for the current release, unless it has finished.
    pub(super) fn complete_carry(&self, parent: &OwnedFd, slots: &Slots) -> Result<(), Error> {
        let Some(current) = slots.current() else { return Ok(()) };
        let Some(_lock) = self.records.lock_carrying(current.tag)? else { return Ok(()) };
        let failure = |errno| self.layout.failure(errno);
        let mut carried = read_paths(&self.records.carrying(current.tag))?;
        // A first release has replaced nothing.
        if current.tree.is_some() {
            let from = self.layout.tree(parent, current.tag, current.record.is_named).map_err(failure)?;
            let survey = self.survey(&from, current.content, current.tag)?;
            let graft = Graft { from: &from, to: &self.layout.current(parent)? };
            for entry in &survey.entries {
                match entry.method {
                    Method::Replace | Method::Merge => graft.merge(&entry.path),
                    Method::Link => graft.link(&entry.path),
                }
            }
            carried.extend(survey.carried);
            // The renames of both passes may have changed any number of directories.
            if self.may_carry(current.content, current.tag)? {
                nix::unistd::syncfs(parent).map_err(failure)?;
            }
        }
        self.records.finish_carrying(current.tag, &carried)
    }

    /// Lists the entries of `tree`, which is the release of the order `old`, that either it or the order `new` excludes.
    pub(super) fn survey(&self, tree: &Position, old: Tag, new: Tag) -> Result<Survey, Error> {
        let mut survey = Survey::default();
        if !self.may_carry(old, new)? {
            return Ok(survey);
        }
        let old_exclusions = self.exclusions(old)?;
        let new_rules = self.rules(new, Side::Receiver)?;
        let sender_rules = self.rules(new, Side::Sender)?;
        let mut old_inventory = self.records.open_inventory(old)?;
        let mut new_inventory = self.records.open_inventory(new)?;
        // The outermost directory around the entry that the new release lacks.
        let mut missing_parent: Option<Vec<u8>> = None;
        let walked = walk(tree, &mut |entry| {
            let was_excluded = old_exclusions.covers(entry);
            let is_excluded = new_rules.covers(entry);
            let was_delivered = old_inventory.as_mut().map_or(Ok(false), |it| it.contains(entry.path))?;
            let is_delivered = new_inventory.as_mut().map_or(Ok(false), |it| it.contains(entry.path))?;
            if entry.path.is_empty() {
                return Ok(true);
            }
            missing_parent.take_if(|parent| !ancestors(entry.path).any(|path| path == &parent[..]));
            // A release that drops an exclusion and delivers a file there takes over that file, but not its siblings.
            if !is_excluded && (!was_excluded || was_delivered && !entry.is_directory()) {
                if !is_delivered && entry.is_directory() {
                    missing_parent.get_or_insert_with(|| entry.path.to_vec());
                }
                return Ok(true);
            }
            // Otherwise a recreated parent, or an entry whose rule was dropped, would count as an edit.
            if missing_parent.is_some() || !is_excluded {
                survey.carried.insert(missing_parent.clone().unwrap_or_else(|| entry.path.to_vec()));
            }
            let method = if was_delivered {
                Method::Link
            } else if is_delivered || is_excluded && !sender_rules.covers(entry) {
                // A `protect` rule lets the source send the path, but keeps it out of the inventory.
                Method::Merge
            } else {
                Method::Replace
            };
            if method != Method::Link && !can_move(entry) {
                survey.immovable = Some(entry.path.to_vec());
            }
            survey.entries.push(Excluded { path: entry.path.to_vec(), method });
            Ok(was_delivered)
        });
        walked.map_err(|error| Error::system(error, "list its excluded entries", &self.layout.name))?;
        Ok(survey)
    }

    fn may_carry(&self, old: Tag, new: Tag) -> Result<bool, Error> {
        Ok(!self.exclusions(old)?.is_empty() || !self.rules(new, Side::Receiver)?.is_empty())
    }
}

impl Survey {
    /// The first pass, which directly follows the exchange.
    pub(super) fn carry(&self, graft: &Graft<'_>) {
        for entry in &self.entries {
            match entry.method {
                Method::Replace => graft.replace(&entry.path),
                Method::Merge => graft.merge(&entry.path),
                Method::Link => graft.link(&entry.path),
            }
        }
    }
}
