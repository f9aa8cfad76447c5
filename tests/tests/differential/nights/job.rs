//! The nightly command of a history: its kind, route and options.
use std::path::PathBuf;

use dwcp_transfersim::Rng;

use crate::differential::crossing::Route;

#[derive(Debug)]
pub(super) struct Job {
    pub(super) kind: Kind,
    pub(super) route: Route,
    pub(super) is_rsync_mode: bool,
    /// Whether root runs the command. The nodes never run as root.
    pub(super) is_privileged: bool,
    /// The options that are the same every night.
    pub(super) options: Vec<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Mirror,
    Move,
    /// Each date has its own directory, whose unchanged files are hard links into an earlier one.
    Snapshots,
    /// `--append` collects logs.
    Collection,
    /// A mirror that keeps its replaced and deleted files in a directory for each date.
    Backups,
}

impl Job {
    pub(super) fn generate(rng: &mut Rng) -> Self {
        use Kind::{Backups, Collection, Mirror, Move, Snapshots};
        let kind = rng.pick(&[Mirror, Mirror, Mirror, Move, Move, Snapshots, Snapshots, Collection, Backups]);
        let route = Route::generate(rng);
        let deletion = rng.pick(&["--delete", "--delete", "--delete", "--delete-after", "--delete-before"]);
        let mut options = vec![rng.pick(&["-a", "-a", "-rlpt"])];
        match kind {
            Mirror | Backups => options.push(deletion),
            Move => {
                options.push("--remove-source-files");
                // A large file then takes long enough for the sources before it to be removed during the run.
                options.extend(rng.chance(300).then_some("--bwlimit=100"));
            }
            Snapshots => options.extend(rng.chance(400).then_some(deletion)),
            Collection => options.push("--append"),
        }
        if kind != Collection && rng.chance(250) {
            options.push(rng.pick(&["-H", "--partial", "--delay-updates", "-W"]));
        }
        let is_privileged = !route.has_peer() && rng.chance(400);
        Self { kind, route, is_rsync_mode: rng.chance(300), is_privileged, options }
    }

    pub(super) fn deletes(&self) -> bool {
        self.options.iter().any(|option| option.starts_with("--delete"))
    }

    /// Whether the job must notice another disk or route. Any other job may copy from and to whatever it finds, and a
    /// snapshot with a new date is a new job.
    pub(super) fn is_bound_to_its_disks(&self) -> bool {
        matches!(self.kind, Kind::Mirror | Kind::Move | Kind::Backups)
    }

    /// The directory that receives the source's contents, relative to the destination.
    pub(super) fn target(&self, date: u32) -> PathBuf {
        match self.kind {
            Kind::Mirror | Kind::Move | Kind::Collection => PathBuf::new(),
            Kind::Snapshots => format!("snapshot-{date:02}").into(),
            Kind::Backups => "current".into(),
        }
    }

    /// The directory of this date's backups, relative to the destination.
    pub(super) fn backup_directory(&self, date: u32) -> Option<PathBuf> {
        (self.kind == Kind::Backups).then(|| format!("saved-{date:02}").into())
    }
}
