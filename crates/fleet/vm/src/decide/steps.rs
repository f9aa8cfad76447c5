//! What a [`super::Procedure`] and its caller exchange.
use super::{Action, Basis, Shape, Stage, View};
use crate::Problem;
use crate::record::{GuestFile, Layout, Login, TrackedDisk};

/// What the user has asked for.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The guest's name.
    pub guest: String,
    /// This host's name.
    pub near_host: String,
    /// The destination.
    pub far: Login,
    /// A standby or a move.
    pub goal: Goal,
    /// Only the checks run.
    pub is_dry_run: bool,
    /// Files at the destination may be replaced even if they are not a standby of this guest.
    pub overwrites: bool,
    /// How long the link may stay down.
    pub patience_ms: u64,
    /// A random number, from which the tickets are derived.
    pub seed: u64,
}

/// The purpose of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// Create or refresh a standby.
    Sync,
    /// Move the guest.
    Move,
}

/// One of the two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The source, on which the command runs.
    Near,
    /// The destination.
    Far,
}

/// The guest as each host has it, which the checks determine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// At the source.
    pub near: Layout,
    /// At the destination, with the files in the same order.
    pub far: Layout,
    /// The source's domain, as the checks have seen it.
    pub shape: Shape,
    /// The disks that can store a bitmap.
    pub tracked: Vec<TrackedDisk>,
    /// The checkpoint since which only changes need to be read.
    pub basis: Option<Basis>,
    /// The targets of the qcow2 disks that travel as files, because their internal snapshots must arrive too.
    pub verbatim: Vec<String>,
}

impl Plan {
    /// Whether a bitmap may spare the comparison of this disk.
    #[must_use]
    pub fn has_basis(&self, target: &str) -> bool {
        self.basis.iter().flat_map(|basis| &basis.targets).any(|own| own == target)
    }

    /// The form in which a file arrives if all of it is compared.
    #[must_use]
    pub fn whole_stage(&self, far: &GuestFile) -> Stage {
        if far.format == "raw" || self.verbatim.contains(&far.target) { Stage::File } else { Stage::Content }
    }
}

/// What the caller must do next. Each step may also end in [`Input::Failed`] or [`Input::Lost`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Perform these actions in order, which may be none, and answer with [`Input::Viewed`].
    Act(End, Vec<Action>),
    /// Log in and lock the guest at the far host. The answer is that host's view.
    Connect,
    /// Check that the far host can run the guest, and answer with [`Input::Checked`].
    Check,
    /// Send the frozen files into the far host's stage files, and answer with [`Input::Done`].
    Send,
    /// Check again that the far host's files may be replaced, and answer with that host's view.
    Recheck,
    /// Migrate the running guest, so that it is paused at the far host, and answer with [`Input::Done`]. No RAM may leave
    /// until [`super::Procedure::is_unchanged`] has accepted a view from within libvirt's job.
    Migrate,
    /// The command has ended.
    Finish(Result<Outcome, Problem>),
}

/// The result of a step.
#[derive(Debug, Clone)]
pub enum Input {
    /// A host's state after the step.
    Viewed(End, Box<View>),
    /// The checks have passed.
    Checked(Box<Plan>),
    /// The step has succeeded.
    Done,
    /// The step was given up, because [`super::Procedure::is_unchanged`] has rejected a view.
    Changed,
    /// The step has failed.
    Failed(Problem),
    /// The connection is closed, and the step may or may not have taken effect.
    Lost(Problem),
}

/// How a command has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The checks of a dry run have passed.
    Checked,
    /// The standby has the version of this time.
    Synced {
        /// In Unix milliseconds.
        taken_ms: u64,
    },
    /// The guest belongs to the far host.
    Moved {
        /// The paused guest had lost its RAM, so it was booted from its complete disks.
        was_rebooted: bool,
    },
    /// An earlier command had completed the move.
    AlreadyMoved,
}
