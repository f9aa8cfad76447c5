//! Runs one watch through a drawn history of changes and faults, and checks after each that it has lost nothing that single
//! runs would have kept. docs/testing.md states the rules.
mod play;
mod running;

use std::fmt;

use dwcp_testkit::{Need, require};
use dwcp_transfersim::Rng;

use crate::differential::crossing::{Drawn, Report, Route, Worker, run_all};
use crate::differential::seeds;

/// The default number of seeds.
const HISTORIES: u64 = 20;

#[test]
fn no_watch_loses_what_single_runs_would_keep() {
    if require(&[Need::Mounts, Need::OtherUsers]) {
        run_all(seeds(HISTORIES).map(History::generate));
    }
}

#[derive(Debug)]
struct History {
    seed: u64,
    /// With a peer, the watch is stored in its node.
    route: Route,
    has_backups: bool,
    max_delete: Option<usize>,
    steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Create,
    Rewrite,
    /// The user removes this many files.
    Remove(usize),
    Rename,
    RenameDirectory,
    /// A file becomes unreadable, and gets another name.
    FailingRename,
    /// The user makes an unreadable copy of a file, and removes the original later.
    FailingCopy,
    /// All files become readable again.
    Repair,
    /// A program overwrites a file in two parts with a pause in between, and then ends like this.
    PausedWriter(Ending),
    /// The user excludes a directory, clears it, and puts a secret there.
    EditRules,
    /// The watch is killed and started again.
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Appends,
    /// It goes back to fill in a header.
    Seeks,
    /// It fails, and its script removes the fragment.
    Removes,
}

impl History {
    fn generate(seed: u64) -> Self {
        use Step::{
            Create, EditRules, FailingCopy, FailingRename, PausedWriter, Remove, Rename, RenameDirectory,
            Repair, Restart, Rewrite,
        };
        let rng = &mut Rng::new(seed);
        let choose = |rng: &mut Rng| {
            let writer = PausedWriter(rng.pick(&[Ending::Appends, Ending::Seeks, Ending::Removes]));
            let removal = Remove(rng.between(1, 3) as usize);
            rng.pick(&[
                Create,
                Rewrite,
                removal,
                removal,
                Rename,
                RenameDirectory,
                FailingRename,
                FailingCopy,
                Repair,
                writer,
                writer,
                EditRules,
                Restart,
            ])
        };
        Self {
            seed,
            route: rng.pick(&[Route::Local, Route::Local, Route::ShellPush, Route::PeerPush]),
            has_backups: rng.chance(500),
            max_delete: rng.chance(300).then(|| rng.between(1, 3) as usize),
            steps: (0..rng.between(2, 4)).map(|_| choose(rng)).collect(),
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl Drawn for History {
    const FILTER: &str = "differential::watches::";

    fn seed(&self) -> u64 {
        self.seed
    }

    fn needs_nodes(&self) -> bool {
        self.route.has_peer()
    }

    fn run(&self, worker: Worker<'_>, report: &mut Report) {
        play::run(self, worker, report);
    }
}
